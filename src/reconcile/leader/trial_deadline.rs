//! Pauses the deadline of a trial while a problem has its cause elsewhere.
//!
//! The deadline in the log runs on. After a pause, each problem gets a whole deadline from its own beginning instead.

use super::health::{Problem, Problems};
use hafen_model::{CommitConfirmation, ResourceId};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Clone, Default)]
pub(super) struct DeadlinePause {
    last_paused_at: Option<Duration>,
    periods: BTreeMap<ResourceId, ProblemPeriod>,
}

/// It ends when the resource has been healthy for `stable`, so a service that keeps crashing has only one.
#[derive(Debug, Clone, Copy)]
struct ProblemPeriod {
    began_at: Duration,
    last_seen_at: Duration,
}

impl DeadlinePause {
    pub fn record(&mut self, problems: &Problems, confirmation: CommitConfirmation, now: Duration) {
        self.periods.retain(|name, period| match problems.get(name) {
            Some(problem) => *problem != Problem::NotYet,
            None => now < period.last_seen_at + confirmation.healthy_duration,
        });
        for (name, problem) in problems {
            if matches!(problem, Problem::NotYet | Problem::OfBothVersions(_)) {
                self.last_paused_at = Some(now);
            }
            if *problem != Problem::NotYet {
                let period = ProblemPeriod { began_at: now, last_seen_at: now };
                self.periods.entry(name.clone()).or_insert(period).last_seen_at = now;
            }
        }
        self.last_paused_at = self.last_paused_at.filter(|paused_at| now < *paused_at + confirmation.deadline);
    }

    pub fn is_paused(&self) -> bool {
        self.last_paused_at.is_some()
    }

    /// Whether the problem of this resource fails a trial whose deadline in the log has passed.
    pub fn is_overdue(&self, name: &ResourceId, confirmation: CommitConfirmation, now: Duration) -> bool {
        self.periods.get(name).is_some_and(|period| !self.is_paused() || now >= period.began_at + confirmation.deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::ConfirmedBy;

    /// The first second in which `web` is overdue, with a deadline of 20 s.
    fn overdue_at(problems_at: impl Fn(u64) -> Vec<(&'static str, Option<Problem>)>) -> Option<u64> {
        let (deadline, healthy_duration) = (Duration::from_secs(20), Duration::from_secs(5));
        let confirmation = CommitConfirmation { deadline, healthy_duration, by: ConfirmedBy::Health };
        let mut pause = DeadlinePause::default();
        (0..200).find(|second| {
            let problems = problems_at(*second).into_iter().filter_map(|(name, problem)| Some((name.into(), problem?)));
            let (problems, now) = (Problems::from_iter(problems), Duration::from_secs(*second));
            pause.record(&problems, confirmation, now);
            *second >= 20 && problems.contains_key("web") && pause.is_overdue(&"web".into(), confirmation, now)
        })
    }

    fn failure() -> Problem {
        Problem::OfCommit(String::new())
    }

    #[test]
    fn a_problem_gets_the_whole_deadline_after_its_wait() {
        assert_eq!(overdue_at(|_| vec![("web", Some(failure()))]), Some(20));
        assert_eq!(overdue_at(|_| vec![("web", Some(Problem::NotYet))]), None);
        assert_eq!(overdue_at(|at| vec![("web", Some(if at < 50 { Problem::NotYet } else { failure() }))]), Some(69));
    }

    #[test]
    fn beside_a_waiting_service_a_restart_fails_no_trial_and_repeated_crashes_do() {
        let db = || ("db", Some(Problem::NotYet));
        assert_eq!(overdue_at(|at| vec![db(), ("web", (at % 50 < 3).then(failure))]), None);
        assert_eq!(overdue_at(|at| vec![db(), ("web", (at >= 50 && at % 4 == 0).then(failure))]), Some(72));
    }

    #[test]
    fn a_failure_of_both_versions_is_excused_for_one_deadline() {
        let shared = || Problem::OfBothVersions(String::new());
        assert_eq!(overdue_at(|at| vec![("web", (15..30).contains(&at).then(shared))]), None);
        assert_eq!(overdue_at(|at| vec![("web", (at >= 15).then(shared))]), Some(35));
    }
}
