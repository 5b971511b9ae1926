//! Capacity: in which order placement units are placed, and which nodes have room for them.
//!
//! Given what the [`Placer`] has placed so far, this module computes the sort key of each placement unit, and the
//! scores that ban full nodes.
//!
//! As in Pacemaker Explained, "Utilization": with a placement strategy, the unit with the best score on its current
//! node is placed first among units of its priority. The planner looks for a node with room for a unit and everything
//! that must run with it. If there is none, it places each unit by itself, on the emptiest node.
//!
//! Without capacities and strategies this module has no effect.

use crate::index::{NodeIdx, NodeScores, PlacementUnitIdx, ResourceIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::placer::Placer;
use crate::place::placer::preferences::ColocationWalk;
use crate::place::reservations::{CapacityAmounts, add_capacity_amounts};
use crate::place::score::{ScoreSource, add_scores, visit_score_parts};
use hafen_model::{Placement, Score};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The nodes that are too full for a placement unit.
pub struct CapacityBans {
    /// What to add to each node's score: minus infinity if the node is too full, otherwise zero.
    pub deltas: NodeScores,
    /// The allowed node with the most free capacity. Set only if no node has room for both the placement unit and
    /// everything that must run with it.
    pub emptiest_node: Option<NodeIdx>,
}

/// Which placement units a search along mandatory colocations visits: all of them, or only those that are not placed
/// yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ColocationSearchScope {
    All,
    Unplaced,
}

