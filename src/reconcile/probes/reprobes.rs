//! Repeated probes. They let a service recover without a cleanup by an operator, and they detect a missing agent before
//! a failover needs that agent.
//!
//! Two things keep a service from running until somebody repairs them: an agent or unit that is not installed, and a
//! failed stop that blocks the claim. In both cases the node probes the service again, with growing pauses. When a
//! probe shows the repair, the node reports the new result or releases the claim. A node also probes the services that
//! run elsewhere and that it may have to take over. For these it reports only a missing agent or unit.
//!
//! Invariants:
//! - this module never starts or stops anything, and no start waits for it;
//! - a claim that is blocked by `onFail: Block` stays blocked, unless a stop or a probe was the action that failed.

use super::{ProbeResult, ProbeStartInfo};
use crate::OpId;
use crate::agent_call::AgentCall;
use crate::context::Context;
use crate::ops::InstanceOperations;
use crate::output::Output;
use hafen_model::{ActionKind, AgentOutcome, InstanceId, LogIndex, MonitorResult, ResourceId};
use hafen_plan as plan;
use hafen_state::{ClaimKey, Phase, ProbeKey};
use std::collections::BTreeMap;
use std::time::Duration;

/// The delay before the first repeated probe. It doubles up to [`MAX_BACKOFF`]. A probe costs little, and an admin
/// expects a repaired service to recover within about a minute.
const MIN_BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// The maximum number of repeated probes that run at the same time.
const MAX_CONCURRENT_PROBES: usize = 2;
/// How often a node probes a service that runs elsewhere.
const STANDBY_PROBE_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Default)]
pub(crate) struct Reprobes {
    /// When this node next probes the services that run elsewhere and that it may have to take over.
    next_standby_probes_at: Option<Duration>,
    schedules: BTreeMap<ReprobeCause, ReprobeSchedule>,
    running_probes: BTreeMap<OpId, ReprobeCause>,
}

/// Why this node probes a resource repeatedly.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum ReprobeCause {
    /// A probe found that the agent or unit is not installed. The log index is that of the probe's report.
    NotInstalled(ResourceId, LogIndex),
    /// The stop of this claim failed. The log index is that of the claim's last change.
    StopFailed(ClaimKey, LogIndex),
    /// The resource runs elsewhere, and this node may have to take it over. The log index is that of the last probe
    /// report.
    FailoverCandidate(ResourceId, LogIndex),
}

#[derive(Debug, Clone)]
struct ReprobeSchedule {
    next_probe_at: Duration,
    backoff: Duration,
    /// The definition and the log index with which the last probe began. Only set for a resource without a claim.
    start_info: Option<ProbeStartInfo>,
    /// A probe result that differs from what the log says. It is proposed until it is committed.
    unreported_result: Option<ProbeResult>,
}

impl ReprobeSchedule {
    fn new(next_probe_at: Duration) -> Self {
        Self { next_probe_at, backoff: MIN_BACKOFF, start_info: None, unreported_result: None }
    }
}

impl Reprobes {
    pub fn next_due(&self) -> Option<Duration> {
        // All probe slots are in use. No timer is needed, because the end of a probe wakes this node up.
        if self.running_probes.len() >= MAX_CONCURRENT_PROBES {
            return None;
        }
        let mut due_times = Vec::from_iter(self.next_standby_probes_at);
        for (cause, schedule) in &self.schedules {
            let is_running = self.running_probes.values().any(|running| running == cause);
            if !is_running && schedule.unreported_result.is_none() {
                due_times.push(schedule.next_probe_at);
            }
        }
        due_times.into_iter().min()
    }

    /// Handles the result of a probe. Returns false if this module did not start the operation.
    pub fn on_op_finished(&mut self, op: OpId, outcome: &AgentOutcome, now: Duration) -> bool {
        let Some(cause) = self.running_probes.remove(&op) else { return false };
        self.record_outcome(&cause, outcome, now);
        true
    }

