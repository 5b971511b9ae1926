//! Runs the installed `git` with a timeout.
//!
//! A call returns the output of git, which is limited in size, or an error. Invariant: when a call returns, no process
//! of its group runs any more, except a process that has created its own session. git does not inherit the variables
//! that would point it to another repository (`GIT_DIR` and others, which are set when hafen itself runs in a hook).

use super::error::{SourceError, is_disk_full_message};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

/// How much output is kept per stream. An error message of git has only a few lines.
const MAX_OUTPUT_BYTES: usize = 64 * 1024;
/// The time between SIGTERM, at which git removes its lock files, and SIGKILL.
const SIGTERM_GRACE: Duration = Duration::from_millis(500);
/// How often a thread that waits for a program's output checks whether the program has ended. This matters only if a
/// process outside the program's group keeps the pipe open.
const OUTPUT_POLL_INTERVAL_MS: u8 = 100;

/// The `PATH` for programs if this process has none.
const DEFAULT_PATH: &str = "/usr/local/bin:/usr/bin:/bin";

/// The environment variables that git must not inherit, because they would point it to another repository. They are
/// those that `git rev-parse --local-env-vars` lists, and a few more, such as `GIT_QUARANTINE_PATH`.
const REPO_SELECTING_ENV_VARS: [&str; 18] = [
    "GIT_ALTERNATE_OBJECT_DIRECTORIES",
    "GIT_CONFIG",
    "GIT_CONFIG_PARAMETERS",
    "GIT_CONFIG_COUNT",
    "GIT_OBJECT_DIRECTORY",
    "GIT_DIR",
    "GIT_WORK_TREE",
    "GIT_IMPLICIT_WORK_TREE",
    "GIT_GRAFT_FILE",
    "GIT_INDEX_FILE",
    "GIT_NO_REPLACE_OBJECTS",
    "GIT_REPLACE_REF_BASE",
    "GIT_PREFIX",
    "GIT_SHALLOW_FILE",
    "GIT_COMMON_DIR",
    "GIT_NAMESPACE",
    "GIT_QUARANTINE_PATH",
    "GIT_INTERNAL_SUPER_PREFIX",
];

/// The standard output of a finished `git`.
pub(super) type GitStdout = Vec<u8>;

/// One call of git.
pub(super) struct GitCall<'a> {
    /// The name of the subcommand, for messages.
    pub(super) name: &'static str,
    /// The purpose of the call, for error messages. It must fit after "while", as "fetching" does.
    pub(super) operation: &'static str,
    pub(super) git_dir: &'a Path,
    /// All arguments after `git --git-dir DIR`, including the subcommand.
    pub(super) args: &'a [&'a str],
    pub(super) env: &'a [(&'a str, &'a str)],
    pub(super) timeout: Duration,
}

/// Runs git until it ends, and returns its standard output if it succeeded.
pub(super) fn run(git_call: &GitCall<'_>) -> Result<GitStdout, SourceError> {
    run_with_stdin(git_call, Stdio::null())
}

/// Like [`run`], with this standard input.
pub(super) fn run_with_stdin(git_call: &GitCall<'_>, stdin: Stdio) -> Result<GitStdout, SourceError> {
    let mut command = Command::new("git");
    command.arg("--git-dir").arg(git_call.git_dir).args(git_call.args).current_dir(git_call.git_dir);
    for name in REPO_SELECTING_ENV_VARS {
        command.env_remove(name);
    }
    // A service manager may not set `HOME`, and git would find neither settings nor credentials.
    command.envs(std::env::home_dir().map(|home| ("HOME", home)));
    command
        .env("LC_ALL", "C")
        .env("GIT_TERMINAL_PROMPT", "0")
        .env("SSH_ASKPASS_REQUIRE", "never")
        .envs(git_call.env.iter().copied())
        .stdin(stdin)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0);
    let child = command.spawn().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound if git_call.git_dir.is_dir() => SourceError::GitMissing,
        _ => SourceError::io("starting git", git_call.git_dir, error),
    })?;
    let Some(ProgramOutput { status, stdout, stderr }) = wait_with_output(child, git_call.git_dir, git_call.timeout)?
    else {
        return Err(SourceError::TimedOut { command: git_call.name, timeout: git_call.timeout });
    };
    if status.success() {
        return Ok(stdout);
    }
    // Remove control characters: the remote side wrote a part of this text.
    let stderr = String::from_utf8_lossy(&stderr).trim().replace(|c: char| c.is_control() && c != '\n', " ");
    if is_disk_full_message(&stderr) {
        return Err(SourceError::DiskFull { operation: git_call.operation, path: git_call.git_dir.to_owned() });
    }
    let stderr = if stderr.is_empty() { status.to_string() } else { stderr };
    Err(SourceError::Command { command: git_call.name, stderr })
}

