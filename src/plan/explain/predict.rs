//! `predict`: what a spec would cause, if every step succeeded.
//!
//! Input: a new spec and the state it would meet. Output: the actions in the order in which they could happen, combined
//! as people think of them: a stop and a start elsewhere is a move, a stop and a start on one node is a restart.
//!
//! Works on a copy of the state: assign → order → treat every ready step as done → repeat until nothing is left.
//! Bounded by [`ROUNDS_PER_RESOURCE`]. Two things cannot be known and are left out: what a probe will find, and
//! promotion scores that agents set only once they run.

use super::reports;
use super::timeline::{Estimate, Mark, Outage, Timeline, takes};
use crate::order::graph::{Step, StepKind};
use crate::place::instances::identity;
use crate::{FenceDecision, Graph, assign, order_untold};
use hafen_model::{
    ActionKind, Clone as CloneSpec, Definition, Epoch, InstanceId, NodeId, Reading, Reason, ResourceId, Role, Spec,
};
use hafen_state::query::definition_in;
use hafen_state::{Claim, ClaimKey, Membership, NodeDocument, Phase, Probe, ProbeKey, State};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The limit of rounds per resource. A plan needs far fewer: one round per link of the longest chain of orders, stops
/// and starts. The limit ends a prediction that would alternate forever.
const ROUNDS_PER_RESOURCE: usize = 8;

/// One action, as people see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PredictedAction {
    pub kind: PredictedKind,
    /// None for `Fence`.
    pub instance: Option<InstanceId>,
    pub node: NodeId,
    /// The node that the instance leaves, for `Move` and `Migrate`.
    pub from: Option<NodeId>,
    pub reason: Reason,
    /// The time of all its steps together, without the time that they wait for others.
    pub takes: Estimate,
    /// The positions of earlier actions of the prediction that must come before this one.
    #[serde(default)]
    pub after: Vec<u32>,
}

/// The actions that a spec would cause, and the resulting outages.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Prediction {
    pub actions: Vec<PredictedAction>,
    pub outages: Vec<Outage>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PredictedKind {
    Fence,
    Start,
    Stop,
    /// Stop and start on one node.
    Restart,
    /// Takes over changed parameters while it runs.
    Reload,
    /// Stop, or fencing, on one node and start on another.
    Move,
    /// Live migration to another node.
    Migrate,
    Promote,
    Demote,
}

/// The actions that this spec would cause.
pub fn predict(spec: &Spec, state: &State) -> Vec<PredictedAction> {
    foretell(spec, state).actions
}

/// The prediction that `hafen plan` shows: the actions that this spec would cause, and the outages.
pub fn foretell(spec: &Spec, state: &State) -> Prediction {
    let mut dream = Dream { timeline: Some(Timeline::default()), ..Dream::new(spec, state) };
    dream.finish();
    let timeline = dream.timeline.take().unwrap_or_default();
    let mut actions = group(spec, dream.done, state);
    connect(&mut actions, &timeline);
    Prediction { actions, outages: timeline.outages(state) }
}

/// A copy of the state in which steps count as done without a cluster. Shows what a plan leads to.
pub struct Dream<'a> {
    spec: &'a Spec,
    clones: BTreeMap<&'a ResourceId, &'a CloneSpec>,
    pub state: State,
    /// The steps done so far, in order. A fenced node appears as a `Fence` step.
    pub done: Vec<Step>,
    /// The times of the steps; None: nobody asked for them.
    timeline: Option<Timeline>,
}

/// What can be done next.
pub struct Round {
    /// The assignment changed.
    pub changed: bool,
    /// The ready steps, and then what can follow them without a new plan ([`Graph::waves`]).
    pub waves: Vec<Vec<Step>>,
    pub fence: Vec<FenceDecision>,
    /// Silent nodes that must be proven off, by whatever evidence.
    pub awaited: BTreeSet<NodeId>,
    /// The graph that the steps come from.
    pub graph: Graph,
}

impl<'a> Dream<'a> {
    pub fn new(spec: &'a Spec, state: &State) -> Self {
        let clones = spec.clones_by_resource();
        let mut dream = Self { spec, clones, state: state.clone(), done: Vec::new(), timeline: None };
        // The node documents of the new spec will be in force.
        for (name, node) in &mut dream.state.nodes {
            if let Some(document) = spec.nodes.get(name) {
                let devices = spec.devices.clone();
                node.document = Some(Arc::new(NodeDocument { node: document.clone(), devices }));
            }
        }
        dream.state.awaited_monitors.clear();
        reports::foresee(spec, &mut dream.state);
        dream
    }

