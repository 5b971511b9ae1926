//! Stops all services of a node that cannot use the log: a fenced boot, or a retired node.
//!
//! The claims of such a node may be old or gone, so it probes every resource that its state knows. It stops what runs,
//! in order, and repeats each stop until a probe sees that the instance is down. It reports nothing, because the log
//! would refuse its reports.

use crate::OpId;
use crate::agent_call::AgentCall;
use crate::context::Context;
use crate::ops::InstanceOperations;
use crate::output::Output;
use hafen_model::{ActionKind, AgentOutcome, Epoch, ExecStatus, InstanceId, LogIndex, NodeId, ResourceId, Role};
use hafen_plan::{self as plan, Graph, StepKind};
use hafen_state::{Claim, ClaimKey, Membership, Phase, State};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of probes and stops that run at the same time.
const MAX_CONCURRENT_OPS: usize = 8;
/// The pause before a stop that had no effect, or a probe that could not be run, is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// What is known about a local instance. One without an entry still needs its first probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopProgress {
    /// It may run, and waits for the stops that are ordered before its own.
    Running,
    /// Its first stop has ended. Whatever the result was, a probe decides whether it is down.
    Verifying,
    /// It has survived a stop. It may run elsewhere too, and so may what it depends on, which therefore no longer waits.
    StillRunning,
    /// A repeated stop has ended.
    VerifyingAgain,
    Stopped,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct LocalStops {
    progress: BTreeMap<ClaimKey, StopProgress>,
    running_ops: BTreeMap<OpId, (ClaimKey, ActionKind)>,
    /// The earliest time of an instance's next operation.
    retry_at: BTreeMap<ClaimKey, Duration>,
}

impl LocalStops {
    /// Lets an instance be stopped without a probe first.
    pub fn assume_running(&mut self, key: &ClaimKey) {
        self.progress.entry(key.clone()).or_insert(StopProgress::Running);
    }

    /// Handles the result of a stop or a probe. Returns false if this module did not start the operation.
    pub fn on_op_finished(&mut self, op: OpId, outcome: &AgentOutcome, now: Duration, out: &mut Output) -> bool {
        let Some((key, kind)) = self.running_ops.remove(&op) else { return false };
        let previous = self.progress.get(&key).copied();
        let next = if kind == ActionKind::Stop {
            if !outcome.succeeded(ActionKind::Stop) {
                out.log_instance(&key, format!("failed to stop: {:?}", outcome.status));
            }
            if previous == Some(StopProgress::Running) { StopProgress::Verifying } else { StopProgress::VerifyingAgain }
        } else if outcome.monitor_result().proves_stopped() {
            StopProgress::Stopped
        } else if previous.is_some() {
            out.log_instance(&key, "may still be running; retrying the stop");
            self.retry_at.insert(key.clone(), now + RETRY_DELAY);
            StopProgress::StillRunning
        } else if outcome.status == ExecStatus::NotRun {
            self.retry_at.insert(key, now + RETRY_DELAY);
            return true;
        } else {
            StopProgress::Running
        };
        self.progress.insert(key, next);
        true
    }

    /// Begins the stops and probes that are due. `state` has the definitions and their order. Returns whether nothing
    /// is left to do.
    pub fn run(&mut self, cx: &Context, state: &State, ops: &mut InstanceOperations, out: &mut Output) -> bool {
        ops.forget_all_claims(out);
        // A daemon that is asked to end repeats nothing, so that it gets to its end.
        if !cx.is_leaving() {
            self.retry_at.retain(|_, at| *at > cx.now);
        }
        let mut due_ops = Vec::new();
        let graph = self.plan_stops(cx, state);
        for step in graph.ready(cx.node()) {
            if is_stop_or_demote(&step.kind) && self.progress.get(&step.key) == Some(&StopProgress::Running) {
                due_ops.push((step.key.clone(), ActionKind::Stop));
            }
        }
        for (key, progress) in &self.progress {
            match progress {
                StopProgress::Verifying | StopProgress::VerifyingAgain => {
                    due_ops.push((key.clone(), ActionKind::Probe))
                }
                StopProgress::StillRunning => due_ops.push((key.clone(), ActionKind::Stop)),
                StopProgress::Running | StopProgress::Stopped => {}
            }
        }
        for key in self.unprobed_instances(cx, state) {
            due_ops.push((key, ActionKind::Probe));
        }
        for (key, kind) in &due_ops {
            if self.may_start_op(key, ops) {
                self.start_op(cx, state, key, *kind, out);
            }
        }
        let has_stops_left = graph.steps().any(|step| step.key.node == *cx.node() && is_stop_or_demote(&step.kind));
        due_ops.is_empty() && !has_stops_left && self.is_idle() && ops.is_idle()
    }

    pub fn is_idle(&self) -> bool {
        self.running_ops.is_empty()
    }

    pub fn next_due(&self, now: Duration) -> Option<Duration> {
        self.retry_at.values().copied().filter(|at| *at > now).min()
    }

