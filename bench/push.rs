//! Times the first push of a folder of manifests to a daemon on loopback. It finds no agents, so it starts nothing.

use super::measure::{self, Run};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// How often the new daemon is asked whether it leads, ten times a second.
const TRIES: usize = 300;

/// The time of `git push`, and the memory of the daemon. None: there was no daemon to push to.
pub fn run(program: &Path, manifests: &Path) -> Option<Run> {
    let folder = tempfile::tempdir().ok()?;
    let data = folder.path().join("data");
    let hafen = |words: &str| {
        let mut command = Command::new(program);
        command.args(words.split(' ')).env("HAFEN_DATA_DIR", &data).env("HAFEN_OCF_ROOT", folder.path());
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command
    };
    let git = |words: &str| {
        let mut command = Command::new("git");
        command.args(words.split(' ')).current_dir(manifests);
        command
    };
    let succeeds = |mut command: Command| command.status().is_ok_and(|status| status.success());
    let port = TcpListener::bind("127.0.0.1:0").ok()?.local_addr().ok()?.port();
    let steps = [
        hafen(&format!("init --name n1 --addresses 127.0.0.1,127.0.1.1 --listen {port}")),
        git("init -q -b main"),
        git("add ."),
        git("-c user.name=bench -c user.email=bench@example.net commit -qm growth"),
    ];
    if !steps.into_iter().all(succeeds) {
        return None;
    }
    let mut daemon = hafen("agent").spawn().ok()?;
    let leads = (0..TRIES).any(|_| {
        std::thread::sleep(Duration::from_millis(100));
        succeeds(hafen("token"))
    });
    let run = leads.then(|| measure::run(git("push").arg(data.join("repo.git")).arg("main"))).flatten();
    let peak_mib = measure::peak_mib(&daemon.id().to_string());
    _ = daemon.kill();
    _ = daemon.wait();
    Some(Run { peak_mib: peak_mib?, ..run? })
}
