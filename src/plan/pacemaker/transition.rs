//! `transition`: one plan from beginning to end, in the terms of people and of other planners.
//!
//! Input: spec and state. Output: an [`Outcome`]: what runs where once the plan has run without failures, the actions,
//! the nodes that were fenced and those that were switched on. A stop and a start elsewhere are combined into a move.
//! The serialised form serves to compare planners of Pacemaker clusters.
//!
//! It computes one [`assign`](crate::assign()), treats it as committed, and computes one order. Then it takes
//! every step that is not blocked and does not wait for a blocked one. A step that waits for a probe or a fencing of
//! the same plan is not blocked.
//!
//! Unlike [`predict`](crate::predict()) it does not plan again from the result, so steps that only the next plan
//! would take are missing.

use super::names::{Names, ShownAs};
use super::sequence::{Turn, sequence};
use crate::order::graph::{At, Graph, StepKind};
use crate::order::order_in;
use crate::place::assign::{Assignment, assign_in};
use crate::place::fencing::victims;
use crate::place::instances::World;
use crate::place::links::{Link, links};
use crate::place::nodes::{Ability, Class};
use hafen_model::{InstanceId, NodeId, OrderAction, Reason, Requires, ResourceId, Role, Scoring, Spec};
use hafen_state::{Claim, ClaimKey, Phase, State};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The node attribute that says when an unfencing device switched the node on.
const LET_IN: &str = "#node-unfenced";

/// The result of a plan, and the actions that lead to it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// By primitive and node: the roles in which it is active. The names of anonymous clones' copies contain no number.
    pub placement: BTreeMap<String, BTreeMap<NodeId, Roles>>,
    pub actions: Vec<Action>,
    /// Nodes that this plan powers off or reboots.
    pub fenced: Vec<NodeId>,
    /// Nodes that this plan switches on.
    pub unfenced: Vec<NodeId>,
    /// A possible order. Entries are numbered through `fenced` and then `actions`.
    #[serde(skip)]
    pub turns: Vec<Turn>,
    /// By action: why its first step is planned.
    #[serde(skip)]
    pub reasons: Vec<Option<Reason>>,
    #[serde(skip)]
    pub assignment: Assignment,
}

/// The role of the only copy on a node, or the roles of several copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Roles {
    One(Role),
    Several(Vec<Role>),
}

/// What happens to one instance.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Action {
    pub op: Op,
    pub resource: String,
    pub from: Option<NodeId>,
    pub to: Option<NodeId>,
    /// Only for promotable clones.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub from_role: Option<Role>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub to_role: Option<Role>,
    /// The action is planned, but cannot happen because a step before it does not happen.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub blocked: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Op {
    Start,
    Stop,
    /// Stopped and started elsewhere.
    Move,
    /// Moved by live migration.
    Migrate,
    /// Stopped because it failed, and started again, here or elsewhere.
    Recover,
    /// Stopped and started on one node.
    Restart,
    /// Takes over changed parameters while it runs.
    Reload,
    /// Promoted where it runs, or started and promoted if it ran nowhere.
    Promote,
    Demote,
    /// Demoted and promoted on one node.
    Repromote,
}

