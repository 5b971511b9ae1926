//! Why a request to a fence agent failed. The messages appear in the fencing attempt and in `hafen status`.

use super::FenceDeviceResult;
use crate::secrets::SecretError;
use hafen_model::ExecStatus;
use hafen_model::compat::THIS_NODE_PHRASE;

/// Why a request to a fence agent failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum FenceError {
    #[error("`{agent}` {actual_effect} and does not cut power: it proves nothing, and is not run")]
    DoesNotCutPower { agent: String, actual_effect: String },
    #[error("fence agent `{agent}` is not installed on {}", THIS_NODE_PHRASE)]
    NotInstalled { agent: String },
    #[error(
        "`{agent}` has no action `status`, so nothing reads whether the node is off: it proves nothing, and is not run"
    )]
    NoStatusAction { agent: String },
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error("parameter `{name}` cannot be given to the agent: it has a line break")]
    LineBreakInParameter { name: String },
    #[error(transparent)]
    Agent(AgentFailure),
    #[error("off returned success, but the device still reads on")]
    StillPoweredOn,
    #[error("it went off by itself, and may have been saved to disk")]
    WentOffBeforeOffCommand,
    #[error("it was off before `off`, so that it may have been saved to disk, and {0}")]
    HibernationWakeUpFailed(AgentFailure),
    #[error("it was off before `off`, so that it may have been saved to disk, and does not read on after `on`")]
    HibernationWakeUpHadNoEffect,
}

impl From<FenceError> for FenceDeviceResult {
    fn from(error: FenceError) -> Self {
        Self::Failed(error.to_string())
    }
}

/// A run of an agent that failed.
#[derive(Debug, thiserror::Error)]
pub(super) struct AgentFailure {
    pub action: &'static str,
    pub status: ExecStatus,
    /// The line of the agent's output that says why, or empty.
    pub message: String,
}

impl std::fmt::Display for AgentFailure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let action = self.action;
        match self.status {
            ExecStatus::Exited(code) => write!(f, "`{action}` exited with {code}")?,
            ExecStatus::NotInstalled => f.write_str("the agent or its interpreter is not installed")?,
            ExecStatus::Failed | ExecStatus::Lingering => write!(f, "`{action}` died by a signal")?,
            ExecStatus::NotRun => write!(f, "`{action}` could not be run")?,
            ExecStatus::TimedOut => write!(f, "`{action}` timed out")?,
        }
        if !self.message.is_empty() {
            write!(f, ": {}", self.message)?;
        }
        Ok(())
    }
}