    /// Assigns, then treats every ready step as done. Returns false if nothing was left to do.
    pub fn round(&mut self) -> bool {
        self.carry_out(1)
    }

    /// Assigns, then treats as done at most so many waves of the plan. Returns false if nothing was left to do.
    fn carry_out(&mut self, most: usize) -> bool {
        let Round { changed, waves, fence, awaited: _, graph } = self.decide();
        // A fencing changes what has to follow.
        let most = if fence.is_empty() { most } else { 1 };
        let mut steps: Vec<Step> = waves.into_iter().take(most).flatten().collect();
        steps.extend(fence.iter().map(|decision| Step {
            kind: StepKind::Fence { node: decision.node.clone() },
            key: ClaimKey { instance: InstanceId::plain(""), node: decision.node.clone() },
            reason: Reason::NodeLost { node: decision.node.clone() },
        }));
        let timed = self.timeline.is_some();
        let mut durations: Vec<Estimate> = Vec::new();
        for step in &steps {
            if timed {
                durations.push(takes(self.spec, &self.state, step));
            }
            self.pretend(step);
        }
        if let Some(timeline) = &mut self.timeline {
            timeline.round(&graph, &steps, &durations);
        }
        let acted = !steps.is_empty();
        self.done.extend(steps);
        acted || changed
    }

    /// Plans and carries out until nothing is left to do. Returns false if it gave up after far more plans than are
    /// ever needed.
    pub fn finish(&mut self) -> bool {
        let rounds = 100 + ROUNDS_PER_RESOURCE * (self.spec.resources.len() + self.state.claims.len());
        (0..rounds).any(|_| !self.carry_out(usize::MAX))
    }

    /// Commits the assignment, and returns what can be done now without doing it.
    pub fn decide(&mut self) -> Round {
        let assignment = assign(self.spec, &self.state);
        let changed = assignment.commit(&mut self.state);
        // People need not see the notices to other copies.
        let graph = order_untold(self.spec, &self.state);
        let mut waves = graph.waves();
        // Until a resource is probed, the plan leaves its dependants alone. The next plan may restart them.
        if let Some(last) = waves.iter().position(|wave| wave.iter().any(|step| step.kind == StepKind::Probe)) {
            waves.truncate(last + 1);
        }
        Round { changed, waves, fence: assignment.fence, awaited: assignment.awaited, graph }
    }

    /// Treats a step as done, whatever the plan says of it.
    pub fn pretend(&mut self, step: &Step) {
        let key = step.key.clone();
        match &step.kind {
            StepKind::Probe => self.probed(&key, ""),
            StepKind::Start => self.start(key),
            StepKind::Stop => {
                self.state.claims.remove(&key);
                self.probed(&key, Probe::RELEASED);
            }
            StepKind::Promote => self.role(&key, Role::Promoted),
            StepKind::Demote => self.role(&key, Role::Unpromoted),
            StepKind::Notify { .. } => {}
            StepKind::Reload => self.reload(&key),
            StepKind::MigrateTo => self.leave(&key),
            StepKind::MigrateFrom => self.arrive(&key),
            StepKind::Fence { node } => {
                self.state.claims.retain(|key, _| &key.node != node);
                if let Some(node) = self.state.nodes.get_mut(node) {
                    node.membership = Membership::Fenced;
                }
            }
        }
    }

    fn probed(&mut self, key: &ClaimKey, text: &str) {
        let resource = &key.instance.resource;
        let (Some(node), Some(definition)) = (self.state.nodes.get(&key.node), self.spec.resources.get(resource))
        else {
            return;
        };
        let probe = Probe {
            incarnation: node.incarnation.clone(),
            identity: identity(definition),
            reading: Reading::Stopped,
            at: self.state.index,
            text: text.to_owned(),
        };
        self.state.probes.insert(ProbeKey { resource: resource.clone(), node: key.node.clone() }, probe);
    }

