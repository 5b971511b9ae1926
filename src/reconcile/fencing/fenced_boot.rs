//! A boot that was proven off but is alive. It must not run anything, and it can never join again.
//!
//! Its claims have ended, so other nodes may run the same services. So it stops everything at once, in order, and with
//! the definitions with which the instances were started. It takes these from the last state in which this boot still
//! counted. It reports nothing, because the log would refuse its reports.
//!
//! A daemon that *starts* on a fenced boot does not know what this boot was allowed to run, so it may not stop
//! anything. It probes each resource once and shows operators what it has found. They must reboot the machine.

use crate::OpId;
use crate::agent_call::AgentCall;
use crate::context::Context;
use crate::local_stops::{leads_to_stop, plan_stops};
use crate::ops::ClaimOps;
use crate::output::Output;
use crate::problems::Problem;
use hafen_model::{ActionKind, AgentOutcome, InstanceId, MonitorResult, ResourceId};
use hafen_state::{ClaimKey, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How many probes run at a time.
const MAX_CONCURRENT_PROBES: usize = 8;

#[derive(Debug, Clone, Default)]
pub(crate) struct FencedBoot {
    /// The last state in which this boot was not fenced. None: this daemon never saw one.
    last_valid_state: Option<Arc<State>>,
    running_stops: BTreeMap<OpId, ClaimKey>,
    /// Claims whose stop has ended, successfully or not. Each is tried once.
    finished_stops: BTreeSet<ClaimKey>,
    has_logged_fencing: bool,
    /// The probes of a daemon that does not know what this boot ran.
    running_probes: BTreeMap<OpId, ResourceId>,
    probe_readings: BTreeMap<ResourceId, MonitorResult>,
    /// The leftovers that the daemon's log already names.
    logged_leftovers: BTreeSet<ResourceId>,
}

impl FencedBoot {
    /// Keeps the current state if this boot counts in it, and is proven off in the next one.
    pub fn detect_fencing(&mut self, cx: &Context, next_state: &State) {
        // A daemon that has just started never saw a state in which this boot counted.
        let is_current_boot = cx.own_node().is_some_and(|node| node.incarnation.boot == cx.incarnation().boot);
        if is_current_boot && !cx.is_boot_fenced() && cx.is_boot_fenced_in(next_state) {
            self.last_valid_state.get_or_insert_with(|| Arc::clone(&cx.state));
        }
    }

    /// Handles the result of a stop or a probe. Returns false if the operation belongs to another part of the node.
    pub fn on_op_finished(&mut self, op: OpId, outcome: &AgentOutcome, out: &mut Output) -> bool {
        if let Some(resource) = self.running_probes.remove(&op) {
            self.probe_readings.insert(resource, outcome.monitor_result());
            return true;
        }
        let Some(key) = self.running_stops.remove(&op) else { return false };
        if !outcome.succeeded(ActionKind::Stop) {
            out.log_instance(&key, format!("failed to stop on a boot that was proven off: {:?}", outcome.status));
        }
        self.finished_stops.insert(key);
        true
    }

    /// Stops everything that this boot ran. If this daemon does not know what that is, it only probes.
    pub fn stop_services(&mut self, cx: &Context, ops: &ClaimOps, out: &mut Output) {
        if !self.has_logged_fencing {
            self.has_logged_fencing = true;
            out.log("this boot was proven off: nothing may run here; reboot this machine to let it in again");
        }
        let Some(last_valid_state) = &self.last_valid_state else {
            self.probe_all_resources(cx, out);
            return;
        };
        let Some(spec) = last_valid_state.spec() else { return };
        let mut view = State::clone(last_valid_state);
        view.claims.retain(|key, _| key.node == *cx.node() && !self.finished_stops.contains(key));
        let graph = plan_stops(spec, &mut view, cx.node());
        for step in graph.ready(cx.node()) {
            let key = &step.key;
            let is_busy = self.running_stops.values().any(|running| running == key) || !ops.is_free(key);
            if !leads_to_stop(&step.kind) || is_busy {
                continue;
            }
            let Some(claim) = view.claims.get(key) else { continue };
            let Some(definition) = view.definitions.get(&claim.definition) else { continue };
            let op = AgentCall::under_claim(key, claim, ActionKind::Stop, definition).run(cx, out);
            self.running_stops.insert(op, key.clone());
        }
    }

    /// Probes each resource once, and logs those that may run. That changes nothing on this machine.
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
        for name in self.leftovers() {
            if self.logged_leftovers.insert(name.clone()) {
                let key = ClaimKey { instance: InstanceId::plain(name), node: cx.node().clone() };
                out.log_instance(
                    &key,
                    "runs on a boot that was proven off, and may run elsewhere too: stop it by hand or reboot",
                );
            }
        }
    }

    /// Resources that run here, or may run here because their probe was not clear.
    fn leftovers(&self) -> Vec<ResourceId> {
        self.probe_readings
            .iter()
            .filter(|(_, reading)| may_be_running(**reading))
            .map(|(name, _)| name.clone())
            .collect()
    }

    pub fn problem(&self, cx: &Context) -> Option<Problem> {
        if !cx.is_boot_fenced() {
            return None;
        }
        Some(Problem::BootFenced { node: cx.node().clone(), leftovers: self.leftovers() })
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
