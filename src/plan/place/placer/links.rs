//! Keeps addresses, guests and backends off the nodes where clients cannot reach them, and all starts off those that
//! the leader does not hear.
//!
//! A lost link bans its node, because a preference would be lost in the infinite score of a `Required` Location. But
//! the ban holds only as far as nothing stops or loses its role for it, so it is tried against a placement without it.
//! It also holds for the retry of a failure on a node with a link, although that may fail again.

use super::Placer;
use crate::index::{NodeIdx, NodeScores, PlacementUnitIdx, ResourceIdx};
use crate::place::context::PlanContext;
use crate::place::order_edges::order_edges;
use crate::place::score::{ScoreSource, add_scores, retries_beyond_threshold};
use hafen_model::Score;
use hafen_state::{ClientLink, LinkFaultKind};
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
        let mut units = &with_bans.units_with_less_than(&without_bans) - &with_bans.units_to_retry_with_link();
        if units.is_empty() {
            return with_bans;
        }
        // Drop the bans that are nearest to what they would stop.
        while bans.keys().all(|resource| !units.contains(&ctx.placement_unit_of[*resource])) {
            if !with_bans.add_colocated_units(&mut units) {
                return without_bans;
            }
        }
        for (&resource, nodes) in
            bans.iter_mut().filter(|(resource, _)| units.contains(&ctx.placement_unit_of[**resource]))
        {
            // To stay is better than to move to another node without a link.
            let can_stay = nodes.iter().any(|node| is_placed_on(ctx, resource, *node));
            nodes.retain(|node| can_stay && !is_placed_on(ctx, resource, *node));
        }
        bans.retain(|_, nodes| !nodes.is_empty());
    }
    without_bans
}

fn link_bans(ctx: &PlanContext<'_>) -> LinkBans {
    let mut bans = LinkBans::new();
    let mut unconfirmed_nodes = Vec::new();
    for name in ctx.state.awaited_link_confirmations.keys() {
        unconfirmed_nodes.extend(ctx.node_indexes.get(name).copied());
    }
    for (node_name, observations) in &ctx.state.observations {
        let Some(&node) = ctx.node_indexes.get(node_name) else { continue };
        for (link, fault) in observations.link_faults.iter().filter(|(link, _)| !is_dead_router(ctx, link)) {
            let names = fault.resources.iter().chain(fault.backends(ctx.spec, node_name, link));
            for &resource in names.filter_map(|name| ctx.resource_indexes.get(name)) {
                if fault.kind == LinkFaultKind::Down || !is_placed_on(ctx, resource, node) {
                    bans.entry(resource).or_default().push(node);
                }
                if fault.kind == LinkFaultKind::Down {
                    let others = unconfirmed_nodes.iter().filter(|other| !is_placed_on(ctx, resource, **other));
                    bans.entry(resource).or_default().extend(others);
                }
            }
        }
    }
    for &node in &ctx.silent_nodes {
        for resource in ctx.resources.indexes().filter(|resource| ctx.resources[*resource].claim_on(node).is_none()) {
            bans.entry(resource).or_default().push(node);
        }
    }
    bans
}