impl<'a> Placer<'_, 'a> {
    /// The sort key that decides which placement unit is placed first if capacity matters. Empty with
    /// `placement: Spread`.
    ///
    /// The largest unit comes first. Units of equal size are sorted by the score of their current node, highest first.
    /// With `scoring: Pacemaker` the size is ignored. Remaining ties are broken by comparing the scores node by node.
    /// The nodes are taken in order of name or, with `placement: Balanced`, the emptiest first.
    pub fn capacity_sort_key(&self, unit: PlacementUnitIdx) -> Vec<Reverse<Score>> {
        let ctx = self.ctx;
        if ctx.spec.cluster.placement == Placement::Spread {
            return Vec::new();
        }
        let Some(first_member) = ctx.first_member_of_unit(unit) else { return Vec::new() };
        // A group is placed as a whole. Use the scores of its last member, which is colocated with all other members.
        let members = match ctx.resources[first_member].group {
            Some(group) if ctx.resources[first_member].clone.is_none() => ctx.members(group),
            Some(_) | None => vec![first_member],
        };
        let scores = self.scores_for_capacity_sort(members.last().copied().unwrap_or(first_member));
        let mut nodes: Vec<NodeIdx> = ctx.nodes.indexes().collect();
        if ctx.spec.cluster.placement == Placement::Balanced {
            nodes.sort_by_cached_key(|node| self.count_emptier_nodes(*node));
        }
        let mut sort_key = Vec::with_capacity(nodes.len() + 2);
        if !ctx.quirks.has(Quirk::NoCapacityReservations) {
            sort_key.push(Reverse(self.share_of_cluster_capacity(unit)));
        }
        sort_key.push(Reverse(self.current_node_score(&members, &scores)));
        sort_key.extend(nodes.into_iter().map(|node| Reverse(scores[node])));
        sort_key
    }

    /// The score of the node on which `members` run now. If they have several claims, the oldest claim decides.
    fn current_node_score(&self, members: &[ResourceIdx], scores: &NodeScores) -> Score {
        let members = members.iter().map(|member| &self.ctx.resources[*member]);
        // An unmanaged resource cannot leave its node. The highest score makes the planner place it first, before other
        // resources take its capacity.
        if members.clone().any(|member| !member.is_managed && !member.claims.is_empty()) {
            return Score::INFINITY;
        }
        let oldest_claim = members.flat_map(|member| &member.claims).min_by_key(|live_claim| live_claim.claim.epoch);
        oldest_claim.map_or(Score::NEVER, |live_claim| scores[live_claim.node])
    }

    /// The share of the cluster's capacity that a placement unit needs together with everything that must run with it,
    /// in millionths. If it needs several kinds of capacity, such as CPU and memory, the largest share counts.
    fn share_of_cluster_capacity(&self, unit: PlacementUnitIdx) -> Score {
        if !self.ctx.uses_capacity {
            return Score::ZERO;
        }
        let mut largest_share = None;
        for (kind, amount) in self.total_capacity_demand(&self.colocated_units(unit, ColocationSearchScope::Unplaced)) {
            let total_capacity: i128 =
                self.ctx.nodes.iter().map(|node_info| i128::from(node_info.capacity(kind))).sum();
            let share = i128::from(amount) * i128::from(Score::INFINITY.value()) / total_capacity.max(1);
            largest_share = largest_share.max(Some(share));
        }
        Score::new(i64::try_from(largest_share.unwrap_or(0)).unwrap_or(i64::MAX))
    }

    /// The node scores of a resource for [`Self::capacity_sort_key`]. They are its own scores plus the scaled scores of
    /// the resources that it is colocated with. An unavailable node is not banned in the resource's own scores, but it
    /// is banned in the scores of the other resources.
    fn scores_for_capacity_sort(&self, resource: ResourceIdx) -> NodeScores {
        let mut scores = self.ctx.zero_scores();
        visit_score_parts(self.ctx, resource, &mut |node, delta, source| {
            if !matches!(source, ScoreSource::Unavailable(_)) {
                scores[node] += delta;
            }
        });
        let unit = self.ctx.placement_unit_of[resource];
        self.add_scores_of_followed_units(unit, 1.0, &mut scores, &mut ColocationWalk::new(unit));
        scores
    }

    /// Adds the scores of the placement units that `unit` is colocated with, and follows their colocations recursively.
    /// Skips an addition that would ban every node.
    fn add_scores_of_followed_units(
        &self,
        unit: PlacementUnitIdx,
        factor: f64,
        scores: &mut NodeScores,
        walk: &mut ColocationWalk,
    ) {
        for colocation in self.colocations_as_dependant[unit].iter().map(|colocation| self.colocations[*colocation]) {
            if !self.counts_dependant_preferences(&colocation) || !walk.try_enter(colocation.colocated_with) {
                continue;
            }
            let factor = factor * colocation.factor();
            let colocated_scores = self.unit_base_scores(colocation.colocated_with);
            let mut next_scores = scores.clone();
            for (node, score) in next_scores.iter_enumerated_mut() {
                *score += self
                    .scale_preference(self.best_score_with_same_label(&colocation, &colocated_scores, node), factor);
            }
            if self.has_allowed_node(&next_scores) || !self.has_allowed_node(scores) {
                *scores = next_scores;
                self.add_scores_of_followed_units(colocation.colocated_with, factor, scores, walk);
            }
            walk.leave();
        }
    }

    /// Bans the nodes that lack room for a placement unit together with everything that must run with it. For a clone,
    /// one replica counts. If that would ban every node, only the unit's first member must fit.
    pub fn capacity_bans(&self, unit: PlacementUnitIdx, scores: &NodeScores) -> CapacityBans {
        let colocated_units = self.colocated_units(unit, ColocationSearchScope::Unplaced);
        let total_capacity_demand = self.total_capacity_demand(&colocated_units);
        let deltas = self.ban_full_nodes(&total_capacity_demand, &colocated_units);
        if self.has_allowed_node(&add_scores(scores, &deltas)) {
            return CapacityBans { deltas, emptiest_node: None };
        }
        let first_member = self.ctx.first_member_of_unit(unit);
        let own_demand = first_member.into_iter().flat_map(|member| self.ctx.utilization(member)).collect();
        let emptiest_node = if total_capacity_demand.is_empty() {
            None
        } else {
            self.allowed_nodes(scores).min_by_key(|node| self.count_emptier_nodes(*node))
        };
        CapacityBans { deltas: self.ban_full_nodes(&own_demand, &[]), emptiest_node }
    }

    /// Bans the nodes that are too full for `demand`. What `own_units` have reserved counts as free.
    fn ban_full_nodes(&self, demand: &CapacityAmounts<'a>, own_units: &[PlacementUnitIdx]) -> NodeScores {
        let reserved_by_own_units = self.reservations.capacity_reserved_by_units(self.ctx, own_units);
        let mut deltas = self.ctx.zero_scores();
        for (node, delta) in deltas.iter_enumerated_mut() {
            if !self.has_capacity_for_demand(demand, node, reserved_by_own_units.get(&node)) {
                *delta = Score::NEVER;
            }
        }
        deltas
    }

    /// Records whether a placement unit has an instance that fits on no node. `scores` are the unit's scores before
    /// full nodes were banned.
    pub fn record_capacity_shortage(&mut self, unit: PlacementUnitIdx, scores: &NodeScores, lacks_capacity: bool) {
        self.capacity_shortages.remove(&unit);
        if lacks_capacity && self.has_allowed_node(scores) {
            let nodes = self.allowed_nodes(scores).collect();
            self.capacity_shortages.insert(unit, nodes);
        }
    }

    /// How many nodes have more room than this one. 0 means that it is the emptiest.
    fn count_emptier_nodes(&self, node: NodeIdx) -> usize {
        let other_nodes = self.ctx.nodes.indexes();
        other_nodes
            .filter(|other| {
                self.count_capacity_kinds_more_free(*other, node) > self.count_capacity_kinds_more_free(node, *other)
            })
            .count()
    }

    /// Whether a node has room for one more resource.
    pub fn has_capacity_for(&self, resource: ResourceIdx, node: NodeIdx) -> bool {
        let demand: CapacityAmounts<'a> = self.ctx.utilization(resource).collect();
        self.has_capacity_for_demand(&demand, node, None)
    }

    /// For how many kinds of capacity node `a` has more left than node `b`.
    pub fn count_capacity_kinds_more_free(&self, a: NodeIdx, b: NodeIdx) -> usize {
        let node_documents = [a, b].into_iter().filter_map(|node| self.ctx.nodes[node].document);
        let capacity_kinds: BTreeSet<&String> = node_documents.flat_map(|document| document.capacity.keys()).collect();
        capacity_kinds
            .into_iter()
            .filter(|kind| self.free_capacity_of_kind(a, kind) > self.free_capacity_of_kind(b, kind))
            .count()
    }

    pub fn free_capacity_of_kind(&self, node: NodeIdx, kind: &str) -> i64 {
        self.ctx.nodes[node].capacity(kind).saturating_sub(self.used_capacity_of_kind(node, kind))
    }

    fn used_capacity_of_kind(&self, node: NodeIdx, kind: &str) -> i64 {
        self.used_capacity[node].get(kind).copied().unwrap_or(0)
    }

    /// How much capacity one replica of each of these placement units needs.
    fn total_capacity_demand(&self, units: &[PlacementUnitIdx]) -> CapacityAmounts<'a> {
        let mut demand = CapacityAmounts::new();
        for &unit in units {
            for member in self.ctx.members_of_unit(unit) {
                add_capacity_amounts(&mut demand, self.ctx.utilization(member));
            }
        }
        demand
    }

    /// A placement unit, and the units that must run with it.
    pub fn colocated_units(&self, unit: PlacementUnitIdx, scope: ColocationSearchScope) -> Vec<PlacementUnitIdx> {
        let mut units = vec![unit];
        let mut visited_units = BTreeSet::from([unit]);
        let mut next_index = 0;
        while let Some(&unit) = units.get(next_index) {
            let colocations = self.colocations_as_dependant[unit]
                .iter()
                .chain(&self.colocations_of_dependants[unit])
                .map(|colocation| self.colocations[*colocation]);
            for colocation in colocations.filter(|colocation| colocation.score.is_infinite()) {
                let partner_unit =
                    if colocation.dependant == unit { colocation.colocated_with } else { colocation.dependant };
                if (scope == ColocationSearchScope::All || self.placements[partner_unit].is_none())
                    && visited_units.insert(partner_unit)
                {
                    units.push(partner_unit);
                }
            }
            next_index += 1;
        }
        units
    }

    /// Whether a node has room for `demand`. Its room is the capacity that is neither used nor reserved, plus
    /// `freed_capacity`.
    pub fn has_capacity_for_demand(
        &self,
        demand: &CapacityAmounts<'a>,
        node: NodeIdx,
        freed_capacity: Option<&CapacityAmounts<'a>>,
    ) -> bool {
        demand.iter().all(|(kind, amount)| {
            let total_capacity = self.ctx.nodes[node].capacity(kind);
            let unavailable_amount =
                self.used_capacity_of_kind(node, kind).saturating_add(self.reservations.reserved_amount_on(node, kind));
            let freed_capacity =
                freed_capacity.and_then(|freed_capacity| freed_capacity.get(kind)).copied().unwrap_or(0);
            *amount <= total_capacity.saturating_sub(unavailable_amount).saturating_add(freed_capacity)
        })
    }
}
