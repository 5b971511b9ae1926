//! How the location preferences of colocated resources (the dependants) affect the resource that they follow (the
//! colocation's `with` resource).
//!
//! Before the `with` resource is placed, each dependant adds its own scores, scaled by the colocation's score. An
//! addition that would ban every node is skipped (Pacemaker Explained, "Colocation"). The dependants of a dependant
//! count too, scaled by both colocations.

use crate::index::{NodeIdx, NodeScores, PlacementUnitIdx};
use crate::pacemaker::quirks::Quirk;
use crate::pacemaker::scoring::round_scaled_score;
use crate::place::colocations::ColocationEdge;
use crate::place::context::PlacementUnit;
use crate::place::placer::Placer;
use crate::place::placer::colocation_scores::ColocationFilter;
use crate::place::score::{ScoreSource, score_delta};
use hafen_model::{Role, Score};
use std::borrow::Cow;

/// How far preferences travel along a chain of colocations. In a longer chain every placement unit is still placed, but
/// the preferences of more distant units do not count. The limit keeps the recursion from overflowing the stack.
const MAX_COLOCATION_CHAIN_DEPTH: usize = 128;

/// How many indirectly colocated resources may add their preferences to one placement unit's scores. Directly colocated
/// resources do not count against this limit. Without this limit, planning would take quadratic time for a long chain
/// of colocations, and far more for a mesh.
const MAX_INDIRECTLY_COLOCATED_UNITS: usize = 1_000;

/// What the location preferences of colocated resources are used for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ColocatedPreferenceEffect {
    /// The preferences only rank nodes that are already allowed, so all of them count.
    Ranking,
    /// The preferences can ban nodes, so a preference that would ban every node is skipped.
    Placement,
}

/// The state of a depth-first walk along colocations. It detects cycles, and limits the depth and the number of visited
/// placement units.
pub struct ColocationWalk {
    path: Vec<PlacementUnitIdx>,
    indirect_visits_left: usize,
}

impl ColocationWalk {
    pub fn new(unit: PlacementUnitIdx) -> Self {
        Self { path: vec![unit], indirect_visits_left: MAX_INDIRECTLY_COLOCATED_UNITS }
    }

    /// Adds a placement unit to the path. Returns false if that would close a cycle or exceed a limit.
    pub fn try_enter(&mut self, unit: PlacementUnitIdx) -> bool {
        let is_indirect = self.path.len() > 1;
        if self.path.contains(&unit)
            || self.path.len() > MAX_COLOCATION_CHAIN_DEPTH
            || (is_indirect && self.indirect_visits_left == 0)
        {
            return false;
        }
        self.indirect_visits_left -= usize::from(is_indirect);
        self.path.push(unit);
        true
    }

    /// Removes the last placement unit from the path.
    pub fn leave(&mut self) {
        self.path.pop();
    }
}

impl Placer<'_, '_> {
    /// Adds to `scores` the location preferences of the resources that are colocated with `unit`.
    pub(super) fn add_dependant_scores(
        &mut self,
        unit: PlacementUnitIdx,
        mut scores: NodeScores,
        filter: ColocationFilter,
    ) -> NodeScores {
        // Only mandatory constraints decide which nodes may have a replica of a clone.
        let preference_effect = if matches!(self.ctx.units[unit], PlacementUnit::Clone(_))
            && !self.ctx.quirks.has(Quirk::ReplicasScoredSeparately)
        {
            ColocatedPreferenceEffect::Ranking
        } else {
            ColocatedPreferenceEffect::Placement
        };
        let mut walk = ColocationWalk::new(unit);
        for edge in self.colocations_of_dependants[unit].clone() {
            let colocation = self.colocations[edge];
            if !filter.matches(&colocation)
                || !self.counts_dependant_preferences(&colocation)
                || (colocation.score > Score::ZERO && !self.uses_positive_colocations(unit))
            {
                continue;
            }
            let scores_before_colocation = if self.is_explained(unit) { Some(scores.clone()) } else { None };
            self.add_colocated_preferences(preference_effect, &colocation, colocation.factor(), &mut scores, &mut walk);
            if let Some(before) = scores_before_colocation {
                let deltas = before.iter().zip(&scores).map(|(before, after)| score_delta(*before, *after)).collect();
                self.record_score_deltas(unit, &deltas, &ScoreSource::Dependant(colocation.name));
            }
        }
        scores
    }

