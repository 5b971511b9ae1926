//! Events: messages that tell operators what happened in the cluster. `hafen events`, `status` and the logs show them.

use hafen_model::compat::SuspicionCause;
use hafen_model::open_enum::allow_other_values;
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
    /// What happened, as one plain sentence. A program's output may follow the first ": ".
    pub text: String,
    /// Boot ids, epochs, counts of claims and exact durations. It never quotes a program, so viewers may read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<String>,
    /// Whether the event only completes what an earlier one has told, although its kind is usually of interest.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bookkeeping: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema)]
#[schemars(transform = allow_other_values)]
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
    // Commit statuses or notifications cannot be sent, or can be sent again.
    Report,
    // A node reports on a file set.
    Files,
    // A replica has caught up with the primary, or has fallen behind.
    InSync,
    // A disk of a guest is created, orphaned or destroyed, or one of its disk replicas changes.
    Disk,
    // An operator opened the console of a guest.
    Console,
    // A run of a job was requested, has ended or was missed.
    Job,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

/// The sentence of an event, followed by its details.
pub fn text_with_details(text: &str, details: Option<&str>) -> String {
    details.map_or_else(|| text.to_owned(), |details| format!("{text} [{details}]"))
}

/// A measured duration as events show it: in tenths of a second if it is short, else in seconds or minutes.
pub fn format_elapsed(ms: u64) -> String {
    let tenths = (ms.saturating_add(50) / 100).max(1);
    match tenths {
        ..100 if !tenths.is_multiple_of(10) => format!("{}.{} s", tenths / 10, tenths % 10),
        ..1_200 => format!("{} s", (ms + 500) / 1_000),
        _ => format!("{} min", ms.saturating_add(30_000) / 60_000),
    }
}

/// The stored reason of a suspicion as a clause about the node, such as "no heartbeat for 1.6 s".
pub fn describe_suspicion(reason: &str) -> String {
    let elapsed = |duration: std::time::Duration| format_elapsed(duration.as_millis() as u64);
    match SuspicionCause::parse(reason) {
        Some(SuspicionCause::NotHeard { silence }) => format!("no heartbeat for {}", elapsed(silence)),
        Some(SuspicionCause::NeverHeard) => "no heartbeat since the leader was elected".to_owned(),
        Some(SuspicionCause::PowerReadsOff { silence }) => {
            format!("no heartbeat for {}, and its power status reads \"off\"", elapsed(silence))
        }
        Some(SuspicionCause::HearsTooFewVoters { duration }) => {
            format!("it has received heartbeats from too few voters for {}", elapsed(duration))
        }
        None => reason.to_owned(),
    }
}

/// A count with a regular noun: "1 claim", "2 claims".
pub(crate) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_rounded() {
        let texts = [0, 80, 1_594, 3_010, 9_960, 12_499, 119_000, 150_000].map(format_elapsed);
        assert_eq!(texts, ["0.1 s", "0.1 s", "1.6 s", "3 s", "10 s", "12 s", "119 s", "3 min"]);
    }
}