    /// Handles the result of a probe under a claim, which `ops` has run.
    pub fn on_blocked_instance_probed(&mut self, key: &ClaimKey, outcome: &AgentOutcome, now: Duration) {
        let reprobe_causes: Vec<ReprobeCause> = self.schedules.keys().cloned().collect();
        for cause in reprobe_causes {
            if matches!(&cause, ReprobeCause::StopFailed(blocked, _) if blocked == key) {
                self.record_outcome(&cause, outcome, now);
            }
        }
    }

    fn record_outcome(&mut self, cause: &ReprobeCause, outcome: &AgentOutcome, now: Duration) {
        let Some(schedule) = self.schedules.get_mut(cause) else { return };
        schedule.backoff = (schedule.backoff * 2).min(MAX_BACKOFF);
        schedule.next_probe_at = now + schedule.backoff;
        let result = ProbeResult::new(outcome);
        let is_installed = !matches!(result.reading, MonitorResult::NotInstalled | MonitorResult::Unknown);
        let has_changed = match cause {
            ReprobeCause::NotInstalled(..) => is_installed,
            ReprobeCause::StopFailed(..) => result.reading == MonitorResult::Stopped,
            ReprobeCause::FailoverCandidate(..) if is_installed => {
                // The agent is installed, so there is nothing to report. The resource is probed again after
                // `STANDBY_PROBE_INTERVAL`.
                self.schedules.remove(cause);
                return;
            }
            ReprobeCause::FailoverCandidate(..) => result.reading == MonitorResult::NotInstalled,
        };
        schedule.unreported_result = if has_changed { Some(result) } else { None };
    }

    /// Starts the probes that are due, and reports those that have shown a change.
    pub fn run(&mut self, cx: &Context, ops: &mut InstanceOperations, out: &mut Output) {
        self.update_schedules(cx);
        for (cause, schedule) in &mut self.schedules {
            if let Some(result) = &schedule.unreported_result {
                report_changed_probe_result(cx, cause, schedule.start_info, result, ops, out);
                continue;
            }
            if schedule.next_probe_at > cx.now || self.running_probes.len() >= MAX_CONCURRENT_PROBES {
                continue;
            }
            // Reschedule even if the probe cannot begin now. An overdue schedule would wake this node up again and
            // again.
            schedule.next_probe_at = cx.now + schedule.backoff;
            match cause {
                ReprobeCause::NotInstalled(resource, _) | ReprobeCause::FailoverCandidate(resource, _) => {
                    if let Some((op, start_info)) = start_unclaimed_probe(cx, resource, ops, out) {
                        schedule.start_info = Some(start_info);
                        self.running_probes.insert(op, cause.clone());
                    }
                }
                ReprobeCause::StopFailed(key, _) => {
                    if let Some(claim) = cx.own_claim(key)
                        && ops.is_instance_idle(key)
                    {
                        ops.start(cx, key, claim, ActionKind::Probe, out);
                    }
                }
            }
        }
    }

    /// Drops the schedules whose cause is gone, and adds schedules for new causes.
    fn update_schedules(&mut self, cx: &Context) {
        let reprobe_causes = reprobe_causes_blocking_services(cx);
        self.schedules.retain(|cause, _| match cause {
            ReprobeCause::FailoverCandidate(resource, index) => stopped_probe_log_index(cx, resource) == Some(*index),
            ReprobeCause::NotInstalled(..) | ReprobeCause::StopFailed(..) => reprobe_causes.contains(cause),
        });
        self.schedule_standby_probes(cx);
        for cause in reprobe_causes {
            self.schedules.entry(cause).or_insert(ReprobeSchedule::new(cx.now + MIN_BACKOFF));
        }
    }

