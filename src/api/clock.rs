//! Converts between this node's wall clock and the log clock. This module does no I/O.
//!
//! The log clock (also called the agreed time) is the clock that all nodes share: the leader writes its time into the
//! Raft log, in ms since 1970.

use hafen_state::Command;
use std::time::Duration;

/// How far the time in the Raft log may lag behind. The leader writes the time at least every 30 s, and the remaining 5
/// s are for committing that entry.
const MAX_TICK_DELAY_MS: u64 = 35_000;

/// Estimates the current time by the clock in the Raft log. `agreed_ms` is the last committed value, which may be up to
/// `MAX_TICK_DELAY_MS` old. Returns the wall clock if it is within that range, and otherwise `agreed_ms`.
pub fn agreed_now(agreed_ms: u64, wall_ms: u64) -> u64 {
    let is_plausible = (agreed_ms..=agreed_ms.saturating_add(MAX_TICK_DELAY_MS)).contains(&wall_ms);
    // 0 means that no leader has written a time into the Raft log yet.
    if is_plausible || agreed_ms == 0 { wall_ms } else { agreed_ms }
}

/// Adds `elapsed` to `agreed_ms`, a time from the Raft log. A value of 0 means that no leader has set the time yet, and
/// stays 0.
pub fn advance_agreed_time(agreed_ms: u64, elapsed: Duration) -> u64 {
    if agreed_ms == 0 { 0 } else { agreed_ms.saturating_add(elapsed.as_millis() as u64) }
}

/// Converts the expiry times in `commands` from this node's wall clock to the clock in the Raft log. An override then
/// lasts as long as requested, even if this node's clock is wrong.
pub fn convert_to_agreed_time(mut commands: Vec<Command>, agreed_ms: u64, wall_ms: u64) -> Vec<Command> {
    let now_ms = agreed_now(agreed_ms, wall_ms);
    for command in &mut commands {
        if let Command::SetOverride { expires_ms, .. } | Command::FenceBoot { expires_ms, .. } = command
            && let Some(end_ms) = expires_ms
        {
            *end_ms = now_ms.saturating_add(end_ms.saturating_sub(wall_ms));
        }
    }
    commands
}
