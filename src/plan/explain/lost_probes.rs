//! Finds the resources of a commit that could not start, because a lost node would have to probe them first.

use crate::place::context::PlanContext;
use crate::place::nodes::{FenceMethod, NodeAvailability, NodeInfo};
use hafen_model::{NodeId, ResourceId, Spec};
use hafen_state::{Membership, State};

/// A new or changed resource, and a lost node that hafen cannot prove off.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AwaitedProbe {
    pub resource: ResourceId,
    pub node: NodeId,
}

/// `state` has the previous target, and the changes of [`State::preview_target_change`].
pub fn probes_awaited_from_lost_nodes(next_spec: &Spec, state: &State) -> Vec<AwaitedProbe> {
    let mut probes = Vec::new();
    let Some(current_spec) = state.spec() else { return probes };
    if state.nodes.values().all(|node| node.membership != Membership::Suspect) {
        return probes;
    }
    let ctx = PlanContext::new(next_spec, state);
    for resource in ctx.resources.iter().filter(|resource| resource.is_managed && resource.stop_reason.is_none()) {
        let current_resource = current_spec.resources.get(resource.id);
        if current_resource.is_some_and(|current| current.identity_digest() == resource.spec.identity_digest()) {
            continue;
        }
        let mut unprobed_nodes = resource.unprobed_nodes.iter().map(|node| &ctx.nodes[*node]);
        if let Some(node) = unprobed_nodes.find(|node| needs_operator(&ctx, resource.id, node)) {
            probes.push(AwaitedProbe { resource: resource.id.clone(), node: node.id.clone() });
        }
    }
    probes
}

fn needs_operator(ctx: &PlanContext<'_>, resource: &ResourceId, node: &NodeInfo<'_>) -> bool {
    let is_lease_enough = ctx.state.lease_expiry_wait(node.id).is_some()
        && ctx.state.does_expiry_replace_probe(ctx.spec, resource, node.id);
    let has_fencing_failed =
        ctx.state.fencing_error(node.id).is_some() && ctx.state.watchdog_lease_expiry_wait(node.id).is_err();
    node.availability == NodeAvailability::Suspect
        && !is_lease_enough
        && (matches!(node.fence_method, FenceMethod::Impossible(_)) || has_fencing_failed)
}
