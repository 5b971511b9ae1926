//! Moves the agreed time after the nodes' clocks were corrected, together with the times that are compared with it.
//! A correction therefore neither ends nor prolongs a maintenance, a token or a trial.

use super::MAX_CLOCK_ADVANCE_MS;
use crate::apply::{ApplyContext, MAX_CLOCK_SKEW_MS};
use crate::deploy::rollout::Trial;
use crate::event::format_elapsed;
use crate::{EventKind, Feature, OverrideKind, Refusal, State};
use hafen_model::Incarnation;

/// A hardware clock in the wrong time zone is off by less than this.
const MAX_TIME_ZONE_ERROR_MS: u64 = 24 * 3_600_000;
/// 1 December 2026. No cluster with this code has run before.
const EARLIEST_TIME_MS: u64 = 1_796_083_200_000;
/// A deadline from the year 9999 on means "never".
pub const NEVER_MS: u64 = 253_370_764_800_000;

#[derive(Clone, Copy)]
pub(crate) struct ClockCorrection {
    from_ms: u64,
    to_ms: u64,
}

impl ClockCorrection {
    /// Keeps the distance between a time and the present.
    pub fn shift(self, time_ms: &mut u64) {
        if (1..NEVER_MS).contains(time_ms) {
            *time_ms = time_ms.saturating_add(self.to_ms).saturating_sub(self.from_ms);
        }
    }

    /// For the date of a past event, which may be from before the clocks went wrong. It only must not be in the future.
    fn limit(self, time_ms: &mut u64) {
        *time_ms = self.to_ms.min(*time_ms);
    }
}

impl State {
    /// Whether the agreed time may be set to this time. Clocks that have lost their batteries show one from long ago.
    pub fn is_plausible_time(&self, time_ms: u64) -> bool {
        time_ms >= EARLIEST_TIME_MS.min(self.now_ms.saturating_sub(MAX_TIME_ZONE_ERROR_MS))
    }

    /// Takes the time of a new leader. The jump is time that has passed, unless it undoes the last correction.
    pub(crate) fn advance_clock_to(&mut self, wall_ms: u64) {
        let uncorrected_ms = self.now_ms.saturating_add(self.clock_set_back_ms);
        if self.clock_set_back_ms > 0 && wall_ms.saturating_add(MAX_CLOCK_SKEW_MS) >= uncorrected_ms {
            self.correct_clock(uncorrected_ms.min(wall_ms).max(self.now_ms));
        }
        if wall_ms > self.now_ms.saturating_add(MAX_CLOCK_ADVANCE_MS) && self.has(Feature::DeadlinesOutlastClockJump) {
            self.postpone_deadlines(ClockCorrection { from_ms: self.now_ms, to_ms: wall_ms });
        }
        self.now_ms = self.now_ms.max(wall_ms);
    }

    /// A long jump may come from a wrong time server, and somebody may be restoring a service that hafen would start.
    /// Even if the time has passed, there was no leader to confirm a commit in it.
    fn postpone_deadlines(&mut self, jump: ClockCorrection) {
        for override_ in self.overrides.values_mut() {
            if let (OverrideKind::Maintenance, Some(expires_ms)) = (&override_.kind, &mut override_.expires_ms) {
                jump.shift(expires_ms);
            }
        }
        if let Trial::On { until_ms, .. } = &mut self.rollout.trial {
            jump.shift(until_ms);
        }
    }

    pub(crate) fn apply_clock_correction(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        from_ms: u64,
        to_ms: u64,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        if from_ms != self.now_ms {
            return Err(Refusal::StaleObservation);
        }
        self.correct_clock(to_ms);
        ctx.at_ms = to_ms;
        let direction = if to_ms < from_ms { "back" } else { "forward" };
        let distance = format_elapsed(from_ms.abs_diff(to_ms));
        let text = format!("the cluster's time was set {direction} by {distance}, to the time of most nodes");
        ctx.emit_event(EventKind::Leader, None, None, text);
        Ok(())
    }

