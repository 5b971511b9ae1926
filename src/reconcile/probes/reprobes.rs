//! Repeated probes. They let a service recover without a cleanup by an operator, and they find a missing agent before
//! a failover needs it.
//!
//! Input: readings and claims of this node that keep a service from running: an agent or unit that is not installed, or
//! a failed stop that blocks the claim. Output: probes with growing pauses, and a report or a release when a probe
//! shows a change. A node also probes the services that run elsewhere and that it may have to take over; it reports
//! only a missing agent or unit.
//!
//! Invariants:
//! - this module never starts or stops anything, and no start waits for it;
//! - a claim that is blocked by `onFail: Block` stays blocked, unless a stop or a probe was the action that failed.

use super::{ProbeResult, ProbeSubject};
use crate::OpId;
use crate::agent_call::AgentCall;
use crate::context::Context;
use crate::ops::ClaimOps;
use crate::output::Output;
use hafen_model::{ActionKind, AgentOutcome, InstanceId, LogIndex, MonitorResult, ResourceId};
use hafen_plan as plan;
use hafen_state::{ClaimKey, Phase, ProbeKey};
use std::collections::BTreeMap;
use std::time::Duration;

/// The pause before the first probe, and the longest pause. A probe costs little, and an admin expects a repaired
/// service to recover within about a minute.
const MIN_BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// How many probes run at a time.
const MAX_CONCURRENT_PROBES: usize = 2;
/// How often a node probes a service that runs elsewhere.
const STANDBY_PROBE_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Default)]
pub(crate) struct Reprobes {
    /// When the next round over the services of other nodes begins.
    next_standby_round: Option<Duration>,
    schedules: BTreeMap<ReprobeCause, ReprobeSchedule>,
    running: BTreeMap<OpId, ReprobeCause>,
}

/// What keeps a service from running on this node, or could.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum ReprobeCause {
    /// A probe found that the agent or unit is not installed. The index is the entry of that reading.
    NotInstalled(ResourceId, LogIndex),
    /// The stop of this claim failed. The index is the last change of the claim.
    StopFailed(ClaimKey, LogIndex),
    /// The resource does not run here, but may have to. The index is the entry of the last reading.
    Standby(ResourceId, LogIndex),
}

#[derive(Debug, Clone)]
struct ReprobeSchedule {
    next_at: Duration,
    backoff: Duration,
    /// What the last probe without a claim was about.
    subject: Option<ProbeSubject>,
    /// A result that changes something. It is kept until the log has it.
    unreported_result: Option<ProbeResult>,
}

impl ReprobeSchedule {
    fn new(next_at: Duration) -> Self {
        Self { next_at, backoff: MIN_BACKOFF, subject: None, unreported_result: None }
    }
}

impl Reprobes {
    pub fn next_due(&self) -> Option<Duration> {
        // While the most probes run that may, the end of one of them wakes this node up.
        if self.running.len() >= MAX_CONCURRENT_PROBES {
            return None;
        }
        let mut due_times = Vec::from_iter(self.next_standby_round);
        for (cause, schedule) in &self.schedules {
            let is_running = self.running.values().any(|running| running == cause);
            if !is_running && schedule.unreported_result.is_none() {
                due_times.push(schedule.next_at);
            }
        }
        due_times.into_iter().min()
    }

    /// Handles the result of a probe. Returns false if the operation belongs to another part of the node.
    pub fn on_op_finished(&mut self, op: OpId, outcome: &AgentOutcome, now: Duration) -> bool {
        let Some(cause) = self.running.remove(&op) else { return false };
        self.record_outcome(&cause, outcome, now);
        true
    }

    /// Handles the result of a probe under a claim, which `ops` has run.
    pub fn on_claimed_probe_finished(&mut self, key: &ClaimKey, outcome: &AgentOutcome, now: Duration) {
        let causes: Vec<ReprobeCause> = self.schedules.keys().cloned().collect();
        for cause in causes {
            if matches!(&cause, ReprobeCause::StopFailed(blocked, _) if blocked == key) {
                self.record_outcome(&cause, outcome, now);
            }
        }
    }

    fn record_outcome(&mut self, cause: &ReprobeCause, outcome: &AgentOutcome, now: Duration) {
        let Some(schedule) = self.schedules.get_mut(cause) else { return };
        schedule.backoff = (schedule.backoff * 2).min(MAX_BACKOFF);
        schedule.next_at = now + schedule.backoff;
        let result = ProbeResult::new(outcome);
        let is_installed = !matches!(result.reading, MonitorResult::NotInstalled | MonitorResult::Unknown);
        let is_change = match cause {
            ReprobeCause::NotInstalled(..) => is_installed,
            ReprobeCause::StopFailed(..) => result.reading == MonitorResult::Stopped,
            ReprobeCause::Standby(..) if is_installed => {
                // The next round probes this resource again.
                self.schedules.remove(cause);
                return;
            }
            ReprobeCause::Standby(..) => result.reading == MonitorResult::NotInstalled,
        };
        schedule.unreported_result = if is_change { Some(result) } else { None };
    }

