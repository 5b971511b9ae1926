//! One child process: how hafen starts it, limits it, reads its output and ends it.
//!
//! This module runs a [`Program`] and returns a [`ProgramResult`]. The child leads its own session and process group.
//! Its standard input is the given text or `/dev/null`. Before it executes the program, it enters its cgroup and writes
//! itself into its journal entry.
//!
//! Invariants: the result arrives when the program itself ends or its time is up, even if a daemon that it started
//! keeps the pipe open. The pipe is always drained, so that no writer blocks on a full pipe. At most
//! [`MAX_CAPTURED_OUTPUT_BYTES`] bytes are kept ([`MAX_METADATA_BYTES`] for metadata). After a time-out every process
//! of the group has been sent SIGKILL, and [`ProgramResult::survivors`] names the processes that had left the group.
//!
//! The callers choose the environment, interpret the exit code, and remove secrets from the output.

#![allow(unsafe_code, reason = "std has no safe form of these system calls")]

use super::cgroup::ActionCgroupHandle;
use super::process_info::{ProcessInfo, descendants_of};
use hafen_model::ExecStatus;
use hafen_model::text::output::ProgramOutput;
use nix::libc;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::unix::pipe;
use tokio::process::Child;
use zeroize::Zeroizing;

/// The most bytes of an agent's output that are kept. hafen keeps the end, where an agent says why it failed.
pub const MAX_CAPTURED_OUTPUT_BYTES: usize = 64 * 1024;
/// Marks output whose beginning was dropped.
pub const TRUNCATION_MARKER: &str = "… (cut)\n";
/// The most bytes of standard output that are kept with [`OutputCapture::StdoutOnly`]. An agent's metadata is XML, and
/// must be complete. The longest metadata of Debian's agents has 40 KiB.
pub const MAX_METADATA_BYTES: usize = 1024 * 1024;
/// Time between SIGTERM and SIGKILL for a process group that has timed out. It is long enough for a shell's trap
/// handler. It is kept short because fencing follows a stop that timed out, so this delay adds to the outage.
const SIGTERM_GRACE: Duration = Duration::from_secs(1);
/// How long a killed process may take to go away. A process in uninterruptible sleep, for example on a dead NFS server,
/// takes longer.
const SIGKILL_TIMEOUT: Duration = Duration::from_secs(2);
/// How many times hafen checks whether killed processes are gone. With [`EXIT_POLL_INTERVAL`], this takes 0.1 s in all.
const MAX_EXIT_POLLS_AFTER_KILL: u32 = 10;
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The most bytes that are read from the output pipe after the program has exited. It is more than a pipe holds.
/// Without a limit, a background process that keeps writing could delay the result.
const MAX_OUTPUT_BYTES_AFTER_EXIT: usize = 1024 * 1024;
/// How many times hafen retries to execute a program file that is open for writing (ETXTBSY).
const ETXTBSY_RETRIES: u32 = 10;
const ETXTBSY_RETRY_PAUSE: Duration = Duration::from_millis(10);
const READ_CHUNK_BYTES: usize = 8 * 1024;

/// A program to run, and how to run it.
pub struct Program {
    pub path: PathBuf,
    pub args: Vec<String>,
    /// The whole environment. Nothing is inherited.
    pub env: BTreeMap<String, String>,
    /// The text for standard input. With None, the program reads from `/dev/null`.
    pub stdin: Option<Zeroizing<String>>,
    pub timeout: Duration,
    pub capture: OutputCapture,
    pub cgroup: Option<ActionCgroupHandle>,
    /// The file of the operation's journal entry, open for appending. The child writes its process id and start time to
    /// it.
    pub journal_file: Option<File>,
    /// A mount namespace to run in.
    pub mount_namespace: Option<File>,
}

/// Which output streams of a program are captured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputCapture {
    /// Standard output and standard error in one stream: the last [`MAX_CAPTURED_OUTPUT_BYTES`] bytes.
    StdoutAndStderr,
    /// Only standard output: the last [`MAX_METADATA_BYTES`] bytes.
    StdoutOnly,
    /// Only standard output: the first [`MAX_METADATA_BYTES`] bytes.
    StartOfStdout,
}

/// The result of a program.
pub struct ProgramResult {
    pub status: ExecStatus,
    pub output: ProgramOutput,
    /// The killed program, if it does not go away because it sleeps in the kernel.
    pub unkillable_child: Option<Child>,
    /// After a time-out: processes that the program started and that still run, because they are in sessions of their
    /// own.
    pub survivors: Vec<ProcessInfo>,
}

