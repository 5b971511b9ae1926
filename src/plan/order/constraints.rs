//! Adds the edges and blocks that order constraints require.
//!
//! Input: the steps, and the [`Link`]s. Output: edges between the steps of linked resources; blocks if a required
//! resource neither runs nor is going to; wishes if two steps may run in either order, but not together.
//!
//! The steps of a link's `then` are sorted by the key that pairs them with steps of `first`, so that each step of
//! `first` finds its partners quickly.

use super::soft::Wish;
use crate::Verdict;
use crate::order::graph::{At, Bond, StepKind};
use crate::order::want::{Fate, Firsts};
use crate::order::{Builder, Made};
use crate::place::instances::Live;
use crate::place::links::{Link, Pair, needs};
use hafen_model::{InstanceId, OrderAction, OrderStrength, Reason, Role};
use std::collections::BTreeMap;

/// Whether what a step needs is there already.
pub(super) struct Met {
    ready: bool,
    /// If they are not `ready`: the steps that will bring them up.
    steps: Vec<At>,
}

impl Builder<'_, '_> {
    pub(super) fn link_edges(&mut self, link: &Link) {
        if self.of[link.first].is_empty() {
            return;
        }
        let (up_first, up_then) = (kind(link.first_action), kind(link.then_action));
        let (down_first, down_then) = (kind(link.first_action.opposite()), kind(link.then_action.opposite()));
        let restarts = link.is_need() && link.symmetric;
        let required = if link.strength == OrderStrength::Required { Bond::Firm } else { Bond::Loose };
        // If there are several copies or alternatives, one that comes up is enough.
        let several = link.either.is_some() || (link.pair == Pair::All && self.world.res[link.first].clone.is_some());
        let up = if link.is_need() && several { Bond::Loose } else { required };
        let wants = self.wants;
        let side = |inst: usize, node: usize| match link.pair {
            Pair::SameCopy => wants.insts[inst].id.number.map_or(0, |number| number as usize + 1),
            Pair::SameNode => node,
            Pair::All => 0,
        };
        if restarts {
            self.held_by_stuck(link, side);
        }
        let mut thens = self.made_of(link.then);
        thens.sort_by_key(|then| side(then.inst, then.node));
        for first in self.made_of(link.first) {
            let at = side(first.inst, first.node);
            let from = thens.partition_point(|then| side(then.inst, then.node) < at);
            for then in thens[from..].iter().take_while(|then| side(then.inst, then.node) == at) {
                if first.kind.comes_as(&up_first) && then.kind.waits_as(&up_then) {
                    self.bind(first.at, then.at, up);
                }
                // A promoted copy may stop without a demote step of its own.
                let goes =
                    first.kind.goes_as(&down_first) || (down_first == StepKind::Demote && first.kind == StepKind::Stop);
                if link.symmetric && goes && (then.kind == down_then || self.moves_off(link, &first, then)) {
                    // Add this edge even if the stop of `first` is committed already: that commit may have come late,
                    // or together with a claim for a dependant. A step that its node has begun goes on in any case.
                    self.graph.graph.edge(then.at, first.at, required);
                }
                // `then` stops because `first` restarts, so it must be down before `first` comes up.
                if restarts && first.kind.comes_as(&up_first) && then.kind == down_then {
                    self.edge(then.at, first.at);
                }
            }
        }
    }

    /// Whether a step migrates an instance away from a resource that it runs on top of. That resource must stay until
    /// the instance has arrived elsewhere. If it is a clone, only its copy on the instance's node counts.
    fn moves_off(&self, link: &Link, first: &Made, then: &Made) -> bool {
        let from = |node: usize| self.wants.insts[then.inst].claims.iter().any(|(live, _)| live.node == node);
        let moves = matches!(then.kind, StepKind::MigrateTo | StepKind::MigrateFrom);
        let is_ground = matches!(first.kind, StepKind::Stop | StepKind::Demote) && !self.world.outline;
        moves && is_ground && link.is_ground() && (self.world.res[link.first].clone.is_none() || from(first.node))
    }

    /// Whether an instance that cannot be stopped prevents the stop of what it needs.
    ///
    /// It always does, except for Pacemaker (`outline`). Outside of groups, Pacemaker lets the needed resource stop if
    /// the instance is unmanaged and has not failed, or if the order names a group or a clone.
    fn holds(&self, link: &Link, live: &Live<'_>, why: &Reason) -> bool {
        let unmanaged = *why == Reason::Unmanaged && live.claim.failure.is_none();
        !self.world.outline || link.pair == Pair::SameCopy || (link.direct && !unmanaged)
    }

    /// Blocks the stop of a resource if an instance that needs it cannot be stopped.
    pub(super) fn held_by_stuck(&mut self, link: &Link, side: impl Fn(usize, usize) -> usize) {
        let wants = self.wants;
        let mut stuck: BTreeMap<usize, &Reason> = BTreeMap::new();
        for &then in &wants.by_res[link.then] {
            for (live, fate) in &wants.insts[then].claims {
                if let Fate::Stuck(why) = fate
                    && self.holds(link, live, why)
                {
                    stuck.entry(side(then, live.node)).or_insert(why);
                }
            }
        }
        let down = kind(link.first_action.opposite());
        // For Pacemaker (`outline`), a start in a group would restart the later members that already run, so it is
        // blocked too.
        let up = |first: &Made| self.world.outline && link.pair == Pair::SameCopy && first.kind == StepKind::Start;
        let held = self.made_of(link.first).into_iter().filter(|first| first.kind.goes_as(&down) || up(first));
        for first in held.collect::<Vec<_>>() {
            if let Some(why) = stuck.get(&side(first.inst, first.node)) {
                self.block(first.at, Verdict::Blocked((*why).clone()));
            }
        }
    }

