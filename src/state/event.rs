//! Events: what happened, for people. `hafen events`, `status` and the logs show them.

use hafen_model::{InstanceId, LogIndex, NodeId, Reason};
use serde::{Deserialize, Serialize};

/// One line of history. Applying a command makes it, so it is equal on every node.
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
    // The copies of a clone are notified of an operation.
    Announced,
    // An agent applied changed parameters without a restart.
    Reloaded,
    // Statuses of commits cannot be sent to the forge, or can be sent again.
    Report,
    // A node reports on a set of files.
    Files,
    // A copy has caught up with the promoted one, or has fallen behind.
    InSync,
    // A disk of a guest is made, kept or destroyed, or one of its copies changes.
    Disk,
    // An operator opened the console of a guest.
    Console,
}
