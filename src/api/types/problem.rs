//! The reasons why a cluster is not healthy, as data.
//!
//! To add a kind of problem: add a variant to [`ProblemKind`], write its text in `report/problems/text.rs`, and detect
//! it in `report/problems/mod.rs`. These types are never serialized; the documents of the API carry their text.

use hafen_model::{ActionKind, NodeId, Provider, ResourceId, Revision};
use hafen_state::{BehindReason, ClaimKey};
use std::time::Duration;

/// One reason why the cluster is not healthy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub kind: ProblemKind,
    /// When the problem began, if that is known.
    pub since_ms: Option<u64>,
    /// The instances that wait until the problem is solved. They have no problem of their own.
    pub waiting: Vec<String>,
}

impl From<ProblemKind> for Problem {
    fn from(kind: ProblemKind) -> Self {
        Self { kind, since_ms: None, waiting: Vec::new() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProblemKind {
    /// A node that should be online is not, or is about to be fenced.
    NodeLost { node: String, loss: NodeLoss },
    /// A node has a new boot, and the log still counts the previous one as online.
    NodeRebooted { node: String },
    /// Some links to an online node are down.
    LinksDown { node: String, links: Vec<u32> },

    /// Recorded failures keep an instance from running.
    InstanceFailed {
        instance: String,
        /// Where the latest failure is recorded.
        key: ClaimKey,
        failure: InstanceFailure,
        /// The next step that the verdict of the instance suggests.
        suggestion: Option<String>,
    },
    /// An instance cannot continue without an operator, and has no recorded failure.
    InstanceBlocked { instance: String, reason: String, suggestion: Option<String> },
    /// An instance does not run, and waits for something that is not a problem itself.
    InstanceWaiting { instance: String, reason: String, suggestion: Option<String> },
    /// An instance is being started again after a failure. Only the overview lists this.
    StartRetried { instance: String, node: NodeId, action: Option<ActionKind>, message: String },
    /// Instances of a promotable clone run, but none is promoted.
    NotPromoted { resource: ResourceId, reason: String },
    /// A node could not take over a resource that runs elsewhere. `probe_text` may be empty.
    AgentMissing { resource: ResourceId, node: NodeId, probe_text: String },

    /// A previous primary may have writes that the current one lacks.
    ReplicaDiverged { resource: ResourceId, node: NodeId },
    /// A running replica could not take over from the primary.
    ReplicaBehind { resource: ResourceId, node: NodeId, reason: BehindReason },
    /// Only the primary runs.
    NoReplica { resource: ResourceId, primary: NodeId },
    /// No online node is known to have all writes, so nothing is promoted. `candidate` would lose the fewest.
    NoCurrentReplica { resource: ResourceId, newest_data_on: Option<NodeId>, candidate: NodeId },

    /// The latest fencing attempt failed, or its outcome is unknown.
    FencingFailed { node: String },
    /// These nodes cannot use a fencing device. `reason` is that of the first node.
    DeviceUnusable { device: String, nodes: Vec<String>, reason: String },
    /// Fencing is disabled in a cluster with several nodes that run resources.
    FencingDisabled,
    /// These fencing levels, counted from 1, were neither tested nor declared to work.
    FencingUntested { levels: Vec<(NodeId, u32)> },

    /// The target was not confirmed in time. An earlier target was good.
    TargetUnconfirmed { reason: String },
    /// The target was not confirmed in time, and no earlier target was good.
    NoGoodTarget { reason: String },
    /// The cluster rolled back from the revision that `main` still points to.
    RolledBack { revision: Revision, reason: String },
    /// The forge does not accept the statuses of commits.
    ForgeUnreachable { provider: Provider, since_ms: u64, reason: String },

    /// A disk of a guest has copies that are unusable or have errors.
    DiskFaulty { disk: String, faults: Vec<String> },
    /// An open alarm. `needs_ack` is true if it ends only when an operator acknowledges it.
    Alarm { message: String, needs_ack: bool },
    /// A condition that the daemon of the answering node reports as a message.
    Condition { message: String },
}

/// What is known about a lost node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeLoss {
    /// It was fenced, and has not joined again.
    Fenced,
    /// It is heard, but suspect for another reason.
    Suspect { reason: String },
    /// `hafen recover` continued without it. The log counts it as online until `join_grace` has passed.
    LeftBehind { join_grace: Option<Duration> },
    /// It is not heard, and the cluster deals with that by itself.
    NotHeard,
    /// It is not heard, and the planner has no way to prove that it is off. `reason` follows the node's name.
    NotProvenOff { reason: String },
    /// It is not heard, and the latest attempt to fence it did not succeed.
    FencingFailed { error: Option<String> },
}

/// The latest failure of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InstanceFailure {
    /// An action of its agent failed. `nodes` are all nodes whose latest failure is of this action.
    Action { action: ActionKind, nodes: Vec<String>, outcome: String },
    /// Something else failed, such as a live migration to the node.
    Other { message: String },
}

impl ProblemKind {
    /// The lost node that is the cause.
    pub fn lost_node(&self) -> Option<&str> {
        match self {
            Self::NodeLost { node, .. } => Some(node),
            _ => None,
        }
    }

    /// The instance that is the cause.
    pub fn instance(&self) -> Option<&str> {
        match self {
            Self::InstanceFailed { instance, .. }
            | Self::InstanceBlocked { instance, .. }
            | Self::InstanceWaiting { instance, .. }
            | Self::StartRetried { instance, .. } => Some(instance),
            _ => None,
        }
    }

    /// The node on which [`Self::instance`] failed last. None if it has not failed.
    pub fn failed_on(&self) -> Option<&NodeId> {
        match self {
            Self::InstanceFailed { key, .. } => Some(&key.node),
            Self::StartRetried { node, .. } => Some(node),
            _ => None,
        }
    }

    /// The action of [`Self::instance`] that failed last, if it is known.
    pub fn failed_action(&self) -> Option<ActionKind> {
        match self {
            Self::InstanceFailed { failure: InstanceFailure::Action { action, .. }, .. } => Some(*action),
            Self::StartRetried { action, .. } => *action,
            _ => None,
        }
    }

    /// Whether the cluster cannot continue until an operator confirms that a lost node is off.
    pub fn needs_fence_confirmation(&self) -> bool {
        matches!(self, Self::NodeLost { loss: NodeLoss::NotProvenOff { .. } | NodeLoss::FencingFailed { .. }, .. })
    }
}