    /// Blocks starts and promotions whose mandatory predecessor neither runs nor is going to.
    pub(super) fn need_blocks(&mut self, links: &[Link]) {
        let wants = self.wants;
        for either in needs(links) {
            let (up_then, then) = (kind(either[0].then_action), either[0].then);
            let made: Vec<Made> = self.made_of(then).into_iter().filter(|made| made.kind.waits_as(&up_then)).collect();
            if made.is_empty() {
                continue;
            }
            let firsts: Vec<Firsts<'_>> = either.iter().map(|link| Firsts::of(link, wants)).collect();
            // If all copies count, the answer is the same for every step.
            let whole = |link: &&Link| (link.pair == Pair::All).then(|| self.met(link, &wants.by_res[link.first]));
            let all: Vec<Option<Met>> = either.iter().map(whole).collect();
            let mut ends = Vec::new();
            for then in made.iter().filter(|then| !(self.graph.graph[then.at].running && up_then == StepKind::Start)) {
                let mut steps = Vec::new();
                let mut ready = false;
                for ((link, firsts), all) in either.iter().zip(&firsts).zip(&all) {
                    match all {
                        Some(met) => {
                            ready |= met.ready;
                            steps.extend_from_slice(&met.steps);
                        }
                        None => {
                            let met = self.met(link, firsts.of_inst(wants, then.inst, then.node));
                            ready |= met.ready;
                            steps.extend(met.steps);
                        }
                    }
                }
                if !ready {
                    let first = firsts[0].of_inst(wants, then.inst, then.node).first().copied();
                    ends.push((then.at, steps, first));
                }
            }
            for (at, steps, first) in ends {
                if !steps.is_empty() {
                    self.graph.any_of.push((at, steps));
                    continue;
                }
                let link = either[0];
                let number = self.world.res[link.first].clone.map(|_| 0);
                let instance = first.map_or_else(
                    || InstanceId { resource: self.world.res[link.first].id.clone(), number },
                    |first| wants.insts[first].id.clone(),
                );
                let role = link.first_promoted().then_some(Role::Promoted);
                self.block(at, Verdict::Wait(Reason::After { instance, role }));
            }
        }
    }

    /// Whether enough of these instances run already; if not, the steps that will bring up enough of them.
    pub(super) fn met(&self, link: &Link, firsts: &[usize]) -> Met {
        let enough = link.enough.unwrap_or(1) as usize;
        let good = |first: &&usize| self.wants.insts[**first].is_good(self.world, link.first_promoted());
        let good = firsts.iter().filter(good).count();
        let mut steps: Vec<At> = firsts.iter().filter_map(|first| self.comes(link, *first)).collect();
        if good >= enough || good + steps.len() < enough {
            steps.clear();
        }
        Met { ready: good >= enough, steps }
    }

    pub(super) fn comes(&self, link: &Link, first: usize) -> Option<At> {
        let (node, _) = self.wants.insts[first].assigned?;
        let kind = kind(link.first_action);
        let mut made = self.of_inst[first].iter().map(|made| &self.made[*made]);
        made.find(|made| made.kind.comes_as(&kind) && made.node == node).map(|made| made.at)
    }

    /// `ordered: true`: copies start one after the other and stop in reverse.
    pub(super) fn clone_edges(&mut self) {
        for (place, res) in self.world.res.iter().enumerate() {
            if !res.clone.is_some_and(|clone| self.world.clones[clone].spec.ordered) {
                continue;
            }
            let made = self.made_of(place);
            let of = |kind: StepKind| {
                let mut list: Vec<&Made> = made.iter().filter(|made| made.kind == kind).collect();
                list.sort_by_key(|made| (!self.graph.graph[made.at].running, made.inst));
                list.iter().map(|made| made.at).collect::<Vec<_>>()
            };
            let (starts, mut stops) = (of(StepKind::Start), of(StepKind::Stop));
            stops.reverse();
            stops.sort_by_key(|at| !self.graph.graph[*at].running);
            for pair in starts.windows(2).chain(stops.windows(2)) {
                self.bind(pair[0], pair[1], Bond::Loose);
            }
        }
    }

    /// Keeps the steps of two serialised resources from running at the same time. A step that already runs goes first,
    /// else the one that the constraint names first. An existing order is kept.
    pub(super) fn serialize_wishes(&self, link: &Link, wishes: &mut Vec<Wish>) {
        let at = |place: usize| self.of[place].iter().map(|made| self.made[*made].at);
        for a in at(link.first) {
            for b in at(link.then) {
                let running = |at: At| self.graph.graph[at].running;
                let (before, after) = if running(b) && !running(a) { (b, a) } else { (a, b) };
                wishes.push(Wish { before, after, bond: Bond::Loose, turns: true });
            }
        }
    }
}

fn kind(action: OrderAction) -> StepKind {
    match action {
        OrderAction::Start => StepKind::Start,
        OrderAction::Stop => StepKind::Stop,
        OrderAction::Promote => StepKind::Promote,
        OrderAction::Demote => StepKind::Demote,
    }
}
