//! Takes back placements that lack something they need, and lists what must be true before each start.
//!
//! Input: a [`Placer`] that placed everything, and the [`Link`]s. Output: the same placer without the instances that
//! depend on something that runs nowhere; [`facts`] for the assignment, which `State::apply` checks before it grants a
//! claim.
//!
//! Invariant: afterwards no instance is assigned whose mandatory predecessor is assigned nowhere.

use super::instances::World;
use super::links::{Link, Pair, needs};
use super::placer::{Copy, Placer};
use hafen_model::{InstanceId, OrderAction, Reason, Role, Scoring};
use hafen_state::{Fact, FactPhase};
use std::collections::BTreeSet;

/// Applies all rules until nothing changes.
///
/// Each round takes back at least one instance or promotion, so the loop ends. After the first round, it checks only
/// rules that depend on a unit that changed.
pub fn enforce(placer: &mut Placer<'_, '_>, links: &[Link]) {
    let mut rules: Vec<Rule<'_>> = needs(links).into_iter().map(Rule::Need).collect();
    let remote = placer.world.nodes.iter().enumerate().filter(|(_, info)| info.fit());
    rules.extend(remote.filter_map(|(node, info)| Some(Rule::Reach(node, info.reach?.connection?))));
    rules.extend((0..placer.ties.len()).filter(|tie| placer.ties[*tie].score.is_infinite()).map(Rule::Tie));
    if placer.world.spec.cluster.scoring == Scoring::Plain {
        let groups = placer.world.spec.groups.keys().map(|group| placer.world.members(group));
        rules.extend(groups.filter(|members| members.len() > 1).map(Rule::Whole));
    }
    let mut rests_on: Vec<Vec<usize>> = vec![Vec::new(); placer.world.units.len()];
    for (place, rule) in rules.iter().enumerate() {
        rule.firsts(placer).into_iter().for_each(|unit| rests_on[unit].push(place));
    }
    let mut due: BTreeSet<usize> = (0..rules.len()).collect();
    let mut later = BTreeSet::new();
    while !due.is_empty() {
        while let Some(place) = due.pop_first() {
            for unit in rules[place].enforce(placer) {
                for &rule in &rests_on[unit] {
                    _ = if rule > place { due.insert(rule) } else { later.insert(rule) };
                }
            }
        }
        std::mem::swap(&mut due, &mut later);
    }
}

/// A condition without which a unit, or some of its members, cannot run.
enum Rule<'l> {
    /// At least one of these links must hold.
    Need(Vec<&'l Link>),
    /// A mandatory colocation, by its index in `ties`.
    Tie(usize),
    /// A remote node needs its connection. Holds the indexes of both.
    Reach(usize, usize),
    /// The members of a group start only if all of them can run. Those that ran before go on.
    Whole(Vec<usize>),
}

impl Rule<'_> {
    /// The units that the rule depends on.
    fn firsts(&self, placer: &Placer<'_, '_>) -> Vec<usize> {
        match self {
            Self::Need(either) => either.iter().map(|link| placer.world.unit_of[link.first]).collect(),
            Self::Tie(tie) => vec![placer.ties[*tie].primary],
            Self::Reach(_, connection) => vec![placer.world.unit_of[*connection]],
            Self::Whole(members) => {
                let units: BTreeSet<usize> = members.iter().map(|member| placer.world.unit_of[*member]).collect();
                units.into_iter().collect()
            }
        }
    }

    /// Applies the rule. Returns the units that lost an instance or a promotion.
    fn enforce(&self, placer: &mut Placer<'_, '_>) -> Vec<usize> {
        match self {
            Self::Need(either) => enforce_need(placer, either).into_iter().collect(),
            Self::Tie(tie) => enforce_tie(placer, *tie).into_iter().collect(),
            Self::Reach(node, connection) => enforce_reach(placer, *node, *connection),
            Self::Whole(members) => enforce_whole(placer, members),
        }
    }
}