/// Why starting a program did not give a running child process.
enum SpawnError {
    /// Nothing was executed.
    NotExecuted(io::Error),
    /// The program was executed, but hafen could not watch it. It was killed, because hafen could not enforce its
    /// time-out.
    Killed(io::Error),
}

/// Runs a program until it ends or its time is up.
pub async fn run(program: Program) -> ProgramResult {
    run_until(program, std::future::pending()).await
}

/// Like [`run`], but the program's time is also up when `cancelled` completes.
pub(crate) async fn run_until(program: Program, cancelled: impl Future<Output = ()>) -> ProgramResult {
    let timeout = program.timeout;
    let mut captured = CapturedOutput::new(program.capture);
    let stdin_text = program.stdin.clone();
    let path = program.path.clone();
    // Run this on a thread that may block: the child opens files before it executes the program, and `spawn` waits for
    // that.
    let spawn_result = match tokio::task::spawn_blocking(move || spawn(program)).await {
        Ok(spawn_result) => spawn_result,
        Err(error) => Err(SpawnError::Killed(io::Error::other(error))),
    };
    let (mut child, mut pipe, pidfd) = match spawn_result {
        Ok(spawned_child) => spawned_child,
        Err(error) => return result_of_spawn_failure(&path, error),
    };
    if let Some(stdin_text) = stdin_text {
        feed_stdin(&mut child, stdin_text);
    }
    let outcome = tokio::select! {
        outcome = wait_for_exit(&pidfd, &mut pipe, &mut captured, timeout) => outcome,
        () = cancelled => WaitOutcome::TimedOut,
    };
    if outcome == WaitOutcome::TimedOut {
        // List the descendants before the program is killed. While the program lives, it adopts their orphans
        // (PR_SET_CHILD_SUBREAPER). Once it is dead, they get another parent, and nothing shows where they came from.
        let descendants = child.id().map(|pid| descendants_of(&[pid as i32])).unwrap_or_default();
        let unkillable_child = terminate_group(child, &pidfd).await;
        read_remaining_output(pipe, &mut captured);
        let survivors = processes_alive_after_wait(descendants).await;
        return ProgramResult {
            status: ExecStatus::TimedOut,
            output: captured.into_output(),
            unkillable_child,
            survivors,
        };
    }
    let wait_result = child.wait().await;
    read_remaining_output(pipe, &mut captured);
    let status = exec_status_of(wait_result, &mut captured);
    ProgramResult { status, output: captured.into_output(), unkillable_child: None, survivors: Vec::new() }
}

/// The status of a program that has ended. If it has no exit code, the reason is appended to its output.
fn exec_status_of(wait_result: io::Result<ExitStatus>, captured: &mut CapturedOutput) -> ExecStatus {
    let explanation = match wait_result {
        Ok(exit_status) => match exit_status.code() {
            Some(code) => return ExecStatus::Exited(code),
            None => format!("\n(killed by signal {})", exit_status.signal().unwrap_or(0)),
        },
        Err(error) => format!("\n(the exit status could not be read: {error})"),
    };
    captured.push(explanation.as_bytes());
    ExecStatus::Failed
}

/// Opens a descriptor that becomes readable when the process ends. Fails with ESRCH if there is no such process.
pub fn pidfd_open(pid: i32) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: pidfd_open takes two integers and returns a new descriptor, which is owned from here on.
    let fd = unsafe {
        let fd = libc::syscall(libc::SYS_pidfd_open, pid, 0);
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        OwnedFd::from_raw_fd(fd as i32)
    };
    // SAFETY: the AsyncFd owns the descriptor, so the descriptor stays open as long as the AsyncFd exists.
    Ok(unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }?)
}

#[derive(PartialEq, Eq)]
enum WaitOutcome {
    Exited,
    TimedOut,
}

type SpawnedChild = (Child, Option<pipe::Receiver>, AsyncFd<OwnedFd>);

fn spawn(program: Program) -> Result<SpawnedChild, SpawnError> {
    let (mut child, reader) = spawn_child_process(program).map_err(SpawnError::NotExecuted)?;
    match open_pipe_and_pidfd(&child, reader) {
        Ok((pipe, pidfd)) => Ok((child, Some(pipe), pidfd)),
        Err(error) => {
            if let Some(pid) = child.id().filter(|pid| *pid > 1) {
                let _ = killpg(Pid::from_raw(pid as i32), Signal::SIGKILL);
            }
            let _ = child.start_kill();
            Err(SpawnError::Killed(error))
        }
    }
}

