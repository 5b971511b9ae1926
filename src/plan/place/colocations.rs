//! Collects the colocations: those in the spec, those between members of a group, and those between a container and
//! what runs inside it.
//!
//! Each colocation becomes one or more [`ColocationEdge`]s between placement units. Their order is deterministic.
//!
//! Deliberately absent: the effect of a colocation on the scores (see `placer`).

use crate::index::{ColocationIdx, IndexVec, PlacementUnitIdx, ResourceIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::PlanContext;
use hafen_model::{Colocation, Influence, ResourceId, Role, Score};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// A colocation between two placement units. The `dependant` is placed relative to the unit in `colocated_with`
/// (Pacemaker's `rsc` and `with-rsc`).
#[derive(Debug, Clone, Copy)]
pub struct ColocationEdge<'a> {
    /// The name of the colocation in the spec; None: a group or a container implies it.
    pub name: Option<&'a str>,
    pub dependant: PlacementUnitIdx,
    pub colocated_with: PlacementUnitIdx,
    /// The member of the colocation's `with` side that must run. It matters for a cloned group, where one member may be
    /// down while others run.
    pub colocated_with_resource: ResourceIdx,
    pub score: Score,
    pub dependant_role: Option<Role>,
    pub colocated_with_role: Option<Role>,
    /// The node label or attribute by which the colocation compares nodes: any node with the same value counts as the
    /// same place. None: only the very same node counts.
    pub node_label: Option<&'a str>,
    /// Whether the location preferences of the `dependant` count when the `with` resource is placed.
    pub has_influence: bool,
}

impl ColocationEdge<'_> {
    /// Whether the dependant must, or must not, run with the `with` resource: the score is plus or minus infinity.
    pub fn is_mandatory(&self) -> bool {
        self.score.is_infinite() || self.score.is_never()
    }

    fn applies_to_all_roles_on_one_node(&self) -> bool {
        self.dependant_role.is_none() && self.colocated_with_role.is_none() && self.node_label.is_none()
    }

    /// The colocation's score divided by infinity, from -1 to 1. The dependant's node scores are multiplied by this
    /// factor before they are added to those of the `with` resource.
    pub fn factor(&self) -> f64 {
        f64::from(self.score.value()) / f64::from(Score::INFINITY.value())
    }

    /// Sorts colocations: the strongest first, then by priority, then by the order of the resources' documents.
    pub fn strength_sort_key(&self, ctx: &PlanContext<'_>) -> impl Ord + use<> {
        let manifest_positions = [ctx.manifest_position(self.dependant), ctx.manifest_position(self.colocated_with)];
        (Reverse(self.score.value().abs()), self.priority_sort_key(ctx), manifest_positions)
    }

    /// Sorts colocations by the priority of the dependant, then by that of the `with` resource, the highest first.
    pub fn priority_sort_key(&self, ctx: &PlanContext<'_>) -> [Option<Reverse<i32>>; 2] {
        [self.dependant, self.colocated_with]
            .map(|unit| Some(Reverse(ctx.resources[ctx.first_member_of_unit(unit)?].spec.priority)))
    }
}

