//! The recurring monitors of running instances.
//!
//! An instance may have a second monitor that checks more deeply and runs less often. Only one of the two runs at a
//! time. The deep one sees all that the usual one sees, so it counts as a run of both.

use crate::Effect;
use crate::agent_call::{monitor_depths, monitor_for_role};
use crate::context::Context;
use crate::output::Output;
use hafen_model::{DeepMonitor, Epoch, InstanceDefinition, InstanceId, MonitorResult, OperationSettings, Role};
use hafen_state::{Claim, ClaimKey, Phase};
use std::collections::BTreeMap;
use std::time::Duration;

/// When a process of an instance ends, its monitor runs at once, but not sooner than this after the last monitor.
const MIN_MONITOR_GAP: Duration = Duration::from_millis(100);
/// The due time of a monitor that is switched off, or whose instance has failed.
const PAUSED: Duration = Duration::MAX;

/// When each instance on this node is monitored next.
#[derive(Debug, Clone, Default)]
pub(super) struct Monitors {
    schedules: BTreeMap<ClaimKey, MonitorSchedule>,
    /// Instances whose processes are being watched.
    watched: BTreeMap<ClaimKey, Epoch>,
}

#[derive(Debug, Clone)]
struct MonitorSchedule {
    epoch: Epoch,
    due_at: Duration,
    /// When the deep monitor is due. None: there is none, or the instance has failed.
    deep_due_at: Option<Duration>,
    /// Whether the deep monitor runs now, or was the last to run.
    is_deep: bool,
    last_finished_at: Duration,
}

impl MonitorSchedule {
    /// An instance is monitored at once if an earlier daemon started it or a probe found it. The first monitors of all
    /// others are spread over the interval.
    fn new(key: &ClaimKey, claim: &Claim, interval: Duration, now: Duration) -> Self {
        let is_immediate = claim.granted_at == claim.changed_at || claim.incarnation.counter > 1;
        let due_at = if is_immediate { now } else { now + interval.mul_f64(jitter_fraction(key, claim.epoch)) };
        Self { epoch: claim.epoch, due_at, deep_due_at: None, is_deep: false, last_finished_at: Duration::ZERO }
    }

    /// When the first of the two monitors is due.
    fn next_due(&self) -> Duration {
        self.deep_due_at.map_or(self.due_at, |due| due.min(self.due_at))
    }
}

impl Monitors {
    /// When the next monitor is due, among the instances for which `can_run` is true.
    pub fn next_due(&self, can_run: impl Fn(&ClaimKey) -> bool) -> Option<Duration> {
        let runnable = self.schedules.iter().filter(|(key, _)| can_run(key));
        runnable.map(|(_, schedule)| schedule.next_due()).filter(|due| *due != PAUSED).min()
    }

    /// Whether the monitor that runs or begins now is the deep one.
    pub fn is_deep(&self, key: &ClaimKey) -> bool {
        self.schedules.get(key).is_some_and(|schedule| schedule.is_deep)
    }

    /// Makes the monitor of this instance due as soon as [`MIN_MONITOR_GAP`] allows.
    pub fn make_due(&mut self, instance: &InstanceId, now: Duration) {
        for (key, schedule) in &mut self.schedules {
            if &key.instance == instance {
                schedule.due_at = schedule.due_at.min(now.max(schedule.last_finished_at + MIN_MONITOR_GAP));
            }
        }
    }

    /// Stops monitoring and watching the instances whose claims are no longer held.
    pub fn retain_claims(&mut self, is_held: impl Fn(&ClaimKey, Epoch) -> bool, out: &mut Output) {
        self.schedules.retain(|key, schedule| is_held(key, schedule.epoch));
        self.watched.retain(|key, epoch| {
            let keep = is_held(key, *epoch);
            if !keep {
                out.emit(Effect::UnwatchProcesses { instance: key.instance.clone() });
            }
            keep
        });
    }

    /// Pauses the monitors of failed instances, and drops those of instances that are not running. They must not keep
    /// waking this node up.
    pub fn pause_or_drop_inactive(&mut self, cx: &Context) {
        self.schedules.retain(|key, schedule| {
            let Some(claim) = cx.state.claims.get(key) else { return false };
            if claim.failure.is_some() {
                schedule.due_at = PAUSED;
                schedule.deep_due_at = None;
                return true;
            }
            is_active(cx, claim)
        });
    }

