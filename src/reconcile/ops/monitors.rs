//! The recurring monitors of running instances.
//!
//! An instance may have a second monitor that looks deeper and runs less often. Only one of the two runs at a time. The
//! deep one sees all that the usual one sees, so it counts as a run of both.

use super::operation_settings;
use crate::{Effect, Node};
use hafen_model::{
    ActionKind, DeepMonitor, Epoch, InstanceDefinition, MonitorDepths, MonitorResult, OpName, OperationSettings, Role,
};
use hafen_state::{Claim, ClaimKey, Phase, State};
use std::sync::Arc;
use std::time::Duration;

/// The due time of a monitor that is switched off, or whose instance has failed.
pub(super) const PAUSED: Duration = Duration::MAX;

#[derive(Debug, Clone)]
pub(super) struct MonitorSchedule {
    pub epoch: Epoch,
    pub due_at: Duration,
    /// When the deep monitor is due. None: there is none, or the instance has failed.
    pub deep_due_at: Option<Duration>,
    /// Whether the deep monitor runs now, or was the last to run.
    pub is_deep: bool,
    pub last_finished_at: Duration,
}

impl MonitorSchedule {
    /// When the first of the two is due.
    pub fn next_due(&self) -> Duration {
        self.deep_due_at.map_or(self.due_at, |due| due.min(self.due_at))
    }
}

/// How often an action is repeated, how long it may take, and how deeply a monitor looks.
pub(super) struct ActionSettings {
    pub interval: Duration,
    pub timeout: Duration,
    pub depth: Option<u32>,
}

impl Node {
    /// Runs the recurring monitors of all running instances, and has their processes watched.
    pub(crate) fn run_monitors(&mut self) {
        let now = self.now;
        let state = Arc::clone(&self.state);
        let incarnation = self.config.incarnation.clone();
        let is_running = |claim: &Claim| {
            claim.incarnation == incarnation && claim.phase == Phase::Running && claim.failure.is_none()
        };
        // Instances that are not monitored now must not keep waking this node up.
        self.ops.monitors.retain(|key, monitor| {
            let claim = state.claims.get(key);
            let has_failed = claim.is_some_and(|claim| claim.failure.is_some());
            if has_failed {
                (monitor.due_at, monitor.deep_due_at) = (PAUSED, None);
            }
            has_failed || claim.is_some_and(is_running)
        });
        for (key, claim) in state.claims_on(&self.config.node.clone()).filter(|(_, claim)| is_running(claim)) {
            let Some(definition) = state.definitions.get(&claim.definition) else { continue };
            if self.ops.watched.get(key) != Some(&claim.epoch) {
                self.ops.watched.insert(key.clone(), claim.epoch);
                let agent = definition.resource.agent.clone();
                self.effects.push(Effect::WatchProcesses { instance: key.instance.clone(), agent });
            }
            let interval =
                monitor_for_role(definition, claim.role).map(|monitor| monitor.interval).filter(|i| !i.is_zero());
            let deep = monitor_depths(&state, key).deep;
            if interval.is_none() && deep.is_none() {
                self.ops.monitors.remove(key);
                continue;
            }
            if !self.ops.monitors.contains_key(key) {
                // Monitor an instance at once if an earlier daemon started it or a probe found it. The first monitors of
                // all others are spread over the interval.
                let is_immediate = claim.granted_at == claim.changed_at || claim.incarnation.counter > 1;
                let initial_delay = interval
                    .filter(|_| !is_immediate)
                    .map(|interval| interval.mul_f64(jitter_fraction(key, claim.epoch)));
                let due_at = now + initial_delay.unwrap_or_default();
                let schedule = MonitorSchedule {
                    epoch: claim.epoch,
                    due_at,
                    deep_due_at: None,
                    is_deep: false,
                    last_finished_at: Duration::ZERO,
                };
                self.ops.monitors.insert(key.clone(), schedule);
            }
            let Some(monitor) = self.ops.monitors.get_mut(key) else { continue };
            if interval.is_none() {
                monitor.due_at = PAUSED;
            } else if monitor.due_at == PAUSED {
                // The failure was forgiven after a maintenance.
                monitor.due_at = now;
            }
            monitor.deep_due_at = deep.map(|deep| {
                let first_due_at = || {
                    // Perhaps only the deep monitor can see that the failure is still there.
                    let has_failed = state.history.get(key).is_some_and(|record| record.fail_count > 0);
                    if has_failed { now } else { now + deep.interval.mul_f64(jitter_fraction(key, claim.epoch)) }
                };
                // A shorter interval counts at once.
                monitor.deep_due_at.unwrap_or_else(first_due_at).min(now + deep.interval)
            });
            if monitor.next_due() <= now && !self.ops.running.contains_key(key) && !self.isolation.has_stopped(key) {
                monitor.is_deep = monitor.deep_due_at.is_some_and(|due| due <= now);
                self.start_op(key.clone(), claim, ActionKind::Monitor);
            }
        }
    }

