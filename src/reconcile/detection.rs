//! The times of failure detection while a commit changes them.
//!
//! The nodes apply a commit at different moments, and a silence that began before it is as long as the previous
//! heartbeat interval. So for one `suspectAfter`, and until its peers have the commit, a node suits both settings: it
//! sends at the shorter interval, and tolerates the longer silence. Otherwise such a commit would make healthy nodes
//! lose the quorum, or get fenced.

use crate::ProgressSnapshot;
use hafen_model::{FailureDetection, LogIndex};
use hafen_state::State;
use std::time::Duration;

#[derive(Debug, Clone, Copy)]
pub(crate) struct DetectionChange {
    /// The longest times of the settings that some node may still use.
    longest: FailureDetection,
    shortest_heartbeat: Duration,
    earliest_end: Duration,
    /// A node that has applied the log up to here has the new times.
    index: LogIndex,
}

impl DetectionChange {
    /// Begins a change from `previous` to `next`. An `unfinished` change before it continues.
    pub fn begin(
        previous: FailureDetection,
        next: FailureDetection,
        unfinished: Option<Self>,
        now: Duration,
        index: LogIndex,
    ) -> Self {
        let longest_before = unfinished.map_or(previous, |change| change.longest);
        let shortest_before = unfinished.map_or(previous.heartbeat, |change| change.shortest_heartbeat);
        let longest = FailureDetection {
            heartbeat: longest_before.heartbeat.max(next.heartbeat),
            suspect_after: longest_before.suspect_after.max(next.suspect_after),
        };
        Self {
            longest,
            shortest_heartbeat: shortest_before.min(next.heartbeat),
            earliest_end: now + longest.suspect_after,
            index,
        }
    }

    pub fn has_ended(&self, now: Duration, state: &State, progress: &ProgressSnapshot) -> bool {
        for (name, peer) in &progress.peers {
            // The last heartbeat counts however old it is: a peer that is cut off from this node may be heard by others.
            if state.is_online(name) && peer.progress.is_some_and(|progress| progress.applied_index < self.index.0) {
                return false;
            }
        }
        now >= self.earliest_end
    }

    /// The times by which the silence of other nodes is judged.
    pub fn tolerated(&self) -> FailureDetection {
        self.longest
    }

    pub fn heartbeat_interval(&self) -> Duration {
        self.shortest_heartbeat
    }
}
