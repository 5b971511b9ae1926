//! How a placed resource changes the scores of the resources that are colocated with it, and in which order colocations
//! apply.
//!
//! In a colocation, the *dependant* follows the resource named in `with` (Pacemaker's `with-rsc`). The `with` resource
//! is placed first. Its node then attracts or repels the dependant, or is the only node allowed for it.

use crate::index::{ColocationIdx, IndexVec, NodeIdx, NodeScores, PlacementUnitIdx, ResourceIdx};
use crate::pacemaker::quirks::Quirk;
use crate::pacemaker::scoring::{colocation_passes_by_kind, promotion_colocation_affects_placement};
use crate::place::colocations::ColocationEdge;
use crate::place::placer::Placer;
use crate::place::score::{ScoreSource, add_scores};
use hafen_model::{Role, Score};

/// One pass over the colocations of a placement unit. It first applies the colocations in which the unit is the
/// dependant, then those in which it is the `with` resource.
pub struct ColocationPass {
    pub as_dependant: ColocationFilter,
    pub as_with_resource: ColocationFilter,
}

/// Selects the colocations that one pass applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColocationFilter {
    Mandatory,
    Advisory,
    /// The colocations that groups and containers imply.
    Implied,
    /// The colocations that are written in the manifests.
    Explicit,
    All,
}

impl ColocationFilter {
    pub fn matches(self, colocation: &ColocationEdge<'_>) -> bool {
        match self {
            Self::Mandatory => colocation.is_mandatory(),
            Self::Advisory => !colocation.is_mandatory(),
            Self::Implied => colocation.name.is_none(),
            Self::Explicit => colocation.name.is_some(),
            Self::All => true,
        }
    }
}

