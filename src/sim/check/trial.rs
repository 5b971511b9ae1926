//! Checks that the cluster returns from a bad commit only to a good one, and follows the bad one again only on an
//! explicit request.

use super::Invariant;
use crate::world::Sim;
use hafen_state::deploy::rollout::Trial;
use hafen_state::{Command, Entry, Refusal, State};

impl Sim {
    pub(super) fn check_trial(
        &mut self,
        before: &State,
        state: &State,
        entry: &Entry,
        answers: &[Result<(), Refusal>],
    ) {
        let revision_of = |state: &State| state.target.as_ref().map(|target| target.revision.clone());
        let (old_revision, new_revision) = (revision_of(before), revision_of(state));
        if old_revision == new_revision {
            return;
        }
        let was_accepted = |matches: fn(&Command) -> bool| {
            entry.commands.iter().zip(answers).any(|(command, answer)| answer.is_ok() && matches(command))
        };
        let rolled_back_by_leader = was_accepted(|command| matches!(command, Command::Overdue { .. }));
        let rolled_back_by_hand = was_accepted(|command| matches!(command, Command::Rollback { .. }));
        let was_pushed = was_accepted(|command| matches!(command, Command::SetTarget { .. }));
        let last_good = before.last_good.as_ref().map(|target| target.revision.clone());
        let message = match (was_pushed, rolled_back_by_leader || rolled_back_by_hand) {
            (false, false) => "the target changed, and nobody asked for it".to_owned(),
            (false, true) if new_revision != last_good => {
                format!("returned to {new_revision:?}, and {last_good:?} was good")
            }
            (false, true)
                if rolled_back_by_leader && matches!(before.rollout.trial, Trial::Passed { .. } | Trial::Off) =>
            {
                format!("{old_revision:?} was returned from although it was good")
            }
            (true, false) if state.spec().is_some_and(|spec| state.rollout.matching_hold(spec).is_some()) => {
                format!("{new_revision:?} is followed although it is held")
            }
            (false | true, _) => return,
        };
        self.report_violation(Invariant::Trial, message);
    }
}
