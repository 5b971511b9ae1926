//! The recurring monitors of running instances.
//!
//! An instance may have a second monitor that looks deeper and runs less often. Only one of the two runs at a time. The
//! deep one sees all that the usual one sees, so it counts as a run of both.

use super::operation_of;
use crate::{Effect, Node};
use hafen_model::{ActionKind, DeepMonitor, Definition, Depths, Epoch, OpName, Operation, Reading, Role};
use hafen_state::{Claim, ClaimKey, Phase, State};
use std::sync::Arc;
use std::time::Duration;

/// The due time of a monitor that is switched off, or whose instance has failed.
pub(super) const PAUSED: Duration = Duration::MAX;

#[derive(Debug, Clone)]
pub(super) struct Monitor {
    pub epoch: Epoch,
    pub due: Duration,
    /// When the deep monitor is due. None: there is none, or the instance has failed.
    pub deep_due: Option<Duration>,
    /// Whether the deep monitor runs now, or was the last to run.
    pub is_deep: bool,
    pub last: Duration,
}

impl Monitor {
    /// When the first of the two is due.
    pub fn next_due(&self) -> Duration {
        self.deep_due.map_or(self.due, |due| due.min(self.due))
    }
}

/// How often an action is repeated, how long it may take, and how deeply a monitor looks.
pub(super) struct Terms {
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
        let runs = |claim: &Claim| {
            claim.incarnation == incarnation && claim.phase == Phase::Running && claim.failure.is_none()
        };
        // Instances that are not monitored now must not keep waking this node up.
        self.ops.monitors.retain(|key, monitor| {
            let claim = state.claims.get(key);
            let failed = claim.is_some_and(|claim| claim.failure.is_some());
            if failed {
                (monitor.due, monitor.deep_due) = (PAUSED, None);
            }
            failed || claim.is_some_and(runs)
        });
        for (key, claim) in state.claims_on(&self.config.node.clone()).filter(|(_, claim)| runs(claim)) {
            let Some(definition) = state.definitions.get(&claim.definition) else { continue };
            if self.ops.watched.get(key) != Some(&claim.epoch) {
                self.ops.watched.insert(key.clone(), claim.epoch);
                let agent = definition.resource.agent.clone();
                self.effects.push(Effect::Watch { instance: key.instance.clone(), agent });
            }
            let interval = monitor_of(definition, claim.role).map(|usual| usual.interval).filter(|i| !i.is_zero());
            let deep = depths_of(&state, key).deep;
            if interval.is_none() && deep.is_none() {
                self.ops.monitors.remove(key);
                continue;
            }
            if !self.ops.monitors.contains_key(key) {
                // Monitor an instance at once if an earlier daemon started it or a probe found it. The first monitors of
                // all others are spread over the interval.
                let at_once = claim.granted_at == claim.changed_at || claim.incarnation.counter > 1;
                let wait = interval.filter(|_| !at_once).map(|interval| interval.mul_f64(spread(key, claim.epoch)));
                let due = now + wait.unwrap_or_default();
                let first = Monitor { epoch: claim.epoch, due, deep_due: None, is_deep: false, last: Duration::ZERO };
                self.ops.monitors.insert(key.clone(), first);
            }
            let Some(monitor) = self.ops.monitors.get_mut(key) else { continue };
            if interval.is_none() {
                monitor.due = PAUSED;
            } else if monitor.due == PAUSED {
                // The failure was forgiven after a maintenance.
                monitor.due = now;
            }
            monitor.deep_due = deep.map(|deep| {
                let first = || {
                    // Perhaps only the deep monitor can see that the failure is still there.
                    let has_failed = state.history.get(key).is_some_and(|record| record.fail_count > 0);
                    if has_failed { now } else { now + deep.interval.mul_f64(spread(key, claim.epoch)) }
                };
                // A shorter interval counts at once.
                monitor.deep_due.unwrap_or_else(first).min(now + deep.interval)
            });
            if monitor.next_due() <= now && !self.ops.running.contains_key(key) && !self.isolation.has_stopped(key) {
                monitor.is_deep = monitor.deep_due.is_some_and(|due| due <= now);
                self.start_op(key.clone(), claim, ActionKind::Monitor);
            }
        }
    }

    /// The terms of an action that begins now.
    pub(super) fn terms(&self, key: &ClaimKey, definition: &Definition, kind: ActionKind, role: Role) -> Terms {
        let operation = operation_of(definition, kind, role);
        let timeout = operation.map_or(Operation::TIMEOUT, |operation| operation.timeout);
        if kind != ActionKind::Monitor {
            return Terms { interval: Duration::ZERO, timeout, depth: None };
        }
        let depths = depths_of(&self.state, key);
        if let Some(DeepMonitor { interval, timeout, depth }) = depths.deep.filter(|_| self.ops.looks_deep(key)) {
            return Terms { interval, timeout, depth: Some(depth) };
        }
        let depth = match own_monitor(definition, role) {
            Some(_) => depths.monitor_promoted,
            None => depths.monitor,
        };
        Terms { interval: operation.map_or(Duration::ZERO, |operation| operation.interval), timeout, depth }
    }

    /// Sets when the next monitor is due. Returns whether the reading agrees with the claim.
    pub(super) fn end_monitor(&mut self, key: &ClaimKey, claim: &Claim, reading: Reading) -> bool {
        if let Some(monitor) = self.ops.monitors.get_mut(key) {
            let definition = self.state.definitions.get(&claim.definition);
            let interval = definition.and_then(|d| monitor_of(d, claim.role)).map(|m| m.interval);
            (monitor.last, monitor.due) = (self.now, self.now + interval.unwrap_or(Operation::TIMEOUT));
            if monitor.is_deep {
                monitor.deep_due = depths_of(&self.state, key).deep.map(|deep| self.now + deep.interval);
            }
        }
        as_expected(claim, reading)
    }

    /// The monitor could not be run. It is due again after a pause.
    pub(super) fn monitor_later(&mut self, key: &ClaimKey) {
        if let Some(monitor) = self.ops.monitors.get_mut(key) {
            (monitor.last, monitor.due) = (self.now, self.unrun.next_due().unwrap_or(self.now));
            if monitor.is_deep {
                monitor.deep_due = Some(monitor.due);
            }
        }
    }
}

