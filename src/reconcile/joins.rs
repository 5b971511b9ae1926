//! Tracks when this daemon saw each node's `Join` command, which a daemon proposes when it starts. A `Join` shows that
//! the node is alive, even before its first heartbeat arrives.

use hafen_model::{LogIndex, NodeId};
use hafen_state::State;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Clone, Default)]
pub(crate) struct JoinTracker {
    last_joins: BTreeMap<NodeId, ObservedJoin>,
}

#[derive(Debug, Clone)]
struct ObservedJoin {
    log_index: LogIndex,
    observed_at: Duration,
    /// The sequence number of a heartbeat that this node sent after it saw the `Join`. A boot that echoes this number
    /// was alive after the `Join`. None until the next snapshot of the heartbeats arrives.
    heartbeat_nonce: Option<u64>,
}

impl JoinTracker {
    /// Records the time for each node whose latest `Join` command is new in this state.
    pub fn record_joins(&mut self, state: &State, now: Duration) {
        // The joins in the first state that a new daemon sees may be very old, so date them to time zero.
        let observed_at = if self.last_joins.is_empty() { Duration::ZERO } else { now };
        self.last_joins.retain(|name, _| state.nodes.contains_key(name));
        for (name, node) in &state.nodes {
            if self.last_joins.get(name).is_none_or(|join| join.log_index != node.joined_at) {
                let join = ObservedJoin { log_index: node.joined_at, observed_at, heartbeat_nonce: None };
                self.last_joins.insert(name.clone(), join);
            }
        }
    }

    /// Records for each newly seen `Join` which heartbeat a boot must echo to prove that it was alive after that
    /// `Join`. This is `next_seq`, the sequence number of this node's next heartbeat.
    pub fn assign_heartbeat_nonces(&mut self, next_seq: u64) {
        for join in self.last_joins.values_mut() {
            join.heartbeat_nonce.get_or_insert(next_seq);
        }
    }

    /// How long ago this daemon saw the last `Join` of a node, by a new boot or a restarted daemon.
    pub fn time_since_join(&self, name: &NodeId, now: Duration) -> Duration {
        self.last_joins.get(name).map_or(Duration::MAX, |join| now.saturating_sub(join.observed_at))
    }

    /// When this daemon last saw a `Join` of any node.
    pub fn last_join_at(&self) -> Duration {
        self.last_joins.values().map(|join| join.observed_at).max().unwrap_or_default()
    }

    /// The heartbeat sequence number that a boot must echo to prove that it was alive after the node's last `Join`.
    /// Returns `None` if no number is assigned yet.
    pub fn heartbeat_nonce(&self, name: &NodeId) -> Option<u64> {
        self.last_joins.get(name)?.heartbeat_nonce
    }
}
