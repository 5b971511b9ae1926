//! Decides which nodes to fence now, with which level, and from which node.
//!
//! Input: the [`World`] and the placements. Output: the attempts to start now, one per node at most.
//!
//! Rules:
//! - Fence only nodes on which a claim or a waiting start depends.
//! - Start no second attempt while one is open.
//! - After a failed attempt try the next level. Pause once all levels were tried.
//! - The executor is another Online node, if possible not the one that last failed with the same level.
//! - A node that was fenced too often within an hour stays off.
//! - Levels with untrusted devices come last: they prove nothing, but may end an instance that runs twice.
//! - Never use a device that may switch off another node's machine.
//!
//! Deliberately absent: the judgement of evidence. `State::apply` decides whether an attempt succeeded and counts.

use super::instances::World;
use super::nodes::{Ability, Class, is_watchdog};
use super::score::has_alternative_to;
use crate::Verdict;
use hafen_model::{BootId, DeviceId, FenceWhen, FencingAction, Incarnation, InstanceId, NodeId, Reason};
use hafen_state::{Assigned, Attempt, ClaimKey, FenceOutcome, OverrideKind, PAUSE_BETWEEN_CYCLES_MS, Scope};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const HOUR_MS: u64 = 3_600_000;

/// A fencing attempt to start now. It becomes a `Command::FenceStart`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceDecision {
    pub node: NodeId,
    pub boot: BootId,
    /// Index of the fencing level, from 0.
    pub level: u32,
    pub devices: Vec<DeviceId>,
    pub executor: NodeId,
    pub executor_incarnation: Incarnation,
    pub action: FencingAction,
    /// How long the attempt may take.
    pub timeout_ms: u64,
    pub reason: String,
}

pub fn decide(world: &World<'_>, placements: &BTreeMap<InstanceId, Option<Assigned>>) -> Vec<FenceDecision> {
    let lost = |node: &usize| world.nodes[*node].unclean() && world.nodes[*node].ability == Ability::Attempt;
    if !(0..world.nodes.len()).any(|node| lost(&node)) {
        return Vec::new();
    }
    let depends = Depends::new(world, placements);
    let doubts = Doubts::new(world);
    (0..world.nodes.len())
        .filter(lost)
        .filter_map(|node| attempt(world, &depends, &doubts, node, needed(world, &depends, node)?))
        .collect()
}

/// Devices whose "off" is no evidence, and why.
struct Doubts {
    untrusted: BTreeMap<DeviceId, String>,
    /// The untrusted devices that may switch off another node's machine.
    shared: BTreeMap<DeviceId, String>,
}

impl Doubts {
    fn new(world: &World<'_>) -> Self {
        let untrusted = world.state.untrusted_devices();
        let shared = if untrusted.is_empty() { BTreeMap::new() } else { world.spec.shared_devices() };
        Self { untrusted, shared }
    }
}

/// All nodes that must be proven off by a fencing attempt, even if no attempt can start now.
pub fn victims(world: &World<'_>, placements: &BTreeMap<InstanceId, Option<Assigned>>) -> BTreeSet<NodeId> {
    let lost = |node: &usize| world.nodes[*node].unclean() && world.nodes[*node].ability == Ability::Attempt;
    if !(0..world.nodes.len()).any(|node| lost(&node)) {
        return BTreeSet::new();
    }
    let depends = Depends::new(world, placements);
    (0..world.nodes.len())
        .filter(lost)
        .filter(|node| needed(world, &depends, *node).is_some())
        .map(|node| world.nodes[node].id.clone())
        .collect()
}

/// Silent nodes that must be proven off because something depends on them. Any kind of evidence counts.
pub fn awaited(world: &World<'_>, placements: &BTreeMap<InstanceId, Option<Assigned>>) -> BTreeSet<NodeId> {
    let silent = |node: &usize| world.nodes[*node].class == Class::Suspect;
    if !(0..world.nodes.len()).any(|node| silent(&node)) {
        return BTreeSet::new();
    }
    let depends = Depends::new(world, placements);
    // A node for which fencing was requested is awaited too, even if nothing depends on it.
    let asked = |node: usize| world.state.fence_asked(world.nodes[node].id).is_some();
    let waited = |node: &usize| asked(*node) || needed(world, &depends, *node).is_some();
    let needed = (0..world.nodes.len()).filter(silent).filter(waited);
    needed.map(|node| world.nodes[node].id.clone()).collect()
}

