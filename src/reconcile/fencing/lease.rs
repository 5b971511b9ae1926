//! The watchdog lease of this node. A node that only its own watchdog can fence may run services only while its lease is
//! renewed (`lease_grants`). The leader's side is in `leader::peer_leases`. In a pair, the shared disk renews the lease too
//! (`pair::disk`).
//!
//! A lease begins when the node *sent* a heartbeat that was later acknowledged, so the time that the
//! acknowledgement takes does not matter. While the lease is fresh, the node pets its watchdog. Every
//! [`Effect::PetWatchdog`] has an end time, so petting ends if the daemon's main loop stalls. When the lease is older
//! than `selfStopAfter`, the node acts as without a quorum and stops everything, in order. If a probe has not seen
//! everything stopped when `selfStopAfter` and `stopBudget` are over, the watchdog resets the machine. A node without
//! claims keeps petting, so that a broken network switch does not reboot idle nodes.
//!
//! In a watchdog report, the node tells the log that its watchdog is armed, and which lease times it uses. The leader
//! relies on that report as long as it is in the committed state. So the node withdraws the report before it closes the
//! watchdog or arms it with another time-out. It pets for a longer time only after a report with that time is
//! committed.
//!
//! During maintenance no node is reset because its network fails: the node withdraws its report and closes the
//! watchdog. It arms and reports again when it knows that the maintenance is over and has a fresh lease. So a node that
//! is cut off when the maintenance ends may keep running for any time: without a committed report, the expiry of its
//! lease is not evidence.
//!
//! Deliberately absent: what counts as evidence (`state::watchdog`), the device (`agent::watchdog`), sockets.

use crate::context::Context;
use crate::isolation::QuorumLossHandler;
use crate::log_progress::LogProgressTracker;
use crate::ops::InstanceOperations;
use crate::output::Output;
use crate::probes::ProbeTracker;
use crate::problems::LocalProblem;
use crate::proposals::ProposalTag;
use crate::{Effect, WatchdogFailure};
use hafen_model::planted::{Planted, planted};
use hafen_model::{DeviceId, LeaseTiming, QuorumLoss, WatchdogInfo};
use hafen_state::{Claim, ClaimKey, Command, Membership, NodeState, WatchdogReport};
use std::fmt;
use std::time::Duration;

/// The pause before a watchdog that could not be armed is tried again.
const ARM_RETRY_DELAY: Duration = Duration::from_secs(30);
/// A proposal with an unknown outcome may still be committed for this long after it was made. A proposal times out
/// after 10 s at the node that made it, and after another 10 s at the leader.
const MAX_COMMIT_DELAY: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Default)]
pub(crate) struct Lease {
    watchdog: WatchdogState,
    /// The lease times that this node uses.
    timing: Option<LeaseTiming>,
    /// When the newest acknowledged heartbeat was sent.
    renewed_at: Option<Duration>,
    /// The time until which the last [`Effect::PetWatchdog`] allowed the daemon to pet the watchdog.
    petted_until: Option<Duration>,
    /// The error of the last failed try to arm the watchdog. It is stored so that the same error is logged only once.
    last_arm_error: Option<String>,
    /// Whether this daemon has closed the watchdog. A daemon also closes a watchdog that it never armed, because the
    /// previous daemon process may have armed it.
    is_watchdog_closed: bool,
    /// Why the watchdog is still running although it should be closed.
    disarm_error: Option<String>,
    /// The last report of an armed watchdog that this node proposed to the log. It is cleared when that report is
    /// committed.
    proposed_report: Option<ProposedWatchdogReport>,
    /// Until this time, the log may still commit an earlier report of an armed watchdog. It is set when a report is
    /// proposed while the outcome of the previous one is unknown.
    old_report_may_commit_until: Duration,
    /// Whether this node has decided to let its watchdog reset the machine. The decision is final.
    must_reset: bool,
}

#[derive(Debug, Clone)]
struct ProposedWatchdogReport {
    report: WatchdogReport,
    proposed_at: Duration,
}

