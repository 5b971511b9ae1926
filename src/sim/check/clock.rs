//! Checks that the agreed time never goes back and is never faster than real time. A new leader may set it once.

use super::Invariant;
use crate::schedule::SLOWEST_LINK;
use crate::world::{Sim, WALL};
use hafen_state::{SECTIONS_LEVEL, State};

/// How much the agreed time may gain on the true time after a leader has set it, ms. Clocks drift, and the tick that set
/// it may have been on its way for long.
const BOUND: i64 = SLOWEST_LINK as i64 + 3_000;

impl Sim {
    pub(super) fn check_clock(&mut self, before: &State, state: &State) {
        let (old, new) = (before.now_ms, state.now_ms);
        if new < old {
            return self.violated(Invariant::Clock, format!("the agreed time went back by {} ms", old - new));
        }
        if new == old {
            return;
        }
        let term = |state: &State| state.leader.as_ref().map(|leader| leader.term);
        let may_set = before.leader.as_ref().is_none_or(|leader| leader.may_set_clock);
        let ahead = new as i64 - self.now as i64;
        match self.checks.ahead {
            Some(most) if !may_set && term(before) == term(state) => {
                if ahead > most + BOUND {
                    let by = ahead - most;
                    self.violated(Invariant::Clock, format!("the agreed time gained {by} ms on the true one"));
                }
            }
            Some(_) | None => {
                self.checks.ahead = Some(ahead);
                self.check_clocks(before, new);
            }
        }
    }

    /// Checks that a new leader sets the agreed time only to a value that at least two clocks have reached.
    fn check_clocks(&mut self, before: &State, new: u64) {
        let voters: Vec<usize> = (0..self.hosts.len()).filter(|host| self.hosts[*host].votes).collect();
        let shown = |host: &usize| (WALL + self.now).saturating_add_signed(self.hosts[*host].wall_ahead);
        let reached = voters.iter().filter(|host| shown(host) + BOUND as u64 >= new).count();
        let set = new > before.now_ms + BOUND as u64;
        if set && before.feature_level >= SECTIONS_LEVEL && voters.len() > 2 && reached < 2 {
            self.violated(Invariant::Clock, format!("one clock alone moved the agreed time to {new}"));
        }
    }
}
