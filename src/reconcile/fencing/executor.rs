//! Carries out the fencing attempts that name this node as their executor, and switches fenced nodes on again.
//!
//! Each attempt is carried out once. Its result is proposed until the log accepts or refuses it.

use crate::Effect;
use crate::context::Context;
use crate::output::Output;
use crate::proposals::ProposalTag;
use hafen_model::{AttemptId, DeviceId, FencingDevice};
use hafen_state::{Command, FenceAttempt, FenceOutcome, Membership, PowerOnAfterFenceState};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time-out for switching a fenced node on again, per device.
const SWITCH_ON_TIMEOUT: Duration = Duration::from_secs(60);
/// The fence agents must finish this long before the deadline of the fencing attempt, so that there is time to commit
/// the result.
const TIME_TO_COMMIT_RESULT: Duration = Duration::from_secs(1);

/// The pauses before a failed switch-on is repeated. They end after five minutes, because somebody may have begun to
/// work on the machine by then.
const SWITCH_ON_RETRY_PAUSES_S: [u64; 6] = [5, 10, 20, 40, 80, 160];

#[derive(Debug, Clone, Default)]
pub(crate) struct FenceExecutor {
    executions: BTreeMap<AttemptId, ExecutionStage>,
    switch_on_retries: BTreeMap<AttemptId, SwitchOnRetries>,
}

/// The repetitions of a failed switch-on. The log learns of their success when the node joins.
#[derive(Debug, Clone, Default)]
struct SwitchOnRetries {
    started_count: usize,
    /// None while one is running.
    next_at: Option<Duration>,
}

/// How far this node has got with one fencing attempt. `is_proposed` says whether the result was sent to the log.
#[derive(Debug, Clone)]
enum ExecutionStage {
    Fencing,
    Fenced { outcome: FenceOutcome, is_proposed: bool },
    SwitchingOn,
    SwitchedOn { error: Option<String>, is_proposed: bool },
}

impl FenceExecutor {
    pub fn on_fence_finished(&mut self, attempt: AttemptId, outcome: FenceOutcome) {
        self.executions.insert(attempt, ExecutionStage::Fenced { outcome, is_proposed: false });
    }

    pub fn on_switched_on(&mut self, attempt: AttemptId, error: Option<String>, now: Duration) {
        let started_count = self.switch_on_retries.remove(&attempt).unwrap_or_default().started_count;
        if error.is_some()
            && let Some(&pause_s) = SWITCH_ON_RETRY_PAUSES_S.get(started_count)
        {
            let next_at = Some(now + Duration::from_secs(pause_s));
            self.switch_on_retries.insert(attempt, SwitchOnRetries { started_count, next_at });
        }
        if started_count == 0 {
            self.executions.insert(attempt, ExecutionStage::SwitchedOn { error, is_proposed: false });
        }
    }

    fn retry_switch_ons(&mut self, cx: &Context, out: &mut Output) {
        for (attempt_id, mut retries) in std::mem::take(&mut self.switch_on_retries) {
            if retries.next_at.is_some_and(|next_at| next_at <= cx.now) && !cx.is_isolated() {
                let Some(attempt) = cx.state.attempts.get(&attempt_id) else { continue };
                if !may_repeat_switch_on(cx, attempt) {
                    continue;
                }
                retries = SwitchOnRetries { started_count: retries.started_count + 1, next_at: None };
                out.emit(switch_on_effect(cx, attempt_id, attempt));
            }
            self.switch_on_retries.insert(attempt_id, retries);
        }
    }

    /// Forgets a finished switch-off or switch-on, because the log has accepted or refused its report.
    pub fn on_report_answered(&mut self, attempt: AttemptId) {
        if let Some(ExecutionStage::Fenced { .. } | ExecutionStage::SwitchedOn { .. }) = self.executions.get(&attempt) {
            self.executions.remove(&attempt);
        }
    }

    /// Marks the result of a fencing attempt to be proposed again, because its proposal has failed.
    pub fn on_report_failed(&mut self, attempt: AttemptId) {
        if let Some(ExecutionStage::Fenced { is_proposed, .. } | ExecutionStage::SwitchedOn { is_proposed, .. }) =
            self.executions.get_mut(&attempt)
        {
            *is_proposed = false;
        }
    }

    /// Starts the switch-offs and switch-ons that the fencing attempts assign to this node, and proposes the results of
    /// finished ones.
    pub fn run(&mut self, cx: &Context, out: &mut Output) {
        self.retry_switch_ons(cx, out);
        for (&attempt_id, attempt) in &cx.state.attempts {
            if attempt.outcome.is_none() && attempt.executor == *cx.incarnation() {
                self.fence(cx, attempt_id, attempt, out);
            } else if attempt.outcome.is_some() && must_switch_on(cx, attempt) {
                self.switch_on(cx, attempt_id, attempt, out);
            } else {
                continue;
            }
            self.propose_result(cx, attempt_id, out);
        }
    }

