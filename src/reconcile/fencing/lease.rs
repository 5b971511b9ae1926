//! The lease of this node: how a node that only its watchdog can fence knows that the cluster still counts on it. The
//! part of the leader is in `leader::peer_leases`.
//!
//! A lease begins when the node *sent* a heartbeat that the leader later acknowledged, so the time that the
//! acknowledgement takes does not matter. While the lease is fresh, the node pets its watchdog. Every
//! [`Effect::PetWatchdog`] has an end time, so petting ends if the core stalls. When the lease runs low, the node acts
//! as without a quorum and stops everything, in order. If a probe has not seen everything stopped when `selfStopAfter`
//! and `stopBudget` are over, the watchdog resets the machine. A node without claims keeps petting, so that a broken
//! switch does not reboot idle nodes.
//!
//! The leader counts with the watchdog times that the node has reported, as long as that report is agreed. So the node
//! withdraws its report before it closes the watchdog or arms it with another time-out. It pets for longer only after
//! the longer time is agreed.
//!
//! During maintenance no node is reset because its network fails: the node withdraws its report and closes the
//! watchdog. It arms and reports again when it knows that the maintenance is over and has a fresh lease. So a node that
//! is cut off when the maintenance ends may keep running for any time: without an agreed report, time cannot prove it
//! off.
//!
//! Deliberately absent: what counts as evidence (`state::watchdog`), the device (`agent::watchdog`), sockets.

use crate::context::Context;
use crate::isolation::Isolation;
use crate::ops::ClaimOps;
use crate::output::Output;
use crate::probes::ProbeTracker;
use crate::problems::Problem;
use crate::proposals::ProposalTag;
use crate::{Effect, WatchdogError};
use hafen_model::planted::{Planted, planted};
use hafen_model::{DeviceId, LeaseTiming, QuorumLoss, WatchdogInfo};
use hafen_state::{Claim, Command, Membership, NodeState, WatchdogReport};
use std::fmt;
use std::time::Duration;

/// The pause before a watchdog that could not be armed is tried again.
const ARM_RETRY_DELAY: Duration = Duration::from_secs(30);
/// A proposal without an answer may still be committed within this time. The log gives up a proposal after 10 s, once
/// at the node that made it and once more at the leader.
const MAX_COMMIT_DELAY: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Default)]
pub(crate) struct Lease {
    watchdog: WatchdogState,
    /// The lease times that this node uses.
    timing: Option<LeaseTiming>,
    /// When the newest acknowledged heartbeat was sent.
    renewed_at: Option<Duration>,
    /// The end time of the last [`Effect::PetWatchdog`].
    petted_until: Option<Duration>,
    /// Why arming failed last. It is kept so that the daemon's log gets each reason only once.
    last_arm_error: Option<String>,
    /// A watchdog that an earlier daemon may have left armed was closed.
    is_watchdog_closed: bool,
    /// Why the watchdog is still running although it should be closed.
    disarm_error: Option<String>,
    /// The last report that was proposed. Deleted when it is agreed.
    proposed_report: Option<ProposedReport>,
    /// Set when a report was proposed while an earlier one had no answer. Until this time the earlier one may still be
    /// committed.
    late_commit_until: Duration,
    /// The watchdog must reset this machine, and nothing changes that.
    must_reset: bool,
}

#[derive(Debug, Clone)]
struct ProposedReport {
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
        facts: WatchdogInfo,
    },
    Failed {
        reason: String,
        failed_at: Duration,
    },
    /// The device was asked for `timeout` but took another time-out, which does not fit the lease. To ask again would
    /// change nothing.
    TimeoutMismatch {
        path: String,
        timeout: Duration,
        facts: WatchdogInfo,
        reason: String,
    },
}

/// Why the watchdog must reset this machine.
#[derive(Debug, Clone, Copy)]
enum ResetCause {
    BootFenced,
    QuorumLost,
    FenceRequested,
}