/// Plans once and follows that plan to its end.
pub fn transition(spec: &Spec, state: &State) -> Outcome {
    let mut world = World::new(spec, state);
    world.outline = true;
    let assignment = assign_in(&world);
    // Only the assignment changes, and the rest of a state is large.
    let mut after =
        State { assignment: state.assignment.clone(), index: state.index, now_ms: state.now_ms, ..State::default() };
    assignment.commit(&mut after);
    let world = world.with_assignment(&after.assignment);
    let mut fenced = victims(&world, &assignment.placements);
    fenced.extend(world.reset_guests().map(|node| world.nodes[node].id.clone()));
    fenced.extend(world.reset_replicas());
    let graph = order_in(&world);
    let blocked = graph.blocked_with_followers();
    let mut needs = vec![Vec::new(); world.res.len()];
    // What a group needs does not keep its members from migrating in Pacemaker.
    let named: BTreeSet<&ResourceId> = spec.orders.values().map(|order| &order.then.resource).collect();
    let grouped = |link: &Link| {
        let then = &world.res[link.then];
        let group = then.group.is_some() && !link.direct && !named.contains(then.id);
        group && spec.cluster.scoring == Scoring::Pacemaker
    };
    let needed = |link: &&Link| link.then_action == OrderAction::Start && link.is_need() && !grouped(link);
    for link in links(&world).iter().filter(needed) {
        needs[link.then].push(link.first);
    }
    let mut plan = Plan { world: &world, needs, fenced: &fenced, insts: BTreeMap::new() };
    for (key, claim) in &state.claims {
        plan.insts.entry(&key.instance).or_default().claims.push((key, claim));
    }
    // The oldest claim counts as the place that an instance comes from.
    plan.insts.values_mut().for_each(|inst| inst.claims.sort_by_key(|(_, claim)| claim.epoch));
    for (place, step) in graph.placed_steps() {
        let (kind, node, reason) = (&step.kind, &step.key.node, &step.reason);
        let doing = Doing { at: place, kind, node, reason, blocked: blocked.contains(&place) };
        match step.kind {
            // With `outline` the graph has no such steps; `migrates` finds the live migrations.
            StepKind::MigrateTo | StepKind::MigrateFrom => {}
            StepKind::Probe | StepKind::Fence { .. } | StepKind::Notify { .. } => {}
            StepKind::Start | StepKind::Stop | StepKind::Promote | StepKind::Demote | StepKind::Reload => {
                plan.insts.entry(&step.key.instance).or_default().steps.push(doing);
            }
        }
    }
    let outcome = plan.outcome(&graph);
    Outcome { assignment, ..outcome }
}

struct Plan<'w, 'a> {
    world: &'w World<'a>,
    /// By resource: the resources that it needs to start.
    needs: Vec<Vec<usize>>,
    fenced: &'w BTreeSet<NodeId>,
    insts: BTreeMap<&'w InstanceId, Inst<'w>>,
}

#[derive(Default)]
struct Inst<'w> {
    claims: Vec<(&'w ClaimKey, &'w Claim)>,
    steps: Vec<Doing<'w>>,
}

struct Doing<'w> {
    at: At,
    kind: &'w StepKind,
    node: &'w NodeId,
    reason: &'w Reason,
    blocked: bool,
}

impl Inst<'_> {
    /// Whether the step of this kind on this node is blocked; None: there is no such step.
    fn step(&self, kind: &StepKind, node: &NodeId) -> Option<bool> {
        self.steps.iter().find(|step| step.kind == kind && step.node == node).map(|step| step.blocked)
    }
    fn does(&self, kind: &StepKind, node: &NodeId) -> bool {
        self.step(kind, node) == Some(false)
    }
    /// The steps that an action consists of.
    fn steps_of(&self, action: &Action) -> impl Iterator<Item = &Doing<'_>> {
        let ends = [action.from.clone(), action.to.clone()];
        self.steps.iter().filter(move |step| !step.blocked && ends.iter().flatten().any(|end| end == step.node))
    }
    /// The planned start, unless it has already begun.
    fn start(&self) -> Option<&Doing<'_>> {
        let begun = |node: &NodeId| {
            self.claims.iter().any(|(key, claim)| &key.node == node && claim.phase == Phase::Starting)
                && self.step(&StepKind::Stop, node).is_none()
        };
        self.steps.iter().find(|step| *step.kind == StepKind::Start && !begun(step.node))
    }
}

impl Plan<'_, '_> {
    fn outcome(&self, graph: &Graph) -> Outcome {
        let mut roles: BTreeMap<String, BTreeMap<NodeId, Vec<Role>>> = BTreeMap::new();
        let (mut actions, mut reasons) = (Vec::new(), Vec::new());
        let mut entry_of = self.fencing(graph);
        let names = Names::new(self.world.spec);
        for (id, inst) in &self.insts {
            let shown = names.of(id, self.is_unique(id));
            let promotable = self.is_promotable(id) && shown.has_role;
            let placed = shown
                .placed
                .iter()
                .flat_map(|name| self.placed(inst, promotable).into_iter().map(move |placed| (name, placed)));
            for (name, (node, role)) in placed {
                roles.entry(name.clone()).or_default().entry(node).or_default().push(role);
            }
            let mut own = Vec::new();
            self.actions(&shown.name, promotable, inst, &mut own);
            for action in own {
                let steps: Vec<&Doing<'_>> = inst.steps_of(&action).collect();
                let Some(action) = as_shown(action, &shown) else { continue };
                let entry = self.fenced.len() + actions.len();
                if !action.blocked {
                    steps.iter().for_each(|step| _ = entry_of.entry(step.at).or_insert(entry));
                }
                let first = steps.iter().min_by_key(|step| !matches!(step.kind, StepKind::Stop | StepKind::Demote));
                reasons.push(first.map(|step| step.reason.clone()));
                actions.push(action);
            }
        }
        let of_node = |(node, mut list): (NodeId, Vec<Role>)| match list.as_slice() {
            [role] => (node, Roles::One(*role)),
            _ => {
                list.sort();
                (node, Roles::Several(list))
            }
        };
        let placement =
            roles.into_iter().map(|(name, nodes)| (name, nodes.into_iter().map(of_node).collect())).collect();
        let unfenced = self.unfenced();
        let turns = sequence(&graph.graph, self.fenced.len() + actions.len(), &entry_of);
        Outcome {
            placement,
            actions,
            fenced: self.fenced.iter().cloned().collect(),
            unfenced,
            turns,
            reasons,
            ..Outcome::default()
        }
    }