    fn correct_clock(&mut self, to_ms: u64) {
        let from_ms = self.now_ms;
        self.clock_set_back_ms = from_ms.saturating_sub(to_ms);
        self.now_ms = to_ms;
        let correction = ClockCorrection { from_ms, to_ms };
        self.correct_times_of_nodes(correction);
        self.correct_times_of_services(correction);
        self.correct_times_of_commits(correction);
        self.correct_times_of_operators(correction);
    }

    fn correct_times_of_nodes(&mut self, correction: ClockCorrection) {
        for node in self.nodes.values_mut() {
            correction.limit(&mut node.since_ms);
            for time_ms in &mut node.fence_times_ms {
                correction.shift(time_ms);
            }
            if let Some(suspicion) = &mut node.suspicion {
                correction.shift(&mut suspicion.since_ms);
            }
            for device in node.bad_devices.values_mut() {
                correction.limit(&mut device.since_ms);
            }
        }
        for attempt in self.attempts.values_mut() {
            correction.limit(&mut attempt.started_ms);
            correction.limit(&mut attempt.ended_ms);
            correction.shift(&mut attempt.deadline_ms);
        }
        for verification in self.verified_fencing_levels.values_mut() {
            correction.limit(&mut verification.at_ms);
        }
    }

    fn correct_times_of_services(&mut self, correction: ClockCorrection) {
        for claim in self.claims.values_mut() {
            correction.limit(&mut claim.since_ms);
            if let Some(failure) = &mut claim.failure {
                correction.limit(&mut failure.at_ms);
            }
        }
        for assignment in self.assignment.values_mut() {
            correction.limit(&mut assignment.since_ms);
        }
        for history in self.history.values_mut() {
            correction.limit(&mut history.at_ms);
            correction.shift(&mut history.last_failure_ms);
            correction.shift(&mut history.retry_ms);
        }
        for expiry_ms in self.fenced_for_stop_until_ms.values_mut() {
            correction.shift(expiry_ms);
        }
        for switchover in self.switchovers.values_mut() {
            correction.shift(&mut switchover.deadline_ms);
        }
        // A correction must not make a replica look more current than it is.
        if correction.to_ms < correction.from_ms {
            for time_ms in self.primaries.values_mut().flat_map(|record| record.current_until_ms.values_mut()) {
                correction.shift(time_ms);
            }
            for replica in self.disks.values_mut().flat_map(|disk| disk.outdated_replicas.values_mut()) {
                correction.shift(&mut replica.since_ms);
            }
        }
    }

    fn correct_times_of_commits(&mut self, correction: ClockCorrection) {
        for target in self.target.iter_mut().chain(&mut self.last_good) {
            correction.limit(&mut target.accepted_ms);
        }
        match &mut self.rollout.trial {
            Trial::On { until_ms, .. } => correction.shift(until_ms),
            Trial::Passed { at_ms, .. } => correction.limit(at_ms),
            Trial::Off | Trial::Failed { .. } => {}
        }
        for revision in &mut self.rollout.rolled_back {
            correction.limit(&mut revision.at_ms);
        }
        for status in self.outbox.statuses.values_mut() {
            correction.shift(&mut status.since_ms);
        }
        if let Some(failure) = &mut self.outbox.failing {
            correction.shift(&mut failure.since_ms);
        }
    }

    fn correct_times_of_operators(&mut self, correction: ClockCorrection) {
        for override_ in self.overrides.values_mut() {
            correction.limit(&mut override_.since_ms);
            if let Some(expires_ms) = &mut override_.expires_ms {
                correction.shift(expires_ms);
            }
        }
        for token in self.tokens.values_mut() {
            correction.shift(&mut token.expires_ms);
        }
        for alarm in &mut self.alarms {
            correction.limit(&mut alarm.at_ms);
        }
        self.sessions.correct_times(correction);
        self.notifications.outbox.correct_times(correction);
    }
}
