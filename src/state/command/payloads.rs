//! The types that the commands of the log carry.

use crate::ClaimKey;
use hafen_model::{
    ActionKind, Digest, Epoch, ExecStatus, Incarnation, InstanceId, LogIndex, MonitorResult, NodeId, Reason,
    ResourceId, Role,
};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// What a node reports about itself when it joins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeJoinInfo {
    pub addresses: Vec<IpAddr>,
    pub port: u16,
    pub version: String,
    /// The highest feature level that the node can apply.
    pub feature_level: u32,
    /// The age public key (`age1…`) for which this node's secrets are encrypted. None: the node has no key.
    pub recipient: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignmentChange {
    pub instance: InstanceId,
    /// The new node and role of the instance. None if the instance is to run nowhere.
    pub to: Option<AssignedPlacement>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedPlacement {
    pub node: NodeId,
    pub role: Role,
    pub reason: Reason,
    /// What must be true before the claim is granted.
    pub after: Vec<Precondition>,
    /// What must also be true before the instance is promoted.
    pub after_promote: Vec<Precondition>,
}

/// A condition on another instance. It must be true before a claim or a promotion is granted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Precondition {
    pub instance: InstanceId,
    /// The node on which the condition must hold. With None, `Running` and `Promoted` must hold on some node, and
    /// `Gone` and `NotPromoted` on all nodes.
    pub node: Option<NodeId>,
    pub phase: RequiredInstanceState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequiredInstanceState {
    /// The instance runs, in any role, and its claim has no failure.
    Running,
    Promoted,
    /// The instance has no claim.
    Gone,
    /// The instance is neither promoted nor being promoted.
    NotPromoted,
}

impl RequiredInstanceState {
    /// The name of this state in refusals.
    pub(crate) fn display_name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Promoted => "promoted",
            Self::Gone => "stopped",
            Self::NotPromoted => "demoted",
        }
    }
}

/// The result of an operation under a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationReport {
    pub key: ClaimKey,
    pub epoch: Epoch,
    pub incarnation: Incarnation,
    pub action: ActionKind,
    pub status: ExecStatus,
    /// What a monitor found: either the operation itself was a monitor, or a monitor ran right after it.
    pub reading: Option<MonitorResult>,
    /// The index of the last log entry that the node had applied when the operation began.
    pub began: LogIndex,
    pub duration_ms: u64,
    /// A one-line message for operators. It never contains a secret.
    pub text: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeReport {
    pub resource: ResourceId,
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// [`hafen_model::Resource::identity_digest`] of the definition that was probed.
    pub identity: Digest,
    pub reading: MonitorResult,
    /// The index of the last log entry that the node had applied when the probe began.
    pub began: LogIndex,
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureKind {
    /// The instance should run, but it does not.
    Died,
    /// The agent reports a failure.
    Failed,
    TimedOut,
    NotInstalled,
    /// The agent was killed, or its result was lost.
    Unknown,
    /// The operation never began. This says nothing about the service.
    NotRun,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FenceOutcome {
    /// All devices of the fencing level reported "off".
    Off,
    Failed(String),
    /// The attempt timed out, or the node that ran the fence agent was lost.
    Unknown(String),
}
