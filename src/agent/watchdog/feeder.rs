//! Feeds a released watchdog that cannot be stopped, from the exit of one daemon until the start of the next.
//!
//! The kernel lets a watchdog be opened only once. So no daemon can arm the device while a feeder still has it.

use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const SCRIPT: &str = r#"while [ -e "$1" ] && printf .; do sleep 0.2; done"#;
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Feeders {
    /// The feeders run for as long as this file exists.
    marker_file: PathBuf,
}

impl Feeders {
    pub fn new(run_dir: &Path) -> Self {
        Self { marker_file: run_dir.join("feed-watchdog") }
    }

    pub fn start(&self, device: &File) -> io::Result<()> {
        fs::write(&self.marker_file, "")?;
        let mut command = Command::new("/bin/sh");
        command.args(["-c", SCRIPT, "hafen-watchdog"]).arg(&self.marker_file).process_group(0);
        command.stdin(Stdio::null()).stdout(device.try_clone()?).stderr(Stdio::null());
        command.spawn().map(drop)
    }

    /// Ends the feeders, and returns when this device is free.
    pub fn stop(&self, device: &Path) {
        let _ = fs::remove_file(&self.marker_file);
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while is_busy(device) && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

fn is_busy(device: &Path) -> bool {
    File::options().write(true).open(device).is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy)
}
