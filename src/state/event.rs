//! Events: messages that tell operators what happened in the cluster. `hafen events`, `status` and the logs show them.

use hafen_model::{InstanceId, LogIndex, NodeId, Reason};
use serde::{Deserialize, Serialize};

/// One line of the cluster's history. Events are produced when commands are applied, so all nodes have the same events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Event {
    pub index: LogIndex,
    /// The proposer's wall clock, in ms since 1970.
    pub at_ms: u64,
    pub kind: EventKind,
    #[serde(default)]
    pub node: Option<NodeId>,
    #[serde(default)]
    pub instance: Option<InstanceId>,
    /// For `Assigned`: the planner's reason. It helps to find the earlier event that caused this one.
    #[serde(default)]
    pub reason: Option<Reason>,
    /// The complete message, in one line.
    pub text: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema)]
pub enum EventKind {
    Target,
    Assigned,
    Claimed,
    Started,
    Stopped,
    Promoted,
    Demoted,
    Failed,
    Found,
    Joined,
    Left,
    Suspected,
    Cleared,
    FenceStarted,
    FenceSucceeded,
    FenceFailed,
    Evidence,
    Override,
    Cleanup,
    Leader,
    Alarm,
    /// A fencing device fails its scheduled check, or passes it again.
    FenceCheck,
    // The replicas of a clone are notified of an operation.
    Announced,
    // An agent applied changed parameters without a restart.
    Reloaded,
    // Commit statuses cannot be sent to the git hosting service, or can be sent again.
    Report,
    // A node reports on a file set.
    Files,
    // A replica has caught up with the primary, or has fallen behind.
    InSync,
    // A disk of a guest is created, orphaned or destroyed, or one of its disk replicas changes.
    Disk,
    // An operator opened the console of a guest.
    Console,
}
