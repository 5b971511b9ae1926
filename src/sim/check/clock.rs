//! Checks that the agreed time never goes back and is never faster than real time. A new leader may set it once.

use super::Invariant;
use crate::schedule::MAX_LINK_DELAY_MS;
use crate::world::{START_WALL_MS, Sim};
use hafen_state::{SECTIONS_LEVEL, State};

/// How much the agreed time may gain on the true time after a leader has set it, ms. Clocks drift, and the tick that
/// set it may have been on its way for long.
const MAX_CLOCK_GAIN_MS: i64 = MAX_LINK_DELAY_MS as i64 + 3_000;

fn term_of(state: &State) -> Option<u64> {
    state.leader.as_ref().map(|leader| leader.term)
}

impl Sim {
    pub(super) fn check_clock(&mut self, before: &State, state: &State) {
        let old_ms = before.now_ms;
        let new_ms = state.now_ms;
        if new_ms < old_ms {
            return self
                .report_violation(Invariant::Clock, format!("the agreed time went back by {} ms", old_ms - new_ms));
        }
        if new_ms == old_ms {
            return;
        }
        let may_set_clock = before.leader.as_ref().is_none_or(|leader| leader.may_set_clock);
        let offset_ms = new_ms as i64 - self.now as i64;
        match self.checker.agreed_time_offset_ms {
            Some(initial_offset_ms) if !may_set_clock && term_of(before) == term_of(state) => {
                if offset_ms > initial_offset_ms + MAX_CLOCK_GAIN_MS {
                    let gain_ms = offset_ms - initial_offset_ms;
                    self.report_violation(
                        Invariant::Clock,
                        format!("the agreed time gained {gain_ms} ms on the true one"),
                    );
                }
            }
            Some(_) | None => {
                self.checker.agreed_time_offset_ms = Some(offset_ms);
                self.check_clock_agreement(before, new_ms);
            }
        }
    }

    /// Checks that a new leader sets the agreed time only to a value that at least two clocks have reached.
    fn check_clock_agreement(&mut self, before: &State, new_ms: u64) {
        let mut clocks_reached = 0;
        for voter in self.voters() {
            let max_clock_ms = (START_WALL_MS + self.now).saturating_add_signed(self.hosts[voter].max_clock_offset_ms);
            if max_clock_ms + MAX_CLOCK_GAIN_MS as u64 >= new_ms {
                clocks_reached += 1;
            }
        }
        let was_set = new_ms > before.now_ms + MAX_CLOCK_GAIN_MS as u64;
        if was_set && before.feature_level >= SECTIONS_LEVEL && self.voters().count() > 2 && clocks_reached < 2 {
            self.report_violation(Invariant::Clock, format!("one clock alone moved the agreed time to {new_ms}"));
        }
    }
}
