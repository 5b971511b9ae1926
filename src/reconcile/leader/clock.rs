//! The agreed time is the cluster's clock, stored in the state. This module decides when the leader advances it with a
//! `Tick` command.

use crate::context::Context;
use crate::log_progress::LogProgressTracker;
use hafen_state::{Command, Feature};
use std::time::Duration;

/// The leader advances the cluster's agreed time at least this often, so that the timestamps of failures are never far
/// in the past.
const MAX_TICK_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum time between two `Tick` commands. An expired deadline can stay in the state after a tick, and must not
/// cause a flood of ticks.
const MIN_TICK_INTERVAL: Duration = Duration::from_secs(1);
/// How long most clocks must contradict the agreed time before it follows them. NTP may be about to step them.
const CORRECTION_DELAY: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Default)]
pub(super) struct ClusterClock {
    last_tick: Option<LastTick>,
    /// Since when this leader has been waiting to learn the wall clocks of a majority of the voters.
    awaiting_voter_clocks_since: Option<Duration>,
    contradicted_since: Option<Duration>,
}

#[derive(Debug, Clone, Copy)]
struct LastTick {
    term: u64,
    proposed_at: Duration,
}

impl ClusterClock {
    /// Returns a `Tick` command if a deadline in the state has passed, or if the agreed time has not advanced for a
    /// while.
    pub fn tick_if_due(&mut self, cx: &Context, log_progress: &LogProgressTracker) -> Option<Command> {
        if may_set_clock(cx) {
            // A new leader may set the agreed time only once, and its own clock may be wrong. So it waits a while for
            // heartbeats that carry the wall clocks of the other voters.
            if log_progress.majority_wall_ms(cx).is_none() {
                let awaiting_since = *self.awaiting_voter_clocks_since.get_or_insert(cx.now);
                if cx.elapsed(awaiting_since) < MAX_TICK_INTERVAL {
                    return None;
                }
            }
        } else if !self.is_due(cx) {
            return None;
        }
        self.tick(cx, log_progress)
    }

    /// Returns a `Tick` command that advances the agreed time by the time since the last tick in this term. Returns
    /// `None` during a recovery.
    pub fn tick(&mut self, cx: &Context, log_progress: &LogProgressTracker) -> Option<Command> {
        // After `hafen recover`, the log may lack the newest entries, such as one that marks a replica as out of sync.
        // Advancing the clock would make the old records about replicas look current, so wait until the recovery is
        // committed.
        if cx.is_recovering() && !may_set_clock(cx) {
            return None;
        }
        let elapsed_ms = self.time_since_last_tick(cx).as_millis() as u64;
        self.last_tick = Some(LastTick { term: cx.leadership.term, proposed_at: cx.now });
        // If the majority's time is unknown, send 0. That has no effect, because a tick never sets the time back.
        let wall_ms = log_progress.majority_wall_ms(cx).unwrap_or(0);
        Some(Command::Tick { leader: cx.incarnation().clone(), elapsed_ms, wall_ms })
    }

    /// Returns a `CorrectClock` command if the clocks of most voters have shown another time for a while.
    pub fn correct_if_wrong(&mut self, cx: &Context, log_progress: &LogProgressTracker) -> Option<Command> {
        if !cx.state.has(Feature::ClockCorrections) || may_set_clock(cx) || cx.is_recovering() {
            return None;
        }
        let from_ms = cx.state.now_ms;
        let elapsed_ms = self.time_since_last_tick(cx).as_millis() as u64;
        let wall_ms = log_progress.contradicting_wall_ms(cx, from_ms.saturating_add(elapsed_ms));
        let Some(wall_ms) = wall_ms.filter(|wall_ms| cx.state.is_plausible_time(*wall_ms)) else {
            self.contradicted_since = None;
            return None;
        };
        if cx.elapsed(*self.contradicted_since.get_or_insert(cx.now)) < CORRECTION_DELAY {
            return None;
        }
        self.contradicted_since = None;
        // The next tick adds the elapsed time.
        Some(Command::CorrectClock {
            leader: cx.incarnation().clone(),
            from_ms,
            to_ms: wall_ms.saturating_sub(elapsed_ms),
        })
    }

    fn is_due(&self, cx: &Context) -> bool {
        let time_since_tick = self.time_since_last_tick(cx);
        if self.last_tick.is_none() || time_since_tick >= MAX_TICK_INTERVAL {
            return true;
        }
        let estimated_now_ms = cx.state.now_ms.saturating_add(time_since_tick.as_millis() as u64);
        time_since_tick >= MIN_TICK_INTERVAL
            && cx.state.next_expiry_ms().is_some_and(|expiry_ms| expiry_ms <= estimated_now_ms)
    }

    /// The time since this leader proposed its last `Tick`. Zero if it has proposed none in this term.
    fn time_since_last_tick(&self, cx: &Context) -> Duration {
        match self.last_tick {
            Some(tick) if tick.term == cx.leadership.term => cx.elapsed(tick.proposed_at),
            Some(_) | None => Duration::ZERO,
        }
    }
}

/// Whether the next tick may set the agreed time from the wall clocks.
fn may_set_clock(cx: &Context) -> bool {
    cx.state.leader.as_ref().is_some_and(|leader| leader.may_set_clock)
}