/// What depends on each node. Collected in one pass.
struct Depends<'a> {
    /// A claim on the node that another node could take over.
    held: Vec<Option<&'a ClaimKey>>,
    /// A resource that is to start, but the node has not reported whether it runs there.
    waits: Vec<Option<usize>>,
    /// How many claims the node holds.
    load: Vec<usize>,
}

impl<'a> Depends<'a> {
    fn new(world: &World<'a>, placements: &BTreeMap<InstanceId, Option<Assigned>>) -> Self {
        let count = world.nodes.len();
        let mut depends = Self { held: vec![None; count], waits: vec![None; count], load: vec![0; count] };
        for (place, res) in world.res.iter().enumerate() {
            for live in &res.claims {
                depends.load[live.node] += 1;
                if depends.held[live.node].is_none()
                    && world.nodes[live.node].unclean()
                    && has_alternative_to(world, place, live.node)
                {
                    depends.held[live.node] = Some(live.key);
                }
            }
        }
        world.removed.iter().for_each(|live| depends.load[live.node] += 1);
        for place in waiting_resources(world, placements) {
            for node in &world.res[place].unprobed {
                depends.waits[*node].get_or_insert(place);
            }
        }
        depends
    }
}

/// Why a node must be proven off; None: nothing depends on it.
fn needed(world: &World<'_>, depends: &Depends<'_>, node: usize) -> Option<String> {
    let info = &world.nodes[node];
    if let Some(why) = &info.doomed {
        return Some(why.clone());
    }
    let silent = || info.state.and_then(|state| state.suspicion.as_ref()).map_or("not heard", |s| &s.reason);
    match world.spec.cluster.fencing.when {
        FenceWhen::Always => return Some(silent().to_owned()),
        FenceWhen::Needed => {}
    }
    if let Some(state) = info.state
        && state.burnt.contains(&state.incarnation.boot)
    {
        return Some("it was proven off, but sends heartbeats".into());
    }
    if let Some(key) = depends.held[node] {
        return Some(format!("{}; it may run {}", silent(), key.instance));
    }
    let place = depends.waits[node]?;
    Some(format!("{}; {} cannot start before it is certain that it does not run there", silent(), world.res[place].id))
}

/// Resources with an instance that should start.
fn waiting_resources(world: &World<'_>, placements: &BTreeMap<InstanceId, Option<Assigned>>) -> BTreeSet<usize> {
    let mut waiting = BTreeSet::new();
    for (id, assigned) in placements {
        let (Some(&place), Some(assigned)) = (world.res_ids.get(&id.resource), assigned) else { continue };
        let there = world.claims_of(place, id.number).iter().any(|live| live.key.node == assigned.node);
        if !there && world.res[place].managed {
            waiting.insert(place);
        }
    }
    waiting
}

