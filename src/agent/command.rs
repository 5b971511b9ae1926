//! Runs helper programs, such as the commands of manifests and `virsh`, for which only success and output matter.
//!
//! Unlike an agent, such a program leaves nothing running on purpose, so whatever survives its time-out is killed.

use crate::ocf::SEARCH_PATH;
use crate::process::{self, OutputCapture, Program, ProgramResult};
use hafen_model::ExecStatus;
use hafen_model::text::excerpt;
use nix::sys::signal::Signal;
use std::time::Duration;

/// How many of the last lines of output an error quotes, besides earlier lines that look like the cause.
const MAX_ERROR_LINES: usize = 3;

/// Why a program failed, in one line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommandFailure {
    #[error("the command timed out")]
    TimedOut,
    /// The program printed nothing. Holds its exit code.
    #[error("the command exited with status {0}")]
    ExitCode(i32),
    /// The likely cause and the last lines that the program printed. No line is cut, so secrets can still be removed.
    #[error("{0}")]
    Output(String),
}

impl CommandFailure {
    pub fn new(status: ExecStatus, output: &str) -> Self {
        let lines = excerpt::cause_and_last_lines(output, MAX_ERROR_LINES);
        match status {
            ExecStatus::TimedOut => Self::TimedOut,
            ExecStatus::Exited(code) if lines.is_empty() => Self::ExitCode(code),
            _ => Self::Output(excerpt::join(&lines)),
        }
    }
}

/// A program with a minimal environment. `command` is its name, followed by its arguments.
pub fn program(command: &[impl AsRef<str>], timeout: Duration) -> Program {
    let mut command_words = command.iter().map(|word| word.as_ref().to_owned());
    let env = [("PATH", SEARCH_PATH), ("LC_ALL", "C.UTF-8"), ("HOME", "/root")];
    Program {
        path: command_words.next().unwrap_or_default().into(),
        args: command_words.collect(),
        env: env.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        stdin: None,
        timeout,
        capture: OutputCapture::StdoutAndStderr,
        cgroup: None,
        journal_file: None,
        mount_namespace: None,
    }
}

/// Like [`program`], for one that may need the daemon's proxy to reach the internet.
pub fn program_with_proxy(command: &[impl AsRef<str>], timeout: Duration) -> Program {
    let mut program = program(command, timeout);
    program.env.extend(crate::proxy::for_program());
    program
}

/// Runs a program, and kills the processes that survive its time-out.
pub async fn run(program: Program) -> ProgramResult {
    run_until(program, std::future::pending()).await
}

/// Like [`run`], but the program's time is also up when `cancelled` completes.
pub(crate) async fn run_until(program: Program, cancelled: impl Future<Output = ()>) -> ProgramResult {
    let program_result = process::run_until(program, cancelled).await;
    for survivor in &program_result.survivors {
        survivor.kill(Signal::SIGKILL);
    }
    program_result
}

/// Runs a future on the daemon's tokio runtime, and waits for its result. Call it only from a thread that may block.
pub fn block_on<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> T {
    let runtime = tokio::runtime::Handle::current();
    match runtime.block_on(runtime.spawn(future)) {
        Ok(output) => output,
        // The task was cancelled because the daemon is shutting down, or it panicked. Unwind here too: an error result
        // would be recorded as a failure of the file set or the guest.
        Err(error) => std::panic::resume_unwind(Box::new(error)),
    }
}