/// The monitor for a role. Promoted instances may have one of their own.
pub(super) fn monitor_of(definition: &Definition, role: Role) -> Option<&Operation> {
    own_monitor(definition, role).or_else(|| definition.resource.operations.get(&OpName::Monitor))
}

/// The monitor that only promoted instances have.
fn own_monitor(definition: &Definition, role: Role) -> Option<&Operation> {
    definition.resource.operations.get(&OpName::MonitorPromoted).filter(|_| role == Role::Promoted)
}

/// How deeply the target has an instance monitored.
fn depths_of(state: &State, key: &ClaimKey) -> Depths {
    state.spec().and_then(|spec| spec.depths.get(&key.instance.resource)).copied().unwrap_or_default()
}

/// Whether a monitor's reading agrees with the claim.
fn as_expected(claim: &Claim, reading: Reading) -> bool {
    match claim.role {
        Role::Promoted => reading == Reading::RunningPromoted,
        Role::Started => matches!(reading, Reading::Running | Reading::RunningPromoted),
        Role::Unpromoted => reading == Reading::Running,
    }
}

/// The part of the interval before the first monitor, from 0 to 1. It depends only on the claim, so the monitors of
/// many resources are spread in the same way in every run.
fn spread(key: &ClaimKey, epoch: Epoch) -> f64 {
    let digest = hafen_model::Digest::of(format!("{key} {epoch}").as_bytes());
    f64::from(digest.0[0]) / 256.0
}
