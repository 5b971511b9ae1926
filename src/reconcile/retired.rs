//! Nodes that are no longer a part of the cluster: their disk went back in time, or the cluster continued without them.
//!
//! Input: the fact that this node is retired. Output: stops of all services, in order, until probes see that nothing
//! runs. The part of the leader is in `leader::membership`.
//!
//! The claims in the state of a retired node may be old, and a machine that was restored with its memory may run
//! anything. So the node probes every resource that its state knows, with or without a claim. It proposes nothing, does
//! not lead and does not fence. It no longer pets its watchdog, so the machine is reset if it cannot stop everything in
//! time. The core exits as clean, which closes the watchdog, only if its state is complete.

use crate::agent_call::AgentCall;
use crate::context::Context;
use crate::local_stops::{leads_to_stop, plan_stops};
use crate::ops::ClaimOps;
use crate::output::Output;
use crate::{Effect, OpId};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, AgentOutcome, Epoch, ExecStatus, LogIndex, Role};
use hafen_plan::Graph;
use hafen_state::{Claim, ClaimKey, Phase, State};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How many operations run at a time.
const MAX_CONCURRENT_OPS: usize = 8;
/// The pause before a failed stop, or a probe that could not be run, is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Why a node is no longer a part of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetirementReason {
    /// Its disk went back in time, so its state is old.
    OldDisk,
    /// The cluster continued in a newer generation. The state of this node is complete up to then.
    LeftBehind,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Retirement {
    reason: Option<RetirementReason>,
    running_ops: BTreeMap<OpId, (ClaimKey, ActionKind)>,
    /// Instances that a probe has seen stopped.
    probed_stopped: BTreeSet<ClaimKey>,
    /// Instances that a probe has seen running, with or without a claim.
    probed_running: BTreeSet<ClaimKey>,
    /// When an operation on this instance may be tried again.
    retry_at: BTreeMap<ClaimKey, Duration>,
    /// Everything is stopped, and the daemon was informed.
    has_finished: bool,
}

impl Retirement {
    pub fn begin(&mut self, reason: RetirementReason) {
        self.reason.get_or_insert(reason);
    }

    /// Whether this node is no longer a part of the cluster.
    pub fn is_retired(&self) -> bool {
        match self.reason {
            Some(RetirementReason::LeftBehind) => !planted(Planted::OldGenerationGoesOn),
            Some(RetirementReason::OldDisk) => true,
            None => false,
        }
    }

    /// Handles the result of a stop or a probe. Returns false if the operation belongs to another part of the node.
    pub fn on_op_finished(&mut self, op: OpId, outcome: &AgentOutcome, now: Duration, out: &mut Output) -> bool {
        let Some((key, kind)) = self.running_ops.remove(&op) else { return false };
        if kind == ActionKind::Stop {
            if !outcome.succeeded(ActionKind::Stop) {
                out.log_instance(&key, format!("failed to stop: {:?}; it is tried again", outcome.status));
                self.retry_at.insert(key.clone(), now + RETRY_DELAY);
            }
            // Whatever the result of the stop is, the next probe decides whether the instance runs.
            self.probed_running.remove(&key);
        } else if outcome.monitor_result().proves_stopped() {
            self.probed_stopped.insert(key);
        } else if outcome.status == ExecStatus::NotRun {
            self.retry_at.insert(key, now + RETRY_DELAY);
        } else {
            self.probed_running.insert(key);
        }
        true
    }

    /// Probes every resource, stops what runs, and exits when nothing is left.
    pub fn stop_services(&mut self, cx: &Context, ops: &mut ClaimOps, out: &mut Output) {
        // The log accepts no reports from this node, so drop them.
        ops.forget_all_claims(out);
        self.retry_at.retain(|_, at| *at > cx.now);
        let unprobed = self.instances_to_probe(cx);
        for key in &unprobed {
            self.start_op(cx, key, ActionKind::Probe, ops, out);
        }
        let graph = self.plan_stops(cx);
        let ready: BTreeSet<&ClaimKey> =
            graph.ready(cx.node()).filter(|step| leads_to_stop(&step.kind)).map(|step| &step.key).collect();
        for key in ready {
            if self.probed_running.contains(key) {
                self.start_op(cx, key, ActionKind::Stop, ops, out);
            }
        }
        let has_stops_left = graph.steps().any(|step| step.key.node == *cx.node() && leads_to_stop(&step.kind));
        let is_idle = self.running_ops.is_empty() && ops.is_idle();
        if is_idle && unprobed.is_empty() && !has_stops_left && !self.has_finished {
            self.has_finished = true;
            out.log("what the cluster ran here is stopped");
            // An old state does not know all resources, so something may still run.
            out.emit(Effect::Exit { clean: self.reason == Some(RetirementReason::LeftBehind) });
        }
    }

    /// What must still be probed: every claim of this node, and every resource without one.
    fn instances_to_probe(&self, cx: &Context) -> Vec<ClaimKey> {
        let mut keys: Vec<ClaimKey> = cx.local_claims().map(|(key, _)| key.clone()).collect();
        for resource in cx.state.current_definitions.keys() {
            if !cx.is_claimed_here(resource) {
                keys.push(cx.probe_key(resource));
            }
        }
        keys.retain(|key| !self.probed_stopped.contains(key) && !self.probed_running.contains(key));
        keys
    }

    /// The stops of all instances that no probe has seen stopped.
    fn plan_stops(&self, cx: &Context) -> Graph {
        let Some(spec) = cx.state.spec() else { return Graph::default() };
        let mut view = State::clone(&cx.state);
        view.condemned.clear();
        view.claims.retain(|key, _| key.node == *cx.node() && !self.probed_stopped.contains(key));
        for key in &self.probed_running {
            if let Some(claim) = synthetic_claim(cx, key) {
                view.claims.entry(key.clone()).or_insert(claim);
            }
        }
        for claim in view.claims.values_mut() {
            claim.found_by_probe = false;
        }
        plan_stops(spec, &mut view, cx.node())
    }

    /// Starts a probe or a stop, unless the instance is busy or must wait.
    fn start_op(&mut self, cx: &Context, key: &ClaimKey, kind: ActionKind, ops: &ClaimOps, out: &mut Output) {
        let is_busy = self.running_ops.values().any(|(running, _)| running == key) || !ops.is_free(key);
        if is_busy || self.running_ops.len() >= MAX_CONCURRENT_OPS || self.retry_at.contains_key(key) {
            return;
        }
        let Some(claim) = cx.state.claims.get(key).cloned().or_else(|| synthetic_claim(cx, key)) else { return };
        let Some(definition) = cx.state.definitions.get(&claim.definition) else { return };
        let mut call = AgentCall::under_claim(key, &claim, kind, definition);
        if kind == ActionKind::Probe {
            call.epoch = None;
        }
        self.running_ops.insert(call.run(cx, out), (key.clone(), kind));
    }
}

/// A stand-in for the claim of an instance that has none, so that the plan stops it in order.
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
