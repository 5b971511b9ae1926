//! Converts between this node's wall clock and the log clock. This module does no I/O.
//!
//! The log clock (also called the agreed time) is the clock that all nodes share: the leader writes its time into the
//! Raft log, in ms since 1970.

use hafen_state::Command;
use std::time::Duration;

/// How far the time in the Raft log may lag behind. The leader writes the time at least every 30 s, and the remaining 5
/// s are for committing that entry.
const MAX_LOG_CLOCK_LAG_MS: u64 = 35_000;

/// Estimates the current time by the clock in the Raft log. `log_clock_ms` is the last committed value, which may be up
/// to `MAX_LOG_CLOCK_LAG_MS` old. Returns the wall clock if it is within that range, and otherwise `log_clock_ms`.
pub fn estimate_log_clock_ms(log_clock_ms: u64, wall_ms: u64) -> u64 {
    let is_plausible = (log_clock_ms..=log_clock_ms.saturating_add(MAX_LOG_CLOCK_LAG_MS)).contains(&wall_ms);
    // 0 means that no leader has written a time into the Raft log yet.
    if is_plausible || log_clock_ms == 0 { wall_ms } else { log_clock_ms }
}

/// Adds `elapsed` to `log_clock_ms`, a time from the Raft log. A value of 0 means that no leader has set the time yet,
/// and stays 0.
pub fn advance_log_clock(log_clock_ms: u64, elapsed: Duration) -> u64 {
    if log_clock_ms == 0 { 0 } else { log_clock_ms.saturating_add(elapsed.as_millis() as u64) }
}

/// Converts the expiry times in `commands` from this node's wall clock to the clock in the Raft log. An override then
/// lasts as long as requested, even if this node's clock is wrong.
pub fn convert_expiries_to_log_clock(mut commands: Vec<Command>, log_clock_ms: u64, wall_ms: u64) -> Vec<Command> {
    let now_ms = estimate_log_clock_ms(log_clock_ms, wall_ms);
    for command in &mut commands {
        if let Command::SetOverride { expires_ms, .. } | Command::FenceBoot { expires_ms, .. } = command
            && let Some(end_ms) = expires_ms
        {
            *end_ms = now_ms.saturating_add(end_ms.saturating_sub(wall_ms));
        }
    }
    commands
}
