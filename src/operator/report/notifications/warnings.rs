//! Decides when the receivers learn that a warning has begun or ended.

use super::health::{MAX_SUBJECTS, problem_lines};
use crate::types::ProblemView;
use hafen_state::notifications::NotificationCommand;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A renewal of the keys has a warning for a moment.
const BEGIN_DELAY: Duration = Duration::from_secs(10);
/// A new leader first has to collect what the nodes know, and a node that reboots says nothing for a while.
const END_DELAY: Duration = Duration::from_secs(300);

/// What one leader has seen of the warnings.
#[derive(Debug, Default)]
pub struct WarningWatch {
    present_since: BTreeMap<String, Duration>,
    /// Only for the subjects that were reported.
    absent_since: BTreeMap<String, Duration>,
}

impl WarningWatch {
    /// The command that updates the `reported` subjects, if that is due. `warnings` must be those of a viewer.
    pub fn change(
        &mut self,
        warnings: &[ProblemView],
        reported: &BTreeSet<String>,
        now: Duration,
    ) -> Option<NotificationCommand> {
        let present = BTreeSet::from_iter(warnings.iter().filter_map(|warning| warning.subject.clone()));
        self.present_since.retain(|subject, _| present.contains(subject));
        self.absent_since.retain(|subject, _| reported.contains(subject) && !present.contains(subject));

        let mut subjects = reported.clone();
        for subject in reported.difference(&present) {
            if now >= *self.absent_since.entry(subject.clone()).or_insert(now) + END_DELAY {
                subjects.remove(subject);
            }
        }
        let mut new_messages = Vec::new();
        for warning in warnings {
            let Some(subject) = &warning.subject else { continue };
            let has_lasted = now >= *self.present_since.entry(subject.clone()).or_insert(now) + BEGIN_DELAY;
            if has_lasted && !reported.contains(subject) && subjects.len() < MAX_SUBJECTS {
                subjects.insert(subject.clone());
                new_messages.push(warning.with_next_step());
            }
        }
        let text = problem_lines(&new_messages).join("\n");
        (subjects != *reported).then_some(NotificationCommand::WarningsChanged { subjects, text })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_is_reported_once_although_it_is_away_for_a_while() {
        let (mut watch, mut reported) = (WarningWatch::default(), BTreeSet::new());
        let mut changes = Vec::new();
        for second in 0..1_000 {
            let mut warnings = Vec::new();
            for (subject, seconds) in [("keys", 0..5), ("job a", 0..50), ("job a", 200..300), ("job b", 250..300)] {
                if seconds.contains(&second) {
                    warnings.push(ProblemView {
                        what: subject.into(),
                        subject: Some(subject.into()),
                        ..Default::default()
                    });
                }
            }
            let change = watch.change(&warnings, &reported, Duration::from_secs(second));
            if let Some(NotificationCommand::WarningsChanged { subjects, text }) = change {
                changes.push((second, subjects.len(), text));
                reported = subjects;
            }
        }
        assert_eq!(changes, [(10, 1, "job a".into()), (260, 2, "job b".into()), (600, 0, String::new())]);
    }
}
