//! A boot that was proven off but is alive. It must not run anything, and it can never join again.
//!
//! Its claims have ended, so other nodes may run the same services. So it stops everything at once, in order, and with
//! the definitions with which the instances were started. It takes these from the last state in which this boot still
//! counted. It reports nothing, because the log would refuse its reports.
//!
//! A daemon that *starts* on a burnt boot does not know what this boot was allowed to run, so it may not stop anything.
//! It probes each resource once and shows operators what it has found. They must reboot the machine.

use crate::{Effect, Node, OpId};
use hafen_model::planted::{Planted, planted};
use hafen_model::{ActionKind, AgentOutcome, InstanceId, MonitorResult, ResourceId, Role};
use hafen_plan::{self as plan, StepKind};
use hafen_state::{ClaimKey, Membership, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How many probes run at a time.
const MAX_CONCURRENT_PROBES: usize = 8;

#[derive(Debug, Clone, Default)]
pub(crate) struct FencedBootState {
    /// The last state in which this boot was not burnt.
    last_valid_state: Option<Arc<State>>,
    running_stops: BTreeMap<OpId, ClaimKey>,
    /// Claims whose stop has ended, successfully or not. Each is tried once.
    finished_stops: BTreeSet<ClaimKey>,
    has_logged_fencing: bool,
    /// For a daemon that does not know what this boot ran: the probes that are running. `looked` has their readings.
    running_probes: BTreeMap<OpId, ResourceId>,
    probe_readings: BTreeMap<ResourceId, MonitorResult>,
    logged_resources: BTreeSet<ResourceId>,
}

impl FencedBootState {
    /// Keeps the state in which this boot still counted. Only the first call has an effect.
    pub fn save_last_valid_state(&mut self, previous_state: &Arc<State>) {
        self.last_valid_state.get_or_insert_with(|| Arc::clone(previous_state));
    }

    /// Takes the result of a stop or a probe. False if the operation belongs to another module.
    pub fn on_op_finished(&mut self, op: OpId, outcome: &AgentOutcome, effects: &mut Vec<Effect>) -> bool {
        if let Some(resource) = self.running_probes.remove(&op) {
            self.probe_readings.insert(resource, outcome.monitor_result());
            return true;
        }
        let Some(key) = self.running_stops.remove(&op) else { return false };
        if !outcome.succeeded(ActionKind::Stop) {
            let text = format!("failed to stop on a boot that was proven off: {:?}", outcome.status);
            effects.push(Effect::Log { key: Some(key.clone()), text });
        }
        self.finished_stops.insert(key);
        true
    }
}

impl Node {
    /// Whether the cluster has proven this boot off.
    pub fn is_burnt(&self) -> bool {
        is_boot_fenced_in(&self.state, self)
    }

    pub(crate) fn detect_own_fencing(&mut self, next_state: &State) {
        // A daemon that has just started never saw a state in which this boot counted.
        let own_node = self.state.nodes.get(&self.config.node);
        let was_current_boot =
            own_node.is_some_and(|node_state| node_state.incarnation.boot == self.config.incarnation.boot);
        if is_boot_fenced_in(next_state, self) && !self.is_burnt() && was_current_boot {
            self.fenced_boot.save_last_valid_state(&self.state);
        }
    }

    pub(crate) fn stop_everything(&mut self) {
        if !std::mem::replace(&mut self.fenced_boot.has_logged_fencing, true) {
            let text = "this boot was proven off: nothing may run here; reboot this machine to let it in again".into();
            self.effects.push(Effect::Log { key: None, text });
        }
        let Some(last_valid_state) = self.fenced_boot.last_valid_state.clone() else {
            return self.probe_all_resources();
        };
        let Some(spec) = last_valid_state.spec().cloned() else { return };
        let me = self.config.node.clone();
        let mut local_view = State::clone(&last_valid_state);
        // Overrides and fencing attempts must not keep this node from stopping its services.
        local_view.overrides.clear();
        local_view.attempts.clear();
        if let Some(node) = local_view.nodes.get_mut(&me) {
            node.membership = Membership::Online;
            node.suspicion = None;
        }
        local_view.claims.retain(|key, _| key.node == me && !self.fenced_boot.finished_stops.contains(key));
        for claim in local_view.claims.values_mut() {
            claim.failure = None;
        }
        local_view.assignment.retain(|instance, _| !local_view.claims.keys().any(|key| &key.instance == instance));
        let graph = plan::order_without_notices(&spec, &local_view);
        let ready: Vec<_> = graph
            .ready(&me)
            .filter(|step| matches!(step.kind, StepKind::Stop | StepKind::Demote))
            .map(|step| step.key.clone())
            .collect();
        for key in ready {
            let is_busy =
                self.fenced_boot.running_stops.values().any(|running| *running == key) || !self.ops.is_free(&key);
            let Some(claim) = local_view.claims.get(&key).filter(|_| !is_busy) else { continue };
            let Some(definition) = local_view.definitions.get(&claim.definition).cloned() else { continue };
            let op = self.run_agent(&key, Some(claim.epoch), ActionKind::Stop, &definition, claim.role);
            self.fenced_boot.running_stops.insert(op, key);
        }
    }
}

impl Node {
    /// Probes each resource once. That changes nothing on this machine.
    fn probe_all_resources(&mut self) {
        let Some(spec) = self.state.spec().cloned() else { return };
        for name in spec.resources.keys() {
            let is_probed = self.fenced_boot.probe_readings.contains_key(name)
                || self.fenced_boot.running_probes.values().any(|other| other == name);
            if is_probed || self.fenced_boot.running_probes.len() >= MAX_CONCURRENT_PROBES {
                continue;
            }
            let Some((_, definition)) = self.state.current_definition(name) else { continue };
            let (definition, number) = (definition.clone(), spec.clone_of(name).map(|_| 0));
            let instance = InstanceId { resource: name.clone(), number };
            let key = ClaimKey { instance, node: self.config.node.clone() };
            let op = self.run_agent(&key, None, ActionKind::Probe, &definition, Role::Started);
            self.fenced_boot.running_probes.insert(op, name.clone());
        }
        let leftovers: Vec<ResourceId> = self.leftover_resources().into_iter().cloned().collect();
        for name in leftovers
            .into_iter()
            .filter(|name| self.fenced_boot.logged_resources.insert(name.clone()))
            .collect::<Vec<_>>()
        {
            let key = ClaimKey { instance: InstanceId::plain(name.as_str()), node: self.config.node.clone() };
            let text =
                "runs on a boot that was proven off, and may run elsewhere too: stop it by hand or reboot".into();
            self.effects.push(Effect::Log { key: Some(key), text });
        }
    }

    /// Resources that run here, or may run here because their probe was not clear.
    fn leftover_resources(&self) -> Vec<&ResourceId> {
        let may_be_running = |reading: &MonitorResult| match reading {
            MonitorResult::Stopped | MonitorResult::NotInstalled => false,
            MonitorResult::Running
            | MonitorResult::RunningPromoted
            | MonitorResult::Failed
            | MonitorResult::FailedPromoted
            | MonitorResult::Unknown => true,
        };
        self.fenced_boot
            .probe_readings
            .iter()
            .filter(|(_, reading)| may_be_running(reading))
            .map(|(name, _)| name)
            .collect()
    }

    /// The message for the status of this node.
    pub(crate) fn fenced_boot_problems(&self) -> Vec<String> {
        if !self.is_burnt() {
            return Vec::new();
        }
        let me = &self.config.node;
        let mut text = format!("this boot of {me} was proven off: it runs nothing for the cluster; reboot {me}");
        let leftovers: Vec<&str> = self.leftover_resources().into_iter().map(ResourceId::as_str).collect();
        if !leftovers.is_empty() {
            text += &format!(" (found running here, perhaps elsewhere too, and not touched: {})", leftovers.join(", "));
        }
        vec![text]
    }
}

fn is_boot_fenced_in(state: &State, node: &Node) -> bool {
    if planted(Planted::OldBootAccepted) {
        return false;
    }
    let Some(node_state) = state.nodes.get(&node.config.node) else { return false };
    node_state.has_boot_ended(&node.config.incarnation.boot)
}
