//! Keeps addresses and guests off the nodes where clients cannot reach them.
//!
//! A lost link bans its node, because a preference would be lost in the infinite score of a `Required` Location. But
//! the ban holds only as far as nothing stops or loses its role for it, so it is tried against a placement without it.

use super::Placer;
use crate::index::{NodeIdx, PlacementUnitIdx, ResourceIdx};
use crate::place::context::PlanContext;
use crate::place::score::{ScoreSource, add_scores};
use hafen_model::Score;
use hafen_state::LinkFaultKind;
use std::collections::{BTreeMap, BTreeSet};

/// The nodes that each resource avoids.
pub type LinkBans = BTreeMap<ResourceIdx, Vec<NodeIdx>>;

/// The result of `place` with those bans that cost no instance.
pub fn place_avoiding_lost_links<'ctx, 'a>(
    ctx: &'ctx PlanContext<'a>,
    place: impl Fn(&LinkBans) -> Placer<'ctx, 'a>,
) -> Placer<'ctx, 'a> {
    let without_bans = place(&LinkBans::new());
    let mut bans = link_bans(ctx);
    while !bans.is_empty() {
        let with_bans = place(&bans);
        let mut units = with_bans.units_with_less_than(&without_bans);
        if units.is_empty() {
            return with_bans;
        }
        // Drop the bans that are nearest to what they would stop.
        while bans.keys().all(|resource| !units.contains(&ctx.placement_unit_of[*resource])) {
            if !with_bans.add_colocated_units(&mut units) {
                return without_bans;
            }
        }
        bans.retain(|resource, _| !units.contains(&ctx.placement_unit_of[*resource]));
    }
    without_bans
}

fn link_bans(ctx: &PlanContext<'_>) -> LinkBans {
    let mut bans = LinkBans::new();
    for (node_name, observations) in &ctx.state.observations {
        let Some(&node) = ctx.node_indexes.get(node_name) else { continue };
        for fault in observations.link_faults.values() {
            for &resource in fault.resources.iter().filter_map(|name| ctx.resource_indexes.get(name)) {
                if fault.kind == LinkFaultKind::Down || !is_placed_on(ctx, resource, node) {
                    bans.entry(resource).or_default().push(node);
                }
            }
        }
    }
    bans
}

fn is_placed_on(ctx: &PlanContext<'_>, resource: ResourceIdx, node: NodeIdx) -> bool {
    match ctx.assigned_node(resource) {
        Some(assigned_node) => assigned_node == node,
        None => ctx.resources[resource].claim_on(node).is_some(),
    }
}

impl Placer<'_, '_> {
    pub fn with_link_bans(mut self, bans: &LinkBans) -> Self {
        for (&resource, nodes) in bans {
            let mut deltas = self.ctx.zero_scores();
            for &node in nodes {
                deltas[node] = Score::NEVER;
            }
            self.record_score_deltas(self.ctx.placement_unit_of[resource], &deltas, &ScoreSource::LinkFault);
            let base_scores = &mut self.base_scores[resource];
            for scores in base_scores.scores_allowing_start_retry.iter_mut().chain([&mut base_scores.scores]) {
                *scores = add_scores(scores, &deltas);
            }
        }
        self
    }

    /// The placement units that have fewer running or fewer promoted instances than in the other placement.
    fn units_with_less_than(&self, other: &Self) -> BTreeSet<PlacementUnitIdx> {
        let mut units = BTreeSet::new();
        for unit in self.ctx.units.indexes() {
            let (running, promoted) = self.running_and_promoted_counts(unit);
            let (other_running, other_promoted) = other.running_and_promoted_counts(unit);
            if running < other_running || promoted < other_promoted {
                units.insert(unit);
            }
        }
        units
    }

    fn running_and_promoted_counts(&self, unit: PlacementUnitIdx) -> (usize, usize) {
        let instances = self.placements[unit].iter().flatten().filter(|instance| instance.node.is_some());
        let running = instances.clone().map(|instance| instance.running_member_count).sum();
        (running, instances.filter(|instance| instance.is_promoted).count())
    }

    /// Adds the units that share a colocation with one of `units`. Returns whether any was new.
    fn add_colocated_units(&self, units: &mut BTreeSet<PlacementUnitIdx>) -> bool {
        let previous_units = units.clone();
        for colocation in &self.colocations {
            let ends = [colocation.dependant, colocation.colocated_with];
            if ends.iter().any(|unit| previous_units.contains(unit)) {
                units.extend(ends);
            }
        }
        units.len() > previous_units.len()
    }
}
