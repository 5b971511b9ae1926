//! Estimates the agreed time between two entries of the log.

/// A leader advances the agreed time at least every 30 s, and that tick must also be committed.
const MAX_TICK_DELAY_MS: u64 = 35_000;

/// Estimates the present agreed time. `agreed_ms` is the last agreed time that this node knows, which may be one tick
/// old. The wall clock fills this gap if its value is plausible.
pub fn agreed_now(agreed_ms: u64, wall_ms: u64) -> u64 {
    let is_plausible = (agreed_ms..=agreed_ms.saturating_add(MAX_TICK_DELAY_MS)).contains(&wall_ms);
    // 0 means that no leader has set the agreed time yet.
    if is_plausible || agreed_ms == 0 { wall_ms } else { agreed_ms }
}
