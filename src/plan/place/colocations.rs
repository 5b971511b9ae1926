//! Collects the colocations: those in the spec, those between members of a group, and those between a container and
//! what runs inside it.
//!
//! Input: the [`PlanContext`]. Output: [`ColocationEdge`]s between units, in a fixed order.
//!
//! Deliberately absent: the effect of a colocation on the scores (see `placer`).

use crate::index::{ColocationIdx, IndexVec, ResourceIdx, UnitIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::PlanContext;
use hafen_model::{Colocation, Influence, ResourceId, Role, Score};
use std::cmp::Reverse;

/// A colocation between two units.
#[derive(Debug, Clone, Copy)]
pub struct ColocationEdge<'a> {
    /// The name of the colocation in the spec; None: a group or a container implies it.
    pub name: Option<&'a str>,
    pub dependant: UnitIdx,
    pub primary: UnitIdx,
    /// The resource of the primary unit that must run. In a cloned group one member may be down while others run.
    pub primary_resource: ResourceIdx,
    pub score: Score,
    pub dependant_role: Option<Role>,
    pub primary_role: Option<Role>,
    /// None: both must be on the same node. Otherwise, nodes with the same value of this label or attribute are enough.
    pub node_label: Option<&'a str>,
    /// Whether the dependant's preferences count when the primary is placed.
    pub has_influence: bool,
}

impl ColocationEdge<'_> {
    /// Whether the two must, or must not, run together.
    pub fn is_mandatory(&self) -> bool {
        self.score.is_infinite() || self.score.is_never()
    }

    /// The share of a dependant's scores that counts for its primary, from -1 to 1.
    pub fn factor(&self) -> f64 {
        f64::from(self.score.value()) / f64::from(Score::INFINITY.value())
    }

    /// Sorts colocations: the strongest first, then by priority, then by the order of the resources' documents.
    pub fn strength_sort_key(&self, ctx: &PlanContext<'_>) -> impl Ord + use<> {
        let ranks = [ctx.document_rank(self.dependant), ctx.document_rank(self.primary)];
        (Reverse(self.score.value().abs()), self.priority_sort_key(ctx), ranks)
    }

    /// Sorts colocations by the priority of the dependant, then by that of the primary, the highest first.
    pub fn priority_sort_key(&self, ctx: &PlanContext<'_>) -> [Option<Reverse<i32>>; 2] {
        [self.dependant, self.primary]
            .map(|unit| Some(Reverse(ctx.resources[ctx.first_member_of_unit(unit)?].spec.priority)))
    }
}

impl<'a> PlanContext<'a> {
    /// Every colocation between different units: those of the spec, of containers, and within groups that are not
    /// cloned.
    pub fn colocation_edges(&self) -> IndexVec<ColocationIdx, ColocationEdge<'a>> {
        let mut edges = Vec::new();
        for (name, colocation) in &self.spec.colocations {
            self.add_explicit_edges(name, colocation, &mut edges);
        }
        for (contained, container) in self.containment_pairs() {
            edges.push(self.implied_edge(contained, container, Influence::Always));
        }
        for group in self.spec.groups.keys() {
            for pair in self.members(group).windows(2) {
                if self.resources[pair[0]].clone.is_none() {
                    edges.push(self.implied_edge(pair[1], pair[0], self.resources[pair[1]].spec.influence));
                }
            }
        }
        edges.into()
    }

    /// Adds the edges for one colocation of the spec.
    fn add_explicit_edges(&self, name: &'a str, colocation: &'a Colocation, edges: &mut Vec<ColocationEdge<'a>>) {
        let score = colocation.strength.score(colocation.weight);
        let Some(dependant) = self.first_member_of(&colocation.resource.resource) else { return };
        let Some(primary) = self.primary_member(&colocation.with.resource, score) else { return };
        let dependant_group = self.resources[dependant].group;
        let is_within_group = dependant_group.is_some() && dependant_group == self.resources[primary].group;
        // The members of a group run together anyway.
        let is_redundant = self.unit_of_resource[dependant] == self.unit_of_resource[primary]
            || (is_within_group && score > Score::ZERO);
        // A colocation with a role that the primary can never have is ignored.
        let names_impossible_role = colocation.with.role == Some(Role::Promoted) && !self.is_promotable(primary);
        if is_redundant || names_impossible_role {
            return;
        }
        let edge = ColocationEdge {
            name: Some(name),
            score,
            dependant_role: colocation.resource.role,
            primary_role: colocation.with.role,
            node_label: colocation.node_label.as_deref(),
            ..self.implied_edge(dependant, primary, colocation.influence)
        };
        edges.push(edge);

        let Some(group) = dependant_group else { return };
        if !edge.is_mandatory() || is_within_group || self.resources[dependant].clone.is_some() {
            return;
        }
        // A mandatory colocation of any member binds the first member too, so that the group stays together.
        if !self.quirks.has(Quirk::PartialGroups)
            && let Some(first_member) = self.first_member_of(group)
            && first_member != dependant
        {
            edges.push(ColocationEdge { dependant: self.unit_of_resource[first_member], has_influence: false, ..edge });
        }
        // A mandatory colocation of a group binds every member, because the first member may be unmanaged on another
        // node.
        if self.spec.groups.contains_key(&colocation.resource.resource) {
            for member in self.members(&colocation.resource.resource).into_iter().skip(1) {
                edges.push(ColocationEdge { dependant: self.unit_of_resource[member], has_influence: false, ..edge });
            }
        }
    }

    /// The member of a group that a dependant follows: the last one if it must run with the group, else the first one.
    fn primary_member(&self, primary: &ResourceId, score: Score) -> Option<ResourceIdx> {
        // For Pacemaker, a copy of a group runs as soon as its first member does.
        let follows_first_member = self.quirks.has(Quirk::PartialGroups) && self.spec.clones.contains_key(primary);
        if score.is_infinite() && !follows_first_member {
            self.last_member_of(primary)
        } else {
            self.first_member_of(primary)
        }
    }

    /// The mandatory colocation that a group or a container implies.
    fn implied_edge(&self, dependant: ResourceIdx, primary: ResourceIdx, influence: Influence) -> ColocationEdge<'a> {
        ColocationEdge {
            name: None,
            dependant: self.unit_of_resource[dependant],
            primary: self.unit_of_resource[primary],
            primary_resource: primary,
            score: Score::INFINITY,
            dependant_role: None,
            primary_role: None,
            node_label: None,
            has_influence: self.has_influence(influence, primary),
        }
    }

    /// Pairs of a resource and the container that it runs inside, if they belong to different units.
    pub fn containment_pairs(&self) -> impl Iterator<Item = (ResourceIdx, ResourceIdx)> {
        let pairs = self
            .resources
            .iter_enumerated()
            .filter_map(|(resource, resource_info)| Some((resource, resource_info.container?)));
        pairs.filter(|(resource, container)| self.unit_of_resource[*resource] != self.unit_of_resource[*container])
    }

    fn has_influence(&self, influence: Influence, primary: ResourceIdx) -> bool {
        match influence {
            Influence::Always => true,
            Influence::WhileStopped => self.resources[primary].claims.is_empty(),
        }
    }
}
