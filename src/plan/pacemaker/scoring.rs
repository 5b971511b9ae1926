//! The computations that only `scoring: Pacemaker` needs. The placer calls them if it has the matching
//! [`Quirk`].
//!
//! The rules were found by comparing plans with Pacemaker's on random clusters (`make conformance-random`).

use crate::index::{CloneIdx, ColocationIdx, IndexVec, NodeIdx, NodeScores, PlacementUnitIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::colocations::ColocationEdge;
use crate::place::context::{PlacementUnit, PlanContext};
use crate::place::placer::Placer;
use crate::place::placer::colocation_scores::{ColocationFilter, ColocationPass};
use crate::place::placer::preferences::{ColocatedPreferenceEffect, ColocationWalk};
use hafen_model::{ResourceId, Score, Spec};
use std::borrow::Cow;

/// Sorts the colocations of each placement unit into the order in which Pacemaker applies them.
pub fn sort_colocations_by_name(
    ctx: &PlanContext<'_>,
    colocations: &IndexVec<ColocationIdx, ColocationEdge<'_>>,
    colocations_as_dependant: &mut IndexVec<PlacementUnitIdx, Vec<ColocationIdx>>,
    colocations_of_dependants: &mut IndexVec<PlacementUnitIdx, Vec<ColocationIdx>>,
) {
    for edges in colocations_as_dependant {
        edges.sort_by_key(|edge| {
            let colocation = &colocations[*edge];
            (colocation.priority_sort_key(ctx), colocation_name_sort_key(ctx, colocation))
        });
    }
    for edges in colocations_of_dependants {
        edges.sort_by_key(|edge| {
            let colocation = &colocations[*edge];
            // Colocations with a whole group apply after colocations with only its first member.
            let names @ [_, (colocated_with_kind, _)] = colocation_name_sort_key(ctx, colocation);
            (colocation.priority_sort_key(ctx), colocated_with_kind == ResourceKind::Group, names)
        });
    }
}

/// The kinds of resources, in the order in which Pacemaker applies their colocations.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ResourceKind {
    PromotableClone,
    Clone,
    Group,
    Primitive,
}

/// The sort key of a colocation: the kind and name of its dependant, then the kind and name of its `with` resource.
fn colocation_name_sort_key<'a>(ctx: &PlanContext<'a>, edge: &ColocationEdge<'_>) -> [(ResourceKind, &'a str); 2] {
    let names = match edge.name.and_then(|name| ctx.spec.colocations.get(name)) {
        Some(colocation) => [&colocation.resource.resource, &colocation.with.resource],
        None => [unit_name(ctx, edge.dependant), unit_name(ctx, edge.colocated_with)],
    };
    names.map(|name| (resource_kind(ctx.spec, name), name.as_str()))
}

fn unit_name<'a>(ctx: &PlanContext<'a>, unit: PlacementUnitIdx) -> &'a ResourceId {
    match ctx.units[unit] {
        PlacementUnit::Clone(clone) => ctx.clones[clone].id,
        PlacementUnit::Primitive(resource) => ctx.resources[resource].id,
    }
}

fn resource_kind(spec: &Spec, name: &ResourceId) -> ResourceKind {
    match spec.clones.get(name) {
        Some(clone) if clone.promotable.is_some() => ResourceKind::PromotableClone,
        Some(_) => ResourceKind::Clone,
        None if spec.groups.contains_key(name) => ResourceKind::Group,
        None => ResourceKind::Primitive,
    }
}