/// A router that no node with a carrier reaches must not make those nodes as bad as one without.
fn is_dead_router(ctx: &PlanContext<'_>, link: &ClientLink) -> bool {
    if !matches!(link, ClientLink::Router(_)) {
        return false;
    }
    for node in ctx.spec.resource_nodes().filter(|node| ctx.state.is_online(node)) {
        let Some(observations) = ctx.state.observations.get(node) else { return false };
        if !observations.link_faults.keys().any(|other| other == link || matches!(other, ClientLink::Interface(_))) {
            return false;
        }
    }
    true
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
            for banned_resource in self.with_followed_primitives(resource) {
                self.link_bans.entry(banned_resource).or_default().extend(nodes);
            }
        }
        for resource in Vec::from_iter(self.link_bans.keys().copied()) {
            let deltas = self.link_ban_scores(resource);
            self.record_score_deltas(self.ctx.placement_unit_of[resource], &deltas, &ScoreSource::LinkFault);
            let base_scores = &mut self.base_scores[resource];
            for scores in base_scores.scores_allowing_start_retry.iter_mut().chain([&mut base_scores.scores]) {
                *scores = add_scores(scores, &deltas);
            }
        }
        self
    }

    pub fn link_ban_scores(&self, resource: ResourceIdx) -> NodeScores {
        let mut scores = self.ctx.zero_scores();
        for &node in self.link_bans.get(&resource).into_iter().flatten() {
            scores[node] = Score::NEVER;
        }
        scores
    }

    /// A resource, and the uncloned ones on whose node it must run. As a preference, its ban would not move them to a
    /// node that they avoid.
    fn with_followed_primitives(&self, resource: ResourceIdx) -> BTreeSet<ResourceIdx> {
        let mut resources = BTreeSet::from([resource]);
        let mut unvisited = vec![resource];
        while let Some(dependant) = unvisited.pop() {
            for &edge in &self.colocations_as_dependant[self.ctx.placement_unit_of[dependant]] {
                let colocation = &self.colocations[edge];
                let followed = colocation.colocated_with_resource;
                let is_same_node = colocation.score.is_infinite() && colocation.node_label.is_none();
                if is_same_node
                    && colocation.has_influence
                    && self.ctx.resources[followed].clone.is_none()
                    && resources.insert(followed)
                {
                    unvisited.push(followed);
                }
            }
        }
        resources
    }

    /// Whether the unit is only placed as the retry of a failure. A move for that would be repeated with every retry.
    fn is_placed_as_retry(&self, unit: PlacementUnitIdx) -> bool {
        let mut nodes = self.placements[unit]
            .iter()
            .flatten()
            .filter(|instance| !instance.is_immovable)
            .filter_map(|instance| instance.node);
        nodes.any(|node| self.unit_base_scores(unit)[node].is_never())
    }

    /// The units that have failed on a node with a link, and those that follow them. A retry there may serve clients,
    /// and a node without a link cannot.
    fn units_to_retry_with_link(&self) -> BTreeSet<PlacementUnitIdx> {
        let mut units = BTreeSet::new();
        for (&resource, banned_nodes) in &self.link_bans {
            let resource_info = &self.ctx.resources[resource];
            let runs_without_link = banned_nodes.iter().any(|node| resource_info.claim_on(*node).is_some());
            let is_retried_with_link = resource_info.history.iter().any(|(node, record)| {
                let is_retried =
                    record.start_failed || (record.fail_count > 0 && retries_beyond_threshold(self.ctx, resource));
                let would_stop_to_wait = runs_without_link && record.next_try_ms() > self.ctx.state.now_ms;
                is_retried
                    && !would_stop_to_wait
                    && self.ctx.nodes[*node].is_available()
                    && !banned_nodes.contains(node)
            });
            if is_retried_with_link {
                units.insert(self.ctx.placement_unit_of[resource]);
            }
        }
        while self.add_dependent_units(&mut units) || self.add_later_units(&mut units) {}
        units
    }

    /// The placement units that have fewer running or fewer promoted instances than in the other placement.
    fn units_with_less_than(&self, other: &Self) -> BTreeSet<PlacementUnitIdx> {
        let mut units = BTreeSet::new();
        for unit in self.ctx.units.indexes() {
            let (running, promoted) = self.running_and_promoted_counts(unit);
            let (other_running, other_promoted) = other.running_and_promoted_counts(unit);
            let is_risked = other_running > 0 && self.is_placed_as_retry(unit) && !other.is_placed_as_retry(unit);
            if running < other_running || promoted < other_promoted || is_risked {
                units.insert(unit);
            }
        }
        units
    }

    /// What would have to start on a silent node does not count.
    fn running_and_promoted_counts(&self, unit: PlacementUnitIdx) -> (usize, usize) {
        let can_run_on = |node: NodeIdx| !self.ctx.silent_nodes.contains(&node) || self.has_claim_on(unit, node);
        let instances = self.placements[unit].iter().flatten().filter(|instance| instance.node.is_some_and(can_run_on));
        let running = instances.clone().map(|instance| instance.running_member_count).sum();
        (running, instances.filter(|instance| instance.is_promoted).count())
    }

    fn has_claim_on(&self, unit: PlacementUnitIdx, node: NodeIdx) -> bool {
        self.ctx.members_of_unit(unit).iter().any(|member| self.ctx.resources[*member].claim_on(node).is_some())
    }

    /// Adds the units that are colocated with one of `units`. Returns whether any was new.
    fn add_dependent_units(&self, units: &mut BTreeSet<PlacementUnitIdx>) -> bool {
        let previous_count = units.len();
        for colocation in &self.colocations {
            if units.contains(&colocation.colocated_with) && colocation.score.is_infinite() {
                units.insert(colocation.dependant);
            }
        }
        units.len() > previous_count
    }

    /// Adds the units that an Order requires to start after one of `units`. Returns whether any was new.
    fn add_later_units(&self, units: &mut BTreeSet<PlacementUnitIdx>) -> bool {
        let previous_count = units.len();
        if units.is_empty() {
            return false;
        }
        for ordering in order_edges(self.ctx).iter().filter(|ordering| ordering.is_requirement()) {
            if units.contains(&self.ctx.placement_unit_of[ordering.first]) {
                units.insert(self.ctx.placement_unit_of[ordering.then]);
            }
        }
        units.len() > previous_count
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
