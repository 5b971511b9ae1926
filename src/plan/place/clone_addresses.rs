//! The address of a clone goes to an instance that works now, and waits for no other. The `readAddress` of a database
//! goes to a replica that keeps up, or else to the primary.

use crate::index::{NodeIdx, NodeScores, PlacementUnitIdx, ResourceIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{PlacementUnit, PlanContext};
use crate::place::placer::Placer;
use crate::place::score::{ScoreSource, add_scores};
use hafen_model::{Role, Score, Strength};

/// Whether `address` is a floating address that must run beside any instance of the cloned resource `service`.
pub(super) fn is_address_of_clone(ctx: &PlanContext<'_>, address: ResourceIdx, service: ResourceIdx) -> bool {
    if !is_single_address(ctx, address) || ctx.resources[service].clone.is_none() {
        return false;
    }
    ctx.spec.colocations.values().any(|colocation| {
        colocation.resource.resource == *ctx.resources[address].id
            && colocation.strength == Strength::Required
            && colocation.node_label.is_none()
            && is_any_role(colocation.with.role)
            && ctx.last_member_of(&colocation.with.resource) == Some(service)
    })
}

fn is_single_address(ctx: &PlanContext<'_>, resource: ResourceIdx) -> bool {
    let resource_info = &ctx.resources[resource];
    resource_info.spec.agent.is_floating_address()
        && resource_info.clone.is_none()
        && !ctx.quirks.has(Quirk::AddressWaitsForWholeClone)
}

fn is_any_role(role: Option<Role>) -> bool {
    matches!(role, None | Some(Role::Started))
}

/// Those of `nodes` on which the instance of `service` can serve the clients of `address`.
fn working_nodes(ctx: &PlanContext<'_>, address: ResourceIdx, service: ResourceIdx, nodes: &[NodeIdx]) -> Vec<NodeIdx> {
    let service = &ctx.resources[service];
    let mut running_nodes = nodes.to_vec();
    running_nodes.retain(|node| service.claim_on(*node).is_some_and(|live_claim| live_claim.claim.is_running()));
    let read_address = service.file_set.and_then(|file_set| file_set.replication.read_address.as_ref());
    if read_address != Some(ctx.resources[address].id) {
        return running_nodes;
    }
    let mut replica_nodes = running_nodes.clone();
    replica_nodes.retain(|node| ctx.state.is_replica_keeping_up(service.id, ctx.nodes[*node].id));
    if !replica_nodes.is_empty() {
        return replica_nodes;
    }
    let primary = ctx.state.serving_primary(service.id).and_then(|(key, _)| ctx.node_indexes.get(&key.node));
    match primary {
        Some(node) if running_nodes.contains(node) => vec![*node],
        Some(_) | None => running_nodes,
    }
}

impl Placer<'_, '_> {
    /// Bans the address of a clone from the nodes whose instance does not work, if that leaves it a node.
    pub(super) fn prefer_working_instances(&mut self, unit: PlacementUnitIdx, scores: NodeScores) -> NodeScores {
        let ctx = self.ctx;
        let PlacementUnit::Primitive(address) = ctx.units[unit] else { return scores };
        if !is_single_address(ctx, address) {
            return scores;
        }
        let mut deltas = ctx.zero_scores();
        for &edge in &self.colocations_as_dependant[unit] {
            let service = self.colocations[edge].colocated_with_resource;
            if !is_address_of_clone(ctx, address, service) {
                continue;
            }
            let allowed_nodes = Vec::from_iter(self.allowed_nodes(&scores));
            let working_nodes = working_nodes(ctx, address, service, &allowed_nodes);
            for node in allowed_nodes.into_iter().filter(|node| !working_nodes.contains(node)) {
                deltas[node] = Score::NEVER;
            }
        }
        let scores_with_bans = add_scores(&scores, &deltas);
        if !self.has_allowed_node(&scores_with_bans) {
            return scores;
        }
        self.record_score_deltas(unit, &deltas, &ScoreSource::InstanceNotWorking);
        scores_with_bans
    }
}
