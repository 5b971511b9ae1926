//! Checks that a refused command changes nothing.

use crate::check::Invariant;
use crate::world::Sim;
use hafen_state::{Entry, Refusal, State};

/// The maximum number of refused log entries per second. A higher rate means that a node retries a proposal in a busy
/// loop.
const MAX_REFUSALS_PER_SECOND: u32 = 40;

impl Sim {
    pub(in crate::check) fn check_refusal_changes_nothing(
        &mut self,
        state_before: &State,
        state: &State,
        entry: &Entry,
        answers: &[Result<(), Refusal>],
    ) {
        if !answers.is_empty() && answers.iter().all(Result::is_err) {
            self.check_refusal_rate();
            let state_with_previous_index = State { index: state_before.index, ..state.clone() };
            if state_with_previous_index != *state_before {
                let message = format!("refused commands changed the state: {:?}", entry.commands);
                self.report_violation(Invariant::RefusalChangesNothing, message);
            }
        }
    }

    /// Checks how often commands are refused. A node must retry a refused command at growing intervals, because each
    /// attempt costs a log entry.
    fn check_refusal_rate(&mut self) {
        if self.checker.refused_entry_rate.record(self.now_ms) > MAX_REFUSALS_PER_SECOND {
            self.report_violation(
                Invariant::QuietWhenIdle,
                format!("{MAX_REFUSALS_PER_SECOND} entries were refused within a second"),
            );
        }
    }
}
