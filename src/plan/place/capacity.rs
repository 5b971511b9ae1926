//! Capacity: in which order units are placed, and which nodes have room for them.
//!
//! Input: a [`Placer`] with what was placed so far. Output: a sort key for units, and scores that exclude full nodes.
//!
//! As in Pacemaker Explained, "Utilization": with a placement strategy, the unit with the best score on its current
//! node is placed first among units of its priority. The planner looks for a node with room for a unit and everything
//! that must run with it. If there is none, it places each unit by itself, on the emptiest node.
//!
//! Without capacities and strategies this module has no effect.

use crate::index::{NodeIdx, NodeScores, ResourceIdx, UnitIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::placer::Placer;
use crate::place::placer::preferences::ColocationWalk;
use crate::place::reservations::{CapacityAmounts, add_amounts};
use crate::place::score::{ScoreSource, add_scores, visit_score_parts};
use hafen_model::{Placement, Score};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The nodes that are too full for a unit.
pub struct CapacityBans {
    /// Minus infinity for each such node, zero for the others.
    pub deltas: NodeScores,
    /// The emptiest allowed node. Set only if no node can hold the unit with everything that must run with it.
    pub emptiest_node: Option<NodeIdx>,
}

/// Which units a search along mandatory colocations follows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ColocatedUnits {
    All,
    Unplaced,
}

