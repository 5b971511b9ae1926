//! Plays one sequence of faults: after each step the cluster carries out its plans until nothing is left to do.
//!
//! Input: a spec, a state, and the faults of each step. Output: the events in order ([`StoryEvent`]), and the final
//! situation.
//!
//! Rounds stand for time: events with the same number happen at the same time. A node is proven off as soon as
//! something waits for it. The proof by time alone (its watchdog) comes only when nothing else is left to do.
//!
//! Invariants: every step ends. `State::apply` handles failures, as it does for real agents.
//!
//! Deliberately absent: how long anything takes (`outage`).

use super::agents::{Copies, Reports, unset};
use super::homes::{Homeless, Homes, Lack, without_home};
use super::inquiry::Inquiry;
use super::links::{Broken, Proof, Reach, proof, reach, working_levels};
use hafen_model::scenario::{FailedOperation, Fault};
use hafen_model::{
    ActionKind, BootId, DeviceId, ExecStatus, Incarnation, InstanceId, LogIndex, NodeId, OpName, Reading, Reason, Role,
    Spec,
};
use hafen_plan::{Dream, FenceDecision, Round, Step, StepKind};
use hafen_state::{ClaimKey, Command, Entry, Membership, OpReport, Phase, State, Suspicion};
use std::collections::{BTreeMap, BTreeSet};

/// The most plans of one step, far more than are ever needed. The limit ends a failure that repeats forever.
const MOST_PLANS: usize = 2_000;
/// How often an operation fails before it succeeds again. This is more than the usual failure thresholds, so that their
/// effect is visible.
const MOST_FAILURES: u32 = 10;

/// One event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoryEvent {
    /// The round in the current step. Round 0 contains the faults themselves. Events in the same round happen at the
    /// same time.
    pub round: u32,
    pub what: Happened,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Happened {
    /// A fault or repair from outside.
    Fault(Fault),
    /// A fault that had no effect, and the reason.
    Idle(Fault, String),
    CutOff {
        node: NodeId,
    },
    Heard {
        node: NodeId,
    },
    QuorumLost {
        left: usize,
        of: usize,
    },
    QuorumBack,
    /// The devices of one fencing level switched the node off.
    Fenced {
        node: NodeId,
        devices: Vec<DeviceId>,
        by: NodeId,
        reason: String,
    },
    /// The node's watchdog has reset it, and its lease has ended.
    RanOut {
        node: NodeId,
    },
    Done {
        kind: StepKind,
        key: ClaimKey,
        reason: Reason,
    },
    Failed {
        operation: OpName,
        key: ClaimKey,
    },
    /// The cluster does not become stable, because the same events repeat.
    NoEnd,
}

/// The final situation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ending {
    pub reach: Reach,
    pub homes: Homes,
    /// The resources that had a home at the beginning and have none at the end.
    pub homeless: Vec<Homeless>,
    /// The resources that had no home at the beginning and have none at the end.
    pub never: Vec<Homeless>,
    /// The nodes that were proven off during the steps.
    pub fenced: BTreeSet<NodeId>,
    /// Attributes that rules ask for and nothing sets, each with the Location of the first such rule.
    pub unset: BTreeMap<String, String>,
}

/// A simulated cluster in which faults happen.
#[derive(Debug, Clone)]
pub struct Play {
    manifests: Spec,
    /// The manifests without the fencing levels whose devices do not answer.
    spec: Spec,
    state: State,
    broken: Broken,
    reach: Reach,
    before: Homes,
    without_home: Vec<Homeless>,
    fenced: BTreeSet<NodeId>,
    copies: Copies,
    reports: Reports,
    boots: u64,
}

