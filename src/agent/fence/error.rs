//! Why a request to a fence agent failed. The messages appear in the fencing attempt and in `hafen status`.

use super::FenceDeviceResult;
use crate::secrets::SecretError;
use hafen_model::ExecStatus;
use hafen_model::compat::THIS_NODE_PHRASE;

/// Why a request to a fence agent failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum FenceError {
    #[error("`{agent}` {actual_effect} and does not cut power, so hafen does not use it for fencing")]
    DoesNotCutPower { agent: String, actual_effect: String },
    #[error("fence agent `{agent}` is not installed on {}", THIS_NODE_PHRASE)]
    NotInstalled { agent: String },
    #[error("`{agent}` has no `status` action to confirm that the node is off, so hafen does not use it for fencing")]
    NoStatusAction { agent: String },
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error("parameter `{name}` contains a line break, which cannot be passed to a fence agent")]
    LineBreakInParameter { name: String },
    #[error(transparent)]
    Agent(AgentFailure),
    #[error("`off` succeeded, but the device still reports power on")]
    StillPoweredOn,
    #[error("the node powered off before the `off` command, so it may only be hibernated")]
    WentOffBeforeOffCommand,
    #[error(
        "the node was already off and may only be hibernated (see `savedMemory`); powering it on to rule that out failed: {0}"
    )]
    HibernationWakeUpFailed(AgentFailure),
    #[error(
        "the node was already off and may only be hibernated (see `savedMemory`); `on` was sent to rule that out, but had no effect"
    )]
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
            ExecStatus::Exited(code) => write!(f, "the fence agent's `{action}` action exited with status {code}")?,
            ExecStatus::NotInstalled => f.write_str("the agent or its interpreter is not installed")?,
            ExecStatus::Failed | ExecStatus::Lingering => {
                write!(f, "the fence agent's `{action}` action was killed by a signal")?
            }
            ExecStatus::NotRun => write!(f, "the fence agent's `{action}` action could not be run")?,
            ExecStatus::TimedOut => write!(f, "the fence agent's `{action}` action timed out")?,
        }
        if !self.message.is_empty() {
            write!(f, ": {}", self.message)?;
        }
        Ok(())
    }
}
