//! The recurring monitors of running instances.
//!
//! An instance may have a second, deep monitor that checks more thoroughly and runs less often, and a health check with
//! an interval of its own. Only one of them runs at a time. A run of the deep monitor also counts as a run of the regular
//! one.

use crate::Effect;
use crate::agent_call::{MonitorKind, monitor_depths, monitor_for_role};
use crate::context::Context;
use crate::output::Output;
use hafen_model::{
    ActionKind, DeepMonitor, Epoch, InstanceDefinition, InstanceId, MonitorResult, OperationSettings, Role,
};
use hafen_state::{Claim, ClaimKey, Phase};
use std::collections::BTreeMap;
use std::time::Duration;

/// The minimum time between the end of a monitor and an extra monitor, which runs when a process of the instance dies.
const MIN_MONITOR_GAP: Duration = Duration::from_millis(100);
/// A due time that is never reached. It marks a monitor that is switched off, or whose instance has failed.
const NEVER_DUE: Duration = Duration::MAX;

/// When each instance on this node is monitored next.
#[derive(Debug, Clone, Default)]
pub(super) struct Monitors {
    schedules: BTreeMap<ClaimKey, MonitorSchedule>,
    /// The instances whose processes the daemon watches, each with the epoch of its claim.
    watched_instances: BTreeMap<ClaimKey, Epoch>,
}

#[derive(Debug, Clone)]
struct MonitorSchedule {
    epoch: Epoch,
    due_at: Duration,
    /// When the deep monitor is due. None: the resource has no deep monitor, or the instance has failed.
    deep_monitor_due_at: Option<Duration>,
    /// None: the health check has no interval of its own, or the instance has failed.
    health_check_due_at: Option<Duration>,
    last_finished_at: Duration,
    was_seen_running: bool,
}

impl MonitorSchedule {
    /// Schedules the first monitor of an instance. It is due at once if an earlier daemon started the instance or a
    /// probe found it. Otherwise it is delayed by a part of the interval, so that monitors are spread out.
    fn new(cx: &Context, key: &ClaimKey, claim: &Claim, interval: Duration) -> Self {
        let now = cx.now;
        let is_due_at_once = claim.granted_at == claim.changed_at || cx.incarnation().counter > 1;
        let due_at = if is_due_at_once { now } else { now + interval.mul_f64(jitter_fraction(key, claim.epoch)) };
        Self {
            epoch: claim.epoch,
            due_at,
            deep_monitor_due_at: None,
            health_check_due_at: None,
            last_finished_at: Duration::ZERO,
            was_seen_running: false,
        }
    }

    /// When the first of the monitors and the health check is due.
    fn next_due(&self) -> Duration {
        [self.deep_monitor_due_at, self.health_check_due_at].into_iter().flatten().fold(self.due_at, Duration::min)
    }
}

impl Monitors {
    /// When the next monitor is due, among the instances for which `can_run` is true.
    pub fn next_due(&self, can_run: impl Fn(&ClaimKey) -> bool) -> Option<Duration> {
        let runnable_schedules = self.schedules.iter().filter(|(key, _)| can_run(key));
        runnable_schedules.map(|(_, schedule)| schedule.next_due()).filter(|due| *due != NEVER_DUE).min()
    }

    pub fn was_seen_running(&self, key: &ClaimKey) -> bool {
        self.schedules.get(key).is_some_and(|schedule| schedule.was_seen_running)
    }

    /// Makes the monitor of this instance due as soon as [`MIN_MONITOR_GAP`] allows.
    pub fn make_monitor_due(&mut self, instance: &InstanceId, now: Duration) {
        for (key, schedule) in &mut self.schedules {
            if &key.instance == instance {
                let due_at = now.max(schedule.last_finished_at + MIN_MONITOR_GAP);
                schedule.due_at = schedule.due_at.min(due_at);
                schedule.health_check_due_at = schedule.health_check_due_at.map(|other| other.min(due_at));
            }
        }
    }

