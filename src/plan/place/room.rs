//! Capacity: in which order units are placed, and which nodes have room for them.
//!
//! Input: a [`Placer`] with what was placed so far. Output: a sort key for units, and scores that exclude full nodes.
//!
//! As in Pacemaker Explained, "Utilization": with a placement strategy, the unit with the best score on its current
//! node is placed first among units of its priority. The planner looks for a node with room for a unit and everything
//! that must run with it. If there is none, it places each unit by itself, on the emptiest node.
//!
//! Without capacities and strategies this module has no effect.

use super::placer::{Heard, Placer, add, factor as factor_of};
use super::reservations::{Amounts, add_amounts};
use super::score::{What, parts};
use hafen_model::{Placement, Score, Scoring};
use std::collections::BTreeSet;

impl<'a> Placer<'_, 'a> {
    /// Sort key for units where capacity decides. Empty with `Spread`.
    ///
    /// The largest unit comes first. Of equal ones, and always with `scoring: Pacemaker`, the unit with the highest score
    /// on its current node comes first. If that is equal, the scores on all other nodes decide, node by node in order of
    /// name; with `Balanced` the emptiest node comes first.
    pub fn size(&self, unit: usize) -> Vec<std::cmp::Reverse<Score>> {
        if self.world.spec.cluster.placement == Placement::Spread {
            return Vec::new();
        }
        let world = self.world;
        let Some(lead) = self.lead(unit) else { return Vec::new() };
        // A group is placed as one. Its last member represents it, because it is colocated with all the others.
        let group = world.res[lead].group.filter(|_| world.res[lead].clone.is_none());
        let members = group.map_or_else(|| vec![lead], |group| world.members(group));
        let last = members.last().copied().unwrap_or(lead);
        let mut own = vec![Score::ZERO; world.nodes.len()];
        parts(world, last, &mut |node, part, what| match what {
            What::Unfit(_) => {}
            _ => own[node] += part,
        });
        let scores = self.queued(world.unit_of[last], own);
        let score = |node: usize| scores[node];
        // An unmanaged resource must stay where it runs, so it comes first.
        let stays = members.iter().any(|member| !world.res[*member].managed && !world.res[*member].claims.is_empty());
        let claims = members.iter().flat_map(|member| &world.res[*member].claims);
        let here = match stays {
            true => Score::INFINITY,
            false => claims.min_by_key(|live| live.claim.epoch).map_or(Score::NEVER, |live| score(live.node)),
        };
        let mut nodes: Vec<usize> = (0..world.nodes.len()).collect();
        if world.spec.cluster.placement == Placement::Balanced {
            nodes.sort_by_cached_key(|node| self.fuller(*node));
        }
        let size = (world.spec.cluster.scoring == Scoring::Plain).then(|| self.share(world.unit_of[lead]));
        size.into_iter().chain([here]).chain(nodes.into_iter().map(score)).map(std::cmp::Reverse).collect()
    }

    /// How much of the cluster's capacity a unit needs with everything that must run with it, in millionths. Of several
    /// kinds of capacity, the scarcest counts.
    fn share(&self, unit: usize) -> Score {
        let whole = |what: &str| -> i128 {
            let documents = self.world.nodes.iter().filter_map(|info| info.document);
            documents.filter_map(|document| document.capacity.get(what)).map(|amount| i128::from(*amount)).sum()
        };
        let shares = self
            .demand(unit, true)
            .into_iter()
            .map(|(what, amount)| i128::from(amount) * i128::from(Score::INFINITY.value()) / whole(what).max(1));
        Score::new(i64::try_from(shares.max().unwrap_or(0)).unwrap_or(i64::MAX))
    }

    /// The scores by which a unit is sorted: its own, and those of its primaries, scaled from one colocation to the
    /// next. A primary's scores exclude nodes that are unfit at present; the unit's own scores do not.
    fn queued(&self, unit: usize, own: Vec<Score>) -> Vec<Score> {
        let mut scores = own;
        self.add_primaries(unit, 1.0, &mut scores, &mut Heard::new(unit));
        scores
    }

    fn add_primaries(&self, unit: usize, factor: f64, scores: &mut Vec<Score>, heard: &mut Heard) {
        for tie in self.with[unit].iter().map(|tie| self.ties[*tie]) {
            if !self.travels(&tie) || !heard.enter(tie.primary) {
                continue;
            }
            let factor = factor * factor_of(tie.score);
            let base = self.unit_base(tie.primary);
            let next: Vec<Score> = (0..scores.len())
                .map(|node| scores[node] + self.scaled(self.alike(&tie, &base, node), factor, false))
                .collect();
            if self.any_node(&next) || !self.any_node(scores) {
                *scores = next;
                self.add_primaries(tie.primary, factor, scores, heard);
            }
            heard.leave();
        }
    }

    /// Excludes the nodes without room for a unit (of a clone: one copy) and everything that must run with it.
    ///
    /// If that excludes every node, only the unit itself needs room, and the emptiest node is returned too.
    pub fn room(&self, unit: usize, scores: &[Score]) -> (Vec<Score>, Option<usize>) {
        let together = self.together(unit, true);
        let parts = self.full_nodes(&self.demand(unit, true), &together);
        if self.any_node(&add(scores, &parts)) {
            return (parts, None);
        }
        let parts = self.full_nodes(&self.demand(unit, false), &[]);
        let may = |node: &usize| self.world.nodes[*node].fit() && self.world.admits(scores[*node]);
        let uses = !self.demand(unit, true).is_empty();
        (parts, (0..scores.len()).filter(may).min_by_key(|node| self.fuller(*node)).filter(|_| uses))
    }

    /// Excludes the nodes without room for `demand`, which includes what the units in `own` have reserved.
    fn full_nodes(&self, demand: &Amounts<'a>, own: &[usize]) -> Vec<Score> {
        let own = self.reserved.of_units(self.world, own);
        let nodes = 0..self.world.nodes.len();
        nodes.map(|node| if self.fits(demand, node, own.get(&node)) { Score::ZERO } else { Score::NEVER }).collect()
    }

    /// Records whether an instance of a unit lacks room. `scores`: the unit's scores without regard to capacity.
    pub fn note_too_full(&mut self, unit: usize, scores: &[Score], lacks_room: bool) {
        self.too_full.remove(&unit);
        if lacks_room && self.any_node(scores) {
            let world = self.world;
            let nodes = (0..scores.len()).filter(|node| world.nodes[*node].fit() && world.admits(scores[*node]));
            self.too_full.insert(unit, nodes.collect());
        }
    }

    /// How many nodes have more room than this one. 0 means that it is the emptiest.
    fn fuller(&self, node: usize) -> usize {
        let others = 0..self.world.nodes.len();
        others.filter(|other| self.more_room(*other, node) > self.more_room(node, *other)).count()
    }

    /// Whether a node has room for one more resource.
    pub fn has_room(&self, place: usize, node: usize) -> bool {
        let demand: Amounts<'a> = self.world.utilization(place).collect();
        self.fits(&demand, node, None)
    }

    /// For how many kinds of capacity node `a` has more left than node `b`.
    pub fn more_room(&self, a: usize, b: usize) -> usize {
        let left = |node: usize, what: &str| {
            let capacity = self.world.nodes[node].document.and_then(|document| document.capacity.get(what));
            capacity.copied().unwrap_or(0).saturating_sub(self.used[node].get(what).copied().unwrap_or(0))
        };
        let names = |node: usize| self.world.nodes[node].document.into_iter().flat_map(|d| d.capacity.keys());
        let all: std::collections::BTreeSet<&String> = names(a).chain(names(b)).collect();
        all.into_iter().filter(|what| left(a, what) > left(b, what)).count()
    }

    /// How much capacity the first member of a unit needs. With `together`: the whole unit, and everything that must
    /// run with it and is not placed yet.
    fn demand(&self, unit: usize, together: bool) -> Amounts<'a> {
        let world = self.world;
        let mut demand = Amounts::new();
        if !world.uses_capacity {
            return demand;
        }
        let units = if together { self.together(unit, true) } else { vec![unit] };
        let members = units.into_iter().flat_map(|unit| world.members_of_unit(unit));
        for member in members.take(if together { usize::MAX } else { 1 }) {
            add_amounts(&mut demand, world.utilization(member));
        }
        demand
    }

    /// A unit, and all units that must run with it. With `only_unplaced`: as far as those are not placed yet.
    pub fn together(&self, unit: usize, only_unplaced: bool) -> Vec<usize> {
        let mut units = vec![unit];
        let mut known = BTreeSet::from([unit]);
        let mut next = 0;
        while let Some(&unit) = units.get(next) {
            let ties = self.with[unit].iter().chain(&self.dependants[unit]).map(|tie| self.ties[*tie]);
            for tie in ties.filter(|tie| tie.score.is_infinite()) {
                let other = if tie.dependant == unit { tie.primary } else { tie.dependant };
                if (!only_unplaced || self.placed[other].is_none()) && known.insert(other) {
                    units.push(other);
                }
            }
            next += 1;
        }
        units
    }

    /// Whether a node has room for `demand`, if `freed` is added to what is neither used nor reserved.
    pub fn fits(&self, demand: &Amounts<'a>, node: usize, freed: Option<&Amounts<'a>>) -> bool {
        let capacity = self.world.nodes[node].document.map(|document| &document.capacity);
        demand.iter().all(|(what, amount)| {
            let all = capacity.and_then(|capacity| capacity.get(*what)).copied().unwrap_or(0);
            let taken = self.used[node].get(what).copied().unwrap_or(0).saturating_add(self.reserved.on(node, what));
            let freed = freed.and_then(|freed| freed.get(what)).copied().unwrap_or(0);
            *amount <= all.saturating_sub(taken).saturating_add(freed)
        })
    }
}
