//! What a node does if the cluster has proven its current boot off although it is alive. Such a boot must not run
//! anything, and it can never join again.
//!
//! The boot's claims have ended, so other nodes may run the same services. The node therefore stops everything at once,
//! in order. It takes the definitions of the instances from the last state before the fencing. It reports nothing,
//! because the log would refuse its reports.
//!
//! A daemon that *starts* on a fenced boot does not know what this boot was allowed to run, so it may not stop
//! anything. It probes each resource once and shows operators what it has found. They must reboot the machine.

use crate::OpId;
use crate::agent_call::AgentCall;
use crate::context::Context;
use crate::local_stops::{is_stop_or_demote, plan_stops};
use crate::ops::InstanceOperations;
use crate::output::Output;
use crate::problems::LocalProblem;
use hafen_model::{ActionKind, AgentOutcome, InstanceId, MonitorResult, ResourceId};
use hafen_state::{ClaimKey, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of probes that a fenced boot runs at the same time.
const MAX_CONCURRENT_PROBES: usize = 8;

#[derive(Debug, Clone, Default)]
pub(crate) struct FencedBoot {
    /// The last state in which this boot was not fenced. None: this daemon never saw one.
    state_before_fencing: Option<Arc<State>>,
    running_stops: BTreeMap<OpId, ClaimKey>,
    /// Claims whose stop has ended, successfully or not. Each is tried once.
    finished_stops: BTreeSet<ClaimKey>,
    has_logged_fencing: bool,
    /// The probes that are running. A daemon probes only if it started after the fencing, because it then does not know
    /// which services this boot ran.
    running_probes: BTreeMap<OpId, ResourceId>,
    probe_readings: BTreeMap<ResourceId, MonitorResult>,
    /// The resources found running on this fenced boot for which a warning was already logged.
    resources_warned_about: BTreeSet<ResourceId>,
}

impl FencedBoot {
    /// Saves the current state if `next_state` is the first one in which this boot is fenced. The saved state lists the
    /// services to stop.
    pub fn detect_fencing(&mut self, cx: &Context, next_state: &State) {
        // A daemon that starts on an already fenced boot never sees a state from before the fencing, so it saves none.
        let is_current_boot = cx.own_node_state().is_some_and(|node| node.incarnation.boot == cx.incarnation().boot);
        if is_current_boot && !cx.is_boot_fenced() && cx.is_boot_fenced_in(next_state) {
            self.state_before_fencing.get_or_insert_with(|| Arc::clone(&cx.state));
        }
    }

    /// Handles the result of a stop or a probe. Returns false if this module did not start the operation.
    pub fn on_op_finished(&mut self, op: OpId, outcome: &AgentOutcome, out: &mut Output) -> bool {
        if let Some(resource) = self.running_probes.remove(&op) {
            self.probe_readings.insert(resource, outcome.monitor_result());
            return true;
        }
        let Some(key) = self.running_stops.remove(&op) else { return false };
        if !outcome.succeeded(ActionKind::Stop) {
            out.log_instance(&key, format!("failed to stop after this node was confirmed off: {:?}", outcome.status));
        }
        self.finished_stops.insert(key);
        true
    }

    /// Stops all services that this boot ran. If this daemon does not know which those are, it only probes.
    pub fn stop_services(&mut self, cx: &Context, ops: &InstanceOperations, out: &mut Output) {
        if !self.has_logged_fencing {
            self.has_logged_fencing = true;
            out.log("the cluster considers this node fenced, so no service may run here; reboot it to rejoin");
        }
        let Some(state_before_fencing) = &self.state_before_fencing else {
            self.probe_all_resources(cx, out);
            return;
        };
        let Some(spec) = state_before_fencing.spec() else { return };
        let mut local_state = State::clone(state_before_fencing);
        local_state.claims.retain(|key, _| key.node == *cx.node() && !self.finished_stops.contains(key));
        let graph = plan_stops(spec, &mut local_state, cx.node());
        for step in graph.ready(cx.node()) {
            let key = &step.key;
            let is_busy = self.running_stops.values().any(|running| running == key) || !ops.is_instance_idle(key);
            if !is_stop_or_demote(&step.kind) || is_busy {
                continue;
            }
            let Some(claim) = local_state.claims.get(key) else { continue };
            let Some(definition) = local_state.definitions.get(&claim.definition) else { continue };
            let op = AgentCall::under_claim(key, claim, ActionKind::Stop, definition).run(cx, out);
            self.running_stops.insert(op, key.clone());
        }
    }

    /// Probes each resource once, and logs those that may run. Nothing is started or stopped.
    fn probe_all_resources(&mut self, cx: &Context, out: &mut Output) {
        let Some(spec) = cx.state.spec() else { return };
        for name in spec.resources.keys() {
            let is_probed =
                self.probe_readings.contains_key(name) || self.running_probes.values().any(|running| running == name);
            if is_probed || self.running_probes.len() >= MAX_CONCURRENT_PROBES {
                continue;
            }
            let Some((_, definition)) = cx.state.current_definition(name) else { continue };
            let op = AgentCall::probe(&cx.probe_key(name), definition).run(cx, out);
            self.running_probes.insert(op, name.clone());
        }
        for name in self.resources_that_may_run() {
            if self.resources_warned_about.insert(name.clone()) {
                let key = ClaimKey { instance: InstanceId::plain(name), node: cx.node().clone() };
                out.log_instance(
                    &key,
                    "is running on a fenced node and may also run elsewhere; stop it by hand or reboot this node",
                );
            }
        }
    }

    /// The resources that a probe found running here, or whose probe was inconclusive.
    fn resources_that_may_run(&self) -> Vec<ResourceId> {
        self.probe_readings
            .iter()
            .filter(|(_, reading)| may_be_running(**reading))
            .map(|(name, _)| name.clone())
            .collect()
    }

    pub fn problem(&self, cx: &Context) -> Option<LocalProblem> {
        if !cx.is_boot_fenced() {
            return None;
        }
        Some(LocalProblem::BootFenced {
            node: cx.node().clone(),
            possibly_running_resources: self.resources_that_may_run(),
        })
    }
}

fn may_be_running(reading: MonitorResult) -> bool {
    match reading {
        MonitorResult::Stopped | MonitorResult::NotInstalled => false,
        MonitorResult::Running
        | MonitorResult::RunningPromoted
        | MonitorResult::Failed
        | MonitorResult::FailedPromoted
        | MonitorResult::Unknown => true,
    }
}
