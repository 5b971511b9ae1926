//! Limits on fencing a healthy node because an operation failed there. The agent may be broken on all nodes, and then
//! fencing helps nowhere.
//!
//! Invariants:
//! - failed stops of one resource fence at most one node, until a stop succeeds, the resource changes or it is cleaned
//!   up;
//! - a failed operation never fences a node without which the others have no quorum.

use crate::{ClaimFailure, ClaimKey, Feature, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, NodeId, Spec};

impl State {
    /// Blocks a claim whose failed stop would fence a second node for the same resource.
    pub(crate) fn limit_fencing_for_failed_stop(&mut self, key: &ClaimKey) {
        if !self.has(Feature::FailedStopFencingLimits) || planted(Planted::FailedStopFencesAgain) {
            return;
        }
        let Some(fenced_node) = self.node_fenced_for_failed_stop(key).cloned() else { return };
        if let Some(claim) = self.claims.get_mut(key)
            && let Some(failure) = &mut claim.failure
            && is_failed_stop_requiring_fence(failure)
        {
            failure.fence = false;
            failure.blocked = true;
            let text = failure.text.trim_end_matches([':', ' ']);
            failure.text = format!("{text}; {} is not fenced, because the stop also failed on {fenced_node}", key.node);
        }
    }

    /// The node that is already fenced, or about to be fenced, for a failed stop of this claim's resource. A pending
    /// fencing of the claim's own node does not count.
    fn node_fenced_for_failed_stop<'a>(&'a self, key: &'a ClaimKey) -> Option<&'a NodeId> {
        for (other_key, claim) in self.claims_of(&key.instance.resource) {
            if other_key.node != key.node && claim.failure.as_ref().is_some_and(is_failed_stop_requiring_fence) {
                return Some(&other_key.node);
            }
        }
        self.fenced_for_stop.get(&key.instance.resource)
    }

    /// Records for which failed stops this node was fenced. Call it before the node's claims are removed.
    pub(crate) fn record_fencing_for_failed_stop(&mut self, node: &NodeId) {
        if !self.has(Feature::FailedStopFencingLimits) {
            return;
        }
        for (key, claim) in &self.claims {
            if key.node == *node && claim.failure.as_ref().is_some_and(is_failed_stop_requiring_fence) {
                self.fenced_for_stop.insert(key.instance.resource.clone(), node.clone());
            }
        }
    }

    pub fn may_fence_for_failure(&self, node: &NodeId) -> bool {
        self.spec().is_none_or(|spec| self.keeps_quorum_if_fenced(spec, node))
    }

    /// Whether the cluster keeps its quorum if this node is fenced for a failed operation. If several nodes have such
    /// failures, they are fenced in the order of their names, as long as a quorum is left.
    pub fn keeps_quorum_if_fenced(&self, spec: &Spec, node: &NodeId) -> bool {
        if !self.has(Feature::FailedStopFencingLimits) || planted(Planted::FailedStopLosesQuorum) {
            return true;
        }
        if let Some(peer) = spec.pair_peer(node) {
            let is_peer_fenced_first = peer < node && self.failure_requiring_fence(peer).is_some();
            return self.can_take_vote(peer) && !is_peer_fenced_first;
        }
        let voters = self.voters_of(spec);
        if !voters.contains(&node) {
            return true;
        }
        let mut remaining_voters = 0;
        for other_voter in voters.iter().filter(|other_voter| **other_voter != node && self.is_online(other_voter)) {
            let is_fenced_first = *other_voter < node && self.failure_requiring_fence(other_voter).is_some();
            if !is_fenced_first && self.forced_fence_reason(other_voter).is_none() {
                remaining_voters += 1;
            }
        }
        remaining_voters > voters.len() / 2
    }

    /// The first failure on this node that requires the node to be fenced.
    pub(crate) fn failure_requiring_fence<'a>(&'a self, node: &'a NodeId) -> Option<&'a ClaimFailure> {
        self.claims_on(node).find_map(|(_, claim)| claim.failure.as_ref().filter(|failure| failure.fence))
    }
}

fn is_failed_stop_requiring_fence(failure: &ClaimFailure) -> bool {
    failure.fence && failure.action == ActionKind::Stop
}