impl<'a> Placer<'_, 'a> {
    /// The order in which the colocations of a placement unit apply: mandatory ones before advisory ones.
    pub(super) fn colocation_passes(&self, unit: PlacementUnitIdx) -> &'static [ColocationPass] {
        if self.ctx.quirks.has(Quirk::ColocationsSortedByName) {
            return colocation_passes_by_kind(self.ctx, unit);
        }
        &[
            ColocationPass { as_dependant: ColocationFilter::Mandatory, as_with_resource: ColocationFilter::Mandatory },
            ColocationPass { as_dependant: ColocationFilter::Advisory, as_with_resource: ColocationFilter::Advisory },
        ]
    }

    /// Adds to `scores` the effect of the units that `unit` is colocated with, if they are placed already.
    pub fn add_colocation_scores(
        &mut self,
        unit: PlacementUnitIdx,
        scores: NodeScores,
        filter: ColocationFilter,
    ) -> NodeScores {
        let mut recorded_deltas = Vec::new();
        let is_explained = self.is_explained(unit);
        let scores =
            self.apply_colocations(&self.colocations_as_dependant[unit], scores, filter, &mut |colocation, deltas| {
                if is_explained {
                    recorded_deltas.push((colocation.name, deltas));
                }
            });
        for (name, deltas) in recorded_deltas {
            self.record_score_deltas(unit, &deltas, &ScoreSource::ColocatedWith(name));
        }
        scores
    }

    /// Adds the effect of these colocations to the scores of their dependant, and passes each addition to `sink`.
    pub fn apply_colocations(
        &self,
        edges: &[ColocationIdx],
        mut scores: NodeScores,
        filter: ColocationFilter,
        sink: &mut impl FnMut(&ColocationEdge<'a>, NodeScores),
    ) -> NodeScores {
        for &edge in edges {
            let colocation = &self.colocations[edge];
            if !self.affects_dependant_placement(colocation, filter) {
                continue;
            }
            let is_binding = colocation.is_mandatory() && colocation.dependant_role != Some(Role::Promoted);
            for deltas in self.colocation_score_deltas(colocation, &scores) {
                let next_scores = add_scores(&scores, &deltas);
                // An advisory colocation that would leave no node is dropped.
                if is_binding || self.has_allowed_node(&next_scores) || !self.has_allowed_node(&scores) {
                    sink(colocation, deltas);
                    scores = next_scores;
                }
            }
        }
        scores
    }

    /// Whether a colocation passes `filter` and influences on which node its dependant is placed.
    fn affects_dependant_placement(&self, colocation: &ColocationEdge<'_>, filter: ColocationFilter) -> bool {
        if !filter.matches(colocation) || self.placements[colocation.colocated_with].is_none() {
            return false;
        }
        if colocation.dependant_role == Some(Role::Promoted) {
            return self.ctx.quirks.has(Quirk::PromotedColocationsAffectPlacement)
                && filter == ColocationFilter::All
                && promotion_colocation_affects_placement(self.ctx, colocation);
        }
        colocation.score < Score::ZERO
            || colocation.score.is_infinite()
            || self.uses_positive_colocations(colocation.dependant)
    }

    /// What a colocation adds to the node scores of its dependant, once the `with` resource is placed. The result has
    /// several entries, applied in order, if each replica of the `with` resource counts separately.
    fn colocation_score_deltas(&self, colocation: &ColocationEdge<'_>, scores: &NodeScores) -> Vec<NodeScores> {
        if self.ctx.quirks.has(Quirk::ReplicasScoredSeparately)
            && let Some(deltas) = self.per_replica_score_deltas(colocation, scores)
        {
            return deltas;
        }
        vec![self.score_deltas_for_all_replicas(colocation)]
    }

    /// What a colocation adds to each node score of its dependant, once the `with` resource is placed.
    fn score_deltas_for_all_replicas(&self, colocation: &ColocationEdge<'_>) -> NodeScores {
        let satisfying_nodes = self.nodes_satisfying_colocation(colocation);
        let delta_if_satisfied = if colocation.score.is_infinite() { Score::ZERO } else { colocation.score };
        let delta_if_unsatisfied = if colocation.score.is_infinite() {
            Score::NEVER
        } else if colocation.score > Score::ZERO && !satisfying_nodes.contains(&true) {
            -colocation.score
        } else {
            Score::ZERO
        };
        satisfying_nodes
            .into_iter()
            .map(|is_satisfied| if is_satisfied { delta_if_satisfied } else { delta_if_unsatisfied })
            .collect()
    }

    /// The nodes that satisfy a colocation: those where the `with` resource runs or, if the colocation names a label,
    /// all nodes with the same value.
    pub fn nodes_satisfying_colocation(&self, colocation: &ColocationEdge<'_>) -> IndexVec<NodeIdx, bool> {
        let colocated_with_nodes = self.nodes_running(
            colocation.colocated_with,
            colocation.colocated_with_resource,
            colocation.colocated_with_role,
        );
        let Some(label) = colocation.node_label else { return colocated_with_nodes };
        // Nodes without the label count as having the same value.
        let label_values: Vec<Option<&str>> = colocated_with_nodes
            .indexes()
            .filter(|node| colocated_with_nodes[*node])
            .map(|node| self.ctx.label(node, label))
            .collect();
        colocated_with_nodes.indexes().map(|node| label_values.contains(&self.ctx.label(node, label))).collect()
    }

    /// The nodes on which `resource`, a member of `unit`, is placed. With a `role`, only instances in that role count.
    pub fn nodes_running(
        &self,
        unit: PlacementUnitIdx,
        resource: ResourceIdx,
        role: Option<Role>,
    ) -> IndexVec<NodeIdx, bool> {
        let mut runs_on_node = IndexVec::filled(false, self.ctx.nodes.len());
        let position = self.ctx.position_in_unit(resource);
        for instance in
            self.placements[unit].iter().flatten().filter(|instance| instance.running_member_count > position)
        {
            let has_role = match role {
                None | Some(Role::Started) => true,
                Some(Role::Promoted) => instance.is_promoted,
                Some(Role::Unpromoted) => !instance.is_promoted,
            };
            if has_role && let Some(node) = instance.node {
                runs_on_node[node] = true;
            }
        }
        runs_on_node
    }
}