    /// The resources that have been found running here, and have not been seen stopped since.
    pub fn resources_that_may_run(&self) -> BTreeSet<ResourceId> {
        let running = self.progress.iter().filter(|(_, progress)| **progress != StopProgress::Stopped);
        running.map(|(key, _)| key.instance.resource.clone()).collect()
    }

    /// The instances that need their first probe, among this node's claims and the resources that have no claim here.
    fn unprobed_instances(&self, cx: &Context, state: &State) -> Vec<ClaimKey> {
        let mut keys: Vec<ClaimKey> = state.claims_on(cx.node()).map(|(key, _)| key.clone()).collect();
        for resource in state.current_definitions.keys() {
            if !state.claims_of(resource).any(|(key, _)| key.node == *cx.node()) {
                keys.push(probe_key(state, resource, cx.node()));
            }
        }
        keys.retain(|key| !self.progress.contains_key(key));
        keys
    }

    /// Orders the first stops of the local instances that may run.
    fn plan_stops(&self, cx: &Context, state: &State) -> Graph {
        let Some(spec) = state.spec() else { return Graph::default() };
        let mut claims = BTreeMap::new();
        for key in state.claims_on(cx.node()).map(|(key, _)| key).chain(self.progress.keys()) {
            if matches!(self.progress.get(key), None | Some(StopProgress::Running | StopProgress::Verifying))
                && let Some(claim) = claim_for_stop(cx, state, key)
            {
                claims.insert(key.clone(), claim);
            }
        }
        if claims.is_empty() {
            return Graph::default();
        }
        // Overrides and their end, fencing attempts and failures must not keep this node from stopping its services.
        let mut local_state = state.clone();
        local_state.overrides.clear();
        local_state.awaited_monitors.clear();
        local_state.attempts.clear();
        local_state.disk_rollbacks.clear();
        if let Some(node) = local_state.nodes.get_mut(cx.node()) {
            node.membership = Membership::Online;
            node.suspicion = None;
        }
        local_state.claims.clear();
        for (key, mut claim) in claims {
            local_state.assignment.remove(&key.instance);
            stop_waiting_for_log(&mut claim);
            local_state.claims.insert(key, Claim { failure: None, ..claim });
        }
        plan::order_without_notifications(spec, &local_state)
    }

    fn may_start_op(&self, key: &ClaimKey, ops: &InstanceOperations) -> bool {
        let is_busy = self.running_ops.values().any(|(running, _)| running == key) || !ops.is_instance_idle(key);
        !is_busy && self.running_ops.len() < MAX_CONCURRENT_OPS && !self.retry_at.contains_key(key)
    }

    fn start_op(&mut self, cx: &Context, state: &State, key: &ClaimKey, kind: ActionKind, out: &mut Output) {
        let Some(claim) = claim_for_stop(cx, state, key) else { return };
        let Some(definition) = state.definitions.get(&claim.definition) else { return };
        let mut agent_call = AgentCall::under_claim(key, &claim, kind, definition);
        if kind == ActionKind::Probe {
            agent_call.epoch = None;
        }
        self.running_ops.insert(agent_call.run(cx, out), (key.clone(), kind));
    }
}

/// The key under which a node probes a resource for which it has no claim.
fn probe_key(state: &State, resource: &ResourceId, node: &NodeId) -> ClaimKey {
    let is_cloned = state.spec().is_some_and(|spec| spec.clone_of(resource).is_some());
    let replica_number = if is_cloned { Some(0) } else { None };
    ClaimKey { instance: InstanceId { resource: resource.clone(), number: replica_number }, node: node.clone() }
}

/// The claim of an instance, or a made-up one if it has none. The planner orders stops only for instances with a claim.
fn claim_for_stop(cx: &Context, state: &State, key: &ClaimKey) -> Option<Claim> {
    if let Some(claim) = state.claims.get(key) {
        return Some(claim.clone());
    }
    let (definition, _) = state.current_definition(&key.instance.resource)?;
    Some(Claim {
        incarnation: cx.incarnation().clone(),
        epoch: Epoch(0),
        definition,
        phase: Phase::Running,
        role: Role::Started,
        granted_at: LogIndex(0),
        changed_at: LogIndex(0),
        since_ms: 0,
        after: Vec::new(),
        found_by_probe: false,
        failure: None,
    })
}

/// The planner waits for further log entries before it stops an instance that a probe found, or one that is migrating.
/// None will come to a node that cannot use the log, so this makes the instance look like a normally running one.
pub(crate) fn stop_waiting_for_log(claim: &mut Claim) {
    claim.found_by_probe = false;
    if claim.phase == Phase::MigratingTo {
        claim.phase = Phase::Running;
    }
}

/// Whether a node that cannot use the log carries out this planned step as a stop. This includes demotions: their
/// result could not be committed, so the plan would ask for them forever. If an agent refuses to stop a promoted
/// instance, the agent runner demotes it first.
pub(crate) fn is_stop_or_demote(kind: &StepKind) -> bool {
    matches!(kind, StepKind::Stop | StepKind::Demote)
}