fn spawn_child_process(program: Program) -> io::Result<(Child, io::PipeReader)> {
    let (reader, writer) = io::pipe()?;
    let mut command = tokio::process::Command::new(&program.path);
    command.args(&program.args).env_clear().envs(&program.env).current_dir("/");
    command.stdin(if program.stdin.is_some() { Stdio::piped() } else { Stdio::null() });
    match program.capture {
        OutputCapture::StdoutAndStderr => command.stderr(writer.try_clone()?),
        OutputCapture::StdoutOnly | OutputCapture::StartOfStdout => command.stderr(Stdio::null()),
    };
    command.stdout(writer);
    let cgroup_fd_and_timer_slack =
        program.cgroup.as_ref().map(|handle| (handle.procs_file.as_raw_fd(), handle.timer_slack_ns));
    let journal_fd = program.journal_file.as_ref().map(AsRawFd::as_raw_fd);
    let mount_namespace_fd = program.mount_namespace.as_ref().map(AsRawFd::as_raw_fd);
    let parent_pid = std::process::id() as i32;
    // SAFETY: between fork and exec, `set_up_child_before_exec` makes only async-signal-safe system calls and does not
    // allocate.
    unsafe {
        command.pre_exec(move || {
            set_up_child_before_exec(parent_pid, cgroup_fd_and_timer_slack, journal_fd, mount_namespace_fd)
        })
    };
    Ok((spawn_retrying_if_busy(&mut command)?, reader))
}

fn open_pipe_and_pidfd(child: &Child, reader: io::PipeReader) -> io::Result<(pipe::Receiver, AsyncFd<OwnedFd>)> {
    let pid = child.id().ok_or_else(|| io::Error::other("the process exited before hafen could watch it"))?;
    Ok((pipe::Receiver::from_owned_fd(OwnedFd::from(reader))?, pidfd_open(pid as i32)?))
}

/// Starts the program, and tries again while the file is busy. While a package manager installs an agent, the file is
/// open for writing for a moment and cannot be executed.
fn spawn_retrying_if_busy(command: &mut tokio::process::Command) -> io::Result<Child> {
    for _ in 0..ETXTBSY_RETRIES {
        match command.spawn() {
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => std::thread::sleep(ETXTBSY_RETRY_PAUSE),
            other => return other,
        }
    }
    command.spawn()
}

/// Runs in the child between fork and exec. Until the child has written its process id to the operation journal, it is
/// killed if the daemon dies. So no program runs that a restarted daemon could not find.
fn set_up_child_before_exec(
    parent_pid: i32,
    cgroup_fd_and_timer_slack: Option<(i32, u32)>,
    journal_fd: Option<i32>,
    mount_namespace_fd: Option<i32>,
) -> io::Result<()> {
    // SAFETY: these are plain system calls, and every buffer outlives the call that uses it.
    unsafe {
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
        if libc::getppid() != parent_pid {
            return Err(io::Error::from_raw_os_error(libc::EOWNERDEAD));
        }
        if libc::setsid() < 0
            || mount_namespace_fd
                .is_some_and(|mount_namespace_fd| libc::setns(mount_namespace_fd, libc::CLONE_NEWNS) < 0)
        {
            return Err(io::Error::last_os_error());
        }
        // Make the agent adopt the orphans of its children, even from sessions of their own. After a time-out hafen
        // then finds all of them.
        libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1);
        // Services expect the usual umask, not the daemon's stricter one.
        libc::umask(0o022);
        // Reset the inherited `oom_score_adj`, which protects the daemon from the OOM killer. Otherwise the kernel
        // would kill everything else before a service that leaks memory.
        let oom_score_fd = libc::open(c"/proc/self/oom_score_adj".as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC);
        libc::write(oom_score_fd, c"0".as_ptr().cast(), 1);
        if let Some((cgroup_procs_fd, timer_slack_ns)) = cgroup_fd_and_timer_slack {
            libc::prctl(libc::PR_SET_TIMERSLACK, libc::c_ulong::from(timer_slack_ns));
            // Ignore a failure: without a cgroup the next monitor detects the end of the service.
            libc::write(cgroup_procs_fd, c"0".as_ptr().cast(), 1);
        }
        if let Some(journal_fd) = journal_fd {
            // Copy `/proc/self/stat`, which holds the process id and the start time. The kernel keeps the order of
            // these fields stable.
            let stat_fd = libc::open(c"/proc/self/stat".as_ptr(), libc::O_RDONLY | libc::O_CLOEXEC);
            let mut stat_line = [0_u8; 1024];
            let stat_line_length = libc::read(stat_fd, stat_line.as_mut_ptr().cast(), stat_line.len());
            if stat_line_length <= 0
                || libc::write(journal_fd, stat_line.as_ptr().cast(), stat_line_length as usize) != stat_line_length
            {
                // Return EPROTO instead of the real error: the caller would take ENOENT to mean that the program is not
                // installed.
                return Err(io::Error::from_raw_os_error(libc::EPROTO));
            }
            libc::close(stat_fd);
        }
        libc::prctl(libc::PR_SET_PDEATHSIG, 0);
    }
    Ok(())
}

