//! Whether an operator's move or ban may end while services are still between their old and their new node.

use crate::place::assign::{assign, assign_with_context};
use crate::place::context::PlanContext;
use hafen_model::{OverrideId, Spec};
use hafen_state::State;

/// Whether ending an override now would undo moves that are in progress. A service sticks to its old node until it
/// starts on the new one, so it could pull back the services that have already arrived.
pub fn is_override_needed_to_finish_moves(spec: &Spec, state: &State, id: OverrideId) -> bool {
    let ctx = PlanContext::new(spec, state);
    if !ctx.resources.indexes().any(|resource| ctx.sticks_to_source_of_move(resource)) {
        return false;
    }
    let mut state_without_override = state.clone();
    state_without_override.suppose().ignore_overrides(|other_id, _| other_id == id);
    let placements_without_override = assign(spec, &state_without_override).placements;
    for (instance, placement) in assign_with_context(&ctx).placements {
        let other_placement = placements_without_override.get(&instance).and_then(Option::as_ref);
        let node_and_role = placement.as_ref().map(|placement| (&placement.node, placement.role));
        if node_and_role != other_placement.map(|placement| (&placement.node, placement.role)) {
            return true;
        }
    }
    false
}
