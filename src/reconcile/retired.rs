//! What a retired node does. A node is retired, and no longer a part of the cluster, if its disk was restored to an
//! older state, or if `hafen recover` continued the cluster without it.
//!
//! A retired node stops all its services, in order, until probes see that nothing runs. The leader's side is in
//! `leader::membership`.
//!
//! The claims in the state of a retired node may be old, and a machine that was restored with its memory may run
//! anything. So the node probes every resource that its state knows, with or without a claim. It proposes nothing, does
//! not lead and does not fence. It no longer pets its watchdog, so the machine is reset if it cannot stop everything in
//! time. A clean exit closes the watchdog, so the node exits as clean only if its state lists all resources.

use crate::agent_call::AgentCall;
use crate::context::Context;
use crate::local_stops::{is_stop_or_demote, plan_stops};
use crate::ops::InstanceOperations;
use crate::output::Output;
use crate::{Effect, OpId};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, AgentOutcome, Epoch, ExecStatus, LogIndex, Role};
use hafen_plan::Graph;
use hafen_state::{Claim, ClaimKey, Phase, State};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The maximum number of probes and stops that a retired node runs at the same time.
const MAX_CONCURRENT_OPS: usize = 8;
/// The pause before a failed stop, or a probe that could not be run, is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Why a node is no longer a part of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetirementReason {
    /// The node's disk was restored from a backup or snapshot, so its state is outdated.
    DiskRestored,
    /// `hafen recover` continued the cluster without this node, or both nodes of a pair have continued alone. The
    /// node's state is complete up to then.
    LeftBehind,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Retirement {
    reason: Option<RetirementReason>,
    running_ops: BTreeMap<OpId, (ClaimKey, ActionKind)>,
    /// Instances that a probe has seen stopped.
    instances_found_stopped: BTreeSet<ClaimKey>,
    /// Instances that a probe has seen running, with or without a claim.
    instances_found_running: BTreeSet<ClaimKey>,
    /// For each instance whose stop or probe failed: the earliest time of the next try.
    retry_at: BTreeMap<ClaimKey, Duration>,
    /// Whether all services are stopped and [`Effect::Exit`] was emitted.
    has_finished: bool,
}

impl Retirement {
    pub fn begin(&mut self, reason: RetirementReason) {
        self.reason.get_or_insert(reason);
    }

    /// Whether this node is no longer a part of the cluster.
    pub fn is_retired(&self) -> bool {
        match self.reason {
            Some(RetirementReason::LeftBehind) => !planted(Planted::ExcludedNodeRunsAfterRecover),
            Some(RetirementReason::DiskRestored) => true,
            None => false,
        }
    }

    /// Handles the result of a stop or a probe. Returns false if this module did not start the operation.
    pub fn on_op_finished(&mut self, op: OpId, outcome: &AgentOutcome, now: Duration, out: &mut Output) -> bool {
        let Some((key, kind)) = self.running_ops.remove(&op) else { return false };
        if kind == ActionKind::Stop {
            if !outcome.succeeded(ActionKind::Stop) {
                out.log_instance(&key, format!("failed to stop: {:?}; retrying", outcome.status));
                self.retry_at.insert(key.clone(), now + RETRY_DELAY);
            }
            // Whatever the result of the stop is, the next probe decides whether the instance runs.
            self.instances_found_running.remove(&key);
        } else if outcome.monitor_result().proves_stopped() {
            self.instances_found_stopped.insert(key);
        } else if outcome.status == ExecStatus::NotRun {
            self.retry_at.insert(key, now + RETRY_DELAY);
        } else {
            self.instances_found_running.insert(key);
        }
        true
    }

    /// Probes every resource, stops what runs, and exits when nothing is left.
    pub fn stop_services(&mut self, cx: &Context, ops: &mut InstanceOperations, out: &mut Output) {
        // The log accepts no reports from this node, so drop them.
        ops.forget_all_claims(out);
        self.retry_at.retain(|_, at| *at > cx.now);
        let unprobed_instances = self.instances_to_probe(cx);
        for key in &unprobed_instances {
            self.start_op(cx, key, ActionKind::Probe, ops, out);
        }
        let graph = self.plan_stops(cx);
        let ready_stops: BTreeSet<&ClaimKey> =
            graph.ready(cx.node()).filter(|step| is_stop_or_demote(&step.kind)).map(|step| &step.key).collect();
        for key in ready_stops {
            if self.instances_found_running.contains(key) {
                self.start_op(cx, key, ActionKind::Stop, ops, out);
            }
        }
        let has_stops_left = graph.steps().any(|step| step.key.node == *cx.node() && is_stop_or_demote(&step.kind));
        let is_idle = self.running_ops.is_empty() && ops.is_idle();
        if is_idle && unprobed_instances.is_empty() && !has_stops_left && !self.has_finished {
            self.has_finished = true;
            out.log("all cluster services on this node are stopped");
            // The state from a restored disk may lack some resources, so one of them may still run.
            out.emit(Effect::Exit { clean: self.reason == Some(RetirementReason::LeftBehind) });
        }
    }

    /// The instances that still need a probe, among this node's claims and the resources that have no claim here.
    fn instances_to_probe(&self, cx: &Context) -> Vec<ClaimKey> {
        let mut claim_keys: Vec<ClaimKey> = cx.local_claims().map(|(key, _)| key.clone()).collect();
        for resource in cx.state.current_definitions.keys() {
            if !cx.is_claimed_here(resource) {
                claim_keys.push(cx.probe_key(resource));
            }
        }
        claim_keys
            .retain(|key| !self.instances_found_stopped.contains(key) && !self.instances_found_running.contains(key));
        claim_keys
    }

    /// Plans the stops of all local instances, except those that a probe has found stopped.
    fn plan_stops(&self, cx: &Context) -> Graph {
        let Some(spec) = cx.state.spec() else { return Graph::default() };
        let mut local_state = State::clone(&cx.state);
        local_state.disk_rollbacks.clear();
        local_state.claims.retain(|key, _| key.node == *cx.node() && !self.instances_found_stopped.contains(key));
        for key in &self.instances_found_running {
            if let Some(claim) = synthetic_claim(cx, key) {
                local_state.claims.entry(key.clone()).or_insert(claim);
            }
        }
        for claim in local_state.claims.values_mut() {
            claim.found_by_probe = false;
        }
        plan_stops(spec, &mut local_state, cx.node())
    }

    /// Starts a probe or a stop, unless the instance is busy, its retry is not due yet, or too many operations run.
    fn start_op(&mut self, cx: &Context, key: &ClaimKey, kind: ActionKind, ops: &InstanceOperations, out: &mut Output) {
        let is_busy = self.running_ops.values().any(|(running, _)| running == key) || !ops.is_instance_idle(key);
        if is_busy || self.running_ops.len() >= MAX_CONCURRENT_OPS || self.retry_at.contains_key(key) {
            return;
        }
        let Some(claim) = cx.state.claims.get(key).cloned().or_else(|| synthetic_claim(cx, key)) else { return };
        let Some(definition) = cx.state.definitions.get(&claim.definition) else { return };
        let mut agent_call = AgentCall::under_claim(key, &claim, kind, definition);
        if kind == ActionKind::Probe {
            agent_call.epoch = None;
        }
        self.running_ops.insert(agent_call.run(cx, out), (key.clone(), kind));
    }
}

/// Makes up a claim for a running instance that has none. The planner orders stops only for instances with a claim.
fn synthetic_claim(cx: &Context, key: &ClaimKey) -> Option<Claim> {
    let (definition, _) = cx.state.current_definition(&key.instance.resource)?;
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
