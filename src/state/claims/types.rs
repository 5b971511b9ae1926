//! What the state stores about instances: assignments, claims, failures and probes.

use crate::{AssignedPlacement, FailureKind};
use hafen_model::{
    ActionKind, Digest, Epoch, Incarnation, InstanceId, LogIndex, MonitorResult, NodeId, ResourceId, Role,
};
use serde::{Deserialize, Serialize};

/// Where an instance is to run, and what must be true before it starts there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    pub to: AssignedPlacement,
    /// The index of the log entry that made this assignment. A `Claim` command must repeat it.
    pub index: LogIndex,
    pub since_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClaimKey {
    pub instance: InstanceId,
    pub node: NodeId,
}

impl std::fmt::Display for ClaimKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.instance, self.node)
    }
}

/// The permission of a node to run an instance. The node is responsible for the instance until the claim ends. The
/// claim stores the definition that the instance was started with, so a stop uses the same parameters as the start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The boot and the daemon start of the node that holds the claim.
    pub incarnation: Incarnation,
    /// A unique, increasing number that distinguishes this claim from earlier claims with the same key.
    pub epoch: Epoch,
    pub definition: Digest,
    pub phase: Phase,
    /// The current role. In the phases `Promoting` and `Demoting` it is the role before the change.
    pub role: Role,
    pub granted_at: LogIndex,
    /// The index of the last log entry that changed this claim. Reports of operations that began earlier are refused.
    pub changed_at: LogIndex,
    pub since_ms: u64,
    /// The instances that had to run before this claim was granted. This instance must stop before them, even if a
    /// commit has removed their manifests.
    pub after: Vec<InstanceId>,
    /// A probe found this instance running without a claim. If its stop fails, the claim is blocked, and the node is
    /// not fenced.
    #[serde(rename = "found")]
    pub found_by_probe: bool,
    /// The unresolved failure of the instance, if any. The node resolves it by stopping the instance, checking that it
    /// is stopped, and releasing the claim.
    pub failure: Option<ClaimFailure>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    Starting,
    Running,
    Promoting,
    Demoting,
    Stopping,
    /// The agent moves the instance to the node whose claim is `MigratingFrom`.
    MigratingTo,
    /// The node is the destination of a migration: it waits for the instance, or runs `migrate_from`.
    MigratingFrom,
    /// The agent applies changed parameters while the instance runs.
    Reloading,
    /// `migrate_to` has succeeded on this node. The destination node runs `migrate_from` next.
    Migrated,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimFailure {
    pub action: ActionKind,
    pub kind: FailureKind,
    pub at_ms: u64,
    /// A one-line message for operators. It never contains a secret.
    pub text: String,
    /// Nothing happens to this claim until an operator cleans it up. The reason is `onFail: Block`, or a failed stop
    /// where fencing is not allowed.
    pub blocked: bool,
    /// The node must be fenced because of this failure (`onFail: Fence`, or a failed stop).
    pub fence: bool,
}

impl ClaimFailure {
    /// A failure that neither blocks its claim nor has its node fenced.
    pub(crate) fn new(action: ActionKind, kind: FailureKind, at_ms: u64, text: String) -> Self {
        Self { action, kind, at_ms, text, blocked: false, fence: false }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProbeKey {
    pub resource: ResourceId,
    pub node: NodeId,
}

/// The result of the last probe of a resource on a node that has no claim on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    pub incarnation: Incarnation,
    /// [`hafen_model::Resource::identity_digest`] of the definition that was probed.
    pub identity: Digest,
    pub reading: MonitorResult,
    /// The index of the log entry that recorded this result.
    #[serde(rename = "at")]
    pub recorded_at: LogIndex,
    pub text: String,
}

impl Probe {
    /// Whether this record was created by the release of a claim. A probe may have confirmed it since.
    pub fn is_from_claim_release(&self) -> bool {
        self.text == hafen_model::compat::CLAIM_RELEASED_PROBE_TEXT
    }
}

impl Claim {
    /// Whether the instance counts as promoted: it is promoted, is being promoted, or is not yet proven to be demoted.
    pub fn may_be_promoted(&self) -> bool {
        self.role == Role::Promoted || self.phase == Phase::Promoting
    }

    /// Whether the instance runs without a known failure.
    pub fn is_running(&self) -> bool {
        self.failure.is_none()
            && matches!(self.phase, Phase::Running | Phase::Promoting | Phase::Demoting | Phase::Reloading)
    }

    /// Whether the instance runs without a known failure, and no operation on it is in progress.
    pub fn is_running_and_idle(&self) -> bool {
        self.phase == Phase::Running && self.failure.is_none()
    }
}