    /// The steps that fence a node, with the node's number in `fenced`.
    fn fencing(&self, graph: &Graph) -> BTreeMap<At, usize> {
        let number = |(at, kind): (At, &StepKind)| match kind {
            StepKind::Fence { node } => Some((at, self.fenced.iter().position(|fenced| fenced == node)?)),
            _ => None,
        };
        graph.placed_steps().filter_map(|(at, step)| number((at, &step.kind))).collect()
    }

    /// Nodes that must be unfenced before a resource that requires unfencing starts on them.
    fn unfenced(&self) -> Vec<NodeId> {
        if !self.world.res.iter().any(|res| res.spec.requires == Requires::Unfencing) {
            return Vec::new();
        }
        let let_in = |node: usize| self.world.label(node, LET_IN).is_some_and(|value| value != "0");
        let waits = |node: &usize| self.world.nodes[*node].fit() && !let_in(*node);
        (0..self.world.nodes.len()).filter(waits).map(|node| self.world.nodes[node].id.clone()).collect()
    }

    fn is_unique(&self, id: &InstanceId) -> bool {
        let place = self.world.res_ids.get(&id.resource);
        let clone = place.and_then(|place| self.world.res[*place].clone);
        clone.is_some_and(|clone| self.world.clones[clone].spec.globally_unique)
    }

    fn is_promotable(&self, id: &InstanceId) -> bool {
        self.world.res_ids.get(&id.resource).is_some_and(|place| self.world.promotable(*place))
    }

    fn is_managed(&self, id: &InstanceId) -> bool {
        self.world.res_ids.get(&id.resource).is_none_or(|place| self.world.res[*place].managed)
    }

    /// The nodes where an instance is active at the end of the plan, and its role on each.
    fn placed(&self, inst: &Inst<'_>, promotable: bool) -> Vec<(NodeId, Role)> {
        let mut placed = Vec::new();
        let fresh = if promotable { Role::Unpromoted } else { Role::Started };
        let leaves = self.goes_on_migrating(inst).map(|(from, _)| from);
        for (key, claim) in &inst.claims {
            if !self.ends(inst, key) && leaves != Some(&key.node) {
                placed.push((key.node.clone(), self.role_after(inst, &key.node, role_now(claim), fresh)));
            }
        }
        if let Some(start) = inst.start().filter(|start| !start.blocked) {
            let role = match self.promoted_by_next_plan(inst, start.node) {
                true => fresh,
                false => self.role_after(inst, start.node, fresh, fresh),
            };
            placed.push((start.node.clone(), role));
        }
        placed
    }

    /// Whether a promoted copy restarts only because of something it needs. Pacemaker leaves its promotion to the next
    /// plan.
    fn promoted_by_next_plan(&self, inst: &Inst<'_>, node: &NodeId) -> bool {
        let same = |place: usize, claim: &Claim| {
            let bundled = self.world.res[place].clone.is_some_and(|clone| self.world.clones[clone].bundle.is_some());
            !bundled && self.world.same_definition(place, claim)
        };
        let sound = |(key, claim): &(&ClaimKey, &Claim)| {
            let same = self.world.res_ids.get(&key.instance.resource).is_some_and(|place| same(*place, claim));
            &key.node == node && role_now(claim) == Role::Promoted && claim.failure.is_none() && same
        };
        let pacemaker = self.world.spec.cluster.scoring == Scoring::Pacemaker;
        pacemaker && !self.fenced.contains(node) && inst.claims.iter().any(sound)
    }

