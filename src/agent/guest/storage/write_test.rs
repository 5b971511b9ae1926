//! Tests whether a file system accepts writes. That happens in a child process, because a write to storage that is away
//! cannot be interrupted, and would keep the daemon from ever exiting.

use crate::command::{self, CommandFailure, block_on};
use crate::guest::{HostError, HostResult};
use crate::mounts;
use hafen_guest::WriteTestResult;
use hafen_model::ExecStatus;
use std::fs::OpenOptions;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

/// The hidden command of the program `hafen` that calls [`run_in_child`].
pub const COMMAND: &str = "test-write";
/// These differ from the exit codes of hafen's own errors.
const EXIT_FULL: i32 = 40;
const EXIT_REJECTED: i32 = 41;
const BLOCK_BYTES: usize = 4096;

pub(super) fn run(directory: &str, timeout: Duration) -> HostResult<WriteTestResult> {
    // This path stays valid when an upgrade replaces the program's file.
    let result = block_on(command::run(command::program(&["/proc/self/exe", COMMAND, directory], timeout)));
    match result.status {
        ExecStatus::Exited(0) => Ok(WriteTestResult::Passed),
        ExecStatus::Exited(EXIT_FULL) => Ok(WriteTestResult::Full),
        ExecStatus::Exited(EXIT_REJECTED) => Ok(WriteTestResult::Rejected(result.output.expose().trim().to_owned())),
        ExecStatus::TimedOut => Ok(WriteTestResult::TimedOut),
        status => Err(HostError::ProgramFailed {
            program: COMMAND.into(),
            failure: CommandFailure::new(status, result.output.expose()),
        }),
    }
}

/// Returns the exit code.
pub fn run_in_child(directory: &Path) -> i32 {
    let Err(mut error) = write_block(directory) else { return 0 };
    if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
        // ext4 also says so when it cannot read its bitmaps.
        let Err(read_error) = read_device_of(directory) else { return EXIT_FULL };
        error = read_error;
    }
    writeln!(io::stderr(), "{error}").ok();
    EXIT_REJECTED
}

/// Reads past the kernel's cache. A device whose path has gone says nothing.
fn read_device_of(directory: &Path) -> io::Result<()> {
    let Some(source) = mounts::mounted_source(&directory.to_string_lossy()) else { return Ok(()) };
    let Ok(mut device) = OpenOptions::new().read(true).custom_flags(nix::libc::O_DIRECT).open(source) else {
        return Ok(());
    };
    let mut buffer = [0; 2 * BLOCK_BYTES];
    let start = buffer.as_ptr().align_offset(BLOCK_BYTES);
    device.read_exact(&mut buffer[start..start + BLOCK_BYTES])
}

/// The file has no name, because some services refuse a data directory with other files in it.
fn write_block(directory: &Path) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).mode(0o600).custom_flags(nix::libc::O_TMPFILE).open(directory)?;
    file.write_all(&[0xff; BLOCK_BYTES])?;
    file.sync_all()
}