#[derive(Debug, Clone, Default)]
enum WatchdogState {
    #[default]
    Off,
    Arming {
        path: String,
        timeout: Duration,
    },
    Armed {
        timeout: Duration,
        device_info: WatchdogInfo,
    },
    Failed {
        reason: String,
        failed_at: Duration,
    },
    /// The driver was asked for `timeout` but set another time-out, which is too long for the lease. Asking again would
    /// change nothing.
    TimeoutMismatch {
        path: String,
        timeout: Duration,
        device_info: WatchdogInfo,
        reason: String,
    },
}

/// Why the watchdog must reset this machine.
#[derive(Debug, Clone, Copy)]
enum ResetCause {
    BootFenced,
    QuorumLost,
    FenceRequested,
    LeftBehind,
}

impl fmt::Display for ResetCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::BootFenced => "the cluster considers this node fenced",
            Self::QuorumLost => "quorum is lost, and `quorumLoss` is `Fence`",
            Self::FenceRequested => "this node must be fenced, and has only watchdog fencing",
            Self::LeftBehind => "this node does not follow the cluster log, and its lease has expired",
        })
    }
}

/// The components of this node that know about local services that the log does not list correctly yet.
pub(crate) struct LocalServices<'a> {
    pub ops: &'a InstanceOperations,
    pub isolation: &'a QuorumLossHandler,
    pub probes: &'a ProbeTracker,
}

impl Lease {
    /// Whether the watchdog of this node is armed, so that it resets the machine if the lease ends.
    pub fn is_armed(&self) -> bool {
        matches!(self.watchdog, WatchdogState::Armed { .. })
    }

    /// Whether nothing could prove this node off yet, but its watchdog is about to be reported.
    pub fn is_watchdog_report_expected(&self, cx: &Context) -> bool {
        cx.state.has_only_watchdog_fencing(cx.node())
            && committed_watchdog_report(cx).is_none()
            && wanted_watchdog(cx).is_some()
            && self.last_arm_error.is_none()
    }

    /// The age of the newest acknowledged heartbeat, if it is older than `selfStopAfter`. Returns `None` if the lease
    /// is fresh or the watchdog is not armed.
    pub fn age_if_expiring(&self, cx: &Context) -> Option<Duration> {
        if !self.is_armed() || self.is_fresh(cx, self.timing?) {
            return None;
        }
        Some(self.renewed_at.map_or(Duration::MAX, |renewed_at| cx.elapsed(renewed_at)))
    }

    /// When this node must begin to stop its services, unless the lease is renewed before.
    pub fn next_due(&self, cx: &Context) -> Option<Duration> {
        let stop_services_at = self.renewed_at? + self.timing?.self_stop_after + Duration::from_millis(1);
        if self.is_armed() && stop_services_at > cx.now { Some(stop_services_at) } else { None }
    }

    pub fn renewed_at(&self) -> Option<Duration> {
        self.renewed_at
    }

    /// Renews the lease, because the heartbeat that this node sent at `sent_at` was acknowledged.
    pub fn renew(&mut self, sent_at: Duration, now: Duration) {
        self.renewed_at = self.renewed_at.max(Some(sent_at.min(now)));
    }

    /// Handles the result of arming the watchdog.
    pub fn on_watchdog_armed(
        &mut self,
        result: Result<WatchdogInfo, WatchdogFailure>,
        now: Duration,
        out: &mut Output,
    ) {
        let WatchdogState::Arming { path, timeout } = self.watchdog.clone() else { return };
        let device_info = match result {
            Ok(device_info) => device_info,
            Err(WatchdogFailure(reason)) => {
                self.log_arm_error(&reason, out);
                self.watchdog = WatchdogState::Failed { reason, failed_at: now };
                return;
            }
        };
        self.disarm_error = None;
        let lease_inequality = self.timing.unwrap_or(LeaseTiming::DEFAULT).inequality(device_info.timeout);
        if lease_inequality.holds() {
            self.last_arm_error = None;
            self.watchdog = WatchdogState::Armed { timeout, device_info };
        } else {
            let reason = format!("its timeout does not fit the lease: {lease_inequality}");
            self.log_arm_error(&reason, out);
            self.watchdog = WatchdogState::TimeoutMismatch { path, timeout, device_info, reason };
        }
    }