    fn role_after(&self, inst: &Inst<'_>, node: &NodeId, now: Role, fresh: Role) -> Role {
        if inst.does(&StepKind::Promote, node) {
            Role::Promoted
        } else if inst.does(&StepKind::Demote, node) {
            fresh
        } else {
            now
        }
    }

    fn ends(&self, inst: &Inst<'_>, key: &ClaimKey) -> bool {
        let by_itself = || {
            let info = self.world.node_ids.get(&key.node).map(|node| &self.world.nodes[*node]);
            info.is_some_and(|info| info.unclean() && info.ability == Ability::ByItself)
        };
        self.fenced.contains(&key.node) || by_itself() || inst.does(&StepKind::Stop, &key.node)
    }

    /// A live migration that an earlier plan began and whose target is still right: from which node, to which node.
    fn goes_on_migrating<'i>(&self, inst: &'i Inst<'_>) -> Option<(&'i NodeId, &'i NodeId)> {
        let at = |phase: Phase| inst.claims.iter().find(|(_, claim)| claim.phase == phase).map(|(key, _)| *key);
        let (from, to) = at(Phase::MigratingTo).zip(at(Phase::MigratingFrom))?;
        (!self.ends(inst, from) && !self.ends(inst, to)).then_some((&from.node, &to.node))
    }

    /// Whether a move can be a live migration. It cannot if a resource that the instance needs restarts or moves
    /// without a live migration.
    fn migrates(&self, inst: &Inst<'_>, seen: &mut Vec<usize>) -> bool {
        let ([(key, claim)], Some(start)) = (inst.claims.as_slice(), inst.start()) else { return false };
        let Some(&place) = self.world.res_ids.get(&key.instance.resource) else { return false };
        let res = &self.world.res[place];
        let clean = |node: &NodeId| {
            self.world.node_ids.get(node).is_some_and(|node| {
                let info = &self.world.nodes[*node];
                info.class == Class::Online && !info.unclean()
            })
        };
        let itself = res.spec.migratable
            && res.managed
            && res.clone.is_none()
            && claim.phase == Phase::Running
            && claim.failure.is_none()
            && self.world.same_definition(place, claim)
            && !start.blocked
            && inst.does(&StepKind::Stop, &key.node)
            && &key.node != start.node
            && clean(&key.node)
            && clean(start.node);
        if !itself || seen.contains(&place) {
            return itself;
        }
        seen.push(place);
        self.needs[place].iter().all(|first| self.lets_migrate(*first, seen))
    }

    fn lets_migrate(&self, first: usize, seen: &mut Vec<usize>) -> bool {
        let id = self.world.res[first].id;
        let from = InstanceId { resource: id.clone(), number: None };
        let of = self.insts.range::<InstanceId, _>(&from..).take_while(|(other, _)| &other.resource == id);
        let insts: Vec<&Inst<'_>> = of.map(|(_, inst)| inst).collect();
        let stops = |inst: &&Inst<'_>| inst.claims.iter().any(|(key, _)| inst.does(&StepKind::Stop, &key.node));
        let starts = |inst: &&Inst<'_>| inst.start().is_some_and(|start| !start.blocked);
        match self.world.res[first].clone {
            Some(_) => !(insts.iter().any(stops) && insts.iter().any(starts)),
            None => insts.iter().all(|inst| !stops(inst) || !starts(inst) || self.migrates(inst, seen)),
        }
    }

    fn actions(&self, name: &str, promotable: bool, inst: &Inst<'_>, actions: &mut Vec<Action>) {
        let role = |role: Role| promotable.then_some(role);
        let fresh = if promotable { Role::Unpromoted } else { Role::Started };
        let make = |op, from: Option<&NodeId>, to: Option<&NodeId>| Action {
            op,
            resource: name.to_owned(),
            from: from.cloned(),
            to: to.cloned(),
            from_role: None,
            to_role: None,
            blocked: false,
        };
        let ended: Vec<&(&ClaimKey, &Claim)> = inst.claims.iter().filter(|(key, _)| self.ends(inst, key)).collect();
        let start = inst.start();
        // If a finished migration still has to stop its source, that stop belongs to the earlier plan.
        let owed = |claim: &Claim| claim.phase == Phase::Stopping && inst.claims.len() > 1;
        if let Some(start) = start.filter(|start| !start.blocked) {
            // If the instance is active more than once, it comes from the node with the oldest claim.
            let there = ended.iter().find(|(key, _)| &key.node == start.node);
            let from = there.filter(|_| ended.iter().filter(|(_, claim)| !owed(claim)).count() < 2).or(ended.first());
            let after = self.role_after(inst, start.node, fresh, fresh);
            let op = match from {
                Some(_) if self.migrates(inst, &mut Vec::new()) => Op::Migrate,
                None if after == Role::Promoted => Op::Promote,
                None => Op::Start,
                Some(_) if ended.iter().any(|(_, claim)| claim.failure.is_some()) => Op::Recover,
                Some((key, _)) if &key.node == start.node => Op::Restart,
                Some(_) => Op::Move,
            };
            let mut action = make(op, from.map(|(key, _)| &key.node), Some(start.node));
            if op == Op::Start && inst.step(&StepKind::Promote, start.node) == Some(true) {
                // The start happens, but the promotion after it is blocked.
                (action.op, action.blocked) = (Op::Promote, true);
            }
            action.from_role = from.and_then(|(_, claim)| role(role_now(claim)));
            action.to_role = role(after);
            actions.push(action);
        } else {
            // An unmanaged instance goes down with its node, but that is not a stop action.
            let shown = |key: &ClaimKey| self.is_managed(&key.instance) || inst.does(&StepKind::Stop, &key.node);
            for (key, claim) in ended.iter().filter(|(key, claim)| !owed(claim) && shown(key)) {
                let mut action = make(Op::Stop, Some(&key.node), None);
                action.from_role = role(role_now(claim));
                actions.push(action);
            }
            if let Some(start) = start {
                let mut action = make(Op::Start, None, Some(start.node));
                action.to_role = role(self.role_after(inst, start.node, fresh, fresh));
                action.blocked = true;
                actions.push(action);
            }
        }
        if let Some((from, to)) = self.goes_on_migrating(inst) {
            actions.push(make(Op::Migrate, Some(from), Some(to)));
        }
        for (key, claim) in inst.claims.iter().filter(|(key, _)| !self.ends(inst, key)) {
            if inst.step(&StepKind::Stop, &key.node) == Some(true) {
                actions.push(Action { blocked: true, ..make(Op::Stop, Some(&key.node), None) });
            }
            if let Some(op) = in_place(inst, key, claim) {
                let mut action = make(op, Some(&key.node), Some(&key.node));
                let now = role_now(claim);
                action.from_role = role(now);
                action.to_role = role(self.role_after(inst, &key.node, now, fresh));
                actions.push(action);
            }
        }
    }
}

