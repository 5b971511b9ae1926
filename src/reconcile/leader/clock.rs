//! When the leader advances the agreed time with a `Tick`.

use crate::context::Context;
use crate::log_progress::LogProgressTracker;
use hafen_state::Command;
use std::time::Duration;

/// The agreed time advances at least this often, so that failures do not get a time that is hours old.
const MAX_TICK_INTERVAL: Duration = Duration::from_secs(30);
/// Something may stay due after a tick, such as a pause that has ended. It causes the next tick only after this time.
const MIN_TICK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Default)]
pub(super) struct AgreedClock {
    last_tick: Option<LastTick>,
    /// Since when this leader has been waiting for the clocks of the others.
    awaiting_clocks_since: Option<Duration>,
}

#[derive(Debug, Clone, Copy)]
struct LastTick {
    term: u64,
    proposed_at: Duration,
}

impl AgreedClock {
    /// Advances the agreed time if something expires, or if it has not advanced for a while.
    pub fn tick_if_due(&mut self, cx: &Context, log_progress: &LogProgressTracker) -> Option<Command> {
        if may_set_clock(cx) {
            // A new leader may set the agreed time only once, and its own clock may be wrong. So it waits a while for
            // the clocks of the others.
            if log_progress.majority_wall_ms(cx).is_none() {
                let awaiting_since = *self.awaiting_clocks_since.get_or_insert(cx.now);
                if cx.elapsed(awaiting_since) < MAX_TICK_INTERVAL {
                    return None;
                }
            }
        } else if !self.is_due(cx) {
            return None;
        }
        self.tick(cx, log_progress)
    }

    /// Advances the agreed time by what has passed since the last tick in this term. None: it must not advance yet.
    pub fn tick(&mut self, cx: &Context, log_progress: &LogProgressTracker) -> Option<Command> {
        // A later tick would say that replicas are still in sync, which an old log cannot know.
        if cx.is_recovering() && !may_set_clock(cx) {
            return None;
        }
        let elapsed_ms = self.time_since_last_tick(cx).as_millis() as u64;
        self.last_tick = Some(LastTick { term: cx.leadership.term, proposed_at: cx.now });
        // The agreed time never goes back, so 0 leaves it as it is.
        let wall_ms = log_progress.majority_wall_ms(cx).unwrap_or(0);
        Some(Command::Tick { leader: cx.incarnation().clone(), elapsed_ms, wall_ms })
    }

    fn is_due(&self, cx: &Context) -> bool {
        let elapsed = self.time_since_last_tick(cx);
        if self.last_tick.is_none() || elapsed >= MAX_TICK_INTERVAL {
            return true;
        }
        let advanced_ms = cx.state.now_ms.saturating_add(elapsed.as_millis() as u64);
        elapsed >= MIN_TICK_INTERVAL && cx.state.next_expiry_ms().is_some_and(|expiry_ms| expiry_ms <= advanced_ms)
    }

    /// Zero if there was no tick in this term.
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