impl fmt::Display for ResetCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::BootFenced => "this boot was proven off",
            Self::QuorumLost => "the quorum is lost, and `quorumLoss: Fence` asks for it",
            Self::FenceRequested => "this node is to be fenced, and has nothing but its watchdog",
        })
    }
}

/// The parts of the node that know more than the log about what runs here.
pub(crate) struct LocalServices<'a> {
    pub ops: &'a ClaimOps,
    pub isolation: &'a Isolation,
    pub probes: &'a ProbeTracker,
}

impl Lease {
    /// Whether the watchdog of this node is armed, so that it resets the machine if the lease ends.
    pub fn is_armed(&self) -> bool {
        matches!(self.watchdog, WatchdogState::Armed { .. })
    }

    /// The age of the newest acknowledged heartbeat, if the lease runs low. None: the lease is fresh, or there is none.
    pub fn age_if_low(&self, cx: &Context) -> Option<Duration> {
        if !self.is_armed() || self.is_fresh(cx, self.timing?) {
            return None;
        }
        Some(self.renewed_at.map_or(Duration::MAX, |renewed_at| cx.elapsed(renewed_at)))
    }

    /// When the lease runs low, unless it is renewed.
    pub fn next_due(&self, cx: &Context) -> Option<Duration> {
        let runs_low_at = self.renewed_at? + self.timing?.self_stop_after + Duration::from_millis(1);
        if self.is_armed() && runs_low_at > cx.now { Some(runs_low_at) } else { None }
    }

    /// The leader acknowledged the heartbeat that this node sent at this time.
    pub fn renew(&mut self, sent_at: Duration, now: Duration) {
        self.renewed_at = self.renewed_at.max(Some(sent_at.min(now)));
    }

    /// Handles the result of arming the watchdog. If nothing was being armed, an error says why the watchdog could not
    /// be closed.
    pub fn on_watchdog_armed(&mut self, result: Result<WatchdogInfo, WatchdogError>, now: Duration, out: &mut Output) {
        let WatchdogState::Arming { path, timeout } = self.watchdog.clone() else {
            if let Err(WatchdogError(reason)) = result {
                out.log(&reason);
                self.disarm_error = Some(reason);
            }
            return;
        };
        let facts = match result {
            Ok(facts) => facts,
            Err(WatchdogError(reason)) => {
                self.log_arm_error(&reason, out);
                self.watchdog = WatchdogState::Failed { reason, failed_at: now };
                return;
            }
        };
        self.disarm_error = None;
        let budget = self.timing.unwrap_or(LeaseTiming::DEFAULT).inequality(facts.timeout);
        if budget.holds() {
            self.watchdog = WatchdogState::Armed { timeout, facts };
        } else {
            let reason = format!("its time-out does not fit: {budget}");
            self.log_arm_error(&reason, out);
            self.watchdog = WatchdogState::TimeoutMismatch { path, timeout, facts, reason };
        }
    }

    /// Logs why arming failed, unless the log already has that line from the last try.
    fn log_arm_error(&mut self, reason: &str, out: &mut Output) {
        if self.last_arm_error.as_deref() != Some(reason) {
            self.last_arm_error = Some(reason.to_owned());
            out.log(format!("the watchdog is not armed: {reason}"));
        }
    }

    /// Arms, reports and pets the watchdog, or closes it.
    pub fn reconcile_watchdog(&mut self, cx: &Context, services: &LocalServices<'_>, out: &mut Output) {
        let wanted = wanted_watchdog(cx);
        self.disarm_if_unused(cx, wanted.as_ref(), out);
        if let Some(device) = &wanted {
            self.update_timing(cx);
            self.arm_if_possible(cx, device, out);
        }
        self.report_watchdog(cx, wanted.as_ref(), out);
        if !self.is_armed() {
            self.pet_inherited_watchdog(cx, out);
            return;
        }
        if !self.must_reset
            && let Some(cause) = reset_cause(cx, services)
        {
            self.must_reset = true;
            out.log(format!("{cause}: the watchdog is no longer petted and will reset this machine"));
        }
        let until = self.petting_deadline(cx, services);
        if self.petted_until != Some(until) {
            self.pet(until, out);
        }
    }