/// The order in which Pacemaker applies the colocations of a placement unit. Usually there is a single pass, whatever
/// their strength. For the first member of a group, the preferences of the later members apply before advisory
/// colocations.
pub fn colocation_passes_by_kind(ctx: &PlanContext<'_>, unit: PlacementUnitIdx) -> &'static [ColocationPass] {
    if let PlacementUnit::Primitive(resource) = ctx.units[unit]
        && ctx.resources[resource].position_in_group == 0
        && ctx.resources[resource].group.is_some_and(|group| ctx.members(group).len() > 1)
    {
        return &[
            ColocationPass { as_dependant: ColocationFilter::Mandatory, as_with_resource: ColocationFilter::Implied },
            ColocationPass { as_dependant: ColocationFilter::Advisory, as_with_resource: ColocationFilter::Explicit },
        ];
    }
    &[ColocationPass { as_dependant: ColocationFilter::All, as_with_resource: ColocationFilter::All }]
}

/// Whether Pacemaker lets a colocation of the promoted role also decide where the replicas run. If it has the choice,
/// Pacemaker avoids nodes where a replica could not be promoted.
pub fn promotion_colocation_affects_placement(ctx: &PlanContext<'_>, colocation: &ColocationEdge<'_>) -> bool {
    let followed_unit = ctx.units[colocation.colocated_with];
    let follows_clone = matches!(followed_unit, PlacementUnit::Clone(clone) if ctx.clones[clone].bundle.is_none());
    colocation.score < Score::ZERO || (colocation.score.is_infinite() && follows_clone)
}

/// Multiplies a score by `factor` and rounds as Pacemaker does. If a non-zero score would round to zero, the result is
/// 1 or -1, with the sign of `factor`.
pub fn round_scaled_score(score: Score, factor: f64) -> Score {
    let rounded_score = (factor * f64::from(score.value())).round();
    if score != Score::ZERO && rounded_score == 0.0 {
        Score::new(factor.signum() as i64)
    } else {
        Score::new(rounded_score as i64)
    }
}

impl Placer<'_, '_> {
    /// The node scores that a colocation's dependant passes on to its `with` resource in Pacemaker. They include the
    /// dependant's colocations with resources that are already placed.
    pub fn scores_with_resolved_colocations(&self, unit: PlacementUnitIdx) -> Cow<'_, NodeScores> {
        let own_scores = self.unit_base_scores(unit);
        let edges = &self.colocations_as_dependant[unit][..self.resolved_colocation_count[unit]];
        if edges.is_empty() {
            return own_scores;
        }
        Cow::Owned(self.apply_colocations(edges, own_scores.into_owned(), ColocationFilter::All, &mut |_, _| {}))
    }

    /// What each replica of a colocation's cloned `with` resource adds to the dependant's node scores. None: the
    /// replicas do not count separately.
    ///
    /// The replicas count in the order in which they were placed. A replica without a node lowers the score of every
    /// node. If the dependant is an interleaved clone, only the replica on its best node counts.
    pub fn per_replica_score_deltas(
        &self,
        colocation: &ColocationEdge<'_>,
        scores: &NodeScores,
    ) -> Option<Vec<NodeScores>> {
        let ctx = self.ctx;
        let PlacementUnit::Clone(colocated_with) = ctx.units[colocation.colocated_with] else { return None };
        if colocation.score.is_infinite() || colocation.colocated_with_role.is_some() || colocation.node_label.is_some()
        {
            return None;
        }
        let satisfying_nodes = self.nodes_satisfying_colocation(colocation);
        let mut nodes = self.replica_nodes_in_placement_order[colocation.colocated_with].clone();
        nodes.retain(|node| satisfying_nodes[*node]);
        let mut unplaced_count = 0;
        if matches!(ctx.units[colocation.dependant], PlacementUnit::Clone(clone) if ctx.clones[clone].spec.interleave) {
            nodes = Vec::from_iter(nodes.into_iter().min_by(|a, b| self.compare_nodes(*a, *b, scores, None)));
        } else if colocation.score > Score::ZERO {
            unplaced_count = ctx.clones[colocated_with].max_instances.saturating_sub(nodes.len());
        }
        let mut deltas_per_replica = Vec::new();
        for node in nodes {
            let mut deltas = ctx.zero_scores();
            deltas[node] = colocation.score;
            deltas_per_replica.push(deltas);
        }
        for _ in 0..unplaced_count {
            deltas_per_replica.push(NodeScores::filled(-colocation.score, ctx.nodes.len()));
        }
        Some(deltas_per_replica)
    }

    /// What the resources that are colocated with a clone add to its promotion score on each node. Only their positive
    /// preferences count.
    pub fn promotion_scores_from_dependants(&self, unit: PlacementUnitIdx) -> NodeScores {
        let mut promotion_scores = self.ctx.zero_scores();
        for &edge in &self.colocations_of_dependants[unit] {
            let colocation = &self.colocations[edge];
            if !self.counts_dependant_preferences(colocation) {
                continue;
            }
            let mut preferences = self.ctx.zero_scores();
            let mut walk = ColocationWalk::new(unit);
            self.add_colocated_preferences(
                ColocatedPreferenceEffect::Ranking,
                colocation,
                colocation.factor(),
                &mut preferences,
                &mut walk,
            );
            for (sum, preference) in promotion_scores.iter_mut().zip(preferences) {
                *sum += preference.max(Score::ZERO);
            }
        }
        promotion_scores
    }

    /// Applies the colocations again before the next replica is placed. Pacemaker ignores a colocation that would ban
    /// all free nodes, and the free nodes change with each replica.
    pub fn rescore_free_nodes(&mut self, unit: PlacementUnitIdx, free_node_scores: NodeScores) -> NodeScores {
        let score_breakdown = self.score_breakdown.take();
        let mut scores = self.combined_scores(unit, free_node_scores);
        self.score_breakdown = score_breakdown;
        for score in &mut scores {
            if !self.ctx.score_allows_placement(*score) {
                *score = Score::NEVER;
            }
        }
        scores
    }

    /// Whether `unit` is an interleaved clone that must stay apart from another clone. In Pacemaker all its replicas
    /// then avoid the same single node.
    pub fn is_interleaved_and_anti_colocated(&self, unit: PlacementUnitIdx) -> bool {
        let units = &self.ctx.units;
        let mut colocations = self.colocations_as_dependant[unit].iter().map(|edge| &self.colocations[*edge]);
        matches!(units[unit], PlacementUnit::Clone(clone) if self.ctx.clones[clone].spec.interleave)
            && colocations.any(|colocation| {
                colocation.score.is_never()
                    && colocation.dependant_role.is_none()
                    && matches!(units[colocation.colocated_with], PlacementUnit::Clone(_))
            })
    }

    /// Subtracts from `scores` the promotion scores that were added for `nodes`. In Pacemaker, the promotion score of a
    /// node that already runs a replica attracts no other replica.
    pub fn subtract_promotion_scores(
        &self,
        clone: CloneIdx,
        nodes: impl Iterator<Item = NodeIdx>,
        scores: &mut NodeScores,
    ) {
        let mut promotion_scores = self.ctx.zero_scores();
        self.add_promotion_scores(clone, &mut promotion_scores);
        for node in nodes {
            if !promotion_scores[node].is_infinite() {
                scores[node] += -promotion_scores[node];
            }
        }
    }

    /// What a positive colocation of the promoted role adds to a replica's promotion score, with Pacemaker's scoring.
    ///
    /// The node of the colocation's `with` resource counts only if the colocation is mandatory, or if there are fewer
    /// replicas than nodes. For an advisory colocation, the `with` resource's own score for `node` counts too.
    /// Pacemaker promotes even a replica without a promotion score from its agent; hafen does that only in a preview.
    pub fn promotion_colocation_score(
        &self,
        colocation: &ColocationEdge<'_>,
        node: NodeIdx,
        is_satisfied: bool,
        has_agent_score: bool,
    ) -> Score {
        let follows_clone = matches!(self.ctx.units[colocation.colocated_with], PlacementUnit::Clone(_));
        let may_promote = has_agent_score || self.ctx.quirks.has(Quirk::AssumesPendingActionsSucceed);
        if colocation.score.is_infinite() {
            if !is_satisfied {
                return Score::NEVER;
            }
            return if may_promote && !follows_clone { Score::INFINITY } else { Score::ZERO };
        }
        let has_more_nodes_than_replicas = match self.ctx.units[colocation.dependant] {
            PlacementUnit::Clone(clone) => self.has_more_nodes_than_replicas(clone),
            PlacementUnit::Primitive(_) => false,
        };
        let direct_score =
            if is_satisfied && has_more_nodes_than_replicas && may_promote { colocation.score } else { Score::ZERO };
        if has_agent_score { direct_score + self.score_from_colocated_resource(colocation, node) } else { direct_score }
    }

    /// The score that a colocation's `with` resource gives to `node`, scaled by the colocation. If the `with` resource
    /// is a group, the scores of its later members are added unscaled.
    fn score_from_colocated_resource(&self, colocation: &ColocationEdge<'_>, node: NodeIdx) -> Score {
        let ctx = self.ctx;
        let members =
            match (ctx.units[colocation.colocated_with], ctx.resources[colocation.colocated_with_resource].group) {
                (PlacementUnit::Primitive(_), Some(group)) => ctx.members(group),
                (PlacementUnit::Primitive(_) | PlacementUnit::Clone(_), _) => vec![colocation.colocated_with_resource],
            };
        let mut sum = Score::ZERO;
        for (position, member) in members.into_iter().enumerate() {
            let factor = if position == 0 { colocation.factor() } else { 1.0 };
            if let Some(&score) = self.final_scores[ctx.placement_unit_of[member]].get(node) {
                sum += self.scale_preference(score, factor);
            }
        }
        sum
    }
}