/// Rewrites an action for output; None: the action is left out.
fn as_shown(mut action: Action, shown: &ShownAs) -> Option<Action> {
    if let Some(inside) = &shown.inside {
        (action.from, action.to) = (action.from.map(|_| inside.clone()), action.to.map(|_| inside.clone()));
    }
    if !shown.has_role {
        // Only the resource inside the container has a role.
        action.op = match action.op {
            Op::Promote if action.from.is_none() => Op::Start,
            Op::Promote | Op::Demote | Op::Repromote => return None,
            Op::Start | Op::Stop | Op::Move | Op::Migrate | Op::Recover | Op::Restart | Op::Reload => action.op,
        };
    }
    Some(action)
}

/// What is done to an instance that goes on running.
fn in_place(inst: &Inst<'_>, key: &ClaimKey, claim: &Claim) -> Option<Op> {
    let does = |kind: &StepKind| inst.does(kind, &key.node);
    // A step that is already under way is not part of this plan.
    let promotes = does(&StepKind::Promote) && claim.phase != Phase::Promoting;
    let demotes = does(&StepKind::Demote) && claim.role == Role::Promoted;
    match (demotes, promotes) {
        (true, true) => Some(Op::Repromote),
        (true, false) => Some(Op::Demote),
        (false, true) => Some(Op::Promote),
        (false, false) => does(&StepKind::Reload).then_some(Op::Reload),
    }
}

/// The current role. A promotion that is under way counts as done.
fn role_now(claim: &Claim) -> Role {
    match claim.phase {
        Phase::Promoting => Role::Promoted,
        Phase::Starting
        | Phase::Running
        | Phase::Demoting
        | Phase::Stopping
        | Phase::MigratingTo
        | Phase::MigratingFrom
        | Phase::Migrated
        | Phase::Reloading => claim.role,
    }
}