    pub fn problem(&self, cx: &Context) -> Option<Problem> {
        let arm_error = match &self.watchdog {
            WatchdogState::Failed { reason, .. } | WatchdogState::TimeoutMismatch { reason, .. } => Some(reason),
            // The watchdog is being tried once more.
            WatchdogState::Arming { .. } => self.last_arm_error.as_ref(),
            WatchdogState::Off | WatchdogState::Armed { .. } => None,
        };
        let node = cx.node().clone();
        let disarm_error = self.disarm_error.clone();
        match arm_error {
            Some(reason) => Some(Problem::WatchdogNotArmed { node, reason: reason.clone(), disarm_error }),
            None => Some(Problem::WatchdogNotDisarmed { node, error: disarm_error? }),
        }
    }

    fn arm_if_possible(&mut self, cx: &Context, device: &DeviceId, out: &mut Output) {
        // A report from an earlier daemon of this boot counts until it is withdrawn, so use its times.
        let timing = match agreed_report(cx) {
            Some(report) => report.timing,
            None => cx.state.lease_timing(),
        };
        let path = watchdog_path(cx, device);
        let timeout = timing.timeout_in_whole_seconds();
        let can_arm = match &self.watchdog {
            WatchdogState::Off => true,
            WatchdogState::Arming { .. } => false,
            WatchdogState::Armed { .. } => self.needs_rearming(cx) && self.is_report_withdrawn(cx),
            WatchdogState::Failed { failed_at, .. } => cx.elapsed(*failed_at) >= ARM_RETRY_DELAY,
            WatchdogState::TimeoutMismatch { path: armed_path, timeout: requested_timeout, facts, .. } => {
                *armed_path != path || *requested_timeout != timeout || timing.inequality(facts.timeout).holds()
            }
        };
        // Wait for the first acknowledgement: a node that has just asked for a lease must not stop because it has none.
        // Do not wait for this node's `Join`: services that an earlier daemon of this boot started are already running.
        if can_arm && self.is_fresh(cx, timing) && !cx.is_boot_fenced() {
            self.timing = Some(timing);
            self.is_watchdog_closed = false;
            self.watchdog = WatchdogState::Arming { path: path.clone(), timeout };
            out.emit(Effect::ArmWatchdog { path, timeout });
        }
    }

    /// Closes a watchdog that is not armed properly or not wanted, also one that an earlier daemon left open. Waits
    /// until no agreed report depends on it.
    fn disarm_if_unused(&mut self, cx: &Context, wanted: Option<&DeviceId>, out: &mut Output) {
        let is_unused = match &self.watchdog {
            // Wait for the answer. Otherwise it would be taken for the answer to a later request.
            WatchdogState::Arming { .. } => false,
            WatchdogState::Off | WatchdogState::Armed { .. } => wanted.is_none(),
            WatchdogState::Failed { .. } | WatchdogState::TimeoutMismatch { .. } => true,
        };
        if !is_unused || !cx.has_joined() || !self.is_report_withdrawn(cx) {
            return;
        }
        if !self.is_watchdog_closed {
            self.is_watchdog_closed = true;
            self.petted_until = None;
            out.emit(Effect::DisarmWatchdog);
        }
        if wanted.is_none() {
            self.watchdog = WatchdogState::Off;
        }
    }

    /// Whether no report about this node's watchdog is agreed, and no earlier proposal can still change that.
    fn is_report_withdrawn(&self, cx: &Context) -> bool {
        let may_commit_late =
            self.proposed_report.as_ref().is_some_and(|proposed| cx.elapsed(proposed.proposed_at) < MAX_COMMIT_DELAY);
        agreed_report(cx).is_none() && !may_commit_late && cx.now >= self.late_commit_until
    }

