//! The order of stops on a node that cannot use the log: a fenced boot, or a retired node.

use hafen_model::{NodeId, Spec};
use hafen_plan::{self as plan, Graph, StepKind};
use hafen_state::{Membership, State};

/// Plans the stops of all instances that have a claim in `view`. That is a private copy of a state, from which the
/// caller has removed the claims of other nodes and of stopped instances.
pub(crate) fn plan_stops(spec: &Spec, view: &mut State, node: &NodeId) -> Graph {
    // Overrides, fencing attempts and failures must not keep this node from stopping its services.
    view.overrides.clear();
    view.attempts.clear();
    if let Some(node) = view.nodes.get_mut(node) {
        node.membership = Membership::Online;
        node.suspicion = None;
    }
    for (key, claim) in &mut view.claims {
        claim.failure = None;
        view.assignment.remove(&key.instance);
    }
    plan::order_without_notices(spec, view)
}

/// Whether a step is carried out as a stop when nothing can be committed. A demotion could not be committed, so it
/// would be wanted forever. Agents can stop promoted instances too.
pub(crate) fn leads_to_stop(kind: &StepKind) -> bool {
    matches!(kind, StepKind::Stop | StepKind::Demote)
}
