//! The capacity that instances keep on their nodes while other placement units are placed.
//!
//! Units are placed one after the other. Without reservations, a service of a lost node would take the capacity of a
//! healthy one whose turn comes later. For the same reason, a unit avoids nodes from which a `Forbidden` colocation
//! would evict a running service.

use crate::index::{ColocationIdx, NodeIdx, NodeScores, PlacementUnitIdx, ResourceIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::{PlacementUnit, PlanContext};
use crate::place::placer::Placer;
use crate::place::score::{ScoreSource, add_scores, sticky_node};
use hafen_model::Score;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// An amount for each kind of capacity, such as `cpu` or `memory`.
pub type CapacityAmounts<'a> = BTreeMap<&'a str, i64>;

/// Capacity that is reserved on a node for one instance of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reservation {
    pub resource: ResourceIdx,
    pub node: NodeIdx,
}

/// The reservations of the placement units that are not placed yet.
#[derive(Default)]
pub struct Reservations<'a> {
    by_unit: BTreeMap<PlacementUnitIdx, Vec<Reservation>>,
    by_node: BTreeMap<NodeIdx, CapacityAmounts<'a>>,
}

impl<'a> Reservations<'a> {
    /// How much of a node's capacity is reserved.
    pub fn reserved_amount_on(&self, node: NodeIdx, kind: &str) -> i64 {
        self.by_node.get(&node).and_then(|amounts| amounts.get(kind)).copied().unwrap_or(0)
    }

    /// How much these placement units have reserved, by node.
    pub fn capacity_reserved_by_units(
        &self,
        ctx: &PlanContext<'a>,
        units: &[PlacementUnitIdx],
    ) -> BTreeMap<NodeIdx, CapacityAmounts<'a>> {
        let mut by_node = BTreeMap::new();
        for reservation in units.iter().filter_map(|unit| self.by_unit.get(unit)).flatten() {
            add_capacity_amounts(by_node.entry(reservation.node).or_default(), ctx.utilization(reservation.resource));
        }
        by_node
    }

    /// Ends the reservations of a placement unit, because it is being placed.
    pub fn release(&mut self, ctx: &PlanContext<'a>, unit: PlacementUnitIdx) {
        for Reservation { resource, node } in self.by_unit.remove(&unit).unwrap_or_default() {
            let negated_amounts = ctx.utilization(resource).map(|(kind, amount)| (kind, amount.saturating_neg()));
            add_capacity_amounts(self.by_node.entry(node).or_default(), negated_amounts);
        }
    }
}

pub fn add_capacity_amounts<'a>(sum: &mut CapacityAmounts<'a>, amounts: impl IntoIterator<Item = (&'a str, i64)>) {
    for (kind, amount) in amounts {
        let sum = sum.entry(kind).or_default();
        *sum = sum.saturating_add(amount);
    }
}

/// A running resource that a `Forbidden` colocation would evict from `node` if the colocation's `with` resource were
/// placed there.
struct AntiColocatedResource {
    node: NodeIdx,
    resource: ResourceIdx,
    colocation_index: ColocationIdx,
}

impl Placer<'_, '_> {
    /// Reserves capacity for each entry in turn. Skips entries whose node has no room left.
    pub fn reserve(&mut self, reservations: &[Reservation]) {
        for &reservation in reservations {
            let Reservation { resource, node } = reservation;
            if self.has_capacity_for(resource, node) {
                self.reservations.by_unit.entry(self.ctx.placement_unit_of[resource]).or_default().push(reservation);
                add_capacity_amounts(
                    self.reservations.by_node.entry(node).or_default(),
                    self.ctx.utilization(resource),
                );
            }
        }
    }