    /// Starts the probes that are due, and reports those that have shown a change.
    pub fn run(&mut self, cx: &Context, ops: &mut ClaimOps, out: &mut Output) {
        self.update_schedules(cx);
        for (cause, schedule) in &mut self.schedules {
            if let Some(result) = &schedule.unreported_result {
                report_change(cx, cause, schedule.subject, result, ops, out);
                continue;
            }
            if schedule.next_at > cx.now || self.running.len() >= MAX_CONCURRENT_PROBES {
                continue;
            }
            // Set the next time even if the probe cannot begin now. Otherwise it would keep waking this node up.
            schedule.next_at = cx.now + schedule.backoff;
            match cause {
                ReprobeCause::NotInstalled(resource, _) | ReprobeCause::Standby(resource, _) => {
                    if let Some((op, subject)) = start_unclaimed_probe(cx, resource, ops, out) {
                        schedule.subject = Some(subject);
                        self.running.insert(op, cause.clone());
                    }
                }
                ReprobeCause::StopFailed(key, _) => {
                    if let Some(claim) = cx.own_claim(key)
                        && ops.is_free(key)
                    {
                        ops.start(cx, key, claim, ActionKind::Probe, out);
                    }
                }
            }
        }
    }

    /// Drops the schedules whose cause is gone, and adds schedules for new causes.
    fn update_schedules(&mut self, cx: &Context) {
        let causes = blocking_causes(cx);
        self.schedules.retain(|cause, _| match cause {
            ReprobeCause::Standby(resource, index) => standby_reading_index(cx, resource) == Some(*index),
            ReprobeCause::NotInstalled(..) | ReprobeCause::StopFailed(..) => causes.contains(cause),
        });
        self.schedule_standby_probes(cx);
        for cause in causes {
            self.schedules.entry(cause).or_insert(ReprobeSchedule::new(cx.now + MIN_BACKOFF));
        }
    }

    /// Begins to probe what this node may have to take over, if it is time.
    fn schedule_standby_probes(&mut self, cx: &Context) {
        let next_round = *self.next_standby_round.get_or_insert(cx.now + STANDBY_PROBE_INTERVAL);
        if next_round > cx.now {
            return;
        }
        self.next_standby_round = Some(cx.now + STANDBY_PROBE_INTERVAL);
        if cx.is_isolated() || cx.is_leaving() {
            return;
        }
        let Some(spec) = cx.state.spec() else { return };
        for resource in plan::standby_resources(spec, &cx.state, cx.node()) {
            if let Some(index) = standby_reading_index(cx, &resource) {
                self.schedules.entry(ReprobeCause::Standby(resource, index)).or_insert(ReprobeSchedule::new(cx.now));
            }
        }
    }
}

/// The readings and claims of this node that keep a service from running here.
fn blocking_causes(cx: &Context) -> Vec<ReprobeCause> {
    let mut causes = Vec::new();
    for (key, probe) in &cx.state.probes {
        if &key.node == cx.node() && probe.reading == MonitorResult::NotInstalled && !cx.is_claimed_here(&key.resource)
        {
            causes.push(ReprobeCause::NotInstalled(key.resource.clone(), probe.at));
        }
    }
    for (key, claim) in cx.local_claims() {
        if let Some(failure) = &claim.failure
            && failure.blocked
            && matches!(failure.action, ActionKind::Stop | ActionKind::Probe)
            && cx.own_claim(key).is_some()
        {
            causes.push(ReprobeCause::StopFailed(key.clone(), claim.changed_at));
        }
    }
    causes
}

/// Probes a resource that has no claim here. None: the probe cannot begin now.
fn start_unclaimed_probe(
    cx: &Context,
    resource: &ResourceId,
    ops: &ClaimOps,
    out: &mut Output,
) -> Option<(OpId, ProbeSubject)> {
    let (_, definition) = cx.state.current_definition(resource)?;
    let number = if definition.clone.is_some() { Some(0) } else { None };
    let key = ClaimKey { instance: InstanceId { resource: resource.clone(), number }, node: cx.node().clone() };
    if !ops.is_free(&key) {
        return None;
    }
    let subject = ProbeSubject { identity: definition.resource.identity_digest(), began_index: cx.state.index };
    Some((AgentCall::probe(&key, definition).run(cx, out), subject))
}

/// Proposes the command that follows from a probe. When the log has it, the cause is gone and these probes end.
fn report_change(
    cx: &Context,
    cause: &ReprobeCause,
    subject: Option<ProbeSubject>,
    result: &ProbeResult,
    ops: &mut ClaimOps,
    out: &mut Output,
) {
    match cause {
        ReprobeCause::NotInstalled(resource, _) | ReprobeCause::Standby(resource, _) => {
            if let Some(subject) = subject {
                result.propose(cx, resource, subject, out);
            }
        }
        ReprobeCause::StopFailed(key, _) => {
            let Some(claim) = cx.own_claim(key) else { return };
            if !ops.is_free(key) {
                return;
            }
            if claim.phase != Phase::Stopping {
                out.propose_for_claim(key, cx.advance_command(key, claim.epoch, Phase::Stopping));
            } else if !out.proposals.is_claim_pending(key) {
                ops.release(cx, key, claim, out);
            }
        }
    }
}

/// The entry of the last reading, if it says that the resource could start on this node and does not run here.
fn standby_reading_index(cx: &Context, resource: &ResourceId) -> Option<LogIndex> {
    let probe = cx.state.probes.get(&ProbeKey { resource: resource.clone(), node: cx.node().clone() })?;
    if probe.reading != MonitorResult::Stopped
        || !cx.state.is_probed(resource, cx.node())
        || cx.is_claimed_here(resource)
    {
        return None;
    }
    Some(probe.at)
}
