//! The cluster's shared clock: how the `Tick` command advances it, and which records expire as it advances.

mod correction;

pub(crate) use correction::ClockCorrection;
pub use correction::NEVER_MS;

use crate::apply::ApplyContext;
use crate::{ClaimKey, FENCING_RETRY_PAUSE_MS, FenceOutcome, Membership, OperationHistory, Refusal, State};
use hafen_model::planted::{Planted, planted};
use hafen_model::{Incarnation, NodeId};

/// The most that one `Tick` advances the cluster's clock. The leader ticks at least every 30 s.
/// A longer gap means that the leader's machine was paused, and nothing may expire because of such a pause.
const MAX_CLOCK_ADVANCE_MS: u64 = 60_000;

impl State {
    pub(super) fn apply_tick(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        elapsed_ms: u64,
        wall_ms: u64,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        if let Some(leader) = &mut self.leader
            && leader.may_set_clock
        {
            leader.may_set_clock = false;
            self.advance_clock_to(wall_ms);
        } else if planted(Planted::TimeFollowsClockJumps) {
            self.now_ms = wall_ms;
        } else if elapsed_ms > MAX_CLOCK_ADVANCE_MS {
            self.now_ms = self.now_ms.saturating_add(MAX_CLOCK_ADVANCE_MS);
            let text = format!(
                "the leader was paused for {} s; this time does not count towards deadlines",
                elapsed_ms / 1_000
            );
            self.raise_alarm(ctx, text);
            return Ok(());
        } else {
            self.now_ms = self.now_ms.saturating_add(elapsed_ms);
            // Record that the replicas that are in sync have all writes up to now. A new leader's first tick skips this
            // step. After `hafen recover`, that tick may jump over a period whose log entries were lost, and in which a
            // replica may have fallen behind.
            self.refresh_replica_sync_times();
        }
        self.set_trial_deadline();
        self.expire_timed_records(ctx);
        Ok(())
    }

    /// Ends the overrides, fencing attempts and failures whose time is over.
    fn expire_timed_records(&mut self, ctx: &mut ApplyContext<'_>) {
        let now_ms = self.now_ms;
        let mut expired_overrides = Vec::new();
        for (id, override_) in std::mem::take(&mut self.overrides) {
            if override_.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms) {
                expired_overrides.push(override_);
            } else {
                self.overrides.insert(id, override_);
            }
        }
        for override_ in &expired_overrides {
            let text = format!("{} expired", override_.kind.describe(&override_.scope));
            self.finish_override(ctx, override_, text);
        }
        self.end_overdue_fence_attempts(ctx);
        self.expire_fencings_for_failed_stops();
        let mut history = std::mem::take(&mut self.history);
        history.retain(|key, instance_history| {
            self.failure_expiry_ms(key, instance_history).is_none_or(|expiry_ms| expiry_ms > now_ms)
        });
        self.history = history;
    }

    /// When the failures of a record expire. None: it has no failures, or they last until a cleanup.
    fn failure_expiry_ms(&self, key: &ClaimKey, instance_history: &OperationHistory) -> Option<u64> {
        if instance_history.fail_count == 0 {
            return None;
        }
        let (_, definition) = self.current_definition(&key.instance.resource)?;
        let timeout_ms = definition.resource.failure.timeout.as_millis() as u64;
        if timeout_ms == 0 {
            return None;
        }
        Some(instance_history.last_failure_ms.saturating_add(timeout_ms))
    }

    /// The next time at which an override, a fencing attempt, a failure, a retry pause or a trial expires. The leader
    /// proposes an additional `Tick` at that time.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let mut expiry_times_ms = Vec::new();
        for override_ in self.overrides.values() {
            expiry_times_ms.extend(override_.expires_ms);
        }
        for attempt in self.attempts.values() {
            if attempt.outcome.is_none() {
                expiry_times_ms.push(attempt.deadline_ms);
            }
        }
        for (key, instance_history) in &self.history {
            expiry_times_ms.extend(self.failure_expiry_ms(key, instance_history));
            let awaits_retry =
                instance_history.fail_count > 0 && (instance_history.start_failed || !instance_history.has_recovered());
            if awaits_retry && self.current_definition(&key.instance.resource).is_some() {
                let retry_times_ms = [instance_history.retry_ms, instance_history.next_try_ms()];
                expiry_times_ms.extend(retry_times_ms.into_iter().filter(|retry_ms| *retry_ms > self.now_ms));
            }
        }
        for (name, node) in &self.nodes {
            if node.membership == Membership::Suspect {
                expiry_times_ms.extend(self.fencing_pause_end_ms(name));
                expiry_times_ms.extend(self.idle_fencing_time_ms(name).filter(|at_ms| *at_ms > self.now_ms));
            }
        }
        expiry_times_ms.extend(self.fenced_for_stop_until_ms.values());
        expiry_times_ms.extend(self.rollout.next_tick_ms(self.now_ms));
        expiry_times_ms.into_iter().min()
    }

    /// When the pause after a failed attempt to fence this node ends. None if there is no such pause at the moment.
    fn fencing_pause_end_ms(&self, node: &NodeId) -> Option<u64> {
        let last_attempt = self.attempts.values().rfind(|attempt| attempt.node == *node)?;
        let has_failed = matches!(last_attempt.outcome, Some(FenceOutcome::Failed(_) | FenceOutcome::Unknown(_)));
        let end_ms = last_attempt.ended_ms.saturating_add(FENCING_RETRY_PAUSE_MS);
        if has_failed && end_ms > self.now_ms { Some(end_ms) } else { None }
    }
}
