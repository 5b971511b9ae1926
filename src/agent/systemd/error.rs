//! Why a request to systemd failed, and which status of an action follows from that.

use hafen_model::ExecStatus;
use hafen_model::compat::THIS_NODE_PHRASE;
use std::io;
use std::path::PathBuf;

/// Why a request to systemd failed. A message includes its cause, because it is reported as one line.
#[derive(Debug, thiserror::Error)]
pub enum SystemdError {
    #[error("systemd is not running on {}, so systemd units cannot run there", THIS_NODE_PHRASE)]
    NotRunning,
    #[error("failed to connect to the system bus: {0}")]
    Connect(Box<zbus::Error>),
    #[error("the request to systemd failed: {0}")]
    Call(Box<zbus::Error>),
    #[error("systemd does not respond")]
    TimedOut,
    #[error(transparent)]
    InvalidProperty(Box<dyn std::error::Error + Send + Sync>),
    #[error("failed to write `{}`: {cause}", dir.display())]
    WriteDropIn { dir: PathBuf, cause: io::Error },
    #[error("lost the connection to systemd")]
    Disconnected,
    #[error("lost the connection to systemd; the job may still be running")]
    DisconnectedDuringJob,
    /// The error happened after systemd may have accepted a job.
    #[error(transparent)]
    AfterJobRequestSent(Box<SystemdError>),
}

impl SystemdError {
    pub(super) fn mark_job_request_sent(self) -> Self {
        Self::AfterJobRequestSent(Box::new(self))
    }

    /// The status of an action that ended with this error.
    pub(super) fn status(&self) -> ExecStatus {
        match self {
            Self::NotRunning => ExecStatus::NotInstalled,
            // Nothing was begun, and the unit's state is unknown.
            Self::Connect(_) | Self::Call(_) | Self::InvalidProperty(_) | Self::WriteDropIn { .. } => {
                ExecStatus::NotRun
            }
            // systemd may have got the request, and its result is unknown.
            Self::TimedOut | Self::Disconnected | Self::DisconnectedDuringJob | Self::AfterJobRequestSent(_) => {
                ExecStatus::Failed
            }
        }
    }
}

impl From<zbus::Error> for SystemdError {
    fn from(error: zbus::Error) -> Self {
        Self::Call(Box::new(error))
    }
}
