//! The order in which the nodes of a pair try to break a tie. The nodes may disagree on it while an entry is under way.
//! Both may then be switched off, but safety does not depend on the order.

use crate::State;
use hafen_model::{NodeId, Role};

/// How many turns a node falls back if it should not win, for example because it is drained. That puts it behind its
/// peer, whose turn is 0 or 1.
pub const TURNS_BEHIND: u32 = 2;
/// The latest turn that a node can have.
pub const LAST_TURN: u32 = 1 + TURNS_BEHIND;

impl State {
    /// The turn of a node as far as the log decides it. The node that serves more has turn 0, and the other turn 1.
    pub fn tie_break_turn(&self, node: &NodeId) -> u32 {
        let Some(peer) = self.pair_peer(node) else { return 0 };
        let own_weight = self.served_weight(node);
        let peer_weight = self.served_weight(peer);
        let serves_more = own_weight > peer_weight || (own_weight == peer_weight && node < peer);
        let turn = if serves_more { 0 } else { 1 };
        if self.drain_override(node).is_some() { turn + TURNS_BEHIND } else { turn }
    }

    /// How much is lost if this node is switched off. Replicas that are not promoted do not count, because they run on
    /// both nodes.
    fn served_weight(&self, node: &NodeId) -> i64 {
        let mut weight = 0;
        for (key, claim) in self.claims_on(node) {
            if key.instance.number.is_some() && claim.role != Role::Promoted {
                continue;
            }
            let priority = self.definitions.get(&claim.definition).map_or(0, |definition| definition.resource.priority);
            weight += 1 + i64::from(priority.max(0));
        }
        weight
    }
}