/// The result of a program that ended by itself.
pub(super) struct ProgramOutput {
    pub(super) status: ExitStatus,
    pub(super) stdout: GitStdout,
    pub(super) stderr: Vec<u8>,
}

/// Runs a program other than git in its own process group, and waits for its exit. The program inherits no environment
/// variable except `PATH`. `directory` is its working directory and its `HOME`. Returns None if the program took longer
/// than `timeout` and was killed.
pub(super) fn run_with_clean_environment(
    program: &'static str,
    args: &[&str],
    directory: &Path,
    stdin: Stdio,
    timeout: Duration,
) -> Result<Option<ProgramOutput>, SourceError> {
    let mut command = Command::new(program);
    command
        .args(args)
        .current_dir(directory)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_else(|| DEFAULT_PATH.into()))
        .env("LC_ALL", "C")
        .env("HOME", directory)
        .env("GNUPGHOME", directory)
        .stdin(stdin)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0);
    let child = command.spawn().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound if directory.is_dir() => SourceError::ProgramMissing { program },
        _ => SourceError::io("starting a program", directory, error),
    })?;
    wait_with_output(child, directory, timeout)
}

/// Waits for a child whose stdout and stderr are pipes, and returns its status and output. Returns None if it timed
/// out.
fn wait_with_output(
    mut child: Child,
    directory: &Path,
    timeout: Duration,
) -> Result<Option<ProgramOutput>, SourceError> {
    let stdout_reader = OutputReader::spawn(child.stdout.take());
    let stderr_reader = OutputReader::spawn(child.stderr.take());
    let wait_result = wait_and_kill_group(&mut child, directory, timeout);
    let stdout = stdout_reader.and_then(OutputReader::finish);
    let stderr = stderr_reader.and_then(OutputReader::finish);
    let Some(status) = wait_result? else { return Ok(None) };
    let to_source_error = |error| SourceError::io("reading the output of a program", directory, error);
    Ok(Some(ProgramOutput {
        status,
        stdout: stdout.map_err(to_source_error)?,
        stderr: stderr.map_err(to_source_error)?,
    }))
}

/// Waits for the child to exit, and then kills the rest of its process group. Returns the child's status, or None if it
/// timed out.
fn wait_and_kill_group(
    child: &mut Child,
    directory: &Path,
    timeout: Duration,
) -> Result<Option<ExitStatus>, SourceError> {
    let to_source_error = |error| SourceError::io("waiting for a program", directory, error);
    let pid =
        i32::try_from(child.id()).map_err(|_| to_source_error(io::Error::other("the process id is out of range")))?;
    let pid = Pid::from_raw(pid);
    let (exit_sender, exit_receiver) = mpsc::channel();
    // WNOWAIT keeps the process as a zombie. So its id, which is also the id of the group, cannot be reused before the
    // kill below.
    let waiter_thread = thread::Builder::new().name("git-wait".into()).spawn(move || {
        while let Err(Errno::EINTR) = waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT) {}
        let _ = exit_sender.send(());
    });
    let exited_in_time = waiter_thread.is_ok() && exit_receiver.recv_timeout(timeout).is_ok();
    if !exited_in_time {
        let _ = killpg(pid, Signal::SIGTERM);
        let _ = exit_receiver.recv_timeout(SIGTERM_GRACE);
    }
    // This fails with ESRCH if no process of the group is left, which is the normal case.
    let _ = killpg(pid, Signal::SIGKILL);
    let status = child.wait().map_err(to_source_error)?;
    waiter_thread.map_err(to_source_error)?;
    Ok(exited_in_time.then_some(status))
}