/// The facts that must hold before a member of one copy starts, and those before it is promoted.
pub fn facts(placer: &Placer<'_, '_>, needs: &[(&Link, Firsts)], copy: &Copy) -> (Vec<Fact>, Vec<Fact>) {
    let (mut start, mut promote) = (Vec::new(), Vec::new());
    let mut met = BTreeSet::new();
    for (link, firsts) in needs {
        if link.either.is_some() && met.contains(&link.either) {
            continue;
        }
        let Some((number, node)) = firsts.of_copy(link, copy) else { continue };
        met.insert(link.either);
        let instance = InstanceId { resource: placer.world.res[link.first].id.clone(), number };
        let phase = if link.first_promoted() { FactPhase::Promoted } else { FactPhase::Running };
        let fact = Fact { instance, node: Some(placer.world.nodes[node].id.clone()), phase };
        let list = match link.then_action {
            OrderAction::Promote => &mut promote,
            OrderAction::Start | OrderAction::Stop | OrderAction::Demote => &mut start,
        };
        if !list.contains(&fact) {
            list.push(fact);
        }
    }
    (start, promote)
}

/// The copies that run the `first` resource of a link, each as number and node.
pub struct Firsts {
    by_number: Vec<(Option<u32>, usize)>,
    by_node: Vec<(usize, Option<u32>)>,
}

impl Firsts {
    pub fn of(placer: &Placer<'_, '_>, link: &Link) -> Self {
        let unit = placer.world.unit_of[link.first];
        let position = position(placer.world, link.first);
        let runs = |first: &&Copy| first.running > position && (!link.first_promoted() || first.promoted);
        let running = placer.placed[unit].iter().flatten().filter(runs);
        let mut by_number: Vec<_> = running.filter_map(|first| Some((first.number, first.node?))).collect();
        let mut by_node: Vec<_> = by_number.iter().map(|(number, node)| (*node, *number)).collect();
        by_number.sort_unstable();
        by_node.sort_unstable();
        Self { by_number, by_node }
    }

    /// The instance of `first` that a copy needs: preferably the one on the copy's own node.
    fn of_copy(&self, link: &Link, copy: &Copy) -> Option<(Option<u32>, usize)> {
        let on_its_node = || {
            let node = copy.node?;
            let found = self.by_node.get(self.by_node.partition_point(|(at, _)| *at < node))?;
            (found.0 == node).then_some((found.1, node))
        };
        match link.pair {
            Pair::All if self.by_number.len() < link.enough.unwrap_or(1) as usize => None,
            Pair::SameCopy => {
                let found = self.by_number.get(self.by_number.partition_point(|(number, _)| *number < copy.number))?;
                (found.0 == copy.number).then_some(*found)
            }
            Pair::SameNode => on_its_node(),
            Pair::All => on_its_node().or_else(|| self.by_number.first().copied()),
        }
    }
}

/// A resource's index among the members of its unit.
pub fn position(world: &World<'_>, place: usize) -> usize {
    match world.res[place].clone {
        Some(clone) => world.clones[clone].members.iter().position(|member| *member == place).unwrap_or(0),
        None => 0,
    }
}

fn enforce_need(placer: &mut Placer<'_, '_>, either: &[&Link]) -> Option<usize> {
    let world = placer.world;
    let link = either.first()?;
    let firsts: Vec<(&Link, Firsts)> = either.iter().map(|link| (*link, Firsts::of(placer, link))).collect();
    let promotes = link.then_action == OrderAction::Promote;
    let why = || {
        let number = world.res[link.first].clone.map(|_| 0);
        let instance = InstanceId { resource: world.res[link.first].id.clone(), number };
        Reason::After { instance, role: link.first_promoted().then_some(Role::Promoted) }
    };
    let holds = |copy: &Copy| {
        let stays = || !link.symmetric && runs(world, link.then, copy, promotes);
        firsts.iter().any(|(link, firsts)| firsts.of_copy(link, copy).is_some()) || stays()
    };
    take_back(placer, world.unit_of[link.then], position(world, link.then), promotes, why, holds)
}

