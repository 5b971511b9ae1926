//! Checks that a rollback goes only to the last good commit, and that a rolled-back commit becomes the target again
//! only on explicit request.

use super::{Invariant, accepted_commands};
use crate::world::Sim;
use hafen_state::deploy::rollout::Trial;
use hafen_state::{Command, Entry, Refusal, State};

impl Sim {
    pub(super) fn check_target_change(
        &mut self,
        state_before: &State,
        state: &State,
        entry: &Entry,
        answers: &[Result<(), Refusal>],
    ) {
        let old_revision = state_before.target.as_ref().map(|target| &target.revision);
        let new_revision = state.target.as_ref().map(|target| &target.revision);
        if old_revision == new_revision {
            return;
        }
        let accepted_entry_commands: Vec<&Command> = accepted_commands(entry, answers).collect();
        let is_automatic_rollback =
            accepted_entry_commands.iter().any(|command| matches!(command, Command::TrialOverdue { .. }));
        let is_rollback = is_automatic_rollback
            || accepted_entry_commands.iter().any(|command| matches!(command, Command::Rollback { .. }));
        let is_push = accepted_entry_commands.iter().any(|command| matches!(command, Command::SetTarget { .. }));
        if is_push {
            if !is_rollback
                && state.spec().is_some_and(|spec| state.rollout.matching_rolled_back_revision(spec).is_some())
            {
                self.report_violation(
                    Invariant::Rollbacks,
                    format!("{new_revision:?} is followed although it is held"),
                );
            }
            return;
        }
        let last_good_revision = state_before.last_good.as_ref().map(|target| &target.revision);
        if !is_rollback {
            self.report_violation(Invariant::Rollbacks, "the target changed, and nobody asked for it".to_owned());
        } else if new_revision != last_good_revision {
            self.report_violation(
                Invariant::Rollbacks,
                format!("returned to {new_revision:?}, and {last_good_revision:?} was good"),
            );
        } else if is_automatic_rollback && matches!(state_before.rollout.trial, Trial::Passed { .. } | Trial::Off) {
            self.report_violation(
                Invariant::Rollbacks,
                format!("{old_revision:?} was returned from although it was good"),
            );
        }
    }
}