impl<'a> Placer<'_, 'a> {
    /// Sort key for units where capacity decides. Empty with `Spread`.
    ///
    /// The largest unit comes first. Of equal ones, and always with `scoring: Pacemaker`, the unit with the highest
    /// score on its current node comes first. If that is equal, the scores on all other nodes decide, node by node in
    /// order of name; with `Balanced` the emptiest node comes first.
    pub fn capacity_sort_key(&self, unit: UnitIdx) -> Vec<Reverse<Score>> {
        let ctx = self.ctx;
        if ctx.spec.cluster.placement == Placement::Spread {
            return Vec::new();
        }
        let Some(first_member) = ctx.first_member_of_unit(unit) else { return Vec::new() };
        // A group is placed as one. Its last member represents it, because it is colocated with all the others.
        let members = match ctx.resources[first_member].group {
            Some(group) if ctx.resources[first_member].clone.is_none() => ctx.members(group),
            Some(_) | None => vec![first_member],
        };
        let scores = self.sorting_scores(members.last().copied().unwrap_or(first_member));
        let mut nodes: Vec<NodeIdx> = ctx.nodes.indexes().collect();
        if ctx.spec.cluster.placement == Placement::Balanced {
            nodes.sort_by_cached_key(|node| self.count_emptier_nodes(*node));
        }
        let mut key = Vec::with_capacity(nodes.len() + 2);
        if !ctx.quirks.has(Quirk::NoReservations) {
            key.push(Reverse(self.capacity_share(unit)));
        }
        key.push(Reverse(self.current_node_score(&members, &scores)));
        key.extend(nodes.into_iter().map(|node| Reverse(scores[node])));
        key
    }

    /// The score of the node with the oldest claim of these resources.
    fn current_node_score(&self, members: &[ResourceIdx], scores: &NodeScores) -> Score {
        let members = members.iter().map(|member| &self.ctx.resources[*member]);
        // An unmanaged resource must stay where it runs, so it comes first.
        if members.clone().any(|member| !member.is_managed && !member.claims.is_empty()) {
            return Score::INFINITY;
        }
        let oldest_claim = members.flat_map(|member| &member.claims).min_by_key(|live_claim| live_claim.claim.epoch);
        oldest_claim.map_or(Score::NEVER, |live_claim| scores[live_claim.node])
    }

    /// How much of the cluster's capacity a unit needs with everything that must run with it, in millionths. Of several
    /// kinds of capacity, the scarcest counts.
    fn capacity_share(&self, unit: UnitIdx) -> Score {
        if !self.ctx.uses_capacity {
            return Score::ZERO;
        }
        let mut largest_share = None;
        for (kind, amount) in self.total_demand(&self.colocated_units(unit, ColocatedUnits::Unplaced)) {
            let total: i128 = self.ctx.nodes.iter().map(|node_info| i128::from(node_info.capacity(kind))).sum();
            let share = i128::from(amount) * i128::from(Score::INFINITY.value()) / total.max(1);
            largest_share = largest_share.max(Some(share));
        }
        Score::new(i64::try_from(largest_share.unwrap_or(0)).unwrap_or(i64::MAX))
    }

    /// The scores by which a resource is sorted: its own, and those of its primaries, scaled from one colocation to the
    /// next. A primary's scores ban the nodes that are unavailable; the resource's own scores do not.
    fn sorting_scores(&self, resource: ResourceIdx) -> NodeScores {
        let mut scores = self.ctx.zero_scores();
        visit_score_parts(self.ctx, resource, &mut |node, delta, source| {
            if !matches!(source, ScoreSource::Unavailable(_)) {
                scores[node] += delta;
            }
        });
        let unit = self.ctx.unit_of_resource[resource];
        self.add_scaled_primaries(unit, 1.0, &mut scores, &mut ColocationWalk::new(unit));
        scores
    }

    /// Adds the scores of the primaries of a unit, and of their primaries. Skips an addition that would leave no node.
    fn add_scaled_primaries(&self, unit: UnitIdx, factor: f64, scores: &mut NodeScores, walk: &mut ColocationWalk) {
        for colocation in self.primary_edges[unit].iter().map(|colocation| self.colocations[*colocation]) {
            if !self.passes_preferences(&colocation) || !walk.try_enter(colocation.primary) {
                continue;
            }
            let factor = factor * colocation.factor();
            let primary_scores = self.unit_base_scores(colocation.primary);
            let mut next_scores = scores.clone();
            for (node, score) in next_scores.iter_enumerated_mut() {
                *score += self.scale_preference(self.score_by_label(&colocation, &primary_scores, node), factor);
            }
            if self.has_allowed_node(&next_scores) || !self.has_allowed_node(scores) {
                *scores = next_scores;
                self.add_scaled_primaries(colocation.primary, factor, scores, walk);
            }
            walk.leave();
        }
    }

    /// Bans the nodes that are too full for a unit (of a clone: one copy) and everything that must run with it. If that
    /// would ban every node, only the unit's first member must fit.
    pub fn capacity_bans(&self, unit: UnitIdx, scores: &NodeScores) -> CapacityBans {
        let colocated_units = self.colocated_units(unit, ColocatedUnits::Unplaced);
        let total_demand = self.total_demand(&colocated_units);
        let deltas = self.ban_full_nodes(&total_demand, &colocated_units);
        if self.has_allowed_node(&add_scores(scores, &deltas)) {
            return CapacityBans { deltas, emptiest_node: None };
        }
        let first_member = self.ctx.first_member_of_unit(unit);
        let own_demand = first_member.into_iter().flat_map(|member| self.ctx.utilization(member)).collect();
        let emptiest_node = if total_demand.is_empty() {
            None
        } else {
            self.allowed_nodes(scores).min_by_key(|node| self.count_emptier_nodes(*node))
        };
        CapacityBans { deltas: self.ban_full_nodes(&own_demand, &[]), emptiest_node }
    }

    /// Bans the nodes that are too full for `demand`. What `own_units` have reserved counts as free.
    fn ban_full_nodes(&self, demand: &CapacityAmounts<'a>, own_units: &[UnitIdx]) -> NodeScores {
        let own_reserved = self.reservations.amounts_of_units(self.ctx, own_units);
        let mut deltas = self.ctx.zero_scores();
        for (node, delta) in deltas.iter_enumerated_mut() {
            if !self.demand_fits(demand, node, own_reserved.get(&node)) {
                *delta = Score::NEVER;
            }
        }
        deltas
    }

    /// Records whether an instance of a unit lacks capacity. `scores`: the unit's scores without regard to capacity.
    pub fn record_capacity_shortage(&mut self, unit: UnitIdx, scores: &NodeScores, lacks_capacity: bool) {
        self.lacking_capacity.remove(&unit);
        if lacks_capacity && self.has_allowed_node(scores) {
            let nodes = self.allowed_nodes(scores).collect();
            self.lacking_capacity.insert(unit, nodes);
        }
    }

    /// How many nodes have more room than this one. 0 means that it is the emptiest.
    fn count_emptier_nodes(&self, node: NodeIdx) -> usize {
        let other_nodes = self.ctx.nodes.indexes();
        other_nodes
            .filter(|other| {
                self.count_kinds_with_more_free(*other, node) > self.count_kinds_with_more_free(node, *other)
            })
            .count()
    }

    /// Whether a node has room for one more resource.
    pub fn has_capacity_for(&self, resource: ResourceIdx, node: NodeIdx) -> bool {
        let demand: CapacityAmounts<'a> = self.ctx.utilization(resource).collect();
        self.demand_fits(&demand, node, None)
    }

    /// For how many kinds of capacity node `a` has more left than node `b`.
    pub fn count_kinds_with_more_free(&self, a: NodeIdx, b: NodeIdx) -> usize {
        let documents = [a, b].into_iter().filter_map(|node| self.ctx.nodes[node].document);
        let kinds: BTreeSet<&String> = documents.flat_map(|document| document.capacity.keys()).collect();
        kinds.into_iter().filter(|kind| self.free_amount(a, kind) > self.free_amount(b, kind)).count()
    }

    fn free_amount(&self, node: NodeIdx, kind: &str) -> i64 {
        self.ctx.nodes[node].capacity(kind).saturating_sub(self.used_amount(node, kind))
    }

    fn used_amount(&self, node: NodeIdx, kind: &str) -> i64 {
        self.used_capacity[node].get(kind).copied().unwrap_or(0)
    }

    /// How much capacity one copy of each of these units needs.
    fn total_demand(&self, units: &[UnitIdx]) -> CapacityAmounts<'a> {
        let mut demand = CapacityAmounts::new();
        for &unit in units {
            for member in self.ctx.members_of_unit(unit) {
                add_amounts(&mut demand, self.ctx.utilization(member));
            }
        }
        demand
    }

    /// A unit, and the units that must run with it.
    pub fn colocated_units(&self, unit: UnitIdx, follow: ColocatedUnits) -> Vec<UnitIdx> {
        let mut units = vec![unit];
        let mut visited = BTreeSet::from([unit]);
        let mut next_index = 0;
        while let Some(&unit) = units.get(next_index) {
            let colocations = self.primary_edges[unit]
                .iter()
                .chain(&self.dependant_edges[unit])
                .map(|colocation| self.colocations[*colocation]);
            for colocation in colocations.filter(|colocation| colocation.score.is_infinite()) {
                let other = if colocation.dependant == unit { colocation.primary } else { colocation.dependant };
                if (follow == ColocatedUnits::All || self.placements[other].is_none()) && visited.insert(other) {
                    units.push(other);
                }
            }
            next_index += 1;
        }
        units
    }

    /// Whether a node has room for `demand`, if `freed` is added to what is neither used nor reserved.
    pub fn demand_fits(
        &self,
        demand: &CapacityAmounts<'a>,
        node: NodeIdx,
        freed: Option<&CapacityAmounts<'a>>,
    ) -> bool {
        demand.iter().all(|(kind, amount)| {
            let total = self.ctx.nodes[node].capacity(kind);
            let taken = self.used_amount(node, kind).saturating_add(self.reservations.amount_on(node, kind));
            let freed = freed.and_then(|freed| freed.get(kind)).copied().unwrap_or(0);
            *amount <= total.saturating_sub(taken).saturating_add(freed)
        })
    }
}
