//! Keeps two nodes of a pair apart if both have continued alone. That happens only if a fencing device or an operator
//! wrongly reported a node as off. openraft knows an entry only by its term and index, so it could mix the two logs.
//!
//! Every request says whether its sender is the sole voter, and a sole voter refuses such a request before Raft sees
//! it. The request may be an old one from before the vote was handed over, so the receiver concludes nothing. The
//! sender halts, if it has been the sole voter from before the request until after the refusal.

use super::instance::LogMetrics;
use super::types::LogId;
use hafen_model::LogIndex;
use hafen_model::planted::{Planted, planted};
use hafen_state::State;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::watch;

/// Tells whether this node is the sole voter of a pair. All clones of this value share one state.
#[derive(Clone)]
pub(super) struct SoleVoterStatus {
    own_id: u64,
    joined_at: LogIndex,
    state: watch::Receiver<Arc<State>>,
    /// The metrics of the newest Raft instance.
    metrics: Arc<Mutex<Option<watch::Receiver<LogMetrics>>>>,
}

impl SoleVoterStatus {
    pub(super) fn new(own_id: u64, joined_at: LogIndex, state: watch::Receiver<Arc<State>>) -> Self {
        let joined_at = if planted(Planted::PairSoleVotersMerge) { LogIndex(u64::MAX) } else { joined_at };
        Self { own_id, joined_at, state, metrics: Arc::default() }
    }

    pub(super) fn follow(&self, metrics: watch::Receiver<LogMetrics>) {
        *self.metrics.lock().unwrap_or_else(PoisonError::into_inner) = Some(metrics);
    }

    /// The newest membership entry, if it makes this node the sole voter of a pair.
    pub(super) fn membership_entry(&self) -> Option<LogId> {
        let (voter, entry) = self.sole_voter()?;
        if voter == self.own_id { entry } else { None }
    }

    /// Whether the newest membership in this node's log makes this peer the sole voter of a pair.
    pub(super) fn is_peer_sole_voter(&self, peer_id: u64) -> bool {
        self.sole_voter().is_some_and(|(voter, _)| voter == peer_id)
    }

    /// The sole voter of a pair by the newest membership, and the entry of that membership.
    fn sole_voter(&self) -> Option<(u64, Option<LogId>)> {
        let state = self.state.borrow().clone();
        // Until this machine has applied its admission, the memberships may name a previous machine of the same name.
        if state.pair().is_none() || state.index < self.joined_at {
            return None;
        }
        let receiver = self.metrics.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
        let membership = receiver.borrow().membership_config.clone();
        let voters: Vec<u64> = membership.voter_ids().collect();
        let [voter] = voters.as_slice() else { return None };
        Some((*voter, *membership.log_id()))
    }
}
