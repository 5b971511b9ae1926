//! The order of stops on a node that cannot use the log: a fenced boot, or a retired node.

use hafen_model::{NodeId, Spec};
use hafen_plan::{self as plan, Graph, StepKind};
use hafen_state::{Membership, State};

/// Plans the stops of all instances that have a claim in `local_state`. This is a scratch copy of the state. The caller
/// has removed from it the claims of other nodes and of stopped instances.
pub(crate) fn plan_stops(spec: &Spec, local_state: &mut State, node: &NodeId) -> Graph {
    // Overrides, fencing attempts and failures must not keep this node from stopping its services.
    local_state.overrides.clear();
    local_state.attempts.clear();
    if let Some(node) = local_state.nodes.get_mut(node) {
        node.membership = Membership::Online;
        node.suspicion = None;
    }
    for (key, claim) in &mut local_state.claims {
        claim.failure = None;
        local_state.assignment.remove(&key.instance);
    }
    plan::order_without_notifications(spec, local_state)
}

/// Whether a node that cannot use the log carries out this planned step as a stop. This includes demotions: their
/// result could not be committed, so the plan would ask for them forever. If an agent refuses to stop a promoted
/// instance, the agent runner demotes it first.
pub(crate) fn is_stop_or_demote(kind: &StepKind) -> bool {
    matches!(kind, StepKind::Stop | StepKind::Demote)
}