fn result_of_spawn_failure(path: &std::path::Path, error: SpawnError) -> ProgramResult {
    let (status, error) = match error {
        // Either the program is missing, or the interpreter in its shebang line is.
        SpawnError::NotExecuted(error) if error.kind() == io::ErrorKind::NotFound => (ExecStatus::NotInstalled, error),
        SpawnError::NotExecuted(error) => (ExecStatus::NotRun, error),
        SpawnError::Killed(error) => (ExecStatus::Failed, error),
    };
    let output = ProgramOutput::new(&format!("failed to start `{}`: {error}", path.display()));
    ProgramResult { status, output, unkillable_child: None, survivors: Vec::new() }
}

/// Writes the input in the background, because the program may print before it reads, or read nothing.
fn feed_stdin(child: &mut Child, stdin_text: Zeroizing<String>) {
    if let Some(mut stdin) = child.stdin.take() {
        tokio::spawn(async move {
            // Ignore a failure: a program may end without reading all of its input.
            let _ = stdin.write_all(stdin_text.as_bytes()).await;
        });
    }
}

async fn wait_for_exit(
    pidfd: &AsyncFd<OwnedFd>,
    pipe: &mut Option<pipe::Receiver>,
    captured: &mut CapturedOutput,
    timeout: Duration,
) -> WaitOutcome {
    let deadline = tokio::time::sleep(timeout);
    tokio::pin!(deadline);
    loop {
        tokio::select! {
            _ = pidfd.readable() => return WaitOutcome::Exited,
            () = &mut deadline => return WaitOutcome::TimedOut,
            () = wait_readable(pipe) => {
                if let Some(receiver) = pipe && read_available_output(receiver, captured) == PipeRead::Eof {
                    *pipe = None;
                }
            }
        }
    }
}

async fn wait_readable(pipe: &Option<pipe::Receiver>) {
    match pipe {
        // Ignore an error here: the next read returns it and ends the loop.
        Some(pipe) => drop(pipe.readable().await),
        None => std::future::pending().await,
    }
}

#[derive(PartialEq, Eq)]
enum PipeRead {
    Bytes(usize),
    WouldBlock,
    Eof,
}

fn read_available_output(pipe: &pipe::Receiver, captured: &mut CapturedOutput) -> PipeRead {
    let mut chunk = [0; READ_CHUNK_BYTES];
    match pipe.try_read(&mut chunk) {
        Ok(0) => PipeRead::Eof,
        Ok(length) => {
            captured.push(&chunk[..length]);
            PipeRead::Bytes(length)
        }
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => PipeRead::WouldBlock,
        Err(_) => PipeRead::Eof,
    }
}

/// Reads what is left in the pipe. If a daemon that the agent started still holds the pipe, a task keeps it open and
/// empties it: closing it would kill that daemon with SIGPIPE at its next write.
fn read_remaining_output(pipe: Option<pipe::Receiver>, captured: &mut CapturedOutput) {
    let Some(pipe) = pipe else { return };
    let mut bytes_read = 0;
    while bytes_read < MAX_OUTPUT_BYTES_AFTER_EXIT {
        // Call read(2) directly: tokio's cached readiness may be stale, so `try_read` could miss the last output.
        let mut chunk = [0; READ_CHUNK_BYTES];
        // SAFETY: reads into a buffer of that length, from a descriptor that `pipe` keeps open.
        match unsafe { libc::read(pipe.as_raw_fd(), chunk.as_mut_ptr().cast(), chunk.len()) } {
            0 => return,
            length if length > 0 => {
                captured.push(&chunk[..length as usize]);
                bytes_read += length as usize;
            }
            _ => break,
        }
    }
    tokio::spawn(async move {
        let mut discarded_output = CapturedOutput::default();
        while pipe.readable().await.is_ok() && read_available_output(&pipe, &mut discarded_output) != PipeRead::Eof {}
    });
}