    /// Reservations for the instances that are assigned to a node or run there, and may stay. Unmanaged instances come
    /// first, because they cannot leave. The rest are sorted by priority.
    pub fn current_reservations(&self) -> Vec<Reservation> {
        let ctx = self.ctx;
        let mut reservations = Vec::new();
        for (instance, assignment) in ctx.assignment {
            if let (Some(&resource), Some(&node)) =
                (ctx.resource_indexes.get(&instance.resource), ctx.node_indexes.get(&assignment.to.node))
            {
                reservations.push(Reservation { resource, node });
            }
        }
        for (resource, resource_info) in ctx.resources.iter_enumerated() {
            for live_claim in resource_info.claims.iter().filter(|live_claim| !live_claim.is_ending()) {
                if !ctx.assignment.contains_key(&live_claim.key.instance) {
                    reservations.push(Reservation { resource, node: live_claim.node });
                }
            }
        }
        reservations.retain(|&Reservation { resource, node }| {
            let may_stay =
                ctx.resources[resource].stop_reason.is_none() && !self.base_scores[resource].scores[node].is_never();
            !ctx.resources[resource].spec.utilization.is_empty() && (may_stay || !ctx.resources[resource].is_managed)
        });
        reservations.sort_by_key(|&Reservation { resource, node }| {
            (ctx.resources[resource].is_managed, Reverse(ctx.priority(resource)), !ctx.runs_on(resource, node))
        });
        reservations
    }

    /// Bans `unit` from the nodes where a `Forbidden` colocation would make it evict a running service.
    ///
    /// A node stays allowed only if three conditions hold: the service's priority is not higher than the placement
    /// unit's, no other node is as good for the unit, and the unit does not still wait for fencing.
    pub fn ban_nodes_that_need_eviction(&mut self, unit: PlacementUnitIdx, mut scores: NodeScores) -> NodeScores {
        let ctx = self.ctx;
        let PlacementUnit::Primitive(resource) = ctx.units[unit] else { return scores };
        if self.ctx.quirks.has(Quirk::NoCapacityReservations) {
            return scores;
        }
        let mut evicted_dependants = self.anti_colocated_resources_evicted_by(unit, resource);
        // Do not ban a node with an infinite score, because an operator has moved the placement unit there.
        evicted_dependants.retain(|dependant| !scores[dependant.node].is_infinite());
        if evicted_dependants.is_empty() || !self.has_allowed_node(&scores) {
            return scores;
        }
        let mut other_node_scores = scores.clone();
        for dependant in &evicted_dependants {
            other_node_scores[dependant.node] = Score::NEVER;
        }
        if !ctx.awaits_fencing(resource) {
            // If the unit does not run yet and starts on another node, it gains stickiness there. If it prefers the
            // node of the running service by more than that stickiness, it would later move there and evict the service
            // anyway. So allow the eviction now.
            let is_running = scores.indexes().any(|node| ctx.runs_on(resource, node) && !scores[node].is_never());
            let stickiness =
                Score::new(if is_running { 0 } else { i64::from(ctx.resources[resource].spec.stickiness) });
            let best_other_score = other_node_scores.iter().max().map_or(Score::NEVER, |best| *best + stickiness);
            evicted_dependants.retain(|dependant| {
                ctx.priority(dependant.resource) > ctx.priority(resource) || scores[dependant.node] <= best_other_score
            });
        }
        for AntiColocatedResource { node, colocation_index, .. } in evicted_dependants {
            let mut deltas = NodeScores::filled(Score::ZERO, scores.len());
            deltas[node] = Score::NEVER;
            self.record_score_deltas(unit, &deltas, &ScoreSource::Dependant(self.colocations[colocation_index].name));
            scores = add_scores(&scores, &deltas);
        }
        if !self.has_allowed_node(&scores) {
            self.capacity_shortages.insert(unit, Vec::new());
        }
        scores
    }

    /// The resources that a `Forbidden` colocation keeps apart from `resource`, and that run or restart on their best
    /// node.
    fn anti_colocated_resources_evicted_by(
        &self,
        unit: PlacementUnitIdx,
        resource: ResourceIdx,
    ) -> Vec<AntiColocatedResource> {
        let ctx = self.ctx;
        let mut evicted_dependants = Vec::new();
        for &colocation_index in &self.colocations_of_dependants[unit] {
            let colocation = &self.colocations[colocation_index];
            let PlacementUnit::Primitive(dependant) = ctx.units[colocation.dependant] else { continue };
            let is_unplaced =
                self.placements[colocation.dependant].is_none() && ctx.resources[dependant].stop_reason.is_none();
            if !colocation.score.is_never() || colocation.node_label.is_some() || !is_unplaced {
                continue;
            }
            let own_scores = &self.base_scores[dependant].scores;
            for node in ctx.occupied_nodes(dependant) {
                let is_on_best_node =
                    !own_scores[node].is_never() && own_scores.iter().all(|score| *score <= own_scores[node]);
                if is_on_best_node && !ctx.runs_on(resource, node) {
                    evicted_dependants.push(AntiColocatedResource { node, resource: dependant, colocation_index });
                }
            }
        }
        evicted_dependants
    }

