//! Records each addition to the scores of one placement unit, so that `explain` shows the numbers that the placer
//! really used.

use crate::index::{NodeIdx, NodeScores, PlacementUnitIdx};
use crate::place::placer::Placer;
use crate::place::score::ScoreSource;
use hafen_model::Score;

/// One addition to a node's score: node, amount, cause.
pub type NodeScorePart<'a> = (NodeIdx, Score, ScoreSource<'a>);

/// The additions that make up one score, each with its cause.
pub type ScoreParts<'a> = Vec<(Score, ScoreSource<'a>)>;

/// The additions that the placer made to one placement unit's base scores. Recorded for `explain`.
pub struct ScoreBreakdown<'a> {
    pub unit: PlacementUnitIdx,
    /// What colocated placement units, capacity and stickiness added.
    pub node_score_parts: Vec<NodeScorePart<'a>>,
    /// The parts of each replica's promotion score, with the replica number.
    pub promotion_score_parts: Vec<(Option<u32>, ScoreParts<'a>)>,
    /// The final scores, before a clone distributes its replicas. Tests compare `explain` with them.
    #[cfg(test)]
    pub final_scores: NodeScores,
}

impl ScoreBreakdown<'_> {
    pub fn new(unit: PlacementUnitIdx) -> Self {
        Self {
            unit,
            node_score_parts: Vec::new(),
            promotion_score_parts: Vec::new(),
            #[cfg(test)]
            final_scores: NodeScores::default(),
        }
    }
}

impl<'a> Placer<'_, 'a> {
    /// Records for `explain` what was added to the scores of a placement unit.
    pub fn record_score_deltas(&mut self, unit: PlacementUnitIdx, deltas: &NodeScores, source: &ScoreSource<'a>) {
        let Some(score_breakdown) = self.score_breakdown_of(unit) else { return };
        for (node, &delta) in deltas.iter_enumerated() {
            if delta != Score::ZERO {
                score_breakdown.node_score_parts.push((node, delta, source.clone()));
            }
        }
    }

    /// Whether `explain` asks about this placement unit.
    pub fn is_explained(&self, unit: PlacementUnitIdx) -> bool {
        self.score_breakdown.as_ref().is_some_and(|score_breakdown| score_breakdown.unit == unit)
    }

    /// The record of score parts. None: `explain` does not ask about `unit`, so nothing is recorded for it.
    pub fn score_breakdown_of(&mut self, unit: PlacementUnitIdx) -> Option<&mut ScoreBreakdown<'a>> {
        self.score_breakdown.as_mut().filter(|score_breakdown| score_breakdown.unit == unit)
    }
}