    fn start(&mut self, key: ClaimKey) {
        let Some(definition) = self.definition(&key.instance.resource) else { return };
        let Some(node) = self.state.nodes.get(&key.node) else { return };
        let promotable = definition.clone.as_ref().is_some_and(|clone| clone.promoted_max.is_some());
        // Only this prediction uses the definition, so its digest only has to be unique here.
        let digest = State::identity(&definition);
        self.state.definitions.insert(digest, Arc::new(definition));
        let assigned = self.state.assignment.get(&key.instance).map(|assignment| &assignment.to);
        let facts = assigned.into_iter().flat_map(|to| to.after.iter().chain(&to.after_promote));
        let after = facts.map(|fact| fact.instance.clone()).collect();
        let claim = Claim {
            incarnation: node.incarnation.clone(),
            epoch: Epoch(self.state.last_epoch.0 + 1),
            definition: digest,
            phase: Phase::Running,
            role: if promotable { Role::Unpromoted } else { Role::Started },
            granted_at: self.state.index,
            changed_at: self.state.index,
            since_ms: self.state.now_ms,
            after,
            found: false,
            failure: None,
        };
        self.state.last_epoch = claim.epoch;
        self.state.claims.insert(key.clone(), claim);
        if let Some(guest) = self.spec.guests.all.get(&key.instance.resource) {
            self.state.started.insert(key.instance.resource.clone(), Arc::clone(guest));
        }
        reports::taken_over(self.spec, &mut self.state, &key);
        self.state.follow_role(self.spec, &key, ActionKind::Start);
    }

    fn definition(&self, resource: &ResourceId) -> Option<Definition> {
        definition_in(self.spec, resource, self.clones.get(resource).copied())
    }

    fn reload(&mut self, key: &ClaimKey) {
        let Some(definition) = self.definition(&key.instance.resource) else { return };
        let digest = State::identity(&definition);
        self.state.definitions.insert(digest, Arc::new(definition));
        if let Some(claim) = self.state.claims.get_mut(key) {
            (claim.definition, claim.phase) = (digest, Phase::Running);
        }
        reports::taken_over(self.spec, &mut self.state, key);
    }

    fn leave(&mut self, key: &ClaimKey) {
        let Some(leaving) = self.state.claims.get_mut(key) else { return };
        leaving.phase = Phase::Migrated;
        let leaving = leaving.clone();
        let Some(assigned) = self.state.assignment.get(&key.instance) else { return };
        let target = ClaimKey { instance: key.instance.clone(), node: assigned.to.node.clone() };
        let Some(node) = self.state.nodes.get(&target.node) else { return };
        let epoch = Epoch(self.state.last_epoch.0 + 1);
        self.state.last_epoch = epoch;
        let (incarnation, phase) = (node.incarnation.clone(), Phase::MigratingFrom);
        // A migration that was already under way has both claims.
        self.state.claims.entry(target).or_insert(Claim { incarnation, epoch, phase, found: false, ..leaving });
    }

    fn arrive(&mut self, key: &ClaimKey) {
        let left: Vec<ClaimKey> =
            self.state.claims_of(&key.instance.resource).map(|(other, _)| other.clone()).collect();
        for other in left.into_iter().filter(|other| other.instance == key.instance && other != key) {
            self.state.claims.remove(&other);
            self.probed(&other, Probe::RELEASED);
        }
        if let Some(claim) = self.state.claims.get_mut(key) {
            claim.phase = Phase::Running;
        }
    }

    fn role(&mut self, key: &ClaimKey, role: Role) {
        if let Some(claim) = self.state.claims.get_mut(key) {
            claim.role = role;
            claim.phase = Phase::Running;
        }
        let action = if role == Role::Promoted { ActionKind::Promote } else { ActionKind::Demote };
        self.state.follow_role(self.spec, key, action);
    }
}

