//! Checks the agreed time, which is the cluster-wide clock in the log. It must never go back or run faster than real
//! time, except that a new leader may set it once, and that it follows a jump of most clocks.

use super::Invariant;
use crate::schedule::MAX_LINK_DELAY_MS;
use crate::world::{START_WALL_MS, Sim};
use hafen_state::{Command, Feature, State};

/// How far the cluster-wide clock may run ahead of the true time after a leader has set it, in ms. This allows for
/// clock drift, and for a long network delay of the entry that set the clock.
const MAX_CLUSTER_CLOCK_LEAD_MS: i64 = MAX_LINK_DELAY_MS as i64 + 3_000;

fn leader_term_of(state: &State) -> Option<u64> {
    state.leader.as_ref().map(|leader| leader.term)
}

impl Sim {
    pub(super) fn check_cluster_clock(&mut self, state_before: &State, state: &State) {
        let old_agreed_time_ms = state_before.now_ms;
        let new_agreed_time_ms = state.now_ms;
        if new_agreed_time_ms == old_agreed_time_ms {
            return;
        }
        let commands = &self.log.entries[state.index.0 as usize - 1].entry.commands;
        if matches!(commands.first(), Some(Command::CorrectClock { .. })) {
            self.checker.cluster_clock_offset_ms = None;
            return self.check_voters_confirm_clock_jump(state_before, new_agreed_time_ms);
        }
        if new_agreed_time_ms < old_agreed_time_ms {
            return self.report_violation(
                Invariant::AgreedTime,
                format!("the agreed time went back by {} ms", old_agreed_time_ms - new_agreed_time_ms),
            );
        }
        let ends_tie = matches!(commands.as_slice(), [Command::Alone(_)]);
        let may_set_clock = ends_tie || state_before.leader.as_ref().is_none_or(|leader| leader.may_set_clock);
        let offset_ms = new_agreed_time_ms as i64 - self.now_ms as i64;
        match self.checker.cluster_clock_offset_ms {
            Some(initial_offset_ms) if !may_set_clock && leader_term_of(state_before) == leader_term_of(state) => {
                if offset_ms > initial_offset_ms + MAX_CLUSTER_CLOCK_LEAD_MS {
                    let gain_ms = offset_ms - initial_offset_ms;
                    self.report_violation(
                        Invariant::AgreedTime,
                        format!("the agreed time gained {gain_ms} ms on the true one"),
                    );
                }
            }
            Some(_) | None => {
                self.checker.cluster_clock_offset_ms = Some(offset_ms);
                self.check_voters_confirm_clock_jump(state_before, new_agreed_time_ms);
            }
        }
    }

    /// Checks that a new leader moves the cluster-wide clock forward only to a time that the clocks of at least two
    /// voters have reached.
    fn check_voters_confirm_clock_jump(&mut self, state_before: &State, new_agreed_time_ms: u64) {
        let mut agreeing_clock_count = 0;
        for voter in self.voters() {
            let max_clock_ms =
                (START_WALL_MS + self.now_ms).saturating_add_signed(self.hosts[voter].max_clock_offset_ms);
            if max_clock_ms + MAX_CLUSTER_CLOCK_LEAD_MS as u64 >= new_agreed_time_ms {
                agreeing_clock_count += 1;
            }
        }
        let has_jumped_forward = new_agreed_time_ms > state_before.now_ms + MAX_CLUSTER_CLOCK_LEAD_MS as u64;
        if has_jumped_forward
            && state_before.has(Feature::MajorityClock)
            && self.voters().count() > 2
            && agreeing_clock_count < 2
        {
            self.report_violation(
                Invariant::AgreedTime,
                format!("one clock alone moved the agreed time to {new_agreed_time_ms}"),
            );
        }
    }
}