fn attempt(
    world: &World<'_>,
    depends: &Depends<'_>,
    doubts: &Doubts,
    node: usize,
    reason: String,
) -> Option<FenceDecision> {
    let info = &world.nodes[node];
    let state = info.state?;
    let now_ms = world.state.now_ms;
    let boot = &state.incarnation.boot;
    let kept = state.document.as_ref();
    let levels = kept.map(|kept| &kept.node.fencing).or(info.document.map(|document| &document.fencing))?;
    let tried: Vec<&Attempt> =
        world.state.attempts.values().filter(|a| &a.node == info.id && &a.boot == boot).collect();
    if tried.iter().any(|attempt| is_open(world, attempt)) {
        return None;
    }
    // This level already reported this boot as off, but the boot was not proven off. A second try would prove nothing
    // either.
    let lied = |level: usize| {
        tried.iter().any(|attempt| attempt.level as usize == level && attempt.outcome == Some(FenceOutcome::Off))
    };
    let tested = tested(world, info.id);
    let usable = |level: usize| {
        let devices = &levels[level];
        tested.is_none_or(|tested| tested == level)
            && !lied(level)
            && !devices.is_empty()
            && !devices.iter().any(|device| doubts.shared.contains_key(device))
            && !devices.iter().all(|d| is_watchdog(world.spec, kept.map(|k| &k.devices), d))
    };
    // The position of a level in one round through all levels: trusted levels first.
    let turn = |level: usize| {
        let doubted = levels.get(level).is_some_and(|all| all.iter().any(|d| doubts.untrusted.contains_key(d)));
        (doubted, level)
    };
    let mut round: Vec<usize> = (0..levels.len()).filter(|level| usable(*level)).collect();
    round.sort_by_key(|level| turn(*level));
    let last = tried.last();
    // If the executor was lost during an attempt, the attempt says nothing about the level. Another executor tries the
    // same level at once.
    let lost = |attempt: &&&Attempt| attempt.outcome.is_none() && now_ms < attempt.deadline_ms;
    let next = match (tested, last) {
        (Some(_), _) | (None, None) => round.first(),
        (None, Some(last)) => {
            let (again, last) = (lost(&last), turn(last.level as usize));
            round.iter().find(|level| turn(**level) > last || (again && turn(**level) == last))
        }
    };
    let level = match (next, last) {
        (Some(level), _) => *level,
        (None, None) => return None,
        (None, Some(last)) => {
            let ended_ms = if last.outcome.is_some() { last.ended_ms } else { last.deadline_ms };
            if now_ms < ended_ms.saturating_add(PAUSE_BETWEEN_CYCLES_MS) {
                return None;
            }
            *round.first()?
        }
    };
    let failed =
        tried.iter().rev().find(|attempt| attempt.level as usize == level).map(|attempt| &attempt.executor_node);
    let executor = executor(world, depends, node, failed, &levels[level])?;
    let policy = &world.spec.cluster.fencing;
    let recent = state.fenced_ms.iter().filter(|at| at.saturating_add(HOUR_MS) > now_ms).count();
    let action = if recent >= policy.max_fences as usize { FencingAction::Off } else { policy.action };
    Some(FenceDecision {
        node: info.id.clone(),
        boot: boot.clone(),
        level: level as u32,
        devices: levels[level].clone(),
        executor: world.nodes[executor].id.clone(),
        executor_incarnation: world.nodes[executor].state?.incarnation.clone(),
        action,
        timeout_ms: policy.timeout.as_millis() as u64,
        reason,
    })
}

/// The level that an operator wants to test.
fn tested(world: &World<'_>, node: &NodeId) -> Option<usize> {
    world.state.overrides.values().find_map(|o| match (&o.scope, &o.kind) {
        (Scope::Node(name), OverrideKind::TestFence { level }) if name == node => Some(*level as usize),
        (Scope::Node(_) | Scope::Resource(_) | Scope::Cluster, _) => None,
    })
}

/// The verdict for instances on a node that is to be fenced.
pub fn waits_for(world: &World<'_>, node: usize) -> Verdict {
    let info = &world.nodes[node];
    let boot = info.state.map(|state| &state.incarnation.boot);
    let tried = || world.state.attempts.values().filter(|a| &a.node == info.id && Some(&a.boot) == boot);
    let last = tried().next_back();
    let node = info.id.clone();
    if last.is_none()
        && let Some(why) = only_shared(world, info.id)
    {
        return Verdict::Blocked(Reason::FencingFailed { node, why });
    }
    match last.and_then(|last| last.outcome.as_ref()) {
        Some(FenceOutcome::Failed(why) | FenceOutcome::Unknown(why)) => {
            Verdict::Blocked(Reason::FencingFailed { node, why: why.clone() })
        }
        Some(FenceOutcome::Off) | None => Verdict::Wait(Reason::Fencing { node }),
    }
}

/// Why no attempt is made, if every level of the node may switch off another node's machine.
fn only_shared(world: &World<'_>, node: &NodeId) -> Option<String> {
    let doubts = Doubts::new(world);
    let levels = &world.spec.nodes.get(node)?.fencing;
    let shared = |level: &Vec<DeviceId>| {
        level.iter().find_map(|device| Some(format!("{device} is not used: {}", doubts.shared.get(device)?)))
    };
    levels.iter().map(shared).collect::<Option<Vec<String>>>()?.into_iter().next()
}

