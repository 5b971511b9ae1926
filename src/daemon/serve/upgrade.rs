//! Reports which program a node has on its disk, and restarts its daemon for `hafen upgrade`.
//!
//! Invariant: a daemon exits on request only if systemd will start it again, and if the installed program runs.

use crate::shared::Daemon;
use hafen_api::transport::backend::UpgradeBackend;
use hafen_api::types::InstalledProgram;
use hafen_api::{ApiError, ErrorCode};
use hafen_model::NodeId;
use hafen_net::{NetError, RequestRetryPolicy};
use hyper::StatusCode;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

pub(crate) const PROGRAM_ROUTE: &str = "/node/program";
pub(crate) const RESTART_ROUTE: &str = "/node/program/restart";
const VERSION_TIMEOUT: Duration = Duration::from_secs(5);
/// It is longer than [`VERSION_TIMEOUT`], and shorter than the time for which the command line waits.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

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

    pub async fn compare_with_disk(&self) -> InstalledProgram {
        if inode_of(&self.path) == self.inode {
            return InstalledProgram::Running;
        }
        match read_version(&self.path).await {
            Ok(version) => InstalledProgram::Replaced { version, can_restart: is_run_by_systemd() },
            Err(reason) => InstalledProgram::Broken { error: format!("`{} --version` {reason}", self.path.display()) },
        }
    }
}

fn inode_of(path: &Path) -> Option<u64> {
    std::fs::metadata(path).ok().map(|metadata| metadata.ino())
}

async fn read_version(program: &Path) -> Result<String, String> {
    let mut command = tokio::process::Command::new(program);
    command.arg("--version").stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(VERSION_TIMEOUT, command.output()).await {
        Ok(Ok(output)) if output.status.success() => Ok(first_line(&output.stdout)),
        Ok(Ok(output)) => Err(format!("failed with {}: {}", output.status, first_line(&output.stderr))),
        Ok(Err(error)) => Err(format!("cannot be run: {error}")),
        Err(_) => Err("timed out".to_owned()),
    }
}

fn first_line(output: &[u8]) -> String {
    String::from_utf8_lossy(output).lines().next().unwrap_or_default().to_owned()
}

/// Whether this is the main process of a unit. A shell inherits the variable, but has another pid.
fn is_run_by_systemd() -> bool {
    std::env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid == std::process::id().to_string())
}

/// Begins the restart of this daemon if that is safe. Returns what is installed in any case.
pub(crate) async fn restart_locally(daemon: &Daemon) -> InstalledProgram {
    let installed = daemon.parts.program.compare_with_disk().await;
    if let InstalledProgram::Replaced { version, can_restart: true } = &installed {
        tracing::info!(%version, "restarting for `hafen upgrade`");
        daemon.restart_request.notify_one();
    }
    installed
}

impl UpgradeBackend for Daemon {
    async fn installed_program(&self, node: &NodeId) -> InstalledProgram {
        if *node == self.node_config().name {
            return self.parts.program.compare_with_disk().await;
        }
        ask_peer(self, node, PROGRAM_ROUTE).await
    }

    async fn restart_into_installed_program(&self, node: &NodeId) -> Result<(), ApiError> {
        let installed = if *node == self.node_config().name {
            restart_locally(self).await
        } else {
            ask_peer(self, node, RESTART_ROUTE).await
        };
        match installed {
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

async fn ask_peer(daemon: &Daemon, node: &NodeId, route: &str) -> InstalledProgram {
    // A daemon that has restarted runs the installed program, so a repeated request restarts nothing.
    match daemon.peers().post(node, route, Vec::new().into(), REQUEST_TIMEOUT, RequestRetryPolicy::Idempotent).await {
        Ok(body) => serde_json::from_slice(&body).unwrap_or(InstalledProgram::Other),
        Err(NetError::Status { code, .. }) if code == StatusCode::NOT_FOUND => InstalledProgram::NotSupported,
        Err(error) => InstalledProgram::Unknown { error: error.to_string() },
    }
}