    /// Starts to switch off the node of a fencing attempt, unless this node has already started that.
    fn fence(&mut self, cx: &Context, attempt_id: AttemptId, attempt: &FenceAttempt, out: &mut Output) {
        if self.executions.contains_key(&attempt_id) {
            return;
        }
        let target = attempt.node.clone();
        // If one device of the fencing level is missing, the node cannot be proven off: a machine may have a second
        // power supply.
        if let Some(missing_device) = attempt.devices.iter().find(|name| find_device(cx, attempt, name).is_none()) {
            self.on_fence_finished(
                attempt_id,
                FenceOutcome::Failed(format!("{missing_device} is no longer a fencing device of {target}")),
            );
            return;
        }
        let time_to_deadline = Duration::from_millis(attempt.deadline_ms.saturating_sub(cx.state.now_ms));
        let timeout = time_to_deadline.saturating_sub(TIME_TO_COMMIT_RESULT).max(TIME_TO_COMMIT_RESULT);
        self.executions.insert(attempt_id, ExecutionStage::Fencing);
        out.emit(Effect::Fence { attempt: attempt_id, target, devices: existing_devices(cx, attempt), timeout });
    }

    /// Starts to switch the fenced node on again, unless this node has already started that.
    fn switch_on(&mut self, cx: &Context, attempt_id: AttemptId, attempt: &FenceAttempt, out: &mut Output) {
        match self.executions.get(&attempt_id) {
            // The state shows that the result of the switch-off is committed, so stop proposing it. The answer to that
            // proposal may never arrive if the fenced node was the leader.
            None | Some(ExecutionStage::Fenced { .. }) => {}
            Some(ExecutionStage::Fencing | ExecutionStage::SwitchingOn | ExecutionStage::SwitchedOn { .. }) => return,
        }
        self.executions.insert(attempt_id, ExecutionStage::SwitchingOn);
        out.emit(switch_on_effect(cx, attempt_id, attempt));
    }

    fn propose_result(&mut self, cx: &Context, attempt: AttemptId, out: &mut Output) {
        let tag = ProposalTag::FenceAttempt(attempt);
        let executor = cx.incarnation().clone();
        match self.executions.get_mut(&attempt) {
            Some(ExecutionStage::Fenced { outcome, is_proposed }) if !*is_proposed => {
                *is_proposed = out
                    .propose_unless_pending(tag, Command::FenceResult { attempt, executor, outcome: outcome.clone() });
            }
            Some(ExecutionStage::SwitchedOn { error, is_proposed }) if !*is_proposed => {
                *is_proposed =
                    out.propose_unless_pending(tag, Command::SwitchedOn { attempt, executor, error: error.clone() });
            }
            Some(_) | None => {}
        }
    }
}

fn switch_on_effect(cx: &Context, attempt_id: AttemptId, attempt: &FenceAttempt) -> Effect {
    let devices = existing_devices(cx, attempt);
    Effect::SwitchOn { attempt: attempt_id, target: attempt.node.clone(), devices, timeout: SWITCH_ON_TIMEOUT }
}

/// Whether the node is still off because of this attempt, and no operator has taken charge of it.
fn may_repeat_switch_on(cx: &Context, attempt: &FenceAttempt) -> bool {
    let Some(node) = cx.state.nodes.get(&attempt.node) else { return false };
    node.membership == Membership::Fenced
        && node.incarnation.boot == attempt.boot
        && !cx.state.is_node_in_maintenance(&attempt.node)
}

/// Whether this node must switch the fenced node on again. The node that switched it off does that, or the leader if
/// that node is not online. It is harmless if both nodes switch it on.
fn must_switch_on(cx: &Context, attempt: &FenceAttempt) -> bool {
    if attempt.switch_on != PowerOnAfterFenceState::Wanted {
        return false;
    }
    if cx.state.nodes.get(&attempt.executor_node).is_some_and(|node| node.membership == Membership::Online) {
        return attempt.executor_node == *cx.node();
    }
    cx.leadership.is_self && cx.state.leader.as_ref().is_some_and(|leader| leader.incarnation == *cx.incarnation())
}

/// The devices of a fencing attempt, without those that a commit has removed in the meantime.
fn existing_devices(cx: &Context, attempt: &FenceAttempt) -> Vec<(DeviceId, FencingDevice)> {
    let mut devices = Vec::new();
    for name in &attempt.devices {
        if let Some(device) = find_device(cx, attempt, name) {
            devices.push((name.clone(), device.clone()));
        }
    }
    devices
}

fn find_device<'a>(cx: &'a Context, attempt: &FenceAttempt, name: &DeviceId) -> Option<&'a FencingDevice> {
    cx.state.nodes.get(&attempt.node)?.document.as_ref()?.devices.get(name)
}
