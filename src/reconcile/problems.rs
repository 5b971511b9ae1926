//! Problems that only this node knows, because they are not in the agreed state. `status` shows them.

use hafen_model::{ActionKind, BootId, NodeId, ResourceId};
use hafen_state::{ClaimKey, Refusal};
use std::fmt;

/// A problem that only this node knows about. `hafen status` shows it.
#[derive(Debug, Clone)]
pub(crate) enum LocalProblem {
    /// The cluster has fenced this node's current boot, but the boot is alive. `possibly_running_resources` are the
    /// resources that may still run here.
    BootFenced { node: NodeId, possibly_running_resources: Vec<ResourceId> },
    /// The watchdog could not be armed. `disarm_error` says why it could not be closed either.
    WatchdogNotArmed { node: NodeId, reason: String, disarm_error: Option<String> },
    /// The watchdog still runs although it should be closed.
    WatchdogNotDisarmed { node: NodeId, error: String },
    /// The agent of an instance cannot be run.
    AgentNotRun { key: ClaimKey, action: ActionKind, error: String },
    /// The log keeps refusing the command for a planned step of this node. The planner does not know the cause.
    StepCommandRefused { key: ClaimKey, refusal: Refusal },
    /// This daemon may not join, because another boot of the node is alive.
    JoinRefused { node: NodeId, other_boot: BootId },
    /// Heartbeats arrive from two boots of one peer at the same time, so two machines use the peer's identity.
    DuplicateIdentity { node: NodeId, boot: BootId, other_boot: BootId },
}

impl fmt::Display for LocalProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BootFenced { node, possibly_running_resources } => {
                write!(f, "this boot of {node} was proven off: it runs nothing for the cluster; reboot {node}")?;
                if !possibly_running_resources.is_empty() {
                    let names: Vec<&str> = possibly_running_resources.iter().map(ResourceId::as_str).collect();
                    write!(f, " (found running here, perhaps elsewhere too, and not touched: {})", names.join(", "))?;
                }
                Ok(())
            }
            Self::WatchdogNotArmed { node, reason, disarm_error } => {
                write!(f, "the watchdog of {node} is not armed, so nothing would prove it off: {reason}")?;
                if let Some(error) = disarm_error {
                    write!(f, "; {error}")?;
                }
                Ok(())
            }
            Self::WatchdogNotDisarmed { node, error } => write!(f, "{node}: {error}"),
            Self::AgentNotRun { key, action: ActionKind::Monitor, error } => {
                write!(f, "{key} is not monitored: {error}")
            }
            Self::AgentNotRun { key, action, error } => {
                write!(f, "{action} of {key} cannot be run, and is tried again: {error}")
            }
            Self::StepCommandRefused { key, refusal } => write!(f, "{key} cannot go on: {refusal}"),
            Self::JoinRefused { node, other_boot } => write!(
                f,
                "this machine is not let in: another machine with the identity of {node} is alive (boot {other_boot}); \
                 switch one of them off, or join this one as a new node"
            ),
            Self::DuplicateIdentity { node, boot, other_boot } => {
                write!(f, "two machines have the identity of {node}: boots {boot} and {other_boot} are heard")
            }
        }
    }
}
