//! Fencing attempts. An attempt uses one fencing level to switch off one boot. Only its committed result is evidence.

use super::evidence::BootEndEvidence;
use crate::apply::ApplyContext;
use crate::{
    AlarmCause, Command, EventKind, FenceAttempt, FenceOutcome, Membership, OverrideKind, OverrideScope, Refusal,
    State, SwitchOnState,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::{AttemptId, FencingAction, FencingPolicy, Incarnation, NodeId};

/// How many attempts are kept, for `status` and for the choice of the next level. Some attempts are never dropped: open
/// ones, and those that read "off" for a current boot that was heard again. The latter mark a level that lied, so that
/// it is not tried again. There is at most one for each level of a node.
const MAX_ATTEMPTS: usize = 32;
/// The pause between two rounds through all levels. It is long enough for a BMC to recover, and short compared with the
/// outage that it prolongs.
pub const PAUSE_BETWEEN_CYCLES_MS: u64 = 10_000;
/// The longest time that an attempt may take, whatever the manifest says. After it the cluster must be able to go on.
const MAX_ATTEMPT_MS: u64 = 30 * 60_000;

impl State {
    pub(crate) fn apply_fence_start(&mut self, ctx: &mut ApplyContext<'_>, command: &Command) -> Result<(), Refusal> {
        let Command::FenceStart {
            leader,
            node: name,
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
        let node = self.nodes.get(name).ok_or_else(|| Refusal::UnknownNode { node: name.clone() })?;
        if node.incarnation.boot != *boot {
            return Err(Refusal::StaleIncarnation { node: name.clone() });
        }
        let fence_request = self.fence_request_reason(name);
        match node.membership {
            Membership::Suspect => {}
            Membership::Online | Membership::Joining if fence_request.is_some() => {}
            Membership::Online | Membership::Joining | Membership::Fenced | Membership::Left => {
                return Err(Refusal::NotAllowed { reason: format!("{name} is not suspect") });
            }
        }
        let executor_state = self.nodes.get(executor).ok_or_else(|| Refusal::UnknownNode { node: executor.clone() })?;
        if executor == name
            || executor_state.membership != Membership::Online
            || executor_state.incarnation != *executor_incarnation
        {
            return Err(Refusal::NotOnline { node: executor.clone() });
        }
        let levels = node.document.as_ref().map(|document| &document.node.fencing);
        if levels.and_then(|levels| levels.get(*level as usize)) != Some(devices) || devices.is_empty() {
            return Err(Refusal::NotAllowed { reason: format!("level {level} of {name} has other devices by now") });
        }
        if let Some((open_id, attempt)) = self.open_attempt(name) {
            let is_executor_lost = self.nodes.get(&attempt.executor_node).is_none_or(|executor| {
                executor.membership != Membership::Online || executor.incarnation != attempt.executor
            });
            let end_reason = match (is_executor_lost, self.now_ms >= attempt.deadline_ms) {
                (true, _) => "its executor was lost",
                (false, true) => "its deadline passed",
                (false, false) => return Err(Refusal::AttemptOpen { attempt: open_id }),
            };
            self.end_attempt(ctx, open_id, FenceOutcome::Unknown(end_reason.into()));
        }
        self.last_attempt.0 += 1;
        let id = self.last_attempt;
        self.attempts.insert(
            id,
            FenceAttempt {
                node: name.clone(),
                boot: boot.clone(),
                level: *level,
                devices: devices.clone(),
                executor: executor_incarnation.clone(),
                executor_node: executor.clone(),
                action: *action,
                started_ms: ctx.at_ms,
                deadline_ms: self.now_ms.saturating_add((*timeout_ms).min(MAX_ATTEMPT_MS)),
                reason: reason.clone(),
                outcome: None,
                ended_ms: 0,
                switch_on: SwitchOnState::NotWanted,
            },
        );
        if let Some(node) = self.nodes.get_mut(name)
            && node.membership != Membership::Suspect
        {
            node.mark_suspect(boot, ctx.at_ms, reason);
        }
        self.prune_attempts();
        let names: Vec<_> = devices.iter().map(|device| device.as_str()).collect();
        let text = format!("fencing {name} with {} from {executor}: {reason}", names.join(", "));
        ctx.emit_event(EventKind::FenceStarted, Some(name), None, text);
        Ok(())
    }

    /// Why a node must be fenced even if it is online: an operator asks for it, its boot is condemned, or an operation
    /// failed.
    pub fn fence_request_reason(&self, node: &NodeId) -> Option<String> {
        if let Some(reason) = self.forced_fence_reason(node) {
            return Some(reason);
        }
        let failure = self.failure_requiring_fence(node)?;
        self.may_fence_for_failure(node).then(|| failure.text.clone())
    }

    /// Why a node must be fenced whatever that costs: an operator asks for it, or its boot is condemned.
    pub(crate) fn forced_fence_reason(&self, node: &NodeId) -> Option<String> {
        let scope = OverrideScope::Node(node.clone());
        let fence_override =
            self.overrides.values().find(|override_| override_.scope == scope && override_.kind.is_fence());
        if let Some(override_) = fence_override {
            return Some(format!("{} asked for it: {}", override_.by, override_.reason));
        }
        let boot = self.nodes.get(node).map(|node| &node.incarnation.boot);
        let condemned = self.condemned.get(node).filter(|condemned| Some(&condemned.boot) == boot)?;
        Some(condemned.reason.clone())
    }

    /// Removes the requests to fence a node: overrides and failures. A node that plans alone uses this on a copy of the
    /// state: it cannot fence itself, and it must not wait until somebody else does.
    pub fn clear_fence_requests(&mut self, node: &NodeId) {
        let scope = OverrideScope::Node(node.clone());
        self.overrides.retain(|_, override_| override_.scope != scope || !override_.kind.is_fence());
        for (_, claim) in self.claims.iter_mut().filter(|(key, _)| key.node == *node) {
            if let Some(failure) = &mut claim.failure {
                failure.fence = false;
            }
        }
    }

    pub(crate) fn apply_fence_result(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        id: AttemptId,
        executor: &Incarnation,
        outcome: &FenceOutcome,
    ) -> Result<(), Refusal> {
        let attempt = match self.attempts.get(&id) {
            Some(attempt) if attempt.outcome.is_none() && attempt.executor == *executor => attempt.clone(),
            _ => return Err(Refusal::NoAttempt { attempt: id }),
        };
        let untrusted = self.untrusted_devices();
        let untrusted_device = attempt.devices.iter().find_map(|device| Some((device, untrusted.get(device)?)));
        let outcome = match (outcome, untrusted_device.filter(|_| !planted(Planted::DistrustedProves))) {
            (FenceOutcome::Off, _) if !self.is_level_trusted(&attempt) => FenceOutcome::Failed(
                "it reads off, but the level was never tested and `fencing.requireTested` is set".into(),
            ),
            (FenceOutcome::Off, Some((device, reason))) => FenceOutcome::Failed(format!(
                "it reads off, but {device} is not trusted: {reason}; look yourself, then say so: hafen fence confirm {} \
                 --reason 'I saw that it is off'",
                attempt.node
            )),
            (FenceOutcome::Off | FenceOutcome::Failed(_) | FenceOutcome::Unknown(_), _) => outcome.clone(),
        };
        let is_off = outcome == FenceOutcome::Off;
        self.end_attempt(ctx, id, outcome);
        if !is_off {
            return Ok(());
        }
        let now_ms = self.now_ms;
        let policy = self.spec().map(|spec| spec.cluster.fencing.clone());
        let mut is_quarantined = false;
        if let Some(node) = self.nodes.get_mut(&attempt.node) {
            node.fence_times_ms.retain(|fenced_at_ms| FencingPolicy::is_recent_fence(*fenced_at_ms, now_ms));
            node.fence_times_ms.push(now_ms);
            is_quarantined = policy.as_ref().is_some_and(|policy| policy.quarantines_after(node.recent_fences(now_ms)));
        }
        if let Some(stored_attempt) = self.attempts.get_mut(&id)
            && attempt.action == FencingAction::Reboot
            && !is_quarantined
        {
            stored_attempt.switch_on = SwitchOnState::Wanted;
        }
        self.end_boot(ctx, &attempt.node, &attempt.boot, &BootEndEvidence::FenceConfirmed);
        if is_quarantined && let Some(FencingPolicy { max_fences, .. }) = policy {
            let text = format!("{} was fenced more than {max_fences} times within an hour: it stays off", attempt.node);
            let (node, boot) = (attempt.node.clone(), attempt.boot.clone());
            self.raise_alarm_with_cause(ctx, AlarmCause::Boot { node, boot }, text);
        }
        Ok(())
    }

    /// Ends open attempts whose deadline has passed. Their outcome is unknown. Another attempt may start then, and a
    /// new boot that waited for the end becomes online.
    pub(crate) fn end_overdue_attempts(&mut self, ctx: &mut ApplyContext<'_>) {
        let now_ms = self.now_ms;
        if planted(Planted::OverdueIsOff) {
            let overdue =
                self.attempts.iter().find(|(_, attempt)| attempt.outcome.is_none() && now_ms >= attempt.deadline_ms);
            if let Some((id, attempt)) = overdue.map(|(id, attempt)| (*id, attempt.clone())) {
                self.end_attempt(ctx, id, FenceOutcome::Off);
                self.end_boot(ctx, &attempt.node, &attempt.boot, &BootEndEvidence::FenceConfirmed);
            }
        }
        self.end_attempts(ctx, "its deadline passed", |attempt| now_ms >= attempt.deadline_ms);
    }

    /// Ends the open attempts of a daemon that is gone: it cannot report their results.
    pub(crate) fn end_attempts_of(&mut self, ctx: &mut ApplyContext<'_>, executor: &Incarnation) {
        self.end_attempts(ctx, "its executor was lost", |attempt| attempt.executor == *executor);
    }

    fn end_attempts(&mut self, ctx: &mut ApplyContext<'_>, reason: &str, is_selected: impl Fn(&FenceAttempt) -> bool) {
        let is_selected_and_open = |attempt: &FenceAttempt| attempt.outcome.is_none() && is_selected(attempt);
        let attempt_ids: Vec<AttemptId> =
            self.attempts.iter().filter(|(_, attempt)| is_selected_and_open(attempt)).map(|(id, _)| *id).collect();
        for id in attempt_ids {
            self.end_attempt(ctx, id, FenceOutcome::Unknown(reason.to_owned()));
        }
    }

    fn end_attempt(&mut self, ctx: &mut ApplyContext<'_>, id: AttemptId, outcome: FenceOutcome) {
        let Some(attempt) = self.attempts.get_mut(&id) else { return };
        let duration_ms = ctx.at_ms.saturating_sub(attempt.started_ms);
        let (kind, text) = match &outcome {
            FenceOutcome::Off => {
                (EventKind::FenceSucceeded, format!("{} is off, after {duration_ms} ms", attempt.node))
            }
            FenceOutcome::Failed(reason) => (
                EventKind::FenceFailed,
                format!("fencing {} (level {}) failed: {reason}", attempt.node, attempt.level + 1),
            ),
            FenceOutcome::Unknown(reason) => (
                EventKind::FenceFailed,
                format!("fencing {} (level {}): outcome unknown, {reason}", attempt.node, attempt.level + 1),
            ),
        };
        let name = attempt.node.clone();
        if outcome != FenceOutcome::Off {
            // A fencing test is a single attempt. It failed, so the node stays on, and nothing must fence it again.
            let scope = OverrideScope::Node(name.clone());
            let is_fence_test = |kind: &OverrideKind| matches!(kind, OverrideKind::TestFence { .. });
            self.overrides.retain(|_, override_| !(override_.scope == scope && is_fence_test(&override_.kind)));
        }
        let Some(attempt) = self.attempts.get_mut(&id) else { return };
        attempt.outcome = Some(outcome);
        attempt.ended_ms = self.now_ms;
        ctx.emit_event(kind, Some(&name), None, text);
        // A new boot may have been waiting for the attempt to end.
        if let Some(node) = self.nodes.get_mut(&name)
            && node.membership == Membership::Joining
            && !node.fenced_boots.contains(&node.incarnation.boot)
        {
            node.membership = Membership::Online;
        }
    }

    pub(crate) fn apply_switched_on(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        id: AttemptId,
        executor: &Incarnation,
        error: Option<&str>,
    ) -> Result<(), Refusal> {
        // If the executor has restarted or is gone, its new daemon or the leader switches the node on.
        let is_leader = self.leader.as_ref().is_some_and(|leader| leader.incarnation == *executor);
        let is_current_daemon_of =
            |node: &NodeId| self.nodes.get(node).is_some_and(|node| node.incarnation == *executor);
        let attempt = match self.attempts.get(&id) {
            Some(candidate)
                if candidate.switch_on == SwitchOnState::Wanted
                    && (candidate.executor == *executor
                        || is_leader
                        || is_current_daemon_of(&candidate.executor_node)) =>
            {
                candidate
            }
            _ => return Err(Refusal::NoAttempt { attempt: id }),
        };
        let attempt_node = attempt.node.clone();
        let Some(attempt) = self.attempts.get_mut(&id) else { return Err(Refusal::NoAttempt { attempt: id }) };
        let node = attempt_node;
        attempt.switch_on = match error {
            None => SwitchOnState::Done,
            Some(reason) => SwitchOnState::Failed(reason.to_owned()),
        };
        if let Some(reason) = error {
            let text = format!("{node} could not be switched on again: {reason}");
            ctx.emit_event(EventKind::FenceFailed, Some(&node), None, text);
        }
        Ok(())
    }

    fn prune_attempts(&mut self) {
        while self.attempts.len() > MAX_ATTEMPTS {
            let is_prunable = |attempt: &FenceAttempt| {
                attempt.outcome.is_some()
                    && attempt.switch_on != SwitchOnState::Wanted
                    && !self.was_contradicted(attempt)
            };
            let Some(oldest) = self.attempts.iter().find(|(_, attempt)| is_prunable(attempt)).map(|(id, _)| *id) else {
                return;
            };
            self.attempts.remove(&oldest);
        }
    }
}
