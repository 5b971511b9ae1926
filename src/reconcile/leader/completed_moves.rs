//! Clears the `Move` and `Ban` overrides of operators as soon as the resource, and whatever moves with it, has moved.
//!
//! This module compares the overrides with the claims in the newest state, and returns the commands that clear the
//! fulfilled overrides.

use hafen_model::{NodeId, ResourceId, Role, Score, Spec};
use hafen_plan as plan;
use hafen_state::{Claim, ClaimKey, Command, Override, OverrideKind, OverrideScope, State};

/// Clears each `Move` and `Ban` without an expiry time once the resource runs where the operator wants it.
pub(super) fn commands_to_clear_overrides(state: &State) -> Vec<Command> {
    let mut commands = Vec::new();
    let Some(spec) = state.spec() else { return commands };
    for (id, override_entry) in &state.overrides {
        if override_entry.expires_ms.is_none()
            && let OverrideScope::Resource(resource) = &override_entry.scope
            && !awaits_switchover(state, override_entry)
            && is_move_completed(spec, state, resource, &override_entry.kind)
            && !plan::is_override_needed_to_finish_moves(spec, state, *id)
        {
            commands.push(Command::ClearOverride { id: *id, by: hafen_state::COMPLETED_MOVE_ACTOR.into() });
        }
    }
    commands
}

/// While the replicas are being checked, it is open whether the primary moves or the override is cancelled.
fn awaits_switchover(state: &State, override_entry: &Override) -> bool {
    let mut primaries = state.switchovers.keys().filter_map(|resource| state.primary_needing_switchover(resource));
    primaries.any(|primary| state.is_switchover_request(override_entry, primary))
}

fn is_move_completed(spec: &Spec, state: &State, resource: &ResourceId, kind: &OverrideKind) -> bool {
    let mut primitives = spec.primitives_of(resource).into_iter();
    match kind {
        OverrideKind::Move { to } => primitives.all(|primitive| {
            runs_on_destination(spec, state, primitive, to) && !would_scores_undo_move(spec, state, primitive)
        }),
        OverrideKind::Ban { node } => primitives.all(|primitive| runs_elsewhere(spec, state, primitive, node)),
        OverrideKind::Drain
        | OverrideKind::Maintenance
        | OverrideKind::Disarm
        | OverrideKind::Stop
        | OverrideKind::Shutdown
        | OverrideKind::Fence
        | OverrideKind::TestFence { .. }
        | OverrideKind::Suspend => false,
    }
}

/// Whether a resource runs on this node, in the role that it should have.
fn runs_on_destination(spec: &Spec, state: &State, resource: &ResourceId, node: &NodeId) -> bool {
    let mut claims = state.claims_of(resource);
    claims.any(|(key, claim)| &key.node == node && claim.is_running() && !awaits_promotion(spec, state, key, claim))
}

/// Whether a resource runs on another node than this one, and has the primary that it should have.
fn runs_elsewhere(spec: &Spec, state: &State, resource: &ResourceId, node: &NodeId) -> bool {
    state.claims_of(resource).any(|(key, claim)| &key.node != node && claim.is_running())
        && !state.claims_of(resource).any(|(key, claim)| awaits_promotion(spec, state, key, claim))
}

/// Whether the plan wants an instance promoted that is not promoted yet.
fn awaits_promotion(spec: &Spec, state: &State, key: &ClaimKey, claim: &Claim) -> bool {
    if claim.role != Role::Unpromoted {
        return false;
    }
    let plan = plan::assign(spec, state);
    matches!(plan.placements.get(&key.instance), Some(Some(placement)) if placement.role == Role::Promoted)
}

/// Whether the agent still prefers another replica to the primary. PAF corrects its scores only in its next monitor.
fn would_scores_undo_move(spec: &Spec, state: &State, resource: &ResourceId) -> bool {
    if spec.files.hafen_chooses_primary(resource) {
        return false;
    }
    let mut primaries = state.claims_of(resource).filter(|(_, claim)| claim.role == Role::Promoted);
    let (Some((primary, _)), None) = (primaries.next(), primaries.next()) else { return false };
    let Some(score) = promotion_score(state, resource, &primary.node) else { return false };
    state
        .claims_of(resource)
        .any(|(key, claim)| claim.is_running() && promotion_score(state, resource, &key.node) > Some(score))
}

fn promotion_score(state: &State, resource: &ResourceId, node: &NodeId) -> Option<Score> {
    let (node, name) = (state.nodes.get(node)?, plan::promotion_attribute_name(resource, None));
    Score::parse(node.attributes.get(&name).or(node.permanent_attributes.get(&name))?)
}