    /// Pets a watchdog that this daemon has not armed or does not want any more, as long as the report about it is
    /// agreed.
    fn pet_inherited_watchdog(&mut self, cx: &Context, out: &mut Output) {
        if matches!(self.watchdog, WatchdogState::Arming { .. }) || cx.is_boot_fenced() {
            return;
        }
        let Some(node) = cx.own_node() else { return };
        let Some(report) = &node.watchdog else { return };
        let Some(renewed_at) = self.renewed_at else { return };
        let until = renewed_at + report.timing.max_pet_duration();
        if node.incarnation.boot == cx.incarnation().boot && self.petted_until < Some(until) {
            self.pet(until, out);
        }
    }

    fn pet(&mut self, until: Duration, out: &mut Output) {
        self.petted_until = Some(until);
        out.emit(Effect::PetWatchdog { until });
    }

    /// Until when the armed watchdog may be petted.
    fn petting_deadline(&self, cx: &Context, services: &LocalServices<'_>) -> Duration {
        let Some(timing) = self.timing else { return Duration::ZERO };
        if self.must_reset {
            return Duration::ZERO;
        }
        let lease_end = self.renewed_at.map_or(Duration::ZERO, |renewed_at| renewed_at + timing.max_pet_duration());
        if self.age_if_low(cx).is_some() && services.runs_nothing(cx) {
            // An idle node may keep petting, but only from the time of this decision. If the core stalls, petting ends.
            return lease_end.max(cx.now + timing.max_pet_duration());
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

    /// Adopts new lease times from git. If they do not fit the device, the old ones stay.
    ///
    /// A shorter petting time is used at once and reported afterwards. A longer one is used only after it is agreed. So
    /// a node never pets for longer than the leader waits, whatever git says in between.
    fn update_timing(&mut self, cx: &Context) {
        let Some(current) = self.timing else { return };
        let Some(next) = self.next_timing(cx) else { return };
        let is_agreed = agreed_report(cx).is_some_and(|report| report.timing == next);
        if next.max_pet_duration() <= current.max_pet_duration() || is_agreed {
            self.timing = Some(next);
        }
    }

    /// The lease times that this node should use as soon as that is safe.
    fn next_timing(&self, cx: &Context) -> Option<LeaseTiming> {
        let target_timing = cx.state.lease_timing();
        if let WatchdogState::Armed { facts, .. } = &self.watchdog
            && target_timing.inequality(facts.timeout).holds()
        {
            return Some(target_timing);
        }
        self.timing
    }

    /// Proposes a report if the agreed one differs from the watchdog that this node has.
    fn report_watchdog(&mut self, cx: &Context, wanted: Option<&DeviceId>, out: &mut Output) {
        if !cx.has_joined() {
            return;
        }
        let report = match &self.watchdog {
            // Withdraw the report before the watchdog is closed or armed again. An agreed report must never depend on a
            // watchdog that is not there.
            WatchdogState::Armed { .. } if wanted.is_none() || self.needs_rearming(cx) => None,
            WatchdogState::Armed { facts, .. } => {
                self.next_timing(cx).map(|timing| WatchdogReport { facts: facts.clone(), timing })
            }
            // The watchdog is not armed yet. One that an earlier daemon of this boot reported may still fire, so its
            // report stays.
            WatchdogState::Arming { .. } => return,
            WatchdogState::Off if wanted.is_some() => return,
            WatchdogState::Off | WatchdogState::Failed { .. } | WatchdogState::TimeoutMismatch { .. } => None,
        };
        let agreed = agreed_report(cx);
        self.proposed_report.take_if(|proposed| agreed == Some(&proposed.report));
        if agreed == report.as_ref() {
            return;
        }
        let command = Command::Watchdog {
            node: cx.node().clone(),
            incarnation: cx.incarnation().clone(),
            report: report.clone(),
        };
        if out.propose_once(ProposalTag::Watchdog, command)
            && let Some(report) = report
        {
            if self.proposed_report.is_some() {
                self.late_commit_until = cx.now + MAX_COMMIT_DELAY;
            }
            self.proposed_report = Some(ProposedReport { report, proposed_at: cx.now });
        }
    }
}

impl LocalServices<'_> {
    /// Whether it is certain that no service of the cluster runs on this node.
    fn runs_nothing(&self, cx: &Context) -> bool {
        self.unstopped_claims(cx).is_empty() && self.ops.is_idle() && !self.may_run_unclaimed_services(cx)
    }

    /// Claims of this node whose instances it has not yet stopped by itself.
    fn unstopped_claims<'a>(&self, cx: &'a Context) -> Vec<&'a Claim> {
        let unstopped =
            cx.local_claims().filter(|(key, claim)| !self.isolation.is_stopped_locally(key, claim, self.ops));
        unstopped.map(|(_, claim)| claim).collect()
    }

    /// Whether something may run here that the log does not know: somebody started it by hand, and it was not probed
    /// yet, or the probe was not reported yet. When the lease is over, no other node waits for such a report.
    ///
    /// This is decided from the agreed probes, not from the steps that are left to do: if this node knows that it is
    /// suspect, the plan has no steps for it.
    fn may_run_unclaimed_services(&self, cx: &Context) -> bool {
        if !cx.own_node().is_some_and(NodeState::may_run_resources) || !cx.has_joined() {
            return false;
        }
        cx.state.current_definitions.keys().any(|resource| {
            !cx.state.is_probed(resource, cx.node())
                && !cx.is_claimed_here(resource)
                && !self.probes.saw_stopped(resource)
        })
    }
}