    /// Records why the watchdog could not be closed. The node may already be arming it again when this arrives.
    pub fn on_disarm_failed(&mut self, WatchdogFailure(reason): WatchdogFailure, out: &mut Output) {
        out.log(&reason);
        self.disarm_error = Some(reason);
    }

    /// Logs why the watchdog could not be armed, unless the previous try failed with the same reason.
    fn log_arm_error(&mut self, reason: &str, out: &mut Output) {
        if self.last_arm_error.as_deref() != Some(reason) {
            self.last_arm_error = Some(reason.to_owned());
            out.log(format!("the watchdog is not armed: {reason}"));
        }
    }

    /// Arms, reports and pets the watchdog, or closes it.
    pub fn reconcile_watchdog(
        &mut self,
        cx: &Context,
        services: &LocalServices<'_>,
        log_progress: &LogProgressTracker,
        out: &mut Output,
    ) {
        let wanted_device = wanted_watchdog(cx);
        self.disarm_if_unused(cx, wanted_device.as_ref(), out);
        if let Some(device) = &wanted_device {
            self.update_timing(cx);
            self.arm_if_possible(cx, device, out);
        }
        self.report_watchdog(cx, wanted_device.as_ref(), out);
        if !self.is_armed() {
            self.pet_inherited_watchdog(cx, out);
            return;
        }
        if !self.must_reset
            && let Some(cause) = reset_cause(cx, services).or_else(|| self.left_behind(cx, log_progress))
        {
            self.must_reset = true;
            out.log(format!("{cause}: the watchdog is no longer fed and will reset this node"));
        }
        let petting_deadline = self.petting_deadline(cx, services);
        if self.petted_until != Some(petting_deadline) {
            self.pet(petting_deadline, out);
        }
    }

    /// A node that is heard but gets no entries never learns that it was proven off. If it stayed up, the leader would
    /// conclude that its watchdog does not work, and would trust none of its probes.
    fn left_behind(&self, cx: &Context, log_progress: &LogProgressTracker) -> Option<ResetCause> {
        let has_expired = self.age_if_expiring(cx)? > self.timing?.lease_ttl;
        (has_expired && log_progress.is_too_far_behind()).then_some(ResetCause::LeftBehind)
    }

    pub fn problem(&self, cx: &Context) -> Option<LocalProblem> {
        let arm_error = match &self.watchdog {
            WatchdogState::Failed { reason, .. } | WatchdogState::TimeoutMismatch { reason, .. } => Some(reason),
            // A retry is in progress, so keep showing the previous error.
            WatchdogState::Arming { .. } => self.last_arm_error.as_ref(),
            WatchdogState::Off | WatchdogState::Armed { .. } => None,
        };
        let node = cx.node().clone();
        let disarm_error = self.disarm_error.clone();
        match arm_error {
            Some(reason) => Some(LocalProblem::WatchdogNotArmed { node, reason: reason.clone(), disarm_error }),
            None => Some(LocalProblem::WatchdogNotDisarmed { node, error: disarm_error? }),
        }
    }

