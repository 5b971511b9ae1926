//! Limits on fencing a healthy node because an operation failed there. The agent may be broken on all nodes, and then
//! fencing helps nowhere.
//!
//! Invariants:
//! - failed stops of one resource fence at most one node, until a stop succeeds, the resource changes, it is cleaned
//!   up, or its failure timeout has passed;
//! - a failed operation never fences a node without which the others have no quorum.

use crate::claims::reports::on_fail_policy;
use crate::{ClaimFailure, ClaimKey, Feature, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, NodeId, OnFail, Spec};

impl State {
    /// Whether the claim is for the service itself, so that its failures may fence the node. An instance that was found
    /// in a failed state, or beside another one, more likely shows a wrong manifest or a node that is not set up.
    pub(crate) fn is_started_or_adopted(&self, key: &ClaimKey) -> bool {
        let Some(claim) = self.claims.get(key) else { return false };
        if !claim.found_by_probe {
            return true;
        }
        let mut claims = self.claims_of(&key.instance.resource);
        self.has(Feature::FailedStopsFreeServices)
            && self.assignment.contains_key(&key.instance)
            && claims.all(|(other, _)| other == key || other.instance != key.instance)
            && claim
                .failure
                .as_ref()
                .is_none_or(|failure| !matches!(failure.action, ActionKind::Probe | ActionKind::Stop))
    }

    /// Called when the instance of this claim has failed or is lost. An instance that was found on another node and
    /// could not be stopped there did no harm so far, but now blocks the recovery. So that node is fenced.
    pub(crate) fn fence_for_blocked_recovery(&mut self, failed_key: &ClaimKey) {
        let was_started = self.claims.get(failed_key).is_some_and(|claim| !claim.found_by_probe);
        if !self.has(Feature::FailedStopsFreeServices) || !was_started {
            return;
        }
        let claims = self.claims_of(&failed_key.instance.resource);
        let keys = Vec::from_iter(claims.map(|(key, _)| key.clone()).filter(|key| key.instance == failed_key.instance));
        for key in &keys {
            if self.node_fenced_for_failed_stop(key).is_none()
                && !self.is_unmanaged_on(&key.instance.resource, &key.node)
                && let Some(claim) = self.claims.get_mut(key)
                && claim.found_by_probe
                && let Some(definition) = self.definitions.get(&claim.definition)
                && on_fail_policy(definition, ActionKind::Stop, claim.role) == OnFail::Fence
                && let Some(failure) = &mut claim.failure
                && failure.action == ActionKind::Stop
                && failure.blocked
            {
                failure.blocked = false;
                failure.fence = true;
            }
        }
    }

    /// Forgets the fencings for failed stops whose failure timeout has passed. A later hang is a new incident.
    pub(crate) fn expire_fencings_for_failed_stops(&mut self) {
        let Some(spec) = self.spec_if_has(Feature::FailedStopsFreeServices).cloned() else { return };
        let now_ms = self.now_ms;
        let previous_expiries = std::mem::take(&mut self.fenced_for_stop_until_ms);
        for name in Vec::from_iter(self.fenced_for_stop.keys().cloned()) {
            let timeout_ms =
                spec.resources.get(&name).map_or(0, |resource| resource.failure.timeout.as_millis() as u64);
            if timeout_ms == 0 {
                continue;
            }
            // The incident lasts while the next node has trouble with the resource too.
            let has_trouble = self.claims_of(&name).any(|(_, claim)| !claim.is_running());
            let expiry_ms = match previous_expiries.get(&name) {
                Some(&expiry_ms) if !has_trouble => expiry_ms,
                Some(_) | None => now_ms.saturating_add(timeout_ms),
            };
            if expiry_ms > now_ms {
                self.fenced_for_stop_until_ms.insert(name, expiry_ms);
            } else {
                self.fenced_for_stop.remove(&name);
            }
        }
    }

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
                self.fenced_for_stop_until_ms.remove(&key.instance.resource);
            }
        }
        self.expire_fencings_for_failed_stops();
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
