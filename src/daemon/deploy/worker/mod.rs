//! Loads, renders and plans the manifests of a request in a child process.
//!
//! What that costs is up to the manifests. A process can be limited in time and memory, and it ends at once when the
//! future that waits for it is dropped, because the client has gone.
//!
//! `queue` has the limits, `protocol` the messages, and `child` the work itself.

mod child;
mod protocol;
mod queue;

pub use child::{WORKER_COMMAND, run_worker};
pub(crate) use protocol::CheckResult;
pub(crate) use queue::{Requester, WorkerQueues};

use super::compare::{unreadable_target_error, with_target_files};
use crate::shared::Daemon;
use hafen_api::transport::backend::ClusterBackend;
use hafen_api::types::DiffView;
use hafen_api::{ApiError, ErrorCode};
use hafen_manifest::{FirstVersionGuests, SourceTree};
use hafen_model::duration;
use hafen_source::receive::PushOptions;
use hafen_state::storage::snapshot;
use hafen_state::{Feature, State};
use protocol::{Base64, EncodedFile, LoadInput, PlanInput, Request, TargetFiles, Task, UnreadableTarget};
use queue::WorkerLimits;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

#[derive(Debug, thiserror::Error)]
pub(crate) enum WorkerError {
    #[error("this node is busy with other plans")]
    Busy,
    #[error("checking these manifests takes longer than the limit of {}", duration::format(*.0))]
    TimedOut(Duration),
    #[error("checking these manifests needs more memory than the limit of {} MiB", max_memory_bytes >> 20)]
    OutOfMemory { max_memory_bytes: u64 },
    #[error("the process that checks manifests has failed: {0}")]
    Failed(#[from] io::Error),
}

impl From<WorkerError> for ApiError {
    fn from(error: WorkerError) -> Self {
        let (code, hint) = match error {
            WorkerError::Busy => (ErrorCode::TimedOut, "try again in a minute, or ask another node"),
            WorkerError::TimedOut(_) => (ErrorCode::TimedOut, COSTLY_MANIFESTS_HINT),
            WorkerError::OutOfMemory { .. } => (ErrorCode::Refused, COSTLY_MANIFESTS_HINT),
            WorkerError::Failed(_) => (ErrorCode::Internal, "see `journalctl -u hafen` on that node"),
        };
        ApiError::new(code, error.to_string()).hint(hint)
    }
}

const COSTLY_MANIFESTS_HINT: &str =
    "look for a template that loops or grows too much; `git push -o dry-run` has higher limits than a plan";

/// Checks manifests as if they were pushed now. `backend` has the state that the requester may read.
pub(super) async fn check(
    daemon: &Daemon,
    backend: &dyn ClusterBackend,
    requester: Requester,
    tree: SourceTree,
    options: &PushOptions,
) -> Result<CheckResult, WorkerError> {
    let task = Task::Check { options: options.clone(), proposer: daemon.node() };
    run(daemon, backend, requester, task, tree).await
}

/// Compares manifests and their rendered files with the target.
pub(crate) async fn diff(daemon: &Daemon, tree: SourceTree) -> Result<DiffView, ApiError> {
    let answer: Result<DiffView, UnreadableTarget> = run(daemon, daemon, Requester::Operator, Task::Diff, tree).await?;
    answer.map_err(unreadable_target_error)
}

async fn run<T: DeserializeOwned>(
    daemon: &Daemon,
    backend: &dyn ClusterBackend,
    requester: Requester,
    task: Task,
    tree: SourceTree,
) -> Result<T, WorkerError> {
    let (_slot, limits) = daemon.worker_queues.wait_for_slot(requester).await?;
    let mut worker = Worker::start()?;
    let request = Request::new(task, limits, tree);
    let result = tokio::time::timeout(limits.timeout, converse(daemon, backend, &mut worker, request)).await;
    match result {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(error)) => Err(worker.explain_failure(error, limits).await),
        Err(_) => Err(WorkerError::TimedOut(limits.timeout)),
    }
}

/// The daemon's side of the [`protocol`].
async fn converse<T: DeserializeOwned>(
    daemon: &Daemon,
    backend: &dyn ClusterBackend,
    worker: &mut Worker,
    request: Request,
) -> io::Result<T> {
    let agents: BTreeSet<String> = worker.ask(request).await?;
    let catalogue = daemon.runner().catalogue().read(&agents).await;
    let first_version_guests = first_version_guests(&backend.state());
    worker.ask::<()>(LoadInput { catalogue, first_version_guests }).await?;

    // Loading may have taken long, so the plan gets a newer state.
    let state = backend.state();
    let target = match with_target_files(daemon, &state, EncodedFile::from_files).await {
        Ok(Some((revision, files))) => TargetFiles::Read { revision, files },
        Ok(None) => TargetFiles::NoTarget,
        Err(error) => TargetFiles::Unreadable(UnreadableTarget(error.to_string())),
    };
    worker.ask(PlanInput { state: Base64(snapshot::encode(&state)), target, now_ms: daemon.wall_ms() }).await
}

/// The guests that keep the first hardware version, so that no upgrade changes them.
fn first_version_guests(state: &State) -> FirstVersionGuests {
    if !state.has(Feature::ExtendedGuests) {
        return FirstVersionGuests::All;
    }
    FirstVersionGuests::Named(state.guests_with_first_hardware_version())
}

/// Dropping this kills the process.
struct Worker {
    process: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
}

impl Worker {
    fn start() -> io::Result<Self> {
        // This is the daemon's own version, even after an upgrade has replaced the program's file.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("hafen").arg(WORKER_COMMAND).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn()?;
        let (Some(stdin), Some(stdout)) = (process.stdin.take(), process.stdout.take()) else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        Ok(Self { process, stdin, stdout: BufReader::new(stdout) })
    }

    async fn ask<T: DeserializeOwned>(&mut self, message: impl Serialize) -> io::Result<T> {
        let line = protocol::encode(&message)?;
        drop(message);
        self.stdin.write_all(&line).await?;
        let mut answer = Vec::new();
        self.stdout.read_until(b'\n', &mut answer).await?;
        protocol::decode(&answer)
    }

    /// A failed allocation aborts the process, and so does the kernel's OOM killer. A panic ends it with an exit code.
    async fn explain_failure(self, error: io::Error, limits: WorkerLimits) -> WorkerError {
        let Self { mut process, stdin, stdout } = self;
        drop((stdin, stdout));
        match process.wait().await {
            Ok(status) if matches!(status.signal(), Some(nix::libc::SIGABRT | nix::libc::SIGKILL)) => {
                WorkerError::OutOfMemory { max_memory_bytes: limits.max_memory_bytes }
            }
            Ok(_) | Err(_) => WorkerError::Failed(error),
        }
    }
}