impl Play {
    /// Begins with a state that belongs to these manifests. Nodes that are lost in this state stay lost.
    pub fn new(spec: &Spec, state: State) -> Self {
        let there = |name: &NodeId| state.nodes.get(name).is_some_and(|node| node.membership == Membership::Online);
        let nodes = spec.nodes.iter().filter(|(name, node)| node.role.votes() && !there(name));
        let broken = Broken { nodes: nodes.map(|(name, _)| name.clone()).collect(), ..Broken::default() };
        let reach = reach(spec, &broken);
        let before = Homes::now(&state);
        let (copies, reports) = (Copies::of(spec, &state), Reports::of(spec, &state));
        let without_home = without_home(spec, &state, &reach);
        Self {
            manifests: spec.clone(),
            spec: spec.clone(),
            state,
            broken,
            reach,
            before,
            without_home,
            fenced: BTreeSet::new(),
            copies,
            reports,
            boots: 1,
        }
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// The outages that these faults would cause, from the moment at which they are noticed.
    pub fn outages(mut self, faults: &[Fault]) -> Vec<hafen_plan::Outage> {
        self.happen(faults);
        hafen_plan::foretell(&self.spec, &self.state).outages
    }

    /// Returns the events so far, and the operations that are still to fail.
    fn happen(&mut self, faults: &[Fault]) -> (Vec<StoryEvent>, Vec<(FailedOperation, u32)>) {
        let mut told = Vec::new();
        let mut armed: Vec<(FailedOperation, u32)> = Vec::new();
        for fault in faults {
            told.push(StoryEvent { round: 0, what: Happened::Fault(fault.clone()) });
            self.break_or_mend(fault, &mut armed);
        }
        self.look_around(&mut told);
        self.copies.begin_step(&self.manifests, &mut self.state);
        self.reports.update(&self.manifests, &mut self.state);
        for fault in faults {
            self.fail_now(fault, &mut told);
        }
        (told, armed)
    }

    /// Lets these faults happen at the same time. Then the cluster carries out its plans until nothing is left to do.
    pub fn step(&mut self, faults: &[Fault]) -> Vec<StoryEvent> {
        let (mut told, mut armed) = self.happen(faults);
        self.run(&mut armed, &mut told);
        for (failed, times) in armed {
            if times == 0 {
                let why = format!("nothing asked for a {} of {} there", failed.operation, failed.resource);
                told.push(StoryEvent { round: 0, what: Happened::Idle(Fault::Fail(failed), why) });
            }
        }
        told
    }

    pub fn end(&self) -> Ending {
        let homes = Homes::now(&self.state);
        let lacking = homes.lacking(&self.manifests, &self.before);
        let homeless: Vec<Homeless> = match self.reach.quorum {
            true => {
                let inquiry = Inquiry::new(&self.spec, &self.state, &self.reach);
                lacking.into_iter().map(|(resource, lack)| inquiry.homeless(&resource, lack)).collect()
            }
            false => {
                let unasked = |(resource, lack)| Homeless { resource, lack, bars: Vec::new() };
                lacking.into_iter().map(unasked).collect()
            }
        };
        let still = |one: &&Homeless| match one.lack {
            // If no copy is left, it is among those that lost their home.
            Lack::Promoted => !homes.of(&one.resource).is_empty() && !homes.is_promoted(&one.resource),
            Lack::All | Lack::Copies(..) => homes.of(&one.resource).is_empty(),
        };
        let never = self.without_home.iter().filter(still).cloned().collect();
        let unset = unset(&self.manifests, &self.state);
        Ending { homeless, never, reach: self.reach.clone(), homes, fenced: self.fenced.clone(), unset }
    }

    fn break_or_mend(&mut self, fault: &Fault, armed: &mut Vec<(FailedOperation, u32)>) {
        match fault {
            Fault::NodeDown(node) => _ = self.broken.nodes.insert(node.clone()),
            Fault::NodeUp(node) => {
                self.broken.nodes.remove(node);
                self.boot(node);
            }
            Fault::DeviceDown(device) => _ = self.broken.devices.insert(device.clone()),
            Fault::DeviceUp(device) => _ = self.broken.devices.remove(device),
            Fault::LinkDown(link) => _ = self.broken.links.insert(*link),
            Fault::LinkUp(link) => _ = self.broken.links.remove(link),
            Fault::Attribute { node, name, value } => self.reports.set(&mut self.state, node, name, value),
            Fault::Fail(failed) if failed.operation == OpName::Monitor => {}
            Fault::Fail(failed) => armed.push((failed.clone(), 0)),
        }
    }

    /// Boots a node. Nothing that ran on it before still runs.
    fn boot(&mut self, name: &NodeId) {
        self.boots += 1;
        let Some(node) = self.state.nodes.get_mut(name) else { return };
        node.incarnation = Incarnation { boot: BootId::new(format!("boot-{}-of-{name}", self.boots)), counter: 1 };
        node.membership = Membership::Online;
        node.suspicion = None;
        // A boot installs nothing.
        for (key, probe) in &mut self.state.probes {
            if &key.node == name && probe.reading == hafen_model::Reading::NotInstalled {
                probe.incarnation = node.incarnation.clone();
            }
        }
        self.state.claims.retain(|key, _| &key.node != name);
        self.state.history.retain(|key, _| &key.node != name);
    }

    /// Finds out which nodes are online after the faults, and whether there is a quorum.
    fn look_around(&mut self, told: &mut Vec<StoryEvent>) {
        let mut tell = |what| told.push(StoryEvent { round: 0, what });
        let had = self.reach.quorum;
        self.reach = reach(&self.manifests, &self.broken);
        for (name, node) in &mut self.spec.nodes {
            node.fencing = working_levels(&self.manifests, name, &self.broken.devices);
        }
        let names: Vec<NodeId> = self.manifests.nodes.keys().cloned().collect();
        for name in names {
            let (down, cut_off) = (self.broken.nodes.contains(&name), self.reach.cut_off.contains(&name));
            let Some(node) = self.state.nodes.get_mut(&name) else { continue };
            match (node.membership, down || cut_off) {
                (Membership::Online | Membership::Joining, true) => {
                    node.membership = Membership::Suspect;
                    let reason = if down { "silent" } else { "cut off" };
                    node.suspicion = Some(Suspicion {
                        number: 1,
                        boot: node.incarnation.boot.clone(),
                        since_ms: self.state.now_ms,
                        reason: reason.into(),
                    });
                    if cut_off {
                        tell(Happened::CutOff { node: name });
                    }
                }
                (Membership::Suspect, false) => {
                    node.membership = Membership::Online;
                    node.suspicion = None;
                    tell(Happened::Heard { node: name });
                }
                // The node was proven off while it was cut off. So it was reset, and it boots again now.
                (Membership::Fenced, false) => {
                    tell(Happened::Heard { node: name.clone() });
                    self.boot(&name);
                }
                (Membership::Online | Membership::Joining, false)
                | (Membership::Suspect | Membership::Fenced, true)
                | (Membership::Left, _) => {}
            }
        }
        self.state.without_quorum = !self.reach.quorum;
        match (had, self.reach.quorum) {
            (true, false) => tell(Happened::QuorumLost { left: self.reach.votes.0, of: self.reach.votes.1 }),
            (false, true) => tell(Happened::QuorumBack),
            (true, true) | (false, false) => {}
        }
    }

    /// A monitor fails at once. It does not have to wait for a step of the plan.
    fn fail_now(&mut self, fault: &Fault, told: &mut Vec<StoryEvent>) {
        let Fault::Fail(failed) = fault else { return };
        if failed.operation != OpName::Monitor {
            return;
        }
        let on_node = |key: &ClaimKey| key.instance.resource == failed.resource && key.node == failed.node;
        let keys: Vec<ClaimKey> = self.state.claims.keys().filter(|key| on_node(key)).cloned().collect();
        let heard = self.state.nodes.get(&failed.node).is_some_and(|node| node.membership == Membership::Online);
        if keys.is_empty() || !heard {
            let why = match heard {
                true => format!("{} does not run there", failed.resource),
                false => format!("{} is lost", failed.node),
            };
            return told.push(StoryEvent { round: 0, what: Happened::Idle(fault.clone(), why) });
        }
        for key in keys {
            report(&mut self.state, &key, ActionKind::Monitor);
        }
    }

    fn run(&mut self, armed: &mut [(FailedOperation, u32)], told: &mut Vec<StoryEvent>) {
        let spec = self.spec.clone();
        let mut dream = Dream::new(&spec, &self.state);
        let mut round = 0;
        for _ in 0..MOST_PLANS {
            let mut next = dream.decide();
            // An agent that restarts keeps its attribute, so look only when all is done.
            if is_idle(&next) && self.reports.update(&self.spec, &mut dream.state) {
                next = dream.decide();
            }
            round += 1;
            if is_idle(&next) {
                let ran_out = next
                    .awaited
                    .iter()
                    .find(|node| self.reach.quorum && proof(&self.spec, node, &self.broken.devices) == Proof::ByItself);
                let Some(node) = ran_out else {
                    self.state = dream.state;
                    return;
                };
                dream.pretend(&off(node));
                self.fenced.insert(node.clone());
                told.push(StoryEvent { round, what: Happened::RanOut { node: node.clone() } });
                continue;
            }
            let mut waves = next.waves.iter();
            let mut surprise = self.carry_out(&mut dream, waves.next().map_or(&[], Vec::as_slice), round, armed, told);
            for decision in &next.fence {
                dream.pretend(&off(&decision.node));
                self.fenced.insert(decision.node.clone());
                let FenceDecision { node, devices, executor, reason, .. } = decision.clone();
                told.push(StoryEvent { round, what: Happened::Fenced { node, devices, by: executor, reason } });
                surprise = true;
            }
            // The rest of a plan is carried out only while all goes as planned.
            while !surprise && let Some(wave) = waves.next() {
                round += 1;
                surprise = self.carry_out(&mut dream, wave, round, armed, told);
            }
        }
        told.push(StoryEvent { round: round + 1, what: Happened::NoEnd });
        self.state = dream.state;
    }

    /// Carries out steps that happen at the same time. Returns whether something happened that needs a new plan.
    fn carry_out(
        &mut self,
        dream: &mut Dream<'_>,
        steps: &[Step],
        round: u32,
        armed: &mut [(FailedOperation, u32)],
        told: &mut Vec<StoryEvent>,
    ) -> bool {
        let mut failed_one = false;
        for step in steps {
            let what = match armed.iter_mut().find(|(failed, times)| meets(failed, step) && *times < MOST_FAILURES) {
                Some((failed, times)) => {
                    *times += 1;
                    fail(dream, step);
                    failed_one = true;
                    Happened::Failed { operation: failed.operation, key: step.key.clone() }
                }
                None => {
                    dream.pretend(step);
                    Happened::Done { kind: step.kind.clone(), key: step.key.clone(), reason: step.reason.clone() }
                }
            };
            if step.kind != StepKind::Probe {
                told.push(StoryEvent { round, what });
            }
        }
        self.copies.greet(&self.spec, &mut dream.state) || failed_one
    }
}

fn is_idle(round: &Round) -> bool {
    round.waves.is_empty() && round.fence.is_empty() && !round.changed
}

fn off(node: &NodeId) -> Step {
    Step {
        kind: StepKind::Fence { node: node.clone() },
        key: ClaimKey { instance: InstanceId::plain(""), node: node.clone() },
        reason: Reason::NodeLost { node: node.clone() },
    }
}

fn meets(failed: &FailedOperation, step: &Step) -> bool {
    let same = match step.kind {
        StepKind::Start => failed.operation == OpName::Start,
        StepKind::Stop => failed.operation == OpName::Stop,
        StepKind::Promote => failed.operation == OpName::Promote,
        StepKind::Demote => failed.operation == OpName::Demote,
        StepKind::MigrateTo => failed.operation == OpName::MigrateTo,
        StepKind::MigrateFrom => failed.operation == OpName::MigrateFrom,
        StepKind::Probe | StepKind::Fence { .. } | StepKind::Reload | StepKind::Notify { .. } => false,
    };
    same && step.key.instance.resource == failed.resource && step.key.node == failed.node
}

/// Makes a step of the plan begin and fail.
fn fail(dream: &mut Dream<'_>, step: &Step) {
    let (phase, action) = match step.kind {
        StepKind::Start => {
            dream.pretend(step);
            (Phase::Starting, ActionKind::Start)
        }
        StepKind::Stop => (Phase::Stopping, ActionKind::Stop),
        StepKind::Promote => (Phase::Promoting, ActionKind::Promote),
        StepKind::Demote => (Phase::Demoting, ActionKind::Demote),
        StepKind::MigrateTo => {
            dream.pretend(step);
            (Phase::MigratingTo, ActionKind::MigrateTo)
        }
        StepKind::MigrateFrom => (Phase::MigratingFrom, ActionKind::MigrateFrom),
        StepKind::Probe | StepKind::Fence { .. } | StepKind::Reload | StepKind::Notify { .. } => return,
    };
    if let Some(claim) = dream.state.claims.get_mut(&step.key) {
        claim.phase = phase;
    }
    report(&mut dream.state, &step.key, action);
}

/// Reports a failed operation to the state, as a node does.
fn report(state: &mut State, key: &ClaimKey, action: ActionKind) {
    let Some(claim) = state.claims.get(key) else { return };
    let failed = match claim.role {
        Role::Promoted => Reading::FailedPromoted,
        Role::Started | Role::Unpromoted => Reading::Failed,
    };
    let index = LogIndex(state.index.0 + 1);
    let report = OpReport {
        key: key.clone(),
        epoch: claim.epoch,
        incarnation: claim.incarnation.clone(),
        action,
        status: ExecStatus::Exited(1),
        reading: (action == ActionKind::Monitor).then_some(failed),
        began: index,
        duration_ms: 0,
        text: "what if".into(),
    };
    let entry = Entry { at_ms: state.now_ms, commands: vec![Command::Report(report)] };
    // The report matches the current claim, so it cannot be refused.
    let _ = state.apply(index, &entry);
}