    /// The terms of an action that begins now.
    pub(super) fn action_settings(
        &self,
        key: &ClaimKey,
        definition: &InstanceDefinition,
        kind: ActionKind,
        role: Role,
    ) -> ActionSettings {
        let operation = operation_settings(definition, kind, role);
        let timeout = operation.map_or(OperationSettings::DEFAULT_TIMEOUT, |operation| operation.timeout);
        if kind != ActionKind::Monitor {
            return ActionSettings { interval: Duration::ZERO, timeout, depth: None };
        }
        let depths = monitor_depths(&self.state, key);
        if let Some(DeepMonitor { interval, timeout, depth }) = depths.deep.filter(|_| self.ops.is_deep_monitor(key)) {
            return ActionSettings { interval, timeout, depth: Some(depth) };
        }
        let depth = match promoted_monitor(definition, role) {
            Some(_) => depths.monitor_promoted,
            None => depths.monitor,
        };
        ActionSettings { interval: operation.map_or(Duration::ZERO, |operation| operation.interval), timeout, depth }
    }

    /// Sets when the next monitor is due. Returns whether the reading agrees with the claim.
    pub(super) fn finish_monitor(&mut self, key: &ClaimKey, claim: &Claim, reading: MonitorResult) -> bool {
        if let Some(monitor) = self.ops.monitors.get_mut(key) {
            let definition = self.state.definitions.get(&claim.definition);
            let interval = definition
                .and_then(|definition| monitor_for_role(definition, claim.role))
                .map(|operation| operation.interval);
            (monitor.last_finished_at, monitor.due_at) =
                (self.now, self.now + interval.unwrap_or(OperationSettings::DEFAULT_TIMEOUT));
            if monitor.is_deep {
                monitor.deep_due_at = monitor_depths(&self.state, key).deep.map(|deep| self.now + deep.interval);
            }
        }
        reading_matches_claim(claim, reading)
    }

    /// The monitor could not be run. It is due again after a pause.
    pub(super) fn postpone_monitor(&mut self, key: &ClaimKey) {
        if let Some(monitor) = self.ops.monitors.get_mut(key) {
            (monitor.last_finished_at, monitor.due_at) = (self.now, self.exec_retries.next_due().unwrap_or(self.now));
            if monitor.is_deep {
                monitor.deep_due_at = Some(monitor.due_at);
            }
        }
    }
}

/// The monitor for a role. Promoted instances may have one of their own.
pub(super) fn monitor_for_role(definition: &InstanceDefinition, role: Role) -> Option<&OperationSettings> {
    promoted_monitor(definition, role).or_else(|| definition.resource.operations.get(&OpName::Monitor))
}

/// The monitor that only promoted instances have.
fn promoted_monitor(definition: &InstanceDefinition, role: Role) -> Option<&OperationSettings> {
    definition.resource.operations.get(&OpName::MonitorPromoted).filter(|_| role == Role::Promoted)
}

/// How deeply the target has an instance monitored.
fn monitor_depths(state: &State, key: &ClaimKey) -> MonitorDepths {
    state.spec().and_then(|spec| spec.depths.get(&key.instance.resource)).copied().unwrap_or_default()
}

/// Whether a monitor's reading agrees with the claim.
fn reading_matches_claim(claim: &Claim, reading: MonitorResult) -> bool {
    match claim.role {
        Role::Promoted => reading == MonitorResult::RunningPromoted,
        Role::Started => matches!(reading, MonitorResult::Running | MonitorResult::RunningPromoted),
        Role::Unpromoted => reading == MonitorResult::Running,
    }
}

/// The part of the interval before the first monitor, from 0 to 1. It depends only on the claim, so the monitors of
/// many resources are spread in the same way in every run.
fn jitter_fraction(key: &ClaimKey, epoch: Epoch) -> f64 {
    let digest = hafen_model::Digest::of(format!("{key} {epoch}").as_bytes());
    f64::from(digest.0[0]) / 256.0
}