    /// Schedules probes of the resources that this node may have to take over, once per [`STANDBY_PROBE_INTERVAL`].
    fn schedule_standby_probes(&mut self, cx: &Context) {
        let next_round_at = *self.next_standby_probes_at.get_or_insert(cx.now + STANDBY_PROBE_INTERVAL);
        if next_round_at > cx.now {
            return;
        }
        self.next_standby_probes_at = Some(cx.now + STANDBY_PROBE_INTERVAL);
        if cx.is_isolated() || cx.is_leaving() {
            return;
        }
        let Some(spec) = cx.state.spec() else { return };
        for resource in plan::resources_node_could_take_over(spec, &cx.state, cx.node()) {
            if let Some(index) = stopped_probe_log_index(cx, &resource) {
                self.schedules
                    .entry(ReprobeCause::FailoverCandidate(resource, index))
                    .or_insert(ReprobeSchedule::new(cx.now));
            }
        }
    }
}

/// What keeps services from running on this node: missing agents, and claims that a failed stop or probe blocks.
fn reprobe_causes_blocking_services(cx: &Context) -> Vec<ReprobeCause> {
    let mut reprobe_causes = Vec::new();
    for (key, probe) in &cx.state.probes {
        if &key.node == cx.node() && probe.reading == MonitorResult::NotInstalled && !cx.is_claimed_here(&key.resource)
        {
            reprobe_causes.push(ReprobeCause::NotInstalled(key.resource.clone(), probe.recorded_at));
        }
    }
    for (key, claim) in cx.local_claims() {
        if let Some(failure) = &claim.failure
            && failure.blocked
            && matches!(failure.action, ActionKind::Stop | ActionKind::Probe)
            && cx.own_claim(key).is_some()
        {
            reprobe_causes.push(ReprobeCause::StopFailed(key.clone(), claim.changed_at));
        }
    }
    reprobe_causes
}

/// Starts a probe of a resource that has no claim on this node. Returns `None` if the probe cannot begin now.
fn start_unclaimed_probe(
    cx: &Context,
    resource: &ResourceId,
    ops: &InstanceOperations,
    out: &mut Output,
) -> Option<(OpId, ProbeStartInfo)> {
    let (_, definition) = cx.state.current_definition(resource)?;
    let replica_number = if definition.clone.is_some() { Some(0) } else { None };
    let key = ClaimKey {
        instance: InstanceId { resource: resource.clone(), number: replica_number },
        node: cx.node().clone(),
    };
    if !ops.is_instance_idle(&key) {
        return None;
    }
    let start_info = ProbeStartInfo::new(cx, definition);
    Some((AgentCall::probe(&key, definition).run(cx, out), start_info))
}

/// Proposes the probe's report, or the release of a blocked claim. Once that is committed, the repeated probes end.
fn report_changed_probe_result(
    cx: &Context,
    cause: &ReprobeCause,
    start_info: Option<ProbeStartInfo>,
    result: &ProbeResult,
    ops: &mut InstanceOperations,
    out: &mut Output,
) {
    match cause {
        ReprobeCause::NotInstalled(resource, _) | ReprobeCause::FailoverCandidate(resource, _) => {
            if let Some(start_info) = start_info {
                result.propose(cx, resource, start_info, out);
            }
        }
        ReprobeCause::StopFailed(key, _) => {
            let Some(claim) = cx.own_claim(key) else { return };
            if !ops.is_instance_idle(key) {
                return;
            }
            if claim.phase != Phase::Stopping {
                out.propose_for_claim(key, cx.advance_phase_command(key, claim.epoch, Phase::Stopping));
            } else if !out.proposals.has_pending_claim_command(key) {
                ops.release(cx, key, claim, out);
            }
        }
    }
}

/// The log index of this node's last probe report for a resource. Returns `None` unless that report is still valid and
/// says "stopped", and the resource has no claim here.
fn stopped_probe_log_index(cx: &Context, resource: &ResourceId) -> Option<LogIndex> {
    let probe = cx.state.probes.get(&ProbeKey { resource: resource.clone(), node: cx.node().clone() })?;
    if probe.reading != MonitorResult::Stopped
        || !cx.state.is_probed(resource, cx.node())
        || cx.is_claimed_here(resource)
    {
        return None;
    }
    Some(probe.recorded_at)
}