    fn arm_if_possible(&mut self, cx: &Context, device: &DeviceId, out: &mut Output) {
        // If the log says that this node's watchdog is armed, the leader relies on the lease times in that report, even
        // if a previous daemon process made it. So arm the watchdog with those times.
        let timing = match committed_watchdog_report(cx) {
            Some(report) => report.timing,
            None => cx.state.lease_timing(),
        };
        let path = watchdog_path(cx, device);
        let timeout = timing.timeout_in_whole_seconds();
        let can_arm = match &self.watchdog {
            WatchdogState::Off => true,
            WatchdogState::Arming { .. } => false,
            WatchdogState::Armed { .. } => self.needs_rearming(cx) && self.is_watchdog_report_withdrawn(cx),
            WatchdogState::Failed { failed_at, .. } => cx.elapsed(*failed_at) >= ARM_RETRY_DELAY,
            WatchdogState::TimeoutMismatch { path: armed_path, timeout: requested_timeout, device_info, .. } => {
                *armed_path != path || *requested_timeout != timeout || timing.inequality(device_info.timeout).holds()
            }
        };
        // Arm only with a fresh lease. Otherwise the node would have to stop its services at once. Do not wait for this
        // node's `Join`, because services from a previous daemon process may already be running.
        if can_arm && self.is_fresh(cx, timing) && !cx.is_boot_fenced() {
            // The device runs as soon as it is open, and a busy daemon may take longer than its timeout to learn that.
            if !self.is_armed()
                && !self.must_reset
                && let Some(renewed_at) = self.renewed_at
            {
                out.emit(Effect::PetWatchdog { until: renewed_at + timing.max_watchdog_pet_duration() });
                self.petted_until = None;
            }
            self.timing = Some(timing);
            self.is_watchdog_closed = false;
            self.watchdog = WatchdogState::Arming { path: path.clone(), timeout };
            out.emit(Effect::ArmWatchdog { path, timeout });
        }
    }

    /// Closes the watchdog if it is not wanted or could not be armed properly, even if a previous daemon process opened
    /// it. The watchdog is closed only after the log has stopped listing it as armed.
    fn disarm_if_unused(&mut self, cx: &Context, wanted_device: Option<&DeviceId>, out: &mut Output) {
        let is_unused = match &self.watchdog {
            // Wait for the result of arming, which decides whether the watchdog can be used.
            WatchdogState::Arming { .. } => false,
            WatchdogState::Off | WatchdogState::Armed { .. } => wanted_device.is_none(),
            WatchdogState::Failed { .. } | WatchdogState::TimeoutMismatch { .. } => true,
        };
        if !is_unused || !cx.has_joined() || !self.is_watchdog_report_withdrawn(cx) {
            return;
        }
        if !self.is_watchdog_closed {
            self.is_watchdog_closed = true;
            self.petted_until = None;
            out.emit(Effect::DisarmWatchdog);
        }
        if wanted_device.is_none() {
            self.watchdog = WatchdogState::Off;
        }
    }

    /// Whether the state has no report about this node's watchdog, and no pending proposal can still add one.
    fn is_watchdog_report_withdrawn(&self, cx: &Context) -> bool {
        let may_commit_late =
            self.proposed_report.as_ref().is_some_and(|proposed| cx.elapsed(proposed.proposed_at) < MAX_COMMIT_DELAY);
        committed_watchdog_report(cx).is_none() && !may_commit_late && cx.now >= self.old_report_may_commit_until
    }

    /// Pets a watchdog that a previous daemon process armed, or that is no longer wanted. This continues while the
    /// state has a report about that watchdog.
    fn pet_inherited_watchdog(&mut self, cx: &Context, out: &mut Output) {
        if matches!(self.watchdog, WatchdogState::Arming { .. }) || cx.is_boot_fenced() {
            return;
        }
        let Some(node) = cx.own_node_state() else { return };
        let Some(report) = &node.watchdog else { return };
        let Some(renewed_at) = self.renewed_at else { return };
        let petting_deadline = renewed_at + report.timing.max_watchdog_pet_duration();
        if node.incarnation.boot == cx.incarnation().boot && self.petted_until < Some(petting_deadline) {
            self.pet(petting_deadline, out);
        }
    }

    fn pet(&mut self, petting_deadline: Duration, out: &mut Output) {
        self.petted_until = Some(petting_deadline);
        out.emit(Effect::PetWatchdog { until: petting_deadline });
    }

    /// Until when the armed watchdog may be petted.
    fn petting_deadline(&self, cx: &Context, services: &LocalServices<'_>) -> Duration {
        let Some(timing) = self.timing else { return Duration::ZERO };
        if self.must_reset {
            return Duration::ZERO;
        }
        let lease_end =
            self.renewed_at.map_or(Duration::ZERO, |renewed_at| renewed_at + timing.max_watchdog_pet_duration());
        if self.age_if_expiring(cx).is_some() && services.runs_nothing(cx) && !is_rejoining(cx) {
            // A node without services keeps petting its watchdog although its lease is expiring. Each step extends the
            // deadline by only a fixed time from now, so the petting still ends if the daemon stalls.
            return lease_end.max(cx.now + timing.max_watchdog_pet_duration());
        }
        lease_end
    }

