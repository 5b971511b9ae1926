//! The address of a clone goes to an instance that works now, and waits for no other.

use crate::index::{NodeScores, PlacementUnitIdx, ResourceIdx};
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
            for node in self.allowed_nodes(&scores) {
                if !ctx.resources[service].claim_on(node).is_some_and(|live_claim| live_claim.claim.is_running()) {
                    deltas[node] = Score::NEVER;
                }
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
