//! The state of a pair in the status: which node goes first, which is alone, or why this node waits.

use super::StatusInput;
use crate::format::format_timestamp;
use crate::types::PairView;
use hafen_model::NodeId;
use hafen_state::{Membership, OverrideKind, OverrideScope, State};

pub(super) fn pair_view(input: &StatusInput<'_>) -> Option<PairView> {
    let state = input.state;
    let this_node = input.node;
    let peer = state.pair_peer(this_node)?;
    let first = if state.tie_break_turn(this_node) < state.tie_break_turn(peer) { this_node } else { peer };
    let mut view = PairView { first: first.to_string(), alone: None, alone_since_ms: None, summary: String::new() };
    if let Some(obstacle) = &input.unreplicated_state.tie_obstacle {
        let reason = if obstacle.may_peer_have_continued() { "may have continued alone" } else { "is not proven off" };
        view.summary = format!("{this_node} waits for {peer}, which {reason}");
    } else if let [sole_voter] = input.leadership.voters.as_slice() {
        view.alone = Some(sole_voter.to_string());
        view.alone_since_ms = state.pair_peer(sole_voter).and_then(|absent_node| absent_since_ms(state, absent_node));
        view.summary = match view.alone_since_ms {
            Some(since_ms) => format!("{sole_voter} is alone since {}", format_timestamp(since_ms)),
            None => format!("{sole_voter} is alone"),
        };
    } else {
        view.summary = format!("{first} goes first; tie-breaker {}", state.pair_disk().unwrap_or("fencing"));
    }
    Some(view)
}

/// Since when a node is lost, has left or is in maintenance.
fn absent_since_ms(state: &State, name: &NodeId) -> Option<u64> {
    let node = state.nodes.get(name)?;
    if node.membership != Membership::Online {
        return Some(node.since_ms);
    }
    let scope = OverrideScope::Node(name.clone());
    let (_, maintenance) = state.overrides_of(&scope).find(|(_, entry)| entry.kind == OverrideKind::Maintenance)?;
    Some(maintenance.since_ms)
}