    /// Whether the armed watchdog must be armed again with another time-out.
    fn needs_rearming(&self, cx: &Context) -> bool {
        let WatchdogState::Armed { timeout: armed_timeout, .. } = self.watchdog else { return false };
        let timing = cx.state.lease_timing();
        let timeout = timing.timeout_in_whole_seconds();
        timeout != armed_timeout && timing.inequality(timeout).holds() && self.is_fresh(cx, timing)
    }

    fn is_fresh(&self, cx: &Context, timing: LeaseTiming) -> bool {
        self.renewed_at.is_some_and(|renewed_at| cx.elapsed(renewed_at) <= timing.self_stop_after)
    }

    /// Adopts the lease times of the target commit, unless they are too short for the time-out of the armed watchdog.
    ///
    /// A shorter petting time is used at once and reported afterwards. A longer one is used only after its report is
    /// committed. So a node never pets for longer than the leader waits, whatever git says in between.
    fn update_timing(&mut self, cx: &Context) {
        let Some(current_timing) = self.timing else { return };
        let Some(next_lease_timing) = self.next_lease_timing(cx) else { return };
        let is_committed = committed_watchdog_report(cx).is_some_and(|report| report.timing == next_lease_timing);
        if next_lease_timing.max_watchdog_pet_duration() <= current_timing.max_watchdog_pet_duration() || is_committed {
            self.timing = Some(next_lease_timing);
        }
    }

    /// The lease times that this node should switch to. These are the times of the target commit if they fit the armed
    /// watchdog, and otherwise the current times.
    fn next_lease_timing(&self, cx: &Context) -> Option<LeaseTiming> {
        let target_timing = cx.state.lease_timing();
        if let WatchdogState::Armed { device_info, .. } = &self.watchdog
            && target_timing.inequality(device_info.timeout).holds()
        {
            return Some(target_timing);
        }
        self.timing
    }

    /// Tells the log that this node's watchdog is armed, or that it no longer is, if the committed state says something
    /// else.
    fn report_watchdog(&mut self, cx: &Context, wanted_device: Option<&DeviceId>, out: &mut Output) {
        if !cx.has_joined() {
            return;
        }
        let report = match &self.watchdog {
            // Withdraw the report before the watchdog is closed or armed again. The leader must never rely on a
            // watchdog that is not armed.
            WatchdogState::Armed { .. } if wanted_device.is_none() || self.needs_rearming(cx) => None,
            WatchdogState::Armed { device_info, .. } => {
                self.next_lease_timing(cx).map(|timing| WatchdogReport { device: device_info.clone(), timing })
            }
            // This daemon has not armed the watchdog yet. But a previous daemon process may have, and then it can still
            // fire. So leave the committed report as it is.
            WatchdogState::Arming { .. } => return,
            WatchdogState::Off if wanted_device.is_some() => return,
            WatchdogState::Off | WatchdogState::Failed { .. } | WatchdogState::TimeoutMismatch { .. } => None,
        };
        let committed_report = committed_watchdog_report(cx);
        self.proposed_report.take_if(|proposed| committed_report == Some(&proposed.report));
        if committed_report == report.as_ref() {
            return;
        }
        let command = Command::Watchdog {
            node: cx.node().clone(),
            incarnation: cx.incarnation().clone(),
            report: report.clone(),
        };
        if out.propose_unless_pending(ProposalTag::Watchdog, command)
            && let Some(report) = report
        {
            if self.proposed_report.is_some() {
                self.old_report_may_commit_until = cx.now + MAX_COMMIT_DELAY;
            }
            self.proposed_report = Some(ProposedWatchdogReport { report, proposed_at: cx.now });
        }
    }
}