    /// Extends `existing_reservations` by best-fit bin packing. Each uncloned resource without a reservation gets one
    /// on the fullest node that has room. Resources go in order of priority, then the largest first.
    pub fn reserve_for_remaining_resources(mut self, existing_reservations: &[Reservation]) -> Vec<Reservation> {
        let ctx = self.ctx;
        self.reserve(existing_reservations);
        let mut reservations = existing_reservations.to_vec();
        let mut unreserved_resources: Vec<ResourceIdx> = ctx.resources.indexes().collect();
        unreserved_resources.retain(|resource| {
            ctx.resources[*resource].clone.is_none() && ctx.resources[*resource].stop_reason.is_none()
        });
        unreserved_resources.retain(|resource| {
            ctx.total_utilization(*resource) > 0
                && !self.reservations.by_unit.contains_key(&ctx.placement_unit_of[*resource])
        });
        unreserved_resources
            .sort_by_key(|resource| Reverse((ctx.priority(*resource), ctx.total_utilization(*resource))));
        for resource in unreserved_resources {
            let mut nodes: Vec<NodeIdx> = ctx.nodes.indexes().collect();
            nodes.retain(|node| {
                !self.base_scores[resource].scores[*node].is_never() && self.has_capacity_for(resource, *node)
            });
            if let Some(node) = nodes.into_iter().min_by_key(|node| self.unreserved_capacity(*node)) {
                self.reserve(&[Reservation { resource, node }]);
                reservations.push(Reservation { resource, node });
            }
        }
        reservations
    }

    /// A rough measure of a node's capacity that is not reserved, only for sorting.
    fn unreserved_capacity(&self, node: NodeIdx) -> i64 {
        let capacity = self.ctx.nodes[node].document.into_iter().flat_map(|document| &document.capacity);
        capacity.fold(0, |sum, (kind, amount)| {
            sum.saturating_add(amount.saturating_sub(self.reservations.reserved_amount_on(node, kind)))
        })
    }

    /// Reservations for all instances as this placer has placed them, sorted.
    pub fn reservations_of_placed(&self) -> Vec<Reservation> {
        let mut reservations = Vec::new();
        for (unit, instances) in self.placements.iter_enumerated() {
            let members = self.ctx.members_of_unit(unit);
            for instance in instances.iter().flatten() {
                let Some(node) = instance.node else { continue };
                reservations.extend(
                    members.iter().take(instance.running_member_count).map(|&resource| Reservation { resource, node }),
                );
            }
        }
        reservations.sort();
        reservations
    }
}

impl PlanContext<'_> {
    /// Whether an instance of the resource may still run on a lost node.
    pub fn awaits_fencing(&self, resource: ResourceIdx) -> bool {
        self.resources[resource].claims.iter().any(|live_claim| self.nodes[live_claim.node].is_unclean())
    }

    /// The sum of a resource's utilization over all kinds of capacity. It is a rough size, used only for sorting.
    pub fn total_utilization(&self, resource: ResourceIdx) -> i64 {
        self.utilization(resource).fold(0, |sum, (_, amount)| sum.saturating_add(amount))
    }

    /// The nodes on which an uncloned resource runs, or is being restarted. A restart counts, because otherwise a
    /// waiting service would take the node between the stop and the start.
    fn occupied_nodes(&self, resource: ResourceIdx) -> BTreeSet<NodeIdx> {
        let mut nodes = BTreeSet::new();
        for live_claim in &self.resources[resource].claims {
            if self.runs_on(resource, live_claim.node) {
                nodes.insert(live_claim.node);
            }
        }
        if let Some(node) = self.assigned_node(resource)
            && sticky_node(self, resource) == Some(node)
            && self.nodes[node].is_available()
        {
            nodes.insert(node);
        }
        nodes
    }

    /// Whether a healthy instance of the resource runs on this node.
    pub fn runs_on(&self, resource: ResourceIdx, node: NodeIdx) -> bool {
        self.resources[resource].claims.iter().any(|live_claim| live_claim.node == node && !live_claim.is_ending())
            && !self.nodes[node].is_unclean()
    }
}