    /// Makes a monitor that has ended due again.
    pub fn repeat(&mut self, key: &ClaimKey, kind: MonitorKind, now: Duration) {
        let Some(schedule) = self.schedules.get_mut(key) else { return };
        let due_at = now + MIN_MONITOR_GAP;
        match kind {
            MonitorKind::Regular => schedule.due_at = schedule.due_at.min(due_at),
            MonitorKind::Deep => schedule.deep_monitor_due_at = Some(due_at),
            MonitorKind::HealthCheck => schedule.health_check_due_at = Some(due_at),
        }
    }

    /// Stops monitoring and watching the instances whose claims are no longer held.
    pub fn retain_claims(&mut self, is_held: impl Fn(&ClaimKey, Epoch) -> bool, out: &mut Output) {
        self.schedules.retain(|key, schedule| is_held(key, schedule.epoch));
        self.watched_instances.retain(|key, epoch| {
            let is_still_held = is_held(key, *epoch);
            if !is_still_held {
                out.emit(Effect::UnwatchProcesses { instance: key.instance.clone() });
            }
            is_still_held
        });
    }

    /// Pauses the monitors of failed instances, and drops the monitors of instances that are not running. Otherwise
    /// these monitors would stay overdue, and their timers would wake the daemon's loop again and again.
    pub fn pause_failed_and_drop_stopped(&mut self, cx: &Context) {
        self.schedules.retain(|key, schedule| {
            let Some(claim) = cx.state.claims.get(key) else { return false };
            if claim.failure.is_some() {
                schedule.due_at = NEVER_DUE;
                schedule.deep_monitor_due_at = None;
                schedule.health_check_due_at = None;
                return true;
            }
            is_running_without_failure(cx, claim)
        });
    }

    /// Asks the daemon to watch the processes of a running instance, and updates its monitor schedule from its
    /// definition.
    pub fn update_schedule(&mut self, cx: &Context, key: &ClaimKey, claim: &Claim, out: &mut Output) {
        let Some(definition) = definition_if_monitorable(cx, claim) else { return };
        if self.watched_instances.get(key) != Some(&claim.epoch) {
            self.watched_instances.insert(key.clone(), claim.epoch);
            out.emit(Effect::WatchProcesses {
                instance: key.instance.clone(),
                agent: definition.resource.agent.clone(),
            });
        }
        // An interval of zero switches the regular monitor off.
        let interval = monitor_for_role(definition, claim.role).map_or(Duration::ZERO, |monitor| monitor.interval);
        let deep_monitor = monitor_depths(&cx.state, key).deep_monitor;
        let health_interval = health_check_interval(cx, key);
        if interval.is_zero() && deep_monitor.is_none() && health_interval.is_none() {
            self.schedules.remove(key);
            return;
        }
        let schedule = match self.schedules.get_mut(key) {
            Some(schedule) => schedule,
            None => self.schedules.entry(key.clone()).or_insert(MonitorSchedule::new(cx, key, claim, interval)),
        };
        if interval.is_zero() {
            schedule.due_at = NEVER_DUE;
        } else if schedule.due_at == NEVER_DUE {
            // The monitor was paused by a failure, which has been cleared after a maintenance. Resume it.
            schedule.due_at = cx.now;
        }
        schedule.health_check_due_at =
            health_interval.map(|interval| schedule.health_check_due_at.unwrap_or(NEVER_DUE).min(cx.now + interval));
        let Some(deep_monitor) = deep_monitor else {
            schedule.deep_monitor_due_at = None;
            return;
        };
        let deep_monitor_due_at =
            schedule.deep_monitor_due_at.unwrap_or_else(|| first_deep_monitor_due_at(cx, key, claim, &deep_monitor));
        // If a commit has shortened the interval, do not wait for the rest of the old one.
        schedule.deep_monitor_due_at = Some(deep_monitor_due_at.min(cx.now + deep_monitor.interval));
    }

    /// The monitor of this instance that is due, if any.
    pub fn due_monitor(&self, cx: &Context, key: &ClaimKey, claim: &Claim) -> Option<MonitorKind> {
        let schedule = self.schedules.get(key)?;
        if schedule.next_due() > cx.now || definition_if_monitorable(cx, claim).is_none() {
            return None;
        }
        let is_due = |due_at: Option<Duration>| due_at.is_some_and(|due_at| due_at <= cx.now);
        // The one that has waited longer comes first, so that a slow monitor cannot keep the other from running.
        if is_due(schedule.deep_monitor_due_at) {
            Some(MonitorKind::Deep)
        } else if schedule.health_check_due_at.is_some_and(|due_at| due_at < schedule.due_at) {
            Some(MonitorKind::HealthCheck)
        } else {
            Some(MonitorKind::Regular)
        }
    }