    /// Adds the scores of the colocation's dependant to `scores`, scaled by `factor`. Then recurses into the resources
    /// that are colocated with the dependant, and scales their scores by their colocations too.
    pub fn add_colocated_preferences(
        &self,
        preference_effect: ColocatedPreferenceEffect,
        colocation: &ColocationEdge<'_>,
        factor: f64,
        scores: &mut NodeScores,
        walk: &mut ColocationWalk,
    ) {
        let is_placed = self.placements[colocation.dependant].is_some();
        if !colocation.has_influence || is_placed || !walk.try_enter(colocation.dependant) {
            return;
        }
        let uses_pacemaker_rules = self.ctx.quirks.has(Quirk::ColocatedPreferenceScaling);
        let next_scores = self.with_dependant_scores(walk.path[0], colocation, factor, scores);
        // Skip a preference that would make the score of every node negative.
        if preference_effect == ColocatedPreferenceEffect::Ranking
            || self.has_non_negative_node(&next_scores)
            || (!uses_pacemaker_rules && !self.has_non_negative_node(scores))
        {
            *scores = next_scores;
            for &edge in &self.colocations_of_dependants[colocation.dependant] {
                let next_colocation = &self.colocations[edge];
                if self.counts_dependant_preferences(next_colocation) {
                    // Along a chain of colocations, Pacemaker passes on only the sign of the factor, not its size.
                    let inherited_factor =
                        if uses_pacemaker_rules && next_colocation.name.is_some() { factor.signum() } else { factor };
                    self.add_colocated_preferences(
                        preference_effect,
                        next_colocation,
                        inherited_factor * next_colocation.factor(),
                        scores,
                        walk,
                    );
                }
            }
        }
        walk.leave();
    }

    /// Whether the dependant's preferences count for its `with` resource. They do not if the colocation only concerns
    /// the dependant's promoted role, except with Pacemaker's scoring.
    pub fn counts_dependant_preferences(&self, colocation: &ColocationEdge<'_>) -> bool {
        self.ctx.quirks.has(Quirk::PromotedColocationsAffectPlacement)
            || colocation.dependant_role != Some(Role::Promoted)
    }

    /// `scores` plus the scaled scores of the colocation's dependant.
    fn with_dependant_scores(
        &self,
        placed_unit: PlacementUnitIdx,
        colocation: &ColocationEdge<'_>,
        factor: f64,
        scores: &NodeScores,
    ) -> NodeScores {
        let dependant_scores = if let Some(retry_scores) = self.retry_scores_to_follow(placed_unit, colocation) {
            Cow::Borrowed(retry_scores)
        } else if self.ctx.quirks.has(Quirk::ColocatedPreferenceScaling) {
            self.scores_with_resolved_colocations(colocation.dependant)
        } else {
            self.unit_base_scores(colocation.dependant)
        };
        // In a negative colocation, the dependant may have only one allowed node. The negative factor then turns its
        // bans into positive scores, which draw the `with` resource to the other nodes and keep that one node free.
        let counts_bans = factor < 0.0
            && matches!(self.ctx.units[colocation.dependant], PlacementUnit::Primitive(_))
            && self.count_unbanned_nodes(&dependant_scores) == 1;
        let mut next_scores = scores.clone();
        for (node, score) in next_scores.iter_enumerated_mut() {
            let preference = self.best_score_with_same_label(colocation, &dependant_scores, node);
            *score += if counts_bans {
                self.multiply_score(preference, factor)
            } else {
                self.scale_preference(preference, factor)
            };
        }
        next_scores
    }

