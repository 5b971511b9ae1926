//! Runs programs on directories whose path a service's user may be able to change.
//!
//! A program that gets such a path follows whatever link that user has put there, also after hafen has checked it. So a
//! child of the daemon opens the directory with [`open_path`], enters it, and only then becomes the program, which gets
//! relative names. Storage that hangs blocks only that child.

use crate::command::{self, CommandFailure};
use crate::files::{MissingDirPolicy, check_links, open_dir, open_path};
use crate::mounts::{mount_table, unmount_order};
use hafen_model::ExecStatus;
use nix::fcntl::OFlag;
use nix::mount::{MntFlags, umount2};
use nix::unistd::fchdir;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The hidden command of the program `hafen` that calls [`run_in_child`].
pub const COMMAND: &str = "with-safe-path";
/// As in a shell.
pub(crate) const EXIT_NOT_INSTALLED: i32 = 127;

/// What the child does with a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PathAction {
    /// Fails only if the path has a link that another user than root can change.
    Check,
    /// Runs a program in the directory.
    Enter,
    /// Like `Enter`, and creates the directory if it is missing.
    CreateAndEnter,
    /// Unmounts this mount point, like `umount --recursive`.
    Unmount,
}

impl PathAction {
    const ALL: [Self; 4] = [Self::Check, Self::Enter, Self::CreateAndEnter, Self::Unmount];

    fn name(self) -> &'static str {
        match self {
            Self::Check => "check",
            Self::Enter => "enter",
            Self::CreateAndEnter => "create-and-enter",
            Self::Unmount => "unmount",
        }
    }

    /// `program` has the words of the program to run, if this action runs one.
    pub(crate) fn command_line<'a>(self, path: &'a str, program: &[&'a str]) -> Vec<&'a str> {
        // This path stays valid when an upgrade replaces the program's file.
        [&["/proc/self/exe", COMMAND, "--", self.name(), path], program].concat()
    }
}

/// For a path that must be handed to a program as it is.
pub(crate) async fn check_in_child(path: String, timeout: Duration) -> Result<(), CommandFailure> {
    let result = command::run(command::program(&PathAction::Check.command_line(&path, &[]), timeout)).await;
    match result.status {
        ExecStatus::Exited(0) => Ok(()),
        status => Err(CommandFailure::new(status, result.output.expose())),
    }
}

/// Takes the words after [`COMMAND`], and returns the exit code.
pub fn run_in_child(words: &[String]) -> i32 {
    let [name, path, program @ ..] = words else { return report("usage", io::ErrorKind::InvalidInput.into()) };
    let result = match PathAction::ALL.into_iter().find(|action| action.name() == name) {
        Some(PathAction::Check) => check_links(Path::new(path)),
        Some(PathAction::Enter) => enter(Path::new(path)),
        Some(PathAction::CreateAndEnter) => {
            open_dir(Path::new(path), MissingDirPolicy::Create).and_then(|directory| Ok(fchdir(&directory)?))
        }
        Some(PathAction::Unmount) => unmount_recursively(Path::new(path)),
        None => Err(io::ErrorKind::InvalidInput.into()),
    };
    if let Err(error) = result {
        return report(path, error);
    }
    let [program, arguments @ ..] = program else { return 0 };
    let error = Command::new(program).args(arguments).exec();
    if error.kind() == io::ErrorKind::NotFound { EXIT_NOT_INSTALLED } else { report(program, error) }
}

fn report(subject: &str, error: io::Error) -> i32 {
    writeln!(io::stderr(), "{subject}: {error}").ok();
    1
}

fn enter(directory: &Path) -> io::Result<()> {
    Ok(fchdir(&open_path(directory, OFlag::O_PATH | OFlag::O_DIRECTORY)?)?)
}

fn unmount_recursively(mount_point: &Path) -> io::Result<()> {
    let process_dir = Path::new("/proc/self");
    for entry in unmount_order(&mount_table(process_dir)?, mount_point) {
        // An earlier unmount may have propagated to this one.
        if mount_table(process_dir)?.iter().any(|remaining| remaining.id == entry.id)
            && let (Some(parent), Some(name)) = (entry.directory.parent(), entry.directory.file_name())
        {
            enter(parent)?;
            umount2(name, MntFlags::UMOUNT_NOFOLLOW)?;
        }
    }
    Ok(())
}
