//! Fencing attempts. An attempt uses one fencing level to switch off one boot. Only its committed result is evidence.

use super::evidence::BootEndEvidence;
use crate::apply::ApplyContext;
use crate::event::{describe_suspicion, format_elapsed};
use crate::{
    AlarmCause, Command, EventKind, Feature, FenceAttempt, FenceOutcome, Membership, OverrideKind,
    PowerOnAfterFenceState, Refusal, State,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::{AttemptId, FencingAction, FencingPolicy, Incarnation, NodeId};

/// How many fencing attempts the state stores, for `hafen status` and for the choice of the next fencing level. Open
/// attempts are never dropped. Neither are attempts that wrongly reported "off" for a node's current boot, because they
/// keep the faulty fencing level from being tried again.
const MAX_STORED_FENCE_ATTEMPTS: usize = 32;
/// The pause after all fencing levels of a node have failed, before they are tried again. It is long enough for a BMC
/// to recover, and short compared with the outage that it prolongs.
pub const FENCING_RETRY_PAUSE_MS: u64 = 10_000;
/// The longest time that a fencing attempt may take, whatever the manifest says. A hanging attempt must not block the
/// cluster for ever.
const MAX_FENCE_ATTEMPT_MS: u64 = 30 * 60_000;

/// The reason that is stored if the daemon that ran the fence agents is gone before it reports a result.
const FENCE_EXECUTOR_LOST_REASON: &str = "the node that ran the fence agent was lost";
const FENCE_DEADLINE_PASSED_REASON: &str = "the attempt timed out";

/// An idle node may return by itself in this time, for example after a switch has restarted.
const IDLE_FENCING_DELAY_MS: u64 = 60_000;

impl State {
    /// Whether a node may still be switched off for this attempt. Once the attempt has ended, the node may be back with
    /// another boot, and nobody would switch it on again.
    pub fn is_fence_attempt_open(&self, attempt_id: AttemptId) -> bool {
        self.attempts.get(&attempt_id).is_some_and(|attempt| attempt.outcome.is_none())
    }

    /// The error with which the fencing of a lost node has failed. It stays the answer while hafen tries a level again,
    /// but not while hafen tries a level for the first time.
    pub fn fencing_error(&self, node: &NodeId) -> Option<&str> {
        let mut open_level = None;
        let mut failures = Vec::new();
        let member = self.nodes.get(node)?;
        for attempt in self.attempts.values().rev().filter(|attempt| attempt.node == *node) {
            // The attempt belongs to an earlier loss of the node, which an operator may have confirmed.
            if member.has_boot_ended(&attempt.boot) {
                break;
            }
            match &attempt.outcome {
                None => open_level = Some(attempt.level),
                Some(FenceOutcome::Failed(error) | FenceOutcome::Unknown(error)) => {
                    failures.push((attempt.level, error))
                }
                Some(FenceOutcome::Off) => break,
            }
        }
        if open_level.is_some_and(|open_level| failures.iter().all(|(level, _)| *level != open_level)) {
            return None;
        }
        failures.first().map(|(_, error)| error.as_str())
    }

    /// Whether the fencing of a node has failed, and no operator has asked for it since. An operator who asks may have
    /// repaired the device, and must be shown what a success would do.
    pub fn is_fencing_expected_to_fail(&self, node: &NodeId) -> bool {
        if self.fencing_error(node).is_none() {
            return false;
        }
        let Some(request) = self.node_overrides(node).find(|override_| override_.kind.is_fence()) else { return true };
        self.attempts.values().any(|attempt| attempt.node == *node && attempt.ended_ms > request.since_ms)
    }

    /// Whether this node can be fenced, and its devices have not just failed.
    pub fn is_fencing_worth_trying(&self, name: &NodeId) -> bool {
        self.can_fencing_succeed(name) && self.fencing_error(name).is_none()
    }

    /// When a lost node is fenced although nothing waits for it. A later commit then need not wait, or is known to.
    pub fn idle_fencing_time_ms(&self, name: &NodeId) -> Option<u64> {
        let suspicion = self.nodes.get(name)?.suspicion.as_ref()?;
        Some(suspicion.since_ms.saturating_add(IDLE_FENCING_DELAY_MS))
    }

    pub(crate) fn apply_fence_start(&mut self, ctx: &mut ApplyContext<'_>, command: &Command) -> Result<(), Refusal> {
        let Command::FenceStart {
            leader,
            node: node_name,
            boot,
            level,
            devices,
            executor,
            executor_incarnation,
            action,
            timeout_ms,
            reason,
        } = command
        else {
            return Err(Refusal::NothingToDo);
        };
        self.check_leader(leader)?;
        let node = self.check_current_boot(node_name, boot)?;
        let fence_request = self.fence_request_reason(node_name);
        match node.membership {
            Membership::Suspect => {}
            Membership::Online | Membership::Joining if fence_request.is_some() => {}
            Membership::Online | Membership::Joining | Membership::Fenced | Membership::Left => {
                return Err(Refusal::NotAllowed { reason: format!("{node_name} is not suspect") });
            }
        }
        if self.has(Feature::MaintenanceRefusesFencing) && self.needs_operator_to_fence(node_name) {
            return Err(Refusal::not_allowed(format!("{node_name} is in maintenance")));
        }
        self.check_fence_executor_online(executor, executor_incarnation)?;
        if executor == node_name {
            return Err(Refusal::NotOnline { node: executor.clone() });
        }
        let levels = node.document.as_ref().map(|document| &document.node.fencing);
        if levels.and_then(|levels| levels.get(*level as usize)) != Some(devices) || devices.is_empty() {
            return Err(Refusal::NotAllowed {
                reason: format!("the devices of fencing level {} of {node_name} have changed", level + 1),
            });
        }
        self.end_stale_fence_attempt(ctx, node_name)?;
        self.add_fence_attempt(FenceAttempt {
            node: node_name.clone(),
            boot: boot.clone(),
            level: *level,
            devices: devices.clone(),
            executor: executor_incarnation.clone(),
            executor_node: executor.clone(),
            action: *action,
            started_ms: ctx.at_ms,
            deadline_ms: self.now_ms.saturating_add((*timeout_ms).min(MAX_FENCE_ATTEMPT_MS)),
            reason: reason.clone(),
            outcome: None,
            ended_ms: 0,
            switch_on: PowerOnAfterFenceState::NotWanted,
        });
        if let Some(node) = self.nodes.get_mut(node_name)
            && node.membership != Membership::Suspect
        {
            node.mark_suspect(boot, ctx.at_ms, reason);
        }
        let device_names: Vec<_> = devices.iter().map(|device| device.as_str()).collect();
        // The planner's reason begins with the stored reason of the suspicion, if there is one.
        let reason = reason.split("; ").map(describe_suspicion).collect::<Vec<_>>().join("; ");
        let text = format!("{executor} began to fence {node_name} with {}: {reason}", device_names.join(", "));
        ctx.emit_event(EventKind::FenceStarted, Some(node_name), None, text);
        Ok(())
    }

    pub(crate) fn add_fence_attempt(&mut self, attempt: FenceAttempt) -> AttemptId {
        self.last_attempt.0 += 1;
        self.attempts.insert(self.last_attempt, attempt);
        self.prune_attempts();
        self.last_attempt
    }

    /// Ends the open attempt against a node, so that another one can start. Refuses that while the open attempt may
    /// still report a result.
    fn end_stale_fence_attempt(&mut self, ctx: &mut ApplyContext<'_>, node_name: &NodeId) -> Result<(), Refusal> {
        let Some((attempt_id, attempt)) = self.open_fence_attempt(node_name) else { return Ok(()) };
        let reason = if self.check_fence_executor_online(&attempt.executor_node, &attempt.executor).is_err() {
            FENCE_EXECUTOR_LOST_REASON
        } else if self.now_ms >= attempt.deadline_ms {
            FENCE_DEADLINE_PASSED_REASON
        } else {
            return Err(Refusal::AttemptOpen { attempt: attempt_id });
        };
        self.end_attempt(ctx, attempt_id, FenceOutcome::Unknown(reason.to_owned()));
        Ok(())
    }

    /// Refuses a daemon that cannot run a fence agent, because it is gone or its node is not online.
    fn check_fence_executor_online(&self, node_name: &NodeId, incarnation: &Incarnation) -> Result<(), Refusal> {
        let node = self.known_node(node_name)?;
        if node.membership != Membership::Online || node.incarnation != *incarnation {
            return Err(Refusal::NotOnline { node: node_name.clone() });
        }
        Ok(())
    }

    /// Why a node must be fenced even if it is online. The possible reasons are an operator's request, a disk that lost
    /// data or was restored from a backup, and a failed operation.
    pub fn fence_request_reason(&self, node: &NodeId) -> Option<String> {
        if let Some(reason) = self.forced_fence_reason(node) {
            return Some(reason);
        }
        let failure = self.failure_requiring_fence(node)?;
        if self.may_fence_for_failure(node) { Some(failure.text.clone()) } else { None }
    }

    /// Why a node must be fenced even if the cluster loses its quorum by that. Either an operator asks for it, or the
    /// node's disk lost data or was restored from a backup.
    pub(crate) fn forced_fence_reason(&self, node: &NodeId) -> Option<String> {
        if let Some(override_) = self.node_overrides(node).find(|override_| override_.kind.is_fence()) {
            return Some(format!("requested by {}: {}", override_.by, override_.reason));
        }
        let disk_rollback = self.disk_rollbacks.get(node)?;
        let current_boot = &self.nodes.get(node)?.incarnation.boot;
        if disk_rollback.boot == *current_boot { Some(disk_rollback.reason.clone()) } else { None }
    }

    /// Removes all requests to fence a node, from overrides and from failures. A node that plans on its own, without
    /// contact to the cluster, calls this on a copy of the state. Such a node cannot fence itself, and must not wait
    /// for another node to do so.
    pub fn clear_fence_requests(&mut self, node: &NodeId) {
        self.remove_node_overrides(node, OverrideKind::is_fence);
        for (key, claim) in &mut self.claims {
            if key.node == *node
                && let Some(failure) = &mut claim.failure
            {
                failure.fence = false;
            }
        }
    }

    pub(crate) fn apply_fence_result(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        attempt_id: AttemptId,
        executor: &Incarnation,
        outcome: &FenceOutcome,
    ) -> Result<(), Refusal> {
        let attempt = match self.attempts.get(&attempt_id) {
            Some(attempt) if attempt.outcome.is_none() && attempt.executor == *executor => attempt.clone(),
            _ => return Err(Refusal::NoAttempt { attempt: attempt_id }),
        };
        if *outcome != FenceOutcome::Off {
            self.end_attempt(ctx, attempt_id, outcome.clone());
            return Ok(());
        }
        if let Some(reason) = self.power_off_rejection_reason(&attempt) {
            self.end_attempt(ctx, attempt_id, FenceOutcome::Failed(reason));
            return Ok(());
        }
        self.revert_join_during_attempt(&attempt);
        self.end_attempt(ctx, attempt_id, FenceOutcome::Off);
        let exceeded_max_fences = self.record_fencing_and_check_limit(&attempt.node);
        if let Some(stored_attempt) = self.attempts.get_mut(&attempt_id)
            && attempt.action == FencingAction::Reboot
            && exceeded_max_fences.is_none()
        {
            stored_attempt.switch_on = PowerOnAfterFenceState::Wanted;
        }
        self.mark_boot_ended(ctx, &attempt.node, &attempt.boot, &BootEndEvidence::FenceConfirmed);
        if let Some(max_fences) = exceeded_max_fences {
            let text = format!(
                "{} was fenced more than {max_fences} times within an hour, so it stays powered off",
                attempt.node
            );
            self.raise_alarm_with_cause(ctx, AlarmCause::Boot { node: attempt.node, boot: attempt.boot }, text);
        }
        Ok(())
    }

    /// Takes back the join of a boot that began during a successful attempt. The attempt has probably switched that
    /// boot off too, so no service may move to it. But it may also have begun after the "off", so it does not count as
    /// fenced, and joins again if it is alive. It has never been online, and so has no claims.
    fn revert_join_during_attempt(&mut self, attempt: &FenceAttempt) {
        if !self.has(Feature::RejoinAfterFencing) {
            return;
        }
        let Some(node) = self.nodes.get_mut(&attempt.node) else { return };
        if node.incarnation.boot != attempt.boot && matches!(node.membership, Membership::Joining | Membership::Suspect)
        {
            node.incarnation = Incarnation { boot: attempt.boot.clone(), counter: 0 };
            node.membership = Membership::Fenced;
        }
    }

    /// Why the "off" that this attempt read is no evidence. None: it is evidence.
    fn power_off_rejection_reason(&self, attempt: &FenceAttempt) -> Option<String> {
        if !self.is_fencing_level_verified(&attempt.node, attempt.level) {
            return Some(
                "the device reports off, but this level is untested and `fencing.requireTested` is set".into(),
            );
        }
        if planted(Planted::DistrustedDeviceGivesEvidence) {
            return None;
        }
        let unreliable_fence_devices = self.unreliable_fence_devices();
        for device in &attempt.devices {
            if let Some(reason) = unreliable_fence_devices.get(device) {
                let mut text = format!("{device} reports off, but is unreliable: {reason}");
                // Released versions store advice too, and all nodes must store the same text. The advice is wrong once
                // the node is back, so newer versions leave it to the status.
                if !self.has(Feature::FencingAdviceInStatus) {
                    text += &format!(
                        "; check that the node is off, then run: \
                         hafen fence confirm {} --reason 'I saw that it is off'",
                        attempt.node
                    );
                }
                return Some(text);
            }
        }
        None
    }

    /// Counts a successful fencing of this node. Returns `maxFences` if the node has now exceeded it and must stay off.
    fn record_fencing_and_check_limit(&mut self, node_name: &NodeId) -> Option<u32> {
        let now_ms = self.now_ms;
        let node = self.nodes.get_mut(node_name)?;
        node.fence_times_ms.retain(|fenced_at_ms| FencingPolicy::is_recent_fence(*fenced_at_ms, now_ms));
        node.fence_times_ms.push(now_ms);
        let recent_fences = node.recent_fences(now_ms);
        let policy = &self.spec()?.cluster.fencing;
        if policy.leaves_node_off_after(recent_fences) { Some(policy.max_fences) } else { None }
    }

    /// Closes the open attempts against a node that other evidence has proven off, because their results no longer
    /// matter.
    pub(crate) fn cancel_fence_attempts_against(&mut self, node_name: &NodeId, reason: &str) {
        for attempt in self.attempts.values_mut() {
            if attempt.is_open_against(node_name) {
                attempt.outcome = Some(FenceOutcome::Unknown(reason.to_owned()));
            }
        }
    }

    /// Ends open fencing attempts whose deadline has passed, with an unknown outcome. Another attempt may start then. A
    /// rebooted node that was waiting for the attempt to end becomes online.
    pub(crate) fn end_overdue_fence_attempts(&mut self, ctx: &mut ApplyContext<'_>) {
        let now_ms = self.now_ms;
        if planted(Planted::OverdueFencingSucceeds) {
            let overdue_attempt =
                self.attempts.iter().find(|(_, attempt)| attempt.outcome.is_none() && now_ms >= attempt.deadline_ms);
            if let Some((id, attempt)) = overdue_attempt.map(|(id, attempt)| (*id, attempt.clone())) {
                self.end_attempt(ctx, id, FenceOutcome::Off);
                self.mark_boot_ended(ctx, &attempt.node, &attempt.boot, &BootEndEvidence::FenceConfirmed);
            }
        }
        self.end_attempts(ctx, FENCE_DEADLINE_PASSED_REASON, |attempt| now_ms >= attempt.deadline_ms);
    }

    /// Ends the open attempts of a daemon that is gone: it cannot report their results.
    pub(crate) fn end_fence_attempts_run_by(&mut self, ctx: &mut ApplyContext<'_>, executor: &Incarnation) {
        self.end_attempts(ctx, FENCE_EXECUTOR_LOST_REASON, |attempt| attempt.executor == *executor);
    }

    /// Ends the selected open attempts with an unknown outcome.
    fn end_attempts(&mut self, ctx: &mut ApplyContext<'_>, reason: &str, is_selected: impl Fn(&FenceAttempt) -> bool) {
        let mut attempt_ids = Vec::new();
        for (id, attempt) in &self.attempts {
            if attempt.outcome.is_none() && is_selected(attempt) {
                attempt_ids.push(*id);
            }
        }
        for id in attempt_ids {
            self.end_attempt(ctx, id, FenceOutcome::Unknown(reason.to_owned()));
        }
    }

    fn end_attempt(&mut self, ctx: &mut ApplyContext<'_>, attempt_id: AttemptId, outcome: FenceOutcome) {
        let Some(attempt) = self.attempts.get_mut(&attempt_id) else { return };
        let duration_ms = ctx.at_ms.saturating_sub(attempt.started_ms);
        let (kind, text) = match &outcome {
            FenceOutcome::Off => (
                EventKind::FenceSucceeded,
                format!("fencing of {} succeeded in {}", attempt.node, format_elapsed(duration_ms)),
            ),
            FenceOutcome::Failed(reason) => (
                EventKind::FenceFailed,
                format!("fencing of {} (level {}) failed: {reason}", attempt.node, attempt.level + 1),
            ),
            FenceOutcome::Unknown(reason) => (
                EventKind::FenceFailed,
                format!(
                    "fencing of {} (level {}) ended with an unknown result: {reason}",
                    attempt.node,
                    attempt.level + 1
                ),
            ),
        };
        let node_name = attempt.node.clone();
        let has_failed = outcome != FenceOutcome::Off;
        attempt.outcome = Some(outcome);
        attempt.ended_ms = self.now_ms;
        if has_failed {
            let boot = attempt.boot.clone();
            self.notify_of_failed_fencing(ctx, &node_name, &boot);
            // Remove the request for a fencing test after its first failed attempt, so that the test is not repeated.
            self.remove_node_overrides(&node_name, |kind| matches!(kind, OverrideKind::TestFence { .. }));
        }
        ctx.emit_event(kind, Some(&node_name), None, text);
        // The node may have rebooted and joined during the attempt. It becomes online only now.
        if let Some(node) = self.nodes.get_mut(&node_name)
            && node.membership == Membership::Joining
            && !node.fenced_boots.contains(&node.incarnation.boot)
        {
            node.membership = Membership::Online;
        }
    }

    pub(crate) fn apply_switched_on(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        attempt_id: AttemptId,
        executor: &Incarnation,
        error: Option<&str>,
    ) -> Result<(), Refusal> {
        let Some(attempt) = self.attempts.get_mut(&attempt_id) else {
            return Err(Refusal::NoAttempt { attempt: attempt_id });
        };
        // The daemon that ran the fence agent may have restarted or be gone. Then the restarted daemon or the leader
        // switches the fenced node on.
        let is_leader = self.leader.as_ref().is_some_and(|leader| leader.incarnation == *executor);
        let is_successor = self.nodes.get(&attempt.executor_node).is_some_and(|node| node.incarnation == *executor);
        let may_report = attempt.executor == *executor || is_leader || is_successor;
        if attempt.switch_on != PowerOnAfterFenceState::Wanted || !may_report {
            return Err(Refusal::NoAttempt { attempt: attempt_id });
        }
        match error {
            None => attempt.switch_on = PowerOnAfterFenceState::Done,
            Some(reason) => {
                attempt.switch_on = PowerOnAfterFenceState::Failed(reason.to_owned());
                let text = format!("{} could not be powered on again: {reason}", attempt.node);
                ctx.emit_event(EventKind::FenceFailed, Some(&attempt.node), None, text);
            }
        }
        Ok(())
    }

    /// Drops the oldest attempts that are no longer needed, until at most [`MAX_STORED_FENCE_ATTEMPTS`] are left.
    fn prune_attempts(&mut self) {
        while self.attempts.len() > MAX_STORED_FENCE_ATTEMPTS {
            let Some((&oldest_id, _)) = self.attempts.iter().find(|(_, attempt)| self.is_prunable(attempt)) else {
                return;
            };
            self.attempts.remove(&oldest_id);
        }
    }

    fn is_prunable(&self, attempt: &FenceAttempt) -> bool {
        attempt.outcome.is_some()
            && attempt.switch_on != PowerOnAfterFenceState::Wanted
            && !self.was_off_result_disproved(attempt)
    }
}
