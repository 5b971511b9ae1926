//! Collects the colocations: those in the spec, those between members of a group, and those between a container and
//! what runs inside it.
//!
//! Input: the [`World`]. Output: [`Tie`]s between units, in a fixed order.
//!
//! Deliberately absent: the effect of a tie on the scores (see `placer`).

use super::instances::World;
use hafen_model::{Influence, Role, Score, Scoring};

/// A colocation between two units.
#[derive(Debug, Clone, Copy)]
pub struct Tie<'a> {
    /// The name of the colocation in the spec; None: a group or a container implies it.
    pub name: Option<&'a str>,
    pub dependant: usize,
    pub primary: usize,
    /// The resource of the primary unit that must run. In a cloned group one member may be down while others run.
    pub primary_res: usize,
    pub score: Score,
    pub dependant_role: Option<Role>,
    pub primary_role: Option<Role>,
    /// None: both must be on the same node. Otherwise, nodes with the same value of this label or attribute are enough.
    pub label: Option<&'a str>,
    /// Whether the dependant's preferences count when the primary is placed.
    pub influence: bool,
}

impl<'a> World<'a> {
    /// Every colocation between different units: those of the spec, and those within plain groups.
    ///
    /// If any member of a group is colocated with a resource, so is the first member, except with Pacemaker's scoring,
    /// which starts the members before it anywhere. A resource that is colocated with a group follows the group's last
    /// member if the colocation is mandatory, else the first one.
    pub fn ties(&self) -> Vec<Tie<'a>> {
        let mut ties = Vec::new();
        for (name, colocation) in &self.spec.colocations {
            let score = colocation.strength.score(colocation.weight);
            // For Pacemaker, a copy of a group is there as soon as its first member is.
            let partly = self.spec.cluster.scoring == Scoring::Pacemaker
                && self.spec.clones.contains_key(&colocation.with.resource);
            let primary = match score.is_infinite() && !partly {
                true => self.last_of(&colocation.with.resource),
                false => self.first_of(&colocation.with.resource),
            };
            let (Some(dependant), Some(primary)) = (self.first_of(&colocation.resource.resource), primary) else {
                continue;
            };
            // The primary can never be promoted, so the colocation has no meaning and is ignored.
            let idle = colocation.with.role == Some(Role::Promoted) && !self.promotable(primary);
            // A member of a group is beside the others anyway.
            let together = score > Score::ZERO && self.res[dependant].group.is_some();
            let within = together && self.res[dependant].group == self.res[primary].group;
            if self.unit_of[dependant] == self.unit_of[primary] || idle || within {
                continue;
            }
            let tie = Tie {
                name: Some(name),
                dependant: self.unit_of[dependant],
                primary: self.unit_of[primary],
                primary_res: primary,
                score,
                dependant_role: colocation.resource.role,
                primary_role: colocation.with.role,
                label: colocation.node_label.as_deref(),
                influence: self.has_influence(colocation.influence, primary),
            };
            ties.push(tie);
            let group = self.res[dependant].group.filter(|_| self.res[dependant].clone.is_none());
            let outside = self.res[primary].group != self.res[dependant].group;
            if let Some(first) = group.and_then(|group| self.first_of(group)).filter(|first| *first != dependant)
                && outside
                && self.spec.cluster.scoring == Scoring::Plain
                && (score.is_infinite() || score.is_never())
            {
                ties.push(Tie { dependant: self.unit_of[first], influence: false, ..tie });
            }
            // A mandatory colocation of a group binds every member, because the first member may be unmanaged on
            // another node.
            if self.spec.groups.contains_key(&colocation.resource.resource) && outside && group.is_some() {
                let rest = self.members(&colocation.resource.resource).into_iter().skip(1);
                let mandatory = score.is_infinite() || score.is_never();
                ties.extend(rest.filter(|_| mandatory).map(|member| Tie {
                    dependant: self.unit_of[member],
                    influence: false,
                    ..tie
                }));
            }
        }
        ties.extend(self.inside().map(|(inside, container)| Tie {
            name: None,
            dependant: self.unit_of[inside],
            primary: self.unit_of[container],
            primary_res: container,
            score: Score::INFINITY,
            dependant_role: None,
            primary_role: None,
            label: None,
            influence: true,
        }));
        for group in self.spec.groups.keys() {
            let members = self.members(group);
            for pair in members.windows(2).filter(|pair| self.res[pair[0]].clone.is_none()) {
                ties.push(Tie {
                    name: None,
                    dependant: self.unit_of[pair[1]],
                    primary: self.unit_of[pair[0]],
                    primary_res: pair[0],
                    score: Score::INFINITY,
                    dependant_role: None,
                    primary_role: None,
                    label: None,
                    influence: self.has_influence(self.res[pair[1]].spec.influence, pair[0]),
                });
            }
        }
        ties
    }

    /// Pairs of a resource and the container that it runs inside, if they belong to different units.
    pub fn inside(&self) -> impl Iterator<Item = (usize, usize)> {
        let pairs = self.res.iter().enumerate().filter_map(|(place, res)| Some((place, res.inside?)));
        pairs.filter(|(place, container)| self.unit_of[*place] != self.unit_of[*container])
    }

    fn has_influence(&self, influence: Influence, primary: usize) -> bool {
        match influence {
            Influence::Always => true,
            Influence::WhileStopped => self.res[primary].claims.is_empty(),
        }
    }
}
