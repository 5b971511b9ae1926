//! Collects the colocations: those in the spec, those between members of a group, and those between a container and
//! what runs inside it.
//!
//! Input: the [`PlanContext`]. Output: [`ColocationEdge`]s between units, in a fixed order.
//!
//! Deliberately absent: the effect of a tie on the scores (see `placer`).

use crate::index::{ColocationIdx, IndexVec, ResourceIdx, UnitIdx};
use crate::pacemaker::quirks::Quirk;
use crate::place::context::PlanContext;
use hafen_model::{Influence, Role, Score};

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

impl<'a> PlanContext<'a> {
    /// Every colocation between different units: those of the spec, and those within plain groups.
    ///
    /// If any member of a group is colocated with a resource, so is the first member, except with Pacemaker's scoring,
    /// which starts the members before it anywhere. A resource that is colocated with a group follows the group's last
    /// member if the colocation is mandatory, else the first one.
    pub fn colocation_edges(&self) -> IndexVec<ColocationIdx, ColocationEdge<'a>> {
        let mut edges = Vec::new();
        for (name, colocation) in &self.spec.colocations {
            let score = colocation.strength.score(colocation.weight);
            // For Pacemaker, a copy of a group is there as soon as its first member is.
            let follows_first_member =
                self.quirks.has(Quirk::PartialGroups) && self.spec.clones.contains_key(&colocation.with.resource);
            let primary = match score.is_infinite() && !follows_first_member {
                true => self.last_member_of(&colocation.with.resource),
                false => self.first_member_of(&colocation.with.resource),
            };
            let (Some(dependant), Some(primary)) = (self.first_member_of(&colocation.resource.resource), primary)
            else {
                continue;
            };
            // The primary can never be promoted, so the colocation has no meaning and is ignored.
            let is_never_promoted = colocation.with.role == Some(Role::Promoted) && !self.is_promotable(primary);
            // A member of a group is beside the others anyway.
            let attracts_group_member = score > Score::ZERO && self.resources[dependant].group.is_some();
            let is_within_group =
                attracts_group_member && self.resources[dependant].group == self.resources[primary].group;
            if self.unit_of_resource[dependant] == self.unit_of_resource[primary]
                || is_never_promoted
                || is_within_group
            {
                continue;
            }
            let edge = ColocationEdge {
                name: Some(name),
                dependant: self.unit_of_resource[dependant],
                primary: self.unit_of_resource[primary],
                primary_resource: primary,
                score,
                dependant_role: colocation.resource.role,
                primary_role: colocation.with.role,
                node_label: colocation.node_label.as_deref(),
                has_influence: self.has_influence(colocation.influence, primary),
            };
            edges.push(edge);
            let group = self.resources[dependant].group.filter(|_| self.resources[dependant].clone.is_none());
            let crosses_groups = self.resources[primary].group != self.resources[dependant].group;
            if let Some(first_member) =
                group.and_then(|group| self.first_member_of(group)).filter(|first_member| *first_member != dependant)
                && crosses_groups
                && !self.quirks.has(Quirk::PartialGroups)
                && (score.is_infinite() || score.is_never())
            {
                edges.push(ColocationEdge {
                    dependant: self.unit_of_resource[first_member],
                    has_influence: false,
                    ..edge
                });
            }
            // A mandatory colocation of a group binds every member, because the first member may be unmanaged on
            // another node.
            if self.spec.groups.contains_key(&colocation.resource.resource) && crosses_groups && group.is_some() {
                let later_members = self.members(&colocation.resource.resource).into_iter().skip(1);
                let is_mandatory = score.is_infinite() || score.is_never();
                edges.extend(later_members.filter(|_| is_mandatory).map(|member| ColocationEdge {
                    dependant: self.unit_of_resource[member],
                    has_influence: false,
                    ..edge
                }));
            }
        }
        edges.extend(self.containment_pairs().map(|(contained, container)| ColocationEdge {
            name: None,
            dependant: self.unit_of_resource[contained],
            primary: self.unit_of_resource[container],
            primary_resource: container,
            score: Score::INFINITY,
            dependant_role: None,
            primary_role: None,
            node_label: None,
            has_influence: true,
        }));
        for group in self.spec.groups.keys() {
            let members = self.members(group);
            for pair in members.windows(2).filter(|pair| self.resources[pair[0]].clone.is_none()) {
                edges.push(ColocationEdge {
                    name: None,
                    dependant: self.unit_of_resource[pair[1]],
                    primary: self.unit_of_resource[pair[0]],
                    primary_resource: pair[0],
                    score: Score::INFINITY,
                    dependant_role: None,
                    primary_role: None,
                    node_label: None,
                    has_influence: self.has_influence(self.resources[pair[1]].spec.influence, pair[0]),
                });
            }
        }
        edges.into()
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
