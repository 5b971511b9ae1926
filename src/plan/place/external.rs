//! Places an external service on a node on which its health check passes.
//!
//! It never goes to another node. It leaves its own once the check has failed there, but only if that helps: another node
//! passes, or the check finds a primary, which clients must not mistake a replica for.

use crate::index::{NodeIdx, ResourceIdx};
use crate::place::context::PlanContext;
use crate::place::score::{ScoreSource, is_eligible_node, sticky_node};
use hafen_model::{Score, Strength};
use hafen_state::ExternalCheckStatus;

pub(super) fn visit_external_check_bans<'a>(
    ctx: &PlanContext<'a>,
    resource: ResourceIdx,
    sink: &mut impl FnMut(NodeIdx, Score, ScoreSource<'a>),
) {
    let resource_info = &ctx.resources[resource];
    if !resource_info.spec.agent.is_external() {
        return;
    }
    let Some(check) = ctx.spec.external_check(resource_info.id) else { return };
    let status_on = |node: NodeIdx| ctx.state.external_check_status(resource_info.id, ctx.nodes[node].id);
    let mut nodes = Vec::from_iter(ctx.nodes.indexes());
    nodes.retain(|node| ctx.nodes[*node].is_available() && is_eligible_node(ctx, resource, *node));
    let addresses = addresses_of(ctx, resource);
    let has_link = |node: NodeIdx| {
        !addresses.iter().any(|address| ctx.state.is_link_down(ctx.resources[*address].id, ctx.nodes[node].id))
    };
    let mut passing_nodes = nodes.clone();
    passing_nodes.retain(|node| status_on(*node) == Some(&ExternalCheckStatus::Passed));
    let has_better_node = passing_nodes.iter().any(|node| has_link(*node));
    // Another primary proves that this node is none.
    let is_replica = check.passes_on_one_node && !passing_nodes.is_empty();
    // An address that a probe has found is in use, although its service has no claim yet.
    let current_node = sticky_node(ctx, resource).or_else(|| node_of_addresses(ctx, &addresses));
    for node in nodes {
        let is_banned = match status_on(node) {
            Some(ExternalCheckStatus::Passed) => false,
            _ if Some(node) != current_node => true,
            Some(ExternalCheckStatus::Failed(_)) => check.passes_on_one_node || has_better_node,
            Some(ExternalCheckStatus::NotRun(_)) => is_replica || has_better_node,
            Some(ExternalCheckStatus::Failing) | None => is_replica,
        };
        if is_banned {
            let reason = status_on(node).and_then(ExternalCheckStatus::reason);
            sink(node, Score::NEVER, ScoreSource::ExternalCheckNotPassed(reason));
        }
    }
}

/// The floating addresses that must be on the node of a service.
fn addresses_of(ctx: &PlanContext<'_>, service: ResourceIdx) -> Vec<ResourceIdx> {
    let mut addresses = Vec::new();
    for colocation in ctx.spec.colocations.values() {
        if colocation.with.resource == *ctx.resources[service].id
            && colocation.strength == Strength::Required
            && let Some(&address) = ctx.resource_indexes.get(&colocation.resource.resource)
            && ctx.resources[address].spec.agent.is_floating_address()
        {
            addresses.push(address);
        }
    }
    addresses
}

fn node_of_addresses(ctx: &PlanContext<'_>, addresses: &[ResourceIdx]) -> Option<NodeIdx> {
    addresses.iter().find_map(|address| ctx.resources[*address].claims.first()).map(|live_claim| live_claim.node)
}
