//! Problems that only this node knows, because they are not in the agreed state. `status` shows them.

use hafen_heartbeat::slot::DiskError;
use hafen_model::{ActionKind, BootId, NodeId, ResourceId};
use hafen_state::{ClaimKey, Refusal};
use std::fmt;
use std::net::IpAddr;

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
    /// None of the addresses in `pair.ping` answers this node.
    PingFails { node: NodeId, addresses: Vec<IpAddr> },
    /// This node cannot rely on the shared disk of its pair.
    SharedDisk { node: NodeId, path: String, fault: SharedDiskFault },
}

#[derive(Debug, Clone)]
pub(crate) enum SharedDiskFault {
    Hung,
    Unusable(DiskError),
    /// A later machine with the name of this node writes its slot.
    SlotTakenOver,
    PeerNotSeen {
        peer: NodeId,
    },
    NotVerified,
}

impl fmt::Display for SharedDiskFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hung => f.write_str("it does not respond; check the storage"),
            Self::Unusable(error @ DiskError::NotBlank) => {
                write!(f, "{error}; fix `pair.disk`, or zero that MiB if you are sure that nothing uses the disk")
            }
            Self::Unusable(error @ (DiskError::Io(_) | DiskError::TooSmall)) => {
                write!(f, "{error}; check the storage, or fix `pair.disk`")
            }
            Self::SlotTakenOver => f.write_str("another machine has replaced this one; power this one off"),
            Self::PeerNotSeen { peer } => {
                write!(f, "{peer} does not write it; check that the path names the same disk on {peer}, and its status")
            }
            Self::NotVerified => {
                f.write_str("the nodes have not seen each other on it yet; both must be online for that")
            }
        }
    }
}

impl fmt::Display for LocalProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BootFenced { node, possibly_running_resources } => {
                write!(f, "the cluster considers {node} fenced, so no service may run there; reboot {node}")?;
                if !possibly_running_resources.is_empty() {
                    let names: Vec<&str> = possibly_running_resources.iter().map(ResourceId::as_str).collect();
                    write!(f, " (still running there, and possibly also elsewhere: {})", names.join(", "))?;
                }
                Ok(())
            }
            Self::WatchdogNotArmed { node, reason, disarm_error } => {
                write!(f, "the watchdog of {node} is not armed, so the node cannot fence itself: {reason}")?;
                if let Some(error) = disarm_error {
                    write!(f, "; {error}")?;
                }
                Ok(())
            }
            Self::WatchdogNotDisarmed { node, error } => write!(f, "{node}: {error}"),
            Self::AgentNotRun { key, action: ActionKind::Monitor, error } => {
                write!(f, "{} on {} is not being monitored: {error}", key.instance, key.node)
            }
            Self::AgentNotRun { key, action, error } => {
                write!(f, "{action} of {} on {} could not be run, retrying: {error}", key.instance, key.node)
            }
            Self::StepCommandRefused { key, refusal } => {
                write!(f, "the next action for {} on {} was refused: {refusal}", key.instance, key.node)
            }
            Self::JoinRefused { node, other_boot } => write!(
                f,
                "this machine cannot join: another machine with the identity of {node} is running \
                 (boot {other_boot}); power off one of them, or join this one as a new node"
            ),
            Self::PingFails { node, addresses } => {
                let addresses: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
                write!(
                    f,
                    "{node} gets no answer from {}, so it would go last in a tie; check the network, or fix `pair.ping`",
                    addresses.join(", ")
                )
            }
            Self::SharedDisk { node, path, fault } => {
                write!(f, "{node} cannot rely on the shared disk {path}: {fault}")
            }
            Self::DuplicateIdentity { node, boot, other_boot } => {
                write!(
                    f,
                    "two machines have the identity of {node}: both send heartbeats (boots {boot} and {other_boot})"
                )
            }
        }
    }
}