/// Terminates the child's process group. Returns the child if even SIGKILL did not end it in time.
async fn terminate_group(mut child: Child, pidfd: &AsyncFd<OwnedFd>) -> Option<Child> {
    let process_group_id = Pid::from_raw(child.id().map_or(0, |pid| pid as i32));
    if process_group_id.as_raw() <= 1 {
        return None;
    }
    // Do not reap the child before the last signal is sent, so that the kernel cannot reuse the id of its process
    // group.
    let _ = killpg(process_group_id, Signal::SIGTERM);
    let _ = tokio::time::timeout(SIGTERM_GRACE, pidfd.readable()).await;
    let _ = killpg(process_group_id, Signal::SIGKILL);
    match tokio::time::timeout(SIGKILL_TIMEOUT, child.wait()).await {
        Ok(_) => None,
        Err(_) => Some(child),
    }
}

/// Returns the processes that still live. Waits a moment, because killed processes need time to go away.
async fn processes_alive_after_wait(mut descendants: Vec<ProcessInfo>) -> Vec<ProcessInfo> {
    for _ in 0..MAX_EXIT_POLLS_AFTER_KILL {
        descendants.retain(|process| process.is_alive());
        if descendants.is_empty() {
            break;
        }
        tokio::time::sleep(EXIT_POLL_INTERVAL).await;
    }
    descendants
}

/// The last or the first bytes of a stream. The default keeps nothing.
#[derive(Default)]
struct CapturedOutput {
    buffer: Vec<u8>,
    max_bytes: usize,
    keeps_start: bool,
    is_truncated: bool,
}

impl CapturedOutput {
    fn new(capture: OutputCapture) -> Self {
        let max_bytes = match capture {
            OutputCapture::StdoutAndStderr => MAX_CAPTURED_OUTPUT_BYTES,
            OutputCapture::StdoutOnly | OutputCapture::StartOfStdout => MAX_METADATA_BYTES,
        };
        Self {
            buffer: Vec::new(),
            max_bytes,
            keeps_start: capture == OutputCapture::StartOfStdout,
            is_truncated: false,
        }
    }

    fn push(&mut self, bytes: &[u8]) {
        if self.max_bytes == 0 {
            return;
        }
        self.buffer.extend_from_slice(bytes);
        // Dropping old bytes shifts the whole buffer, so do it rarely: only when the buffer has grown to twice the
        // limit.
        if self.buffer.len() > self.max_bytes * 2 {
            self.trim();
        }
    }

    fn trim(&mut self) {
        if self.buffer.len() > self.max_bytes {
            if self.keeps_start {
                self.buffer.truncate(self.max_bytes);
            } else {
                self.buffer.drain(..self.buffer.len() - self.max_bytes);
            }
            self.is_truncated = true;
        }
    }

