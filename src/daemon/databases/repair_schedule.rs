//! Decides when the next repair of a replica runs, and whether it may copy the whole database.

use hafen_agent::RepairOutcome;
use hafen_model::RepairFault;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
const MAX_PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(8);
/// A repair fails for a moment whenever a server restarts.
const FAILURES_BEFORE_REPORT: u32 = 5;
/// A copy loads the primary, and a cause that has come back will probably do so again. So the pauses double.
const FIRST_PAUSE_AFTER_COPY: Duration = Duration::from_secs(30);
const MAX_PAUSE_AFTER_COPY: Duration = Duration::from_hours(1);
/// After this time without a copy, the next pause is the first one again.
const COPY_MEMORY: Duration = Duration::from_hours(24);

#[derive(Debug, Default)]
pub(super) struct RepairSchedule {
    failures: u32,
    needs_copy: bool,
    last_copy: Option<FinishedCopy>,
    fault: Option<RepairFault>,
}

#[derive(Debug, Clone, Copy)]
struct FinishedCopy {
    ended_at: Duration,
    pause: Duration,
}

impl RepairSchedule {
    pub fn may_copy(&self, now: Duration) -> bool {
        self.needs_copy && self.last_copy.is_none_or(|copy| now >= copy.ended_at + copy.pause)
    }

    pub fn fault(&self) -> Option<&RepairFault> {
        self.fault.as_ref()
    }

    /// Returns the pause until the next repair.
    pub fn record(&mut self, outcome: RepairOutcome, was_copy: bool, now: Duration) -> Duration {
        if was_copy {
            let pause = match self.last_copy {
                Some(copy) if now < copy.ended_at + COPY_MEMORY => (2 * copy.pause).min(MAX_PAUSE_AFTER_COPY),
                Some(_) | None => FIRST_PAUSE_AFTER_COPY,
            };
            self.last_copy = Some(FinishedCopy { ended_at: now, pause });
        }
        self.needs_copy = matches!(outcome, RepairOutcome::NeedsCopy(_));
        self.failures = if matches!(outcome, RepairOutcome::Failed(_)) { self.failures.saturating_add(1) } else { 0 };
        match outcome {
            RepairOutcome::Done => self.fault = None,
            RepairOutcome::NeedsCopy(_) if self.may_copy(now) => {
                self.fault = None;
                return Duration::ZERO;
            }
            // A copy that has failed says more than its cause.
            RepairOutcome::NeedsCopy(_) if matches!(self.fault, Some(RepairFault::Failed(_))) => {}
            RepairOutcome::NeedsCopy(cause) => self.fault = Some(RepairFault::AwaitsCopy(cause)),
            // The first text is kept, so that an output with a time in it does not write to the log at each run.
            RepairOutcome::Failed(why) if was_copy || self.failures == FAILURES_BEFORE_REPORT => {
                self.fault = Some(RepairFault::Failed(why));
            }
            RepairOutcome::Failed(_) => {}
        }
        (INTERVAL * 2_u32.saturating_pow(self.failures.saturating_sub(1))).min(MAX_PAUSE_AFTER_FAILURE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_that_comes_back_is_copied_ever_more_seldom() {
        let (mut schedule, mut now) = (RepairSchedule::default(), Duration::ZERO);
        let mut minutes_of_copies = Vec::new();
        while now < Duration::from_hours(3) {
            let may_copy = schedule.may_copy(now);
            if may_copy {
                minutes_of_copies.push(now.as_secs() / 60);
            }
            let outcome = if may_copy { RepairOutcome::Done } else { RepairOutcome::NeedsCopy("an error".into()) };
            now += schedule.record(outcome, may_copy, now);
        }
        assert_eq!(minutes_of_copies, [0, 0, 1, 3, 7, 15, 31, 63, 123]);
        assert_eq!(schedule.fault(), Some(&RepairFault::AwaitsCopy("an error".into())));
    }

    #[test]
    fn only_a_lasting_failure_is_reported() {
        let mut schedule = RepairSchedule::default();
        let mut pauses = Vec::new();
        while schedule.fault().is_none() {
            pauses.push(schedule.record(RepairOutcome::Failed("no".into()), false, Duration::ZERO).as_secs());
        }
        assert_eq!(pauses, [1, 2, 4, 8, 8]);
        schedule.record(RepairOutcome::Done, false, Duration::ZERO);
        assert_eq!(schedule.fault(), None);
    }
}