impl LocalServices<'_> {
    /// Whether it is certain that no service of the cluster runs on this node.
    pub fn runs_nothing(&self, cx: &Context) -> bool {
        self.unstopped_claims(cx).is_empty() && self.ops.is_idle() && !self.may_run_unclaimed_services(cx)
    }

    /// This node's claims, except those whose instances it has already stopped.
    fn unstopped_claims<'a>(&self, cx: &'a Context) -> Vec<(&'a ClaimKey, &'a Claim)> {
        cx.local_claims().filter(|(key, claim)| !self.isolation.is_stopped_locally(key, claim, self.ops)).collect()
    }

    /// Whether a service may run here without a claim, for example because somebody started it by hand. That is
    /// possible for each resource that is not probed yet. Once the lease has expired, other nodes no longer wait for
    /// these probes.
    ///
    /// This uses the committed probe results and not the planned steps, because the plan has no steps for a suspect
    /// node.
    fn may_run_unclaimed_services(&self, cx: &Context) -> bool {
        if !cx.own_node_state().is_some_and(NodeState::may_run_resources) || !cx.has_joined() {
            return false;
        }
        cx.state.current_definitions.keys().any(|resource| {
            !cx.state.is_probed(resource, cx.node())
                && !cx.is_claimed_here(resource)
                && !self.probes.has_unreported_stopped_result(resource)
        })
    }
}

/// Whether a restarted daemon waits for its Join. The log may have it already, and then expects new probes.
fn is_rejoining(cx: &Context) -> bool {
    let is_known_boot = |node: &NodeState| node.may_run_resources() && node.incarnation.boot == cx.incarnation().boot;
    cx.own_node_state().is_some_and(|node| is_known_boot(node) && node.incarnation != *cx.incarnation())
}

/// Why this node must let its armed watchdog reset the machine. Returns `None` if there is no such reason.
fn reset_cause(cx: &Context, services: &LocalServices<'_>) -> Option<ResetCause> {
    if cx.is_boot_fenced() {
        return Some(ResetCause::BootFenced);
    }
    if cx.is_isolated()
        && services.unstopped_claims(cx).into_iter().any(|(key, claim)| fences_on_quorum_loss(cx, key, claim))
    {
        return Some(ResetCause::QuorumLost);
    }
    // Fencing of this node is requested, but its watchdog is its only fencing device, so it must reset itself. This
    // also applies to a leader, which never misses its own heartbeats. After a reboot, the first lease can arrive while
    // this node's copy of the log still ends with the request for its previous boot.
    let is_suspect = cx
        .own_node_state()
        .is_some_and(|node| node.membership == Membership::Suspect && node.incarnation.boot == cx.incarnation().boot);
    if is_suspect && cx.state.fence_request_reason(cx.node()).is_some() {
        return Some(ResetCause::FenceRequested);
    }
    None
}

fn fences_on_quorum_loss(cx: &Context, key: &ClaimKey, claim: &Claim) -> bool {
    let definition = cx.state.definitions.get(&claim.definition);
    definition.is_some_and(|definition| definition.resource.quorum_loss == QuorumLoss::Fence)
        && cx.holds(claim)
        && cx.quorum_loss_scope.includes(&cx.state, key, claim)
}

/// The committed report about this node's watchdog. While there is one, the leader may treat the expiry of this node's
/// lease as evidence that it is off.
fn committed_watchdog_report(cx: &Context) -> Option<&WatchdogReport> {
    if planted(Planted::MaintenanceTimeCountsAsEvidence) && cx.state.is_node_in_maintenance(cx.node()) {
        return None;
    }
    cx.own_node_state()?.watchdog.as_ref()
}

/// The watchdog that this node should have armed.
fn wanted_watchdog(cx: &Context) -> Option<DeviceId> {
    let device = cx.state.watchdog_device_of(cx.node())?;
    if cx.state.is_watchdog_disarmed(cx.node()) || cx.state.is_node_in_maintenance(cx.node()) {
        return None;
    }
    Some(device)
}

fn watchdog_path(cx: &Context, device: &DeviceId) -> String {
    let watchdog_device = cx.state.spec().and_then(|spec| spec.devices.get(device));
    let path = watchdog_device.and_then(|watchdog_device| watchdog_device.params.get("device")).cloned();
    path.unwrap_or_else(|| "/dev/watchdog".into())
}
