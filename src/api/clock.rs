//! Converts between this node's wall clock and the agreed time of the cluster. Pure.

use hafen_state::Command;
use std::time::Duration;

/// A leader advances the agreed time at least every 30 s, and that tick must also be committed.
const MAX_TICK_DELAY_MS: u64 = 35_000;

/// Estimates the present agreed time. `agreed_ms` is the last agreed time that this node knows, which may be one tick
/// old. The wall clock fills this gap if its value is plausible.
pub fn agreed_now(agreed_ms: u64, wall_ms: u64) -> u64 {
    let is_plausible = (agreed_ms..=agreed_ms.saturating_add(MAX_TICK_DELAY_MS)).contains(&wall_ms);
    // 0 means that no leader has set the agreed time yet.
    if is_plausible || agreed_ms == 0 { wall_ms } else { agreed_ms }
}

/// The agreed time when `elapsed` has passed after `agreed_ms`. It stays 0 until a leader sets the time.
pub fn advance_agreed_time(agreed_ms: u64, elapsed: Duration) -> u64 {
    if agreed_ms == 0 { 0 } else { agreed_ms.saturating_add(elapsed.as_millis() as u64) }
}

/// Converts the end times of commands from the wall clock to agreed time. An override then lasts as long as requested,
/// even if this node's clock is wrong. If the clocks are right, both times are equal.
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