    pub fn on_health_check_finished(&mut self, cx: &Context, key: &ClaimKey) {
        if let Some(schedule) = self.schedules.get_mut(key) {
            schedule.health_check_due_at = health_check_interval(cx, key).map(|interval| cx.now + interval);
        }
    }

    /// Sets when the next monitor is due, after one has ended.
    pub fn on_finished(
        &mut self,
        cx: &Context,
        key: &ClaimKey,
        claim: &Claim,
        kind: MonitorKind,
        reading: MonitorResult,
    ) {
        let Some(schedule) = self.schedules.get_mut(key) else { return };
        let definition = cx.state.definitions.get(&claim.definition);
        let monitor = definition.and_then(|definition| monitor_for_role(definition, claim.role));
        schedule.last_finished_at = cx.now;
        schedule.was_seen_running |= is_running_in_claimed_role(claim, reading);
        schedule.due_at = cx.now + monitor.map_or(OperationSettings::DEFAULT_TIMEOUT, |monitor| monitor.interval);
        if kind == MonitorKind::Deep {
            schedule.deep_monitor_due_at =
                monitor_depths(&cx.state, key).deep_monitor.map(|deep_monitor| cx.now + deep_monitor.interval);
        }
    }

    /// Reschedules a monitor whose agent could not be run, so that it is due at `retry_at`.
    pub fn postpone(&mut self, key: &ClaimKey, kind: MonitorKind, retry_at: Duration, now: Duration) {
        let Some(schedule) = self.schedules.get_mut(key) else { return };
        schedule.last_finished_at = now;
        schedule.due_at = retry_at;
        if kind == MonitorKind::Deep {
            schedule.deep_monitor_due_at = Some(retry_at);
        }
    }
}

fn health_check_interval(cx: &Context, key: &ClaimKey) -> Option<Duration> {
    cx.state.health_check_for(key, ActionKind::Monitor)?.interval
}

/// Whether this daemon holds the claim, and its instance runs without a failure.
fn is_running_without_failure(cx: &Context, claim: &Claim) -> bool {
    cx.holds(claim) && claim.phase == Phase::Running && claim.failure.is_none()
}

/// The definition of the claim's instance. Returns `None` if the instance must not be monitored now.
fn definition_if_monitorable<'a>(cx: &'a Context, claim: &Claim) -> Option<&'a InstanceDefinition> {
    if !is_running_without_failure(cx, claim) {
        return None;
    }
    cx.state.definitions.get(&claim.definition).map(AsRef::as_ref)
}

fn first_deep_monitor_due_at(cx: &Context, key: &ClaimKey, claim: &Claim, deep_monitor: &DeepMonitor) -> Duration {
    // The instance has failed here before, and perhaps only the deep monitor detects that fault. So run it at once.
    if cx.state.history.get(key).is_some_and(|history| history.fail_count > 0) {
        return cx.now;
    }
    cx.now + deep_monitor.interval.mul_f64(jitter_fraction(key, claim.epoch))
}

/// Whether a monitor found the instance running in the role that its claim records.
pub(super) fn is_running_in_claimed_role(claim: &Claim, reading: MonitorResult) -> bool {
    match claim.role {
        Role::Promoted => reading == MonitorResult::RunningPromoted,
        Role::Started => matches!(reading, MonitorResult::Running | MonitorResult::RunningPromoted),
        Role::Unpromoted => reading == MonitorResult::Running,
    }
}

/// The delay of the first monitor as a fraction of the interval, from 0 to 1. It is a hash of the claim, so monitors
/// are spread out but simulations stay deterministic.
fn jitter_fraction(key: &ClaimKey, epoch: Epoch) -> f64 {
    let digest = hafen_model::Digest::of(format!("{key} {epoch}").as_bytes());
    f64::from(digest.0[0]) / 256.0
}