/// A thread that reads one output pipe of a program, so that the program never blocks on a full pipe.
struct OutputReader {
    has_program_ended: Arc<AtomicBool>,
    thread: thread::JoinHandle<io::Result<Vec<u8>>>,
}

impl OutputReader {
    fn spawn(pipe: Option<impl Read + AsFd + Send + 'static>) -> io::Result<Self> {
        let has_program_ended = Arc::new(AtomicBool::new(false));
        let shared_flag = Arc::clone(&has_program_ended);
        let thread = thread::Builder::new().name("git-output".into()).spawn(move || match pipe {
            Some(pipe) => read_output(pipe, &shared_flag),
            None => Ok(Vec::new()),
        })?;
        Ok(Self { has_program_ended, thread })
    }

    /// Returns the first [`MAX_OUTPUT_BYTES`] of the output. Call it after the program has ended.
    fn finish(self) -> io::Result<Vec<u8>> {
        self.has_program_ended.store(true, Ordering::Release);
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// Reads a pipe until EOF, or until the program has ended and the pipe is empty. EOF may never come, because the
/// program can leave a process behind that holds the pipe open, such as the master of a shared ssh connection.
fn read_output(mut pipe: impl Read + AsFd, has_program_ended: &AtomicBool) -> io::Result<Vec<u8>> {
    let mut output = Vec::new();
    let mut buffer = [0; 8192];
    loop {
        // Read the flag before polling. If it is set, all that the program wrote is already in the pipe.
        let has_ended = has_program_ended.load(Ordering::Acquire);
        if has_ended && output.len() == MAX_OUTPUT_BYTES {
            return Ok(output);
        }
        let timeout_ms = if has_ended { 0 } else { OUTPUT_POLL_INTERVAL_MS };
        match poll(&mut [PollFd::new(pipe.as_fd(), PollFlags::POLLIN)], timeout_ms) {
            Ok(0) if has_ended => return Ok(output),
            Ok(0) | Err(Errno::EINTR) => continue,
            Ok(_) => {}
            Err(error) => return Err(error.into()),
        }
        let bytes_read = pipe.read(&mut buffer)?;
        if bytes_read == 0 {
            return Ok(output);
        }
        output.extend_from_slice(&buffer[..bytes_read.min(MAX_OUTPUT_BYTES - output.len())]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::OwnedFd;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[test]
    fn output_is_returned_although_its_pipe_stays_open() {
        // The test keeps the writing ends, as a process would that the program has left behind.
        let (stdout_reader, stdout_writer) = io::pipe().unwrap();
        let (stderr_reader, stderr_writer) = io::pipe().unwrap();
        let mut child = Command::new("sh")
            .args(["-c", "echo out; echo err >&2"])
            .stdout(stdout_writer.try_clone().unwrap())
            .stderr(stderr_writer.try_clone().unwrap())
            .process_group(0)
            .spawn()
            .unwrap();
        child.stdout = Some(OwnedFd::from(stdout_reader).into());
        child.stderr = Some(OwnedFd::from(stderr_reader).into());
        let output = wait_with_output(child, Path::new("/"), TIMEOUT).unwrap().unwrap();
        assert_eq!(output.stdout, b"out\n");
        assert_eq!(output.stderr, b"err\n");
    }

    #[test]
    fn long_output_is_truncated_and_does_not_block_the_program() {
        let args = ["-c", "1000000", "/dev/zero"];
        let output =
            run_with_clean_environment("head", &args, Path::new("/"), Stdio::null(), TIMEOUT).unwrap().unwrap();
        assert!(output.status.success());
        assert_eq!(output.stdout.len(), MAX_OUTPUT_BYTES);
    }
}