/// Whether a copy already runs on its assigned node, and is promoted there if `promoted` is set.
fn runs(world: &World<'_>, place: usize, copy: &Copy, promoted: bool) -> bool {
    world.claims_of(place, copy.number).iter().any(|live| {
        Some(live.node) == copy.node && !live.settling() && (!promoted || live.claim.role == Role::Promoted)
    })
}

fn enforce_tie(placer: &mut Placer<'_, '_>, tie: usize) -> Option<usize> {
    let world = placer.world;
    let tie = placer.ties[tie];
    let there = placer.tie_nodes(&tie);
    let why = || Reason::without_partner(world.res[tie.primary_res].id, "does not run there");
    let promotes = tie.dependant_role == Some(Role::Promoted);
    take_back(placer, tie.dependant, 0, promotes, why, |copy| copy.node.is_none_or(|node| there[node]))
}

/// Takes back everything that was placed on a remote node whose connection will not run.
fn enforce_reach(placer: &mut Placer<'_, '_>, node: usize, connection: usize) -> Vec<usize> {
    let world = placer.world;
    if placer.placed[world.unit_of[connection]].iter().flatten().any(|copy| copy.node.is_some()) {
        return Vec::new();
    }
    let why = || Reason::NoNode { why: format!("{} is not connected", world.nodes[node].id) };
    let take = |unit| take_back(placer, unit, 0, false, why, |copy| copy.node != Some(node));
    (0..world.units.len()).filter_map(take).collect()
}

fn enforce_whole(placer: &mut Placer<'_, '_>, members: &[usize]) -> Vec<usize> {
    let world = placer.world;
    let wanted = |member: &&usize| world.res[**member].stopped.is_none();
    // After a failover, the last assignment tells what ran.
    let ran = |member: usize, number: Option<u32>| {
        let instance = InstanceId { resource: world.res[member].id.clone(), number };
        !world.claims_of(member, number).is_empty() || world.assignment.contains_key(&instance)
    };
    let unit = world.unit_of[members[0]];
    let missing = |member: &usize| Reason::without_partner(world.res[*member].id, "runs nowhere");
    if world.res[members[0]].clone.is_some() {
        let lacks = |copy: &Copy| members[copy.running.min(members.len())..].iter().find(wanted);
        let lacking = placer.placed[unit].iter().flatten().find_map(lacks);
        let Some(why) = lacking.map(missing) else { return Vec::new() };
        let holds = |copy: &Copy| lacks(copy).is_none() || members.iter().any(|member| ran(*member, copy.number));
        return take_back(placer, unit, 0, false, || why.clone(), holds).into_iter().collect();
    }
    let placed = |member: &usize| {
        let copies = placer.placed[world.unit_of[*member]].iter().flatten();
        copies.into_iter().any(|copy| copy.node.is_some() || copy.pinned)
    };
    let Some(why) = members.iter().filter(wanted).find(|member| !placed(member)).map(missing) else {
        return Vec::new();
    };
    let idle = members.iter().filter(|member| !ran(**member, None));
    idle.filter_map(|member| take_back(placer, world.unit_of[*member], 0, false, || why.clone(), |_| false)).collect()
}

/// Takes back the copies of a unit for which `holds` is false, from the member `at` on. With `promotes`, takes back
/// only their promotion. Returns the unit if anything changed.
fn take_back(
    placer: &mut Placer<'_, '_>,
    unit: usize,
    at: usize,
    promotes: bool,
    why: impl Fn() -> Reason,
    holds: impl Fn(&Copy) -> bool,
) -> Option<usize> {
    let mut changed = None;
    for copy in placer.placed[unit].iter_mut().flatten() {
        let concerned = !copy.pinned && copy.node.is_some() && copy.running > at && (!promotes || copy.promoted);
        if !concerned || holds(copy) {
            continue;
        }
        changed = Some(unit);
        copy.promoted = false;
        if !promotes {
            copy.running = at;
            if at == 0 {
                copy.node = None;
                copy.why = why();
            }
        }
    }
    changed
}