    /// The nodes on which a dependant that has failed everywhere may be retried now. A unit that runs nowhere follows
    /// them, or the dependant would be retried on one node only. A running unit does not move for a retry.
    fn retry_scores_to_follow(&self, unit: PlacementUnitIdx, colocation: &ColocationEdge<'_>) -> Option<&NodeScores> {
        let PlacementUnit::Primitive(dependant) = self.ctx.units[colocation.dependant] else { return None };
        let base_scores = &self.base_scores[dependant];
        let retry_scores = base_scores.scores_allowing_start_retry.as_ref()?;
        let follows = self.ctx.resources[self.ctx.first_member_of_unit(unit)?].claims.is_empty()
            && self.ctx.resources[dependant].stop_reason.is_none()
            && !self.has_allowed_node(&base_scores.scores)
            && !self.ctx.quirks.has(Quirk::FailureThresholdIsFinal);
        follows.then_some(retry_scores)
    }

    fn count_unbanned_nodes(&self, scores: &NodeScores) -> usize {
        scores
            .iter()
            .zip(&self.ctx.nodes)
            .filter(|(score, node_info)| !score.is_never() && node_info.is_available())
            .count()
    }

    fn has_non_negative_node(&self, scores: &NodeScores) -> bool {
        scores.iter().zip(&self.ctx.nodes).any(|(score, node_info)| *score >= Score::ZERO && node_info.is_available())
    }

    /// Scales a resource's node score by a colocation's `factor`, so that it can be added to the scores of the
    /// colocated resource.
    pub fn scale_preference(&self, score: Score, factor: f64) -> Score {
        // With a negative colocation, a node that one resource dislikes does not become more attractive for the other
        // resource.
        if factor < 0.0 && score < Score::ZERO {
            return Score::ZERO;
        }
        self.multiply_score(score, factor)
    }

    /// Multiplies a score by `factor`. Rounds away from zero, so that even the smallest preference counts.
    fn multiply_score(&self, score: Score, factor: f64) -> Score {
        if factor == 1.0 {
            return score;
        }
        if self.ctx.quirks.has(Quirk::ColocatedPreferenceScaling) {
            return round_scaled_score(score, factor);
        }
        let product = factor * f64::from(score.value());
        let rounded_score = if product < 0.0 { product.floor() } else { product.ceil() };
        Score::new(rounded_score as i64)
    }

    /// The entry of `scores` for `node`. If the colocation compares nodes by a label, it is the best score among the
    /// nodes with the same label value.
    pub fn best_score_with_same_label(
        &self,
        colocation: &ColocationEdge<'_>,
        scores: &NodeScores,
        node: NodeIdx,
    ) -> Score {
        let Some(label) = colocation.node_label else { return scores[node] };
        let label_value = self.ctx.label(node, label);
        let same_label_nodes = scores.indexes().filter(|other| self.ctx.label(*other, label) == label_value);
        same_label_nodes.map(|other| scores[other]).max().unwrap_or(Score::NEVER)
    }

    /// A placement unit's node scores without colocations. A resource that must be stopped has all scores zero, except
    /// with Pacemaker's scoring.
    pub fn unit_base_scores(&self, unit: PlacementUnitIdx) -> Cow<'_, NodeScores> {
        match self.ctx.units[unit] {
            PlacementUnit::Primitive(resource)
                if self.ctx.resources[resource].stop_reason.is_some()
                    && !self.ctx.quirks.has(Quirk::ColocatedPreferenceScaling) =>
            {
                Cow::Owned(self.ctx.zero_scores())
            }
            PlacementUnit::Primitive(resource) => Cow::Borrowed(&self.base_scores[resource].scores),
            PlacementUnit::Clone(clone) => Cow::Owned(self.clone_base_scores(clone)),
        }
    }
}