    fn into_output(mut self) -> ProgramOutput {
        self.trim();
        let marker = if self.is_truncated { TRUNCATION_MARKER } else { "" };
        let output = ProgramOutput::from_bytes(&self.buffer);
        ProgramOutput::new(&format!("{marker}{}", output.expose().trim_end()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    fn shell_program(script: &str, timeout_ms: u64) -> Program {
        Program {
            path: "/bin/sh".into(),
            args: vec!["-c".into(), script.into()],
            env: BTreeMap::from([("PATH".into(), "/usr/bin:/bin".into())]),
            stdin: None,
            timeout: Duration::from_millis(timeout_ms),
            capture: OutputCapture::StdoutAndStderr,
            cgroup: None,
            mount_namespace: None,
            journal_file: None,
        }
    }

    #[tokio::test]
    async fn output_loses_its_control_characters() {
        let program_result = run(shell_program(r"printf 'no luck\033[2J\rall is well\n\033[0m'", 10_000)).await;
        assert_eq!(program_result.output.expose(), "no luck\nall is well");
    }

    #[tokio::test]
    async fn both_outputs_and_the_exit_code_are_kept() {
        let program_result = run(shell_program("echo out; echo err >&2; exit 7", 10_000)).await;
        assert_eq!((program_result.status, program_result.output.expose()), (ExecStatus::Exited(7), "out\nerr"));
    }

    #[tokio::test]
    async fn a_hanging_process_group_is_killed_at_its_timeout() {
        let dir = tempfile::tempdir().unwrap();
        let pid_file = dir.path().join("pid");
        // The grandchild ignores SIGTERM and its parent waits for it, so only SIGKILL to the group ends both.
        let script = format!(
            "sh -c 'trap \"\" TERM; echo $$ >{}; while :; do sleep 1; done' & echo hung; wait",
            pid_file.display()
        );
        let program_result = run(shell_program(&script, 300)).await;
        assert_eq!((program_result.status, program_result.output.expose()), (ExecStatus::TimedOut, "hung"));
        assert!(program_result.survivors.is_empty());
        assert!(program_result.unkillable_child.is_none());
        let pid: i32 = std::fs::read_to_string(pid_file).unwrap().trim().parse().unwrap();
        if let Ok(grandchild) = pidfd_open(pid) {
            tokio::time::timeout(Duration::from_secs(5), grandchild.readable()).await.unwrap().map(drop).unwrap();
        }
    }

    #[tokio::test]
    async fn processes_that_left_the_group_are_reported_after_a_timeout() {
        // The `sleep` is a grandchild in a session of its own, and its parents have ended. Only its adoption by the
        // agent connects the two.
        let script = "setsid sh -c 'sh -c \"sleep 61\" & exit 0' >/dev/null 2>&1 & wait; echo alone; sleep 60";
        let program_result = run(shell_program(script, 500)).await;
        assert_eq!((program_result.status, program_result.output.expose()), (ExecStatus::TimedOut, "alone"));
        assert!(
            !program_result.survivors.is_empty() && program_result.survivors.iter().all(|process| process.is_alive())
        );
        program_result.survivors.iter().for_each(|process| process.kill(Signal::SIGKILL));
    }

    #[tokio::test]
    async fn a_program_that_cannot_be_executed_was_not_run() {
        let dir = tempfile::tempdir().unwrap();
        let mut program = shell_program("", 1_000);
        program.path = dir.path().join("agent");
        std::fs::write(&program.path, "no program").unwrap();
        assert_eq!(run(program).await.status, ExecStatus::NotRun);
    }

    #[tokio::test]
    async fn a_daemon_that_keeps_the_pipe_open_delays_nothing_and_lives_on() {
        let program_result = run(shell_program("(sleep 30; echo late) & echo $!", 60_000)).await;
        let background_pid = Pid::from_raw(program_result.output.expose().parse().unwrap());
        nix::sys::signal::kill(background_pid, Signal::SIGKILL).expect("it lives on");
    }

    #[tokio::test]
    async fn only_the_end_of_a_large_output_is_kept() {
        let program_result = run(shell_program("head -c 5000000 /dev/zero | tr '\\0' x; echo the end", 30_000)).await;
        assert_eq!(program_result.status, ExecStatus::Exited(0));
        assert!(
            program_result.output.expose().ends_with("the end")
                && program_result.output.expose().len() <= MAX_CAPTURED_OUTPUT_BYTES + 20
        );
    }

    #[tokio::test]
    async fn input_is_given_and_nothing_is_inherited() {
        let mut program = shell_program(
            "cat; env | cut -d= -f1 | sort | tr '\\n' ' '; ps -o sid= -p $$ | tr -d ' '; echo $$",
            10_000,
        );
        program.stdin = Some("action=off\n".to_owned().into());
        let output = run(program).await.output.into_exposed();
        let lines: Vec<&str> = output.lines().collect();
        assert_eq!(lines[0], "action=off");
        assert_eq!(
            lines[1].split(' ').filter(|name| !["PATH", "PWD", "_", "OLDPWD", "SHLVL"].contains(name)).count(),
            1
        );
        assert!(lines[1].ends_with(lines[2]), "it leads its session: {output}");
    }

    #[tokio::test]
    async fn an_end_by_a_signal_is_no_exit_code() {
        let program_result = run(shell_program("echo word; kill -9 $$", 10_000)).await;
        assert_eq!(program_result.status, ExecStatus::Failed);
        expect![[r#"
            word

            (killed by signal 9)"#]]
        .assert_eq(program_result.output.expose());
    }

    #[tokio::test]
    async fn a_missing_program_is_not_installed() {
        let mut program = shell_program("", 1_000);
        program.path = "/nowhere/agent".into();
        assert_eq!(run(program).await.status, ExecStatus::NotInstalled);
    }
}
