//! Decides which nodes vote. In a pair, a node gives up its vote before it goes away, so that the other node keeps a
//! quorum without a tie-breaker.

use crate::{Membership, OverrideKind, State};
use hafen_model::NodeId;
use hafen_model::planted::{Planted, planted};
use std::collections::BTreeSet;

impl State {
    /// The next set of Raft voters, with one voter added or removed. None if no change is needed or possible now.
    /// `nodes_to_fence` are the nodes that the planner is about to fence, so call `hafen_plan::next_voters`.
    pub fn next_voters_without(
        &self,
        voters: &[NodeId],
        nodes_to_fence: &BTreeSet<NodeId>,
    ) -> Option<BTreeSet<NodeId>> {
        let mut voters: BTreeSet<NodeId> = voters.iter().cloned().collect();
        let mut wanted_voters: BTreeSet<NodeId> = self.voters().into_iter().cloned().collect();
        let is_within_pair = self.pair().is_some() && voters.is_subset(&wanted_voters);
        if self.pair().is_some() {
            // While a former witness votes, a voter that is listed as fenced may well be off.
            let keeps_vote = |name: &NodeId| voters.contains(name) && is_within_pair;
            wanted_voters.retain(|name| !self.must_give_up_vote(name) && (keeps_vote(name) || self.is_online(name)));
            let first_voter = wanted_voters.intersection(&voters).next().cloned();
            wanted_voters.retain(|name| !nodes_to_fence.contains(name));
            // If both nodes are to be fenced, one keeps its vote until it has fenced the other.
            if wanted_voters.is_empty() {
                wanted_voters.extend(first_voter);
            }
        }
        if wanted_voters.is_empty() {
            return None;
        }
        if let Some(name) = wanted_voters.difference(&voters).find(|name| self.is_online(name)).cloned() {
            voters.insert(name);
            return Some(voters);
        }
        // Remove a voter only after all wanted voters have been added.
        if !wanted_voters.is_subset(&voters) {
            return None;
        }
        // A voter that is away goes first, and a node of the pair before a former witness. Otherwise the remaining voters
        // may have no quorum.
        let removal_order = |name: &&NodeId| (self.is_online(name), self.pair_peer(name).is_none());
        let surplus_voter = voters.difference(&wanted_voters).min_by_key(removal_order)?.clone();
        voters.remove(&surplus_voter);
        let online_count = voters.iter().filter(|name| self.is_online(name)).count();
        (is_within_pair || 2 * online_count > voters.len()).then_some(voters)
    }

    /// Whether this node of a pair is gone or is in maintenance.
    pub fn must_give_up_vote(&self, node: &NodeId) -> bool {
        if self.pair_peer(node).is_none() || planted(Planted::PairAbsentNodeKeepsVote) {
            return false;
        }
        let is_absent = self.nodes.get(node).is_some_and(|node| match node.membership {
            Membership::Left | Membership::Suspect => true,
            // A node that has a vote and is listed as fenced has rebooted, and is about to join again.
            Membership::Online | Membership::Joining | Membership::Fenced => false,
        });
        is_absent || self.has_node_maintenance_override(node)
    }

    /// Whether the peer of this node can be the only voter, so that this node may be switched off.
    pub fn can_peer_take_vote(&self, node: &NodeId) -> bool {
        self.pair_peer(node).is_some_and(|peer| self.can_take_vote(peer))
    }

    pub(crate) fn can_take_vote(&self, peer: &NodeId) -> bool {
        self.is_online(peer) && !self.has_node_maintenance_override(peer) && self.forced_fence_reason(peer).is_none()
    }

    pub fn has_node_maintenance_override(&self, node: &NodeId) -> bool {
        self.node_overrides(node).any(|override_| override_.kind == OverrideKind::Maintenance)
    }
}
