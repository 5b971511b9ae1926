//! Runs the installed `git` with a timeout.
//!
//! A call returns the output of git, which is limited in size, or an error. Invariant: when a call returns, no process
//! of its group runs any more, except a process that has created its own session. git does not inherit the variables
//! that would point it to another repository (`GIT_DIR` and others, which are set when hafen itself runs in a hook).

use super::error::{SourceError, is_disk_full_message};
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// How much output is kept per stream. An error message of git has only a few lines.
const MAX_OUTPUT_BYTES: usize = 64 * 1024;
/// The time between SIGTERM, at which git removes its lock files, and SIGKILL.
const SIGTERM_GRACE: Duration = Duration::from_millis(500);
/// How long to wait for EOF on a program's output after it has exited. A process outside its group may keep the pipe
/// open.
const OUTPUT_EOF_TIMEOUT: Duration = Duration::from_millis(500);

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
pub(super) fn run(call: &GitCall<'_>) -> Result<GitStdout, SourceError> {
    run_with_stdin(call, Stdio::null())
}

/// Like [`run`], with this standard input.
pub(super) fn run_with_stdin(call: &GitCall<'_>, stdin: Stdio) -> Result<GitStdout, SourceError> {
    let mut command = Command::new("git");
    command.arg("--git-dir").arg(call.git_dir).args(call.args).current_dir(call.git_dir);
    for name in REPO_SELECTING_ENV_VARS {
        command.env_remove(name);
    }
    // A service manager may not set `HOME`, and git would find neither settings nor credentials.
    command.envs(std::env::home_dir().map(|home| ("HOME", home)));
    command
        .env("LC_ALL", "C")
        .env("GIT_TERMINAL_PROMPT", "0")
        .env("SSH_ASKPASS_REQUIRE", "never")
        .envs(call.env.iter().copied())
        .stdin(stdin)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0);
    let child = command.spawn().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound if call.git_dir.is_dir() => SourceError::GitMissing,
        _ => SourceError::io("starting git", call.git_dir, error),
    })?;
    let Some(ProgramOutput { status, stdout, stderr }) = wait_with_output(child, call.git_dir, call.timeout)? else {
        return Err(SourceError::TimedOut { command: call.name, timeout: call.timeout });
    };
    if status.success() {
        return Ok(stdout);
    }
    // Remove control characters: the remote side wrote a part of this text.
    let stderr = String::from_utf8_lossy(&stderr).trim().replace(|c: char| c.is_control() && c != '\n', " ");
    if is_disk_full_message(&stderr) {
        return Err(SourceError::DiskFull { operation: call.operation, path: call.git_dir.to_owned() });
    }
    let stderr = if stderr.is_empty() { status.to_string() } else { stderr };
    Err(SourceError::Command { command: call.name, stderr })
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
    let stdout = read_in_background(child.stdout.take());
    let stderr = read_in_background(child.stderr.take());
    let Some(status) = wait_and_kill_group(&mut child, directory, timeout)? else { return Ok(None) };
    let stdout = stdout.recv_timeout(OUTPUT_EOF_TIMEOUT).unwrap_or_default();
    let stderr = stderr.recv_timeout(OUTPUT_EOF_TIMEOUT).unwrap_or_default();
    Ok(Some(ProgramOutput { status, stdout, stderr }))
}

/// Waits for the child to exit, and then kills the rest of its process group. Returns the child's status, or None if it
/// timed out.
fn wait_and_kill_group(
    child: &mut Child,
    directory: &Path,
    timeout: Duration,
) -> Result<Option<ExitStatus>, SourceError> {
    let to_error = |error| SourceError::io("waiting for a program", directory, error);
    let pid = i32::try_from(child.id()).map_err(|_| to_error(io::Error::other("the process id is out of range")))?;
    let pid = Pid::from_raw(pid);
    let (exit_sender, exit_receiver) = mpsc::channel();
    // WNOWAIT keeps the process as a zombie. So its id, which is also the id of the group, cannot be reused before the
    // kill below.
    let waiter_thread = thread::Builder::new().name("git-wait".into()).spawn(move || {
        while let Err(nix::errno::Errno::EINTR) = waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT) {}
        let _ = exit_sender.send(());
    });
    let exited_in_time = waiter_thread.is_ok() && exit_receiver.recv_timeout(timeout).is_ok();
    if !exited_in_time {
        let _ = killpg(pid, Signal::SIGTERM);
        let _ = exit_receiver.recv_timeout(SIGTERM_GRACE);
    }
    // This fails with ESRCH if no process of the group is left, which is the normal case.
    let _ = killpg(pid, Signal::SIGKILL);
    let status = child.wait().map_err(to_error)?;
    waiter_thread.map_err(to_error)?;
    Ok(exited_in_time.then_some(status))
}

/// Reads a stream to its end on its own thread, and sends its first [`MAX_OUTPUT_BYTES`] to the receiver.
fn read_in_background(stream: Option<impl Read + Send + 'static>) -> mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel();
    let read_stream = move || {
        let mut output = Vec::new();
        if let Some(mut stream) = stream {
            let _ = stream.by_ref().take(MAX_OUTPUT_BYTES as u64).read_to_end(&mut output);
            let _ = io::copy(&mut stream, &mut io::sink());
        }
        let _ = sender.send(output);
    };
    // If no thread can be started, the output is lost, and the caller treats it as empty.
    let _ = thread::Builder::new().name("git-output".into()).spawn(read_stream);
    receiver
}
