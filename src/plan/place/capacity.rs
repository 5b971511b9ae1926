//! Capacity: in which order units are placed, and which nodes have room for them.
//!
//! Input: a [`Placer`] with what was placed so far. Output: a sort key for units, and scores that exclude full nodes.
//!
//! As in Pacemaker Explained, "Utilization": with a placement strategy, the unit with the best score on its current
//! node is placed first among units of its priority. The planner looks for a node with room for a unit and everything
//! that must run with it. If there is none, it places each unit by itself, on the emptiest node.
//!
//! Without capacities and strategies this module has no effect.

use super::placer::colocation_factor as factor_of;
use crate::index::{NodeIdx, NodeScores, ResourceIdx, UnitIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::placer::{ColocationWalk, Placer, add_scores};
use crate::place::reservations::{CapacityAmounts, add_amounts};
use crate::place::score::{ScoreSource, visit_score_parts};
use hafen_model::{Placement, Score};
use std::collections::BTreeSet;

impl<'a> Placer<'_, 'a> {
    /// Sort key for units where capacity decides. Empty with `Spread`.
    ///
    /// The largest unit comes first. Of equal ones, and always with `scoring: Pacemaker`, the unit with the highest score
    /// on its current node comes first. If that is equal, the scores on all other nodes decide, node by node in order of
    /// name; with `Balanced` the emptiest node comes first.
    pub fn capacity_sort_key(&self, unit: UnitIdx) -> Vec<std::cmp::Reverse<Score>> {
        if self.ctx.spec.cluster.placement == Placement::Spread {
            return Vec::new();
        }
        let ctx = self.ctx;
        let Some(first_member) = self.first_member_of_unit(unit) else { return Vec::new() };
        // A group is placed as one. Its last member represents it, because it is colocated with all the others.
        let group = ctx.resources[first_member].group.filter(|_| ctx.resources[first_member].clone.is_none());
        let members = group.map_or_else(|| vec![first_member], |group| ctx.members(group));
        let last_member = members.last().copied().unwrap_or(first_member);
        let mut own_scores = NodeScores::filled(Score::ZERO, ctx.nodes.len());
        visit_score_parts(ctx, last_member, &mut |node, delta, source| match source {
            ScoreSource::Unavailable(_) => {}
            _ => own_scores[node] += delta,
        });
        let scores = self.sorting_scores(ctx.unit_of_resource[last_member], own_scores);
        let score_on = |node: NodeIdx| scores[node];
        // An unmanaged resource must stay where it runs, so it comes first.
        let must_stay = members
            .iter()
            .any(|member| !ctx.resources[*member].is_managed && !ctx.resources[*member].claims.is_empty());
        let claims = members.iter().flat_map(|member| &ctx.resources[*member].claims);
        let current_node_score = match must_stay {
            true => Score::INFINITY,
            false => claims
                .min_by_key(|live_claim| live_claim.claim.epoch)
                .map_or(Score::NEVER, |live_claim| score_on(live_claim.node)),
        };
        let mut nodes: Vec<NodeIdx> = ctx.nodes.indexes().collect();
        if ctx.spec.cluster.placement == Placement::Balanced {
            nodes.sort_by_cached_key(|node| self.count_emptier_nodes(*node));
        }
        let capacity_share =
            (!ctx.quirks.has(Quirk::NoReservations)).then(|| self.capacity_share(ctx.unit_of_resource[first_member]));
        capacity_share
            .into_iter()
            .chain([current_node_score])
            .chain(nodes.into_iter().map(score_on))
            .map(std::cmp::Reverse)
            .collect()
    }

    /// How much of the cluster's capacity a unit needs with everything that must run with it, in millionths. Of several
    /// kinds of capacity, the scarcest counts.
    fn capacity_share(&self, unit: UnitIdx) -> Score {
        let total_capacity = |kind: &str| -> i128 {
            let documents = self.ctx.nodes.iter().filter_map(|node_info| node_info.document);
            documents.filter_map(|document| document.capacity.get(kind)).map(|amount| i128::from(*amount)).sum()
        };
        let shares = self.capacity_demand(unit, true).into_iter().map(|(kind, amount)| {
            i128::from(amount) * i128::from(Score::INFINITY.value()) / total_capacity(kind).max(1)
        });
        Score::new(i64::try_from(shares.max().unwrap_or(0)).unwrap_or(i64::MAX))
    }

    /// The scores by which a unit is sorted: its own, and those of its primaries, scaled from one colocation to the
    /// next. A primary's scores exclude nodes that are unfit at present; the unit's own scores do not.
    fn sorting_scores(&self, unit: UnitIdx, own_scores: NodeScores) -> NodeScores {
        let mut scores = own_scores;
        self.add_scaled_primaries(unit, 1.0, &mut scores, &mut ColocationWalk::new(unit));
        scores
    }

    fn add_scaled_primaries(&self, unit: UnitIdx, factor: f64, scores: &mut NodeScores, walk: &mut ColocationWalk) {
        for colocation in self.primary_edges[unit].iter().map(|colocation| self.colocations[*colocation]) {
            if !self.passes_preferences(&colocation) || !walk.try_enter(colocation.primary) {
                continue;
            }
            let factor = factor * factor_of(colocation.score);
            let primary_scores = self.unit_base_scores(colocation.primary);
            let next_scores: NodeScores = scores
                .indexes()
                .map(|node| {
                    scores[node]
                        + self.scale_score(self.score_by_label(&colocation, &primary_scores, node), factor, false)
                })
                .collect();
            if self.has_allowed_node(&next_scores) || !self.has_allowed_node(scores) {
                *scores = next_scores;
                self.add_scaled_primaries(colocation.primary, factor, scores, walk);
            }
            walk.leave();
        }
    }

    /// Excludes the nodes without room for a unit (of a clone: one copy) and everything that must run with it.
    ///
    /// If that excludes every node, only the unit itself needs room, and the emptiest node is returned too.
    pub fn capacity_bans(&self, unit: UnitIdx, scores: &NodeScores) -> (NodeScores, Option<NodeIdx>) {
        let colocated_units = self.colocated_units(unit, true);
        let deltas = self.ban_full_nodes(&self.capacity_demand(unit, true), &colocated_units);
        if self.has_allowed_node(&add_scores(scores, &deltas)) {
            return (deltas, None);
        }
        let deltas = self.ban_full_nodes(&self.capacity_demand(unit, false), &[]);
        let is_allowed =
            |node: &NodeIdx| self.ctx.nodes[*node].is_available() && self.ctx.score_allows_placement(scores[*node]);
        let uses_capacity = !self.capacity_demand(unit, true).is_empty();
        (
            deltas,
            scores
                .indexes()
                .filter(is_allowed)
                .min_by_key(|node| self.count_emptier_nodes(*node))
                .filter(|_| uses_capacity),
        )
    }

    /// Excludes the nodes without room for `demand`, which includes what the units in `own` have reserved.
    fn ban_full_nodes(&self, demand: &CapacityAmounts<'a>, own_units: &[UnitIdx]) -> NodeScores {
        let own_reserved = self.reservations.amounts_of_units(self.ctx, own_units);
        let nodes = self.ctx.nodes.indexes();
        nodes
            .map(
                |node| if self.demand_fits(demand, node, own_reserved.get(&node)) { Score::ZERO } else { Score::NEVER },
            )
            .collect()
    }

    /// Records whether an instance of a unit lacks room. `scores`: the unit's scores without regard to capacity.
    pub fn record_capacity_shortage(&mut self, unit: UnitIdx, scores: &NodeScores, lacks_capacity: bool) {
        self.lacking_capacity.remove(&unit);
        if lacks_capacity && self.has_allowed_node(scores) {
            let ctx = self.ctx;
            let nodes = scores
                .indexes()
                .filter(|node| ctx.nodes[*node].is_available() && ctx.score_allows_placement(scores[*node]));
            self.lacking_capacity.insert(unit, nodes.collect());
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
        let free_amount = |node: NodeIdx, kind: &str| {
            let capacity = self.ctx.nodes[node].document.and_then(|document| document.capacity.get(kind));
            capacity.copied().unwrap_or(0).saturating_sub(self.used_capacity[node].get(kind).copied().unwrap_or(0))
        };
        let kinds_of =
            |node: NodeIdx| self.ctx.nodes[node].document.into_iter().flat_map(|document| document.capacity.keys());
        let kinds: std::collections::BTreeSet<&String> = kinds_of(a).chain(kinds_of(b)).collect();
        kinds.into_iter().filter(|kind| free_amount(a, kind) > free_amount(b, kind)).count()
    }

    /// How much capacity the first member of a unit needs. With `together`: the whole unit, and everything that must
    /// run with it and is not placed yet.
    fn capacity_demand(&self, unit: UnitIdx, with_colocated: bool) -> CapacityAmounts<'a> {
        let ctx = self.ctx;
        let mut demand = CapacityAmounts::new();
        if !ctx.uses_capacity {
            return demand;
        }
        let units = if with_colocated { self.colocated_units(unit, true) } else { vec![unit] };
        let members = units.into_iter().flat_map(|unit| ctx.members_of_unit(unit));
        for member in members.take(if with_colocated { usize::MAX } else { 1 }) {
            add_amounts(&mut demand, ctx.utilization(member));
        }
        demand
    }

    /// A unit, and all units that must run with it. With `only_unplaced`: as far as those are not placed yet.
    pub fn colocated_units(&self, unit: UnitIdx, only_unplaced: bool) -> Vec<UnitIdx> {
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
                if (!only_unplaced || self.placements[other].is_none()) && visited.insert(other) {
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
        let capacity = self.ctx.nodes[node].document.map(|document| &document.capacity);
        demand.iter().all(|(kind, amount)| {
            let total = capacity.and_then(|capacity| capacity.get(*kind)).copied().unwrap_or(0);
            let taken = self.used_capacity[node]
                .get(kind)
                .copied()
                .unwrap_or(0)
                .saturating_add(self.reservations.amount_on(node, kind));
            let freed = freed.and_then(|freed| freed.get(kind)).copied().unwrap_or(0);
            *amount <= total.saturating_sub(taken).saturating_add(freed)
        })
    }
}