    /// Watches the processes of a running instance, and adjusts its schedule to its definition.
    pub fn update_schedule(&mut self, cx: &Context, key: &ClaimKey, claim: &Claim, out: &mut Output) {
        let Some(definition) = active_definition(cx, claim) else { return };
        if self.watched.get(key) != Some(&claim.epoch) {
            self.watched.insert(key.clone(), claim.epoch);
            out.emit(Effect::WatchProcesses {
                instance: key.instance.clone(),
                agent: definition.resource.agent.clone(),
            });
        }
        // An interval of zero switches the usual monitor off.
        let interval = monitor_for_role(definition, claim.role).map_or(Duration::ZERO, |monitor| monitor.interval);
        let deep = monitor_depths(&cx.state, key).deep;
        if interval.is_zero() && deep.is_none() {
            self.schedules.remove(key);
            return;
        }
        let schedule = match self.schedules.get_mut(key) {
            Some(schedule) => schedule,
            None => self.schedules.entry(key.clone()).or_insert(MonitorSchedule::new(key, claim, interval, cx.now)),
        };
        if interval.is_zero() {
            schedule.due_at = PAUSED;
        } else if schedule.due_at == PAUSED {
            // The failure was cleared after a maintenance.
            schedule.due_at = cx.now;
        }
        let Some(deep) = deep else {
            schedule.deep_due_at = None;
            return;
        };
        let deep_due_at = schedule.deep_due_at.unwrap_or_else(|| first_deep_due_at(cx, key, claim, &deep));
        // A shorter interval counts at once.
        schedule.deep_due_at = Some(deep_due_at.min(cx.now + deep.interval));
    }

    /// Returns whether a monitor of this instance is due. If so, selects which of the two runs.
    pub fn select_due(&mut self, cx: &Context, key: &ClaimKey, claim: &Claim) -> bool {
        let Some(schedule) = self.schedules.get_mut(key) else { return false };
        if schedule.next_due() > cx.now || active_definition(cx, claim).is_none() {
            return false;
        }
        schedule.is_deep = schedule.deep_due_at.is_some_and(|due| due <= cx.now);
        true
    }

    /// Sets when the next monitor is due, after one has ended.
    pub fn on_finished(&mut self, cx: &Context, key: &ClaimKey, claim: &Claim) {
        let Some(schedule) = self.schedules.get_mut(key) else { return };
        let definition = cx.state.definitions.get(&claim.definition);
        let monitor = definition.and_then(|definition| monitor_for_role(definition, claim.role));
        schedule.last_finished_at = cx.now;
        schedule.due_at = cx.now + monitor.map_or(OperationSettings::DEFAULT_TIMEOUT, |monitor| monitor.interval);
        if schedule.is_deep {
            schedule.deep_due_at = monitor_depths(&cx.state, key).deep.map(|deep| cx.now + deep.interval);
        }
    }

    /// The monitor could not be run. It is due again at `retry_at`.
    pub fn postpone(&mut self, key: &ClaimKey, retry_at: Duration, now: Duration) {
        let Some(schedule) = self.schedules.get_mut(key) else { return };
        schedule.last_finished_at = now;
        schedule.due_at = retry_at;
        if schedule.is_deep {
            schedule.deep_due_at = Some(retry_at);
        }
    }
}

/// Whether this incarnation has the claim, and the instance runs without a failure.
fn is_active(cx: &Context, claim: &Claim) -> bool {
    claim.incarnation == *cx.incarnation() && claim.phase == Phase::Running && claim.failure.is_none()
}

/// The definition of an instance that must be monitored.
fn active_definition<'a>(cx: &'a Context, claim: &Claim) -> Option<&'a InstanceDefinition> {
    if !is_active(cx, claim) {
        return None;
    }
    cx.state.definitions.get(&claim.definition).map(AsRef::as_ref)
}

fn first_deep_due_at(cx: &Context, key: &ClaimKey, claim: &Claim, deep: &DeepMonitor) -> Duration {
    // Perhaps only the deep monitor can see that an earlier failure is still there.
    if cx.state.history.get(key).is_some_and(|record| record.fail_count > 0) {
        return cx.now;
    }
    cx.now + deep.interval.mul_f64(jitter_fraction(key, claim.epoch))
}

/// Whether a monitor's reading agrees with the claim.
pub(super) fn reading_matches_claim(claim: &Claim, reading: MonitorResult) -> bool {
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