/// Combines the stop and the start of an instance into one action. Leaves out probes and notices.
fn group(spec: &Spec, steps: Vec<Step>, before: &State) -> Vec<PredictedAction> {
    let mut actions: Vec<PredictedAction> = Vec::new();
    let mut stops: BTreeMap<InstanceId, VecDeque<usize>> = BTreeMap::new();
    let mut claimed: BTreeMap<&InstanceId, Vec<&NodeId>> = BTreeMap::new();
    before.claims.keys().for_each(|key| claimed.entry(&key.instance).or_default().push(&key.node));
    let mut fenced: Vec<NodeId> = Vec::new();
    for step in steps {
        let takes = takes(spec, before, &step);
        // `connect` fills it in.
        let after = Vec::new();
        let kind = match &step.kind {
            StepKind::Probe | StepKind::Notify { .. } => continue,
            StepKind::Fence { node } => {
                fenced.push(node.clone());
                PredictedKind::Fence
            }
            StepKind::Start => PredictedKind::Start,
            StepKind::Reload => PredictedKind::Reload,
            StepKind::MigrateTo | StepKind::MigrateFrom => PredictedKind::Migrate,
            StepKind::Stop => PredictedKind::Stop,
            StepKind::Promote => PredictedKind::Promote,
            StepKind::Demote => PredictedKind::Demote,
        };
        let id = step.key.instance;
        let instance = (kind != PredictedKind::Fence).then(|| id.clone());
        if step.kind == StepKind::MigrateFrom {
            let leaves = |action: &&mut PredictedAction| action.kind == kind && action.instance == instance;
            match actions.iter_mut().find(leaves) {
                Some(action) => {
                    action.from = Some(std::mem::replace(&mut action.node, step.key.node));
                    action.takes = action.takes.and(takes);
                }
                None => {
                    let (node, reason) = (step.key.node, step.reason);
                    actions.push(PredictedAction { kind, instance, node, from: None, reason, takes, after });
                }
            }
            continue;
        }
        if kind == PredictedKind::Start {
            let stop = stops.get_mut(&id).and_then(VecDeque::pop_front);
            if let Some(stop) = stop.and_then(|at| actions.get_mut(at)) {
                let moved = stop.node != step.key.node;
                stop.kind = if moved { PredictedKind::Move } else { PredictedKind::Restart };
                stop.from = moved.then(|| stop.node.clone());
                stop.node = step.key.node;
                stop.takes = stop.takes.and(takes);
                continue;
            }
            let lost = claimed.get(&id).into_iter().flatten().find(|node| fenced.contains(node));
            if let Some(lost) = lost.map(|node| NodeId::clone(node)) {
                let from = Some(lost.clone());
                let (node, reason) = (step.key.node, Reason::NodeLost { node: lost });
                let kind = PredictedKind::Move;
                actions.push(PredictedAction { kind, instance, node, from, reason, takes, after });
                continue;
            }
        }
        if kind == PredictedKind::Stop {
            stops.entry(id).or_default().push_back(actions.len());
        }
        let (node, reason) = (step.key.node, step.reason);
        actions.push(PredictedAction { kind, instance, node, from: None, reason, takes, after });
    }
    actions
}

/// Fills in which earlier actions must come before each action.
fn connect(actions: &mut [PredictedAction], timeline: &Timeline) {
    let mut of: BTreeMap<Option<InstanceId>, Vec<u32>> = BTreeMap::new();
    for (action, place) in actions.iter().zip(0..) {
        of.entry(action.instance.clone()).or_default().push(place);
    }
    let mut pairs: BTreeSet<(u32, u32)> = BTreeSet::new();
    for (before, after) in timeline.pairs() {
        let place = |mark: &Mark| {
            let fence = matches!(mark.0, StepKind::Fence { .. });
            let places = of.get(&(!fence).then(|| mark.1.instance.clone()))?;
            places.iter().copied().find(|place| has_step(&actions[*place as usize], mark))
        };
        if let (Some(before), Some(after)) = (place(before), place(after)) {
            pairs.insert((after, before));
        }
    }
    for (after, before) in pairs.into_iter().filter(|(after, before)| before < after) {
        actions[after as usize].after.push(before);
    }
}

/// Whether a step is a part of this action.
fn has_step(action: &PredictedAction, (kind, key): &Mark) -> bool {
    let fits = match kind {
        StepKind::Probe | StepKind::Notify { .. } => false,
        StepKind::Start | StepKind::Stop => matches!(
            action.kind,
            PredictedKind::Start | PredictedKind::Stop | PredictedKind::Restart | PredictedKind::Move
        ),
        StepKind::Promote => action.kind == PredictedKind::Promote,
        StepKind::Demote => action.kind == PredictedKind::Demote,
        StepKind::Fence { .. } => action.kind == PredictedKind::Fence,
        StepKind::Reload => action.kind == PredictedKind::Reload,
        StepKind::MigrateTo | StepKind::MigrateFrom => action.kind == PredictedKind::Migrate,
    };
    fits && (action.node == key.node || action.from.as_ref() == Some(&key.node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    /// The plans that are made until nothing is left to do.
    fn plans(world: &World) -> usize {
        let mut dream = Dream::new(&world.spec, &world.state);
        (1..100).find(|_| !dream.carry_out(usize::MAX)).expect("it ends")
    }

    #[test]
    fn a_long_chain_is_planned_at_once() {
        let names: Vec<String> = (10..60).map(|at| format!("r{at}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let mut chain = World::new(&["n1", "n2"]);
        chain.resources(&names);
        names.windows(2).for_each(|pair| _ = chain.order(pair[0], pair[1]));
        assert!(plans(&chain) <= 3);
        let mut group = World::new(&["n1", "n2"]);
        group.resources(&names).group("g", &names);
        assert!(plans(&group) <= 3);
    }
}