/// Whether an attempt may still succeed: it has no result yet, its deadline has not passed, and its executor is still
/// there.
pub fn is_open(world: &World<'_>, attempt: &Attempt) -> bool {
    let there = world.node_ids.get(&attempt.executor_node).is_some_and(|node| {
        let info = &world.nodes[*node];
        info.class == Class::Online && info.state.is_some_and(|state| state.incarnation == attempt.executor)
    });
    attempt.outcome.is_none() && world.state.now_ms < attempt.deadline_ms && there
}

/// Chooses the executor, the node that runs the fence agents.
///
/// It is never the victim. The planner prefers a node that is not to be fenced itself, did not fail with this level
/// before, has no failed checks of these devices, runs resources, and holds few claims, in this order.
fn executor(
    world: &World<'_>,
    depends: &Depends<'_>,
    victim: usize,
    failed: Option<&NodeId>,
    devices: &[DeviceId],
) -> Option<usize> {
    (0..world.nodes.len()).filter(|node| *node != victim && world.nodes[*node].class == Class::Online).min_by_key(
        |node| {
            let info = &world.nodes[*node];
            let bad =
                info.state.is_some_and(|state| devices.iter().any(|device| state.bad_devices.contains_key(device)));
            (info.doomed.is_some(), failed == Some(info.id), bad, !info.may_have_run, depends.load[*node], *node)
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::assign;
    use crate::testing::World;
    use hafen_state::SECTIONS_LEVEL;
    use std::sync::Arc;

    /// The devices of the first attempt against n2, which runs db and has two levels.
    fn first(change: impl FnOnce(&mut World)) -> Option<Vec<DeviceId>> {
        let mut w = World::new(&["n1", "n2", "n3"]);
        w.resources(&["db"]).runs(&["db@n2"]);
        w.state.feature_level = SECTIONS_LEVEL;
        let second = w.spec.devices["pdu-n2"].clone();
        w.spec.devices.insert("bmc-n2".into(), second);
        w.spec.nodes.get_mut("n2").unwrap().fencing = vec![vec!["pdu-n2".into()], vec!["bmc-n2".into()]];
        change(&mut w);
        w.document("n2");
        w.suspect("n2");
        w.state.specs.insert(Default::default(), Arc::new(w.spec.clone()));
        let (revision, accepted_at) = (hafen_model::Revision::new("a".repeat(40)), w.state.index);
        let target =
            hafen_state::Target { revision, spec: Default::default(), accepted_at, accepted_ms: 0, by: "ann".into() };
        w.state.target = Some(target);
        assign(&w.spec, &w.state).fence.into_iter().next().map(|decision| decision.devices)
    }

    fn distrust(w: &mut World, devices: &[&str]) {
        let lies = devices.iter().map(|name| (DeviceId::new(*name), "it reads off".to_owned()));
        w.state.distrusted.insert("n3".into(), lies.collect());
    }

    #[test]
    fn a_level_that_is_trusted_comes_first_and_another_is_better_than_none() {
        assert_eq!(first(|_| {}), Some(vec!["pdu-n2".into()]));
        assert_eq!(first(|w| distrust(w, &["pdu-n2"])), Some(vec!["bmc-n2".into()]));
        assert_eq!(first(|w| distrust(w, &["pdu-n2", "bmc-n2"])), Some(vec!["pdu-n2".into()]));
    }

    /// A cluster may still run a manifest that was accepted before such devices were refused.
    #[test]
    fn a_device_that_switches_another_nodes_machine_is_never_used() {
        let copied = |w: &mut World, names: &[&str]| {
            for name in names {
                let device = w.spec.devices.get_mut(*name).unwrap();
                device.agent = "fence_ipmilan".into();
                device.params.insert("ip".into(), "192.0.2.21".into());
            }
        };
        assert_eq!(first(|w| copied(w, &["pdu-n1", "pdu-n2"])), Some(vec!["bmc-n2".into()]));
        assert_eq!(first(|w| copied(w, &["pdu-n1", "pdu-n2", "bmc-n2"])), None);
    }
}
