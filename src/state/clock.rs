//! The agreed time: how `Tick` advances it, and what expires with it.

use crate::apply::ApplyContext;
use crate::{EventKind, FenceOutcome, Membership, Override, PAUSE_BETWEEN_CYCLES_MS, Refusal, State};
use hafen_model::Incarnation;
use hafen_model::planted::{Planted, planted};

/// The leader ticks every few seconds while anything can expire. A longer gap means that the leader's machine stood
/// still, so nothing may expire because of that gap.
const MAX_TICK_MS: u64 = 60_000;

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
            self.now_ms = self.now_ms.max(wall_ms);
        } else if planted(Planted::WallClockBelieved) {
            self.now_ms = wall_ms;
        } else if elapsed_ms > MAX_TICK_MS {
            self.now_ms = self.now_ms.saturating_add(MAX_TICK_MS);
            let text = format!("the leader's time stood still for {} s: nothing expired", elapsed_ms / 1_000);
            self.raise_alarm(ctx, text);
            return Ok(());
        } else {
            self.now_ms = self.now_ms.saturating_add(elapsed_ms);
            // Not with the first tick of a leader: after `hafen recover` it spans a time that this log has not seen.
            self.record_current_replicas();
        }
        self.set_deadline();
        self.expire_timed_records(ctx);
        Ok(())
    }

    fn expire_timed_records(&mut self, ctx: &mut ApplyContext<'_>) {
        let now_ms = self.now_ms;
        let is_expired = |override_: &Override| override_.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms);
        let expired_overrides: Vec<Override> =
            self.overrides.values().filter(|override_| is_expired(override_)).cloned().collect();
        self.overrides.retain(|_, override_| !is_expired(override_));
        for override_ in &expired_overrides {
            let text = format!("{} for {} expired", override_.kind.display_name(), override_.scope);
            ctx.emit_event(EventKind::Override, override_.scope.node(), override_.scope.instance().as_ref(), text);
            self.probe_after_maintenance(override_);
            self.extend_trial_after(override_);
        }
        self.end_overdue_attempts(ctx);
        let (current, definitions) = (&self.current_definitions, &self.definitions);
        self.history.retain(|key, record| {
            let definition = current.get(&key.instance.resource).and_then(|digest| definitions.get(digest));
            let timeout_ms = definition.map_or(0, |definition| definition.resource.failure.timeout.as_millis() as u64);
            let has_expired = timeout_ms > 0 && record.last_failure_ms.saturating_add(timeout_ms) <= now_ms;
            record.fail_count == 0 || !has_expired
        });
    }

    /// When something expires next, so that the leader ticks only when that is necessary.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let overrides = self.overrides.values().filter_map(|override_| override_.expires_ms);
        let attempts =
            self.attempts.values().filter(|attempt| attempt.outcome.is_none()).map(|attempt| attempt.deadline_ms);
        let failures = self.history.iter().filter(|(_, record)| record.fail_count > 0).filter_map(|(key, record)| {
            let (_, definition) = self.current_definition(&key.instance.resource)?;
            let timeout_ms = definition.resource.failure.timeout.as_millis() as u64;
            let expiry = (timeout_ms > 0).then(|| record.last_failure_ms.saturating_add(timeout_ms));
            let retry = (record.start_failed && record.retry_ms > self.now_ms).then_some(record.retry_ms);
            expiry.into_iter().chain(retry).min()
        });
        // When the last attempt against a lost node has failed, the next one may have to wait for the pause between two
        // rounds.
        let next_fence_rounds =
            self.nodes.iter().filter(|(_, node)| node.membership == Membership::Suspect).filter_map(|(id, _)| {
                let last_attempt = self.attempts.values().rfind(|attempt| &attempt.node == id)?;
                let has_failed =
                    matches!(last_attempt.outcome, Some(FenceOutcome::Failed(_) | FenceOutcome::Unknown(_)));
                let next_ms = last_attempt.ended_ms.saturating_add(PAUSE_BETWEEN_CYCLES_MS);
                (has_failed && next_ms > self.now_ms).then_some(next_ms)
            });
        let trial = self.rollout.next_tick_ms(self.now_ms);
        overrides.chain(attempts).chain(failures).chain(next_fence_rounds).chain(trial).min()
    }
}