/// Keeps an `Avoid` colocation from influencing its `with` resource if the dependant must run with that resource anyway.
/// Otherwise the `with` resource would move away from its dependant, which follows it, again and again.
fn remove_influence_of_futile_avoidance(edges: &mut [ColocationEdge<'_>]) {
    let mut required_pairs = BTreeSet::new();
    for edge in edges.iter().filter(|edge| edge.score.is_infinite() && edge.applies_to_all_roles_on_one_node()) {
        required_pairs.insert((edge.dependant, edge.colocated_with));
    }
    for edge in edges {
        let is_avoidance = edge.score < Score::ZERO && !edge.is_mandatory() && edge.applies_to_all_roles_on_one_node();
        if is_avoidance && required_pairs.contains(&(edge.dependant, edge.colocated_with)) {
            edge.has_influence = false;
        }
    }
}

impl<'a> PlanContext<'a> {
    /// All colocations between different placement units: those in the spec, those between a resource and its
    /// container, and those between the members of an uncloned group.
    pub fn colocation_edges(&self) -> IndexVec<ColocationIdx, ColocationEdge<'a>> {
        let mut edges = Vec::new();
        for (name, colocation) in &self.spec.colocations {
            self.add_declared_colocation(name, colocation, &mut edges);
        }
        for (contained, container) in self.resources_with_containers() {
            edges.push(self.implied_colocation(contained, container, Influence::Always));
        }
        for group in self.spec.groups.keys() {
            for pair in self.members(group).windows(2) {
                if self.resources[pair[0]].clone.is_none() {
                    edges.push(self.implied_colocation(pair[1], pair[0], self.resources[pair[1]].spec.influence));
                }
            }
        }
        remove_influence_of_futile_avoidance(&mut edges);
        edges.into()
    }

    /// Adds the edges for one colocation of the spec.
    fn add_declared_colocation(&self, name: &'a str, colocation: &'a Colocation, edges: &mut Vec<ColocationEdge<'a>>) {
        let score = colocation.strength.score(colocation.weight);
        let Some(dependant) = self.first_member_of(&colocation.resource.resource) else { return };
        let Some(colocated_with) = self.member_to_colocate_with(&colocation.with.resource, score) else { return };
        let dependant_group = self.resources[dependant].group;
        let is_within_group = dependant_group.is_some() && dependant_group == self.resources[colocated_with].group;
        // The members of a group run together anyway.
        let is_redundant = self.placement_unit_of[dependant] == self.placement_unit_of[colocated_with]
            || (is_within_group && score > Score::ZERO);
        // A colocation with a role that the `with` resource can never have is ignored.
        let has_impossible_role = colocation.with.role == Some(Role::Promoted) && !self.is_promotable(colocated_with);
        if is_redundant || has_impossible_role {
            return;
        }
        let edge = ColocationEdge {
            name: Some(name),
            score,
            dependant_role: colocation.resource.role,
            colocated_with_role: colocation.with.role,
            node_label: colocation.node_label.as_deref(),
            ..self.implied_colocation(dependant, colocated_with, colocation.influence)
        };
        edges.push(edge);

        let Some(group) = dependant_group else { return };
        if !edge.is_mandatory() || is_within_group || self.resources[dependant].clone.is_some() {
            return;
        }
        // A mandatory colocation of any group member also applies to the first member, so that the group stays
        // together.
        if !self.quirks.has(Quirk::GroupsMayStartPartially)
            && let Some(first_member) = self.first_member_of(group)
            && first_member != dependant
        {
            edges.push(ColocationEdge {
                dependant: self.placement_unit_of[first_member],
                has_influence: false,
                ..edge
            });
        }
        // A mandatory colocation of a group applies to every member. An edge for the first member is not enough: an
        // unmanaged first member stays on a node that violates the colocation, and the later members would follow it
        // there.
        if self.spec.groups.contains_key(&colocation.resource.resource) {
            for member in self.members(&colocation.resource.resource).into_iter().skip(1) {
                edges.push(ColocationEdge { dependant: self.placement_unit_of[member], has_influence: false, ..edge });
            }
        }
    }

    /// The member of the group `colocated_with` to which a colocation refers. It is the last member if the score is
    /// infinite, otherwise the first.
    fn member_to_colocate_with(&self, colocated_with: &ResourceId, score: Score) -> Option<ResourceIdx> {
        // For Pacemaker, a replica of a cloned group counts as running as soon as its first member runs.
        let follows_first_member =
            self.quirks.has(Quirk::GroupsMayStartPartially) && self.spec.clones.contains_key(colocated_with);
        if score.is_infinite() && !follows_first_member {
            self.last_member_of(colocated_with)
        } else {
            self.first_member_of(colocated_with)
        }
    }

    /// The mandatory colocation that a group or a container implies.
    fn implied_colocation(
        &self,
        dependant: ResourceIdx,
        colocated_with: ResourceIdx,
        influence: Influence,
    ) -> ColocationEdge<'a> {
        ColocationEdge {
            name: None,
            dependant: self.placement_unit_of[dependant],
            colocated_with: self.placement_unit_of[colocated_with],
            colocated_with_resource: colocated_with,
            score: Score::INFINITY,
            dependant_role: None,
            colocated_with_role: None,
            node_label: None,
            has_influence: self.has_influence(influence, colocated_with),
        }
    }

    /// Pairs of a resource and the container that it runs inside, if they belong to different placement units.
    pub fn resources_with_containers(&self) -> impl Iterator<Item = (ResourceIdx, ResourceIdx)> {
        let pairs = self
            .resources
            .iter_enumerated()
            .filter_map(|(resource, resource_info)| Some((resource, resource_info.container?)));
        pairs.filter(|(resource, container)| self.placement_unit_of[*resource] != self.placement_unit_of[*container])
    }

    fn has_influence(&self, influence: Influence, colocated_with: ResourceIdx) -> bool {
        match influence {
            Influence::Always => true,
            Influence::WhileStopped => self.resources[colocated_with].claims.is_empty(),
        }
    }
}
