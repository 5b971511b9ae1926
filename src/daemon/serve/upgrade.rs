//! Reports which program a node has on its disk, and restarts its daemon for `hafen upgrade`.
//!
//! Invariant: a daemon exits on request only if systemd will start it again, and if the installed program runs.

use crate::peer::{self, PeerCall, PeerError, PeerMethod};
use crate::shared::Daemon;
use async_trait::async_trait;
use hafen_api::transport::backend::UpgradeBackend;
use hafen_api::types::InstalledProgram;
use hafen_api::{ApiError, ErrorCode};
use hafen_model::NodeId;
use hafen_model::text::output::ProgramOutput;
use hafen_net::RequestRetryPolicy;
use hafen_state::port::Log;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

const PROGRAM_TIMEOUT: Duration = Duration::from_secs(3);
/// It is longer than two runs of the program, and shorter than the time for which the command line waits.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
/// The feature level of the last release that has no `--print-feature-level`.
const LAST_LEVEL_WITHOUT_PRINT_OPTION: u32 = 3;

/// The file from which this daemon was started.
pub(crate) struct RunningProgram {
    path: PathBuf,
    /// A running program cannot be written to, so a package manager replaces it with another inode.
    inode: Option<u64>,
}

impl RunningProgram {
    pub fn new(path: PathBuf) -> Self {
        Self { inode: inode_of(&path), path }
    }
}

/// Compares the program on this node's disk with the running one.
pub(crate) struct ReportProgram;

impl PeerCall for ReportProgram {
    const PATH: &str = "/node/program";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Idempotent);
    const TIMEOUT: Duration = REQUEST_TIMEOUT;
    type Request = ();
    type Response = InstalledProgram;

    async fn answer(daemon: &Daemon, (): ()) -> InstalledProgram {
        let RunningProgram { path, inode } = &daemon.parts.program;
        if inode_of(path) == *inode {
            return InstalledProgram::Running;
        }
        let version = match run_program(path, &["--version"]).await {
            Ok(version) => version,
            Err(reason) => {
                return InstalledProgram::Broken { error: format!("`{} --version` {reason}", path.display()) };
            }
        };
        // Earlier releases lack this option.
        let output = run_program(path, &["upgrade", "--print-feature-level"]).await;
        let level = output.ok().and_then(|text| text.parse().ok()).unwrap_or(LAST_LEVEL_WITHOUT_PRINT_OPTION);
        if level < daemon.log().state().feature_level {
            return InstalledProgram::Broken {
                error: format!("{version} is too old for this cluster's feature level"),
            };
        }
        InstalledProgram::Replaced { version, can_restart: is_run_by_systemd() }
    }
}

fn inode_of(path: &Path) -> Option<u64> {
    std::fs::metadata(path).ok().map(|metadata| metadata.ino())
}

/// Why the installed program has not answered. Each message continues a sentence that begins with the command.
#[derive(Debug, thiserror::Error)]
enum ProgramError {
    #[error("failed with {status}: {message}")]
    Failed { status: std::process::ExitStatus, message: String },
    #[error("cannot be run: {0}")]
    NotRun(std::io::Error),
    #[error("timed out")]
    TimedOut,
}

/// The first line that a program prints.
async fn run_program(program: &Path, arguments: &[&str]) -> Result<String, ProgramError> {
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(PROGRAM_TIMEOUT, command.output()).await {
        Ok(Ok(output)) if output.status.success() => Ok(first_line(&output.stdout)),
        Ok(Ok(output)) => Err(ProgramError::Failed { status: output.status, message: first_line(&output.stderr) }),
        Ok(Err(error)) => Err(ProgramError::NotRun(error)),
        Err(_) => Err(ProgramError::TimedOut),
    }
}

fn first_line(output: &[u8]) -> String {
    ProgramOutput::from_bytes(output).expose().lines().next().unwrap_or_default().to_owned()
}

/// Whether this is the main process of a unit. A shell inherits the variable, but has another pid.
fn is_run_by_systemd() -> bool {
    std::env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid == std::process::id().to_string())
}

/// Begins the restart of this daemon if that is safe. Returns what is installed in any case. A daemon that has
/// restarted runs the installed program, so a repeated request restarts nothing.
pub(crate) struct RestartDaemon;

impl PeerCall for RestartDaemon {
    const PATH: &str = "/node/program/restart";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Idempotent);
    const TIMEOUT: Duration = REQUEST_TIMEOUT;
    type Request = ();
    type Response = InstalledProgram;

    async fn answer(daemon: &Daemon, (): ()) -> InstalledProgram {
        let installed = ReportProgram::answer(daemon, ()).await;
        if let InstalledProgram::Replaced { version, can_restart: true } = &installed {
            tracing::info!(%version, "restarting for `hafen upgrade`");
            daemon.parts.tasks.restart_request.notify_one();
        }
        installed
    }
}

#[async_trait]
impl UpgradeBackend for Daemon {
    async fn installed_program(&self, node: &NodeId) -> InstalledProgram {
        peer::ask::<ReportProgram>(self, node, &()).await.unwrap_or_else(program_after_error)
    }

    async fn restart_into_installed_program(&self, node: &NodeId) -> Result<(), ApiError> {
        match peer::ask::<RestartDaemon>(self, node, &()).await.unwrap_or_else(program_after_error) {
            InstalledProgram::Replaced { can_restart: true, .. } => Ok(()),
            InstalledProgram::Unknown { error } => Err(ApiError::new(ErrorCode::Unknown, error)),
            InstalledProgram::Running
            | InstalledProgram::Replaced { can_restart: false, .. }
            | InstalledProgram::Broken { .. }
            | InstalledProgram::NotSupported
            | InstalledProgram::Other => Err(ApiError::refused(format!("hafen on {node} was not restarted"))
                .hint("`hafen upgrade --dry-run` shows what is installed on each node")),
        }
    }
}

fn program_after_error(error: PeerError) -> InstalledProgram {
    match error {
        PeerError::Json(_) => InstalledProgram::Other,
        PeerError::Net(_) if error.is_unsupported() => InstalledProgram::NotSupported,
        PeerError::Net(_) | PeerError::TimedOut => InstalledProgram::Unknown { error: error.to_string() },
    }
}