/// Why the armed watchdog must reset this machine. None: it need not.
fn reset_cause(cx: &Context, services: &LocalServices<'_>) -> Option<ResetCause> {
    if cx.is_boot_fenced() {
        return Some(ResetCause::BootFenced);
    }
    if cx.is_isolated() && services.unstopped_claims(cx).into_iter().any(|claim| fences_on_quorum_loss(cx, claim)) {
        return Some(ResetCause::QuorumLost);
    }
    // No other node can fence this one, because it has only its watchdog. This also holds for a leader, which always
    // hears itself.
    let is_suspect = cx.own_node().is_some_and(|node| node.membership == Membership::Suspect);
    if is_suspect && cx.state.fence_request_reason(cx.node()).is_some() {
        return Some(ResetCause::FenceRequested);
    }
    None
}

fn fences_on_quorum_loss(cx: &Context, claim: &Claim) -> bool {
    let definition = cx.state.definitions.get(&claim.definition);
    definition.is_some_and(|definition| definition.resource.quorum_loss == QuorumLoss::Fence)
}

/// The agreed report about this node's watchdog. As long as there is one, a leader may prove this node off by time.
fn agreed_report(cx: &Context) -> Option<&WatchdogReport> {
    if planted(Planted::MaintenanceElapses) && cx.state.is_node_in_maintenance(cx.node()) {
        return None;
    }
    cx.own_node()?.watchdog.as_ref()
}

/// The watchdog that this node should have armed.
fn wanted_watchdog(cx: &Context) -> Option<DeviceId> {
    let device = cx.state.watchdog_of(cx.node())?;
    if cx.state.is_disarmed(cx.node()) || cx.state.is_node_in_maintenance(cx.node()) {
        return None;
    }
    Some(device)
}

fn watchdog_path(cx: &Context, device: &DeviceId) -> String {
    let document = cx.state.spec().and_then(|spec| spec.devices.get(device));
    let path = document.and_then(|document| document.params.get("device")).cloned();
    path.unwrap_or_else(|| "/dev/watchdog".into())
}
