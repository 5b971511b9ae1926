//! Measures the wait of a node for its turn to bid for the shared disk.
//!
//! Only time in which the disk answers counts. Otherwise both turns could pass during an outage of the disk, and both
//! nodes would bid when it returns. The timer pauses instead of restarting, so that a disk with frequent short outages
//! does not prevent a takeover.

use std::time::Duration;

#[derive(Debug, Clone, Default)]
pub(super) struct TurnTimer {
    waited: Duration,
    updated_at: Duration,
    /// Until when the disk counted as available at the last update.
    disk_available_until: Duration,
}

impl TurnTimer {
    /// Counts the time since the last update. `peer_lost_since` is None while the peer is not lost.
    pub fn update(&mut self, now: Duration, peer_lost_since: Option<Duration>, disk_available_until: Duration) {
        self.waited = match peer_lost_since {
            Some(lost_since) => {
                let available_time = now.min(self.disk_available_until).saturating_sub(self.updated_at.max(lost_since));
                (self.waited + available_time).min(now.saturating_sub(lost_since))
            }
            None => Duration::ZERO,
        };
        self.updated_at = now;
        self.disk_available_until = disk_available_until;
    }

    /// Whether the node has waited for `delay`, and the disk is available now.
    pub fn has_expired(&self, delay: Duration) -> bool {
        self.waited >= delay && self.updated_at < self.disk_available_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOST_AT_MS: u64 = 1_500;
    const DELAY: Duration = Duration::from_secs(1);

    /// When the timer first expires, in ms. The function says for each time until when the disk counts as available.
    fn expiry_ms(delay: Duration, available_until_ms: impl Fn(u64) -> u64) -> Option<u64> {
        let mut timer = TurnTimer::default();
        for now_ms in (0..60_000).step_by(100) {
            let lost_since = (now_ms >= LOST_AT_MS).then_some(Duration::from_millis(LOST_AT_MS));
            timer.update(Duration::from_millis(now_ms), lost_since, Duration::from_millis(available_until_ms(now_ms)));
            if lost_since.is_some() && timer.has_expired(delay) {
                return Some(now_ms);
            }
        }
        None
    }

    #[test]
    fn with_a_working_disk_the_turn_counts_from_the_loss_of_the_peer() {
        assert_eq!(expiry_ms(Duration::ZERO, |now_ms| now_ms + 800), Some(LOST_AT_MS));
        assert_eq!(expiry_ms(DELAY, |now_ms| now_ms + 800), Some(LOST_AT_MS + 1_000));
    }

    #[test]
    fn the_first_node_keeps_its_lead_after_a_hang_of_the_disk() {
        let hangs_until_3000 = |now_ms| if now_ms < 3_000 { 800 } else { now_ms + 800 };
        assert_eq!(expiry_ms(Duration::ZERO, hangs_until_3000), Some(3_000));
        assert_eq!(expiry_ms(DELAY, hangs_until_3000), Some(4_000));
    }

    #[test]
    fn outages_that_come_more_often_than_the_delay_only_postpone_the_turn() {
        let fails_for_half_of_each_second = |now_ms| if now_ms % 1_000 < 500 { now_ms + 800 } else { now_ms };
        assert_eq!(expiry_ms(DELAY, fails_for_half_of_each_second), Some(4_000));
    }
}
