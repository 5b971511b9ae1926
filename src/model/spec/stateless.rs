//! The times by which a `stateless` service fails over without fencing.
//!
//! They count from the newest heartbeat of a node that the leader has acknowledged, as those of a watchdog do. The
//! kernel removes the node's addresses first, and its claims end [`ADDRESS_EXPIRY_MARGIN`] later.

use crate::{FailureDetection, ResourceId, Spec};
use std::net::IpAddr;
use std::time::Duration;

/// Linux checks the lifetimes of addresses at most once a second, and usually removes one about 0.3 s late.
pub const ADDRESS_EXPIRY_MARGIN: Duration = Duration::from_millis(1200);
/// Up to this lifetime, the kernel's timer keeps within the margin, whatever its tick rate is.
const MAX_PUNCTUAL_SECONDS: u32 = 13;
/// The steps of the kernel's timer wheel grow with the delay, so a timer may be late by this fraction.
const TIMER_LATENESS_DIVISOR: u32 = 8;
/// How much longer than `suspectAfter` a lease lasts.
const TTL_AFTER_SUSPICION: Duration = Duration::from_secs(1);
/// An address must outlast an election, however fast failures are detected.
const MIN_SILENCE: Duration = Duration::from_millis(3200);
/// An acknowledgement waits for a heartbeat in each direction, and one may get lost.
const HEARTBEATS_PER_RENEWAL: u32 = 3;
/// Two clocks that are each wrong by 0.1 % differ by this fraction.
const CLOCK_DRIFT_DIVISOR: u32 = 500;

/// How long after its last acknowledged heartbeat a node loses its stateless services.
pub fn lease_ttl(detection: FailureDetection) -> Duration {
    let min_silence = MIN_SILENCE.saturating_add(detection.heartbeat.saturating_mul(HEARTBEATS_PER_RENEWAL));
    detection.suspect_after.max(min_silence).saturating_add(TTL_AFTER_SUSPICION)
}

/// The time by which the addresses of a lease must be gone, on the clock of `renewed_at`.
pub fn address_deadline(renewed_at: Duration, ttl: Duration) -> Duration {
    renewed_at.saturating_add(ttl.saturating_sub(ADDRESS_EXPIRY_MARGIN + ttl / CLOCK_DRIFT_DIVISOR))
}

/// The kernel's lifetime for an address that must be gone at `deadline`, in whole seconds. None if too little is left.
pub fn valid_seconds(deadline: Duration, now: Duration) -> Option<u32> {
    // To the kernel, the largest value means forever.
    let seconds = u32::try_from(deadline.saturating_sub(now).as_secs()).unwrap_or(u32::MAX).min(u32::MAX - 1);
    if seconds > MAX_PUNCTUAL_SECONDS {
        return Some((seconds - seconds.div_ceil(TIMER_LATENESS_DIVISOR)).max(MAX_PUNCTUAL_SECONDS));
    }
    (seconds > 0).then_some(seconds)
}

/// How long a floating address may stay on its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressLifetime {
    Forever,
    /// Until this time since boot. While that has passed, a start waits for a later one.
    Until(Duration),
}

impl Spec {
    pub fn floating_address_of(&self, resource: &ResourceId) -> Option<IpAddr> {
        self.resources.get(resource)?.floating_address()
    }

    /// Whether this is a database with `waitForFencing: false`. It shares the lease of stateless services, but has data.
    pub fn is_unfenced_database(&self, resource: &ResourceId) -> bool {
        self.stateless.contains(resource) && self.files.sync_command(resource).is_some()
    }

    /// The stateless resources that are floating addresses.
    pub fn stateless_addresses(&self) -> impl Iterator<Item = (&ResourceId, IpAddr)> {
        self.stateless.iter().filter_map(|resource| Some((resource, self.floating_address_of(resource)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fast_detection_does_not_shorten_a_lease_and_slow_heartbeats_lengthen_it() {
        assert_eq!(lease_ttl(FailureDetection::DEFAULT), Duration::from_millis(4500));
        assert_eq!(lease_ttl(FailureDetection::FAST), Duration::from_millis(4350));
        let slow = FailureDetection { heartbeat: Duration::from_secs(1), ..FailureDetection::DEFAULT };
        assert_eq!(lease_ttl(slow), Duration::from_millis(7200));
    }

    #[test]
    fn a_lifetime_never_reaches_beyond_its_deadline() {
        let deadline = address_deadline(Duration::from_secs(10), lease_ttl(FailureDetection::DEFAULT));
        let seconds_at = |now_ms| valid_seconds(deadline, Duration::from_millis(now_ms));
        assert_eq!([10_200, 10_400, 12_200, 12_400, 20_000].map(seconds_at), [Some(3), Some(2), Some(1), None, None]);
    }

    #[test]
    fn a_long_lifetime_allows_for_the_steps_of_the_timer_wheel() {
        for ticks_per_second in [100, 250, 300, 1_000] {
            for left_s in 1..600 {
                let ticks = valid_seconds(Duration::from_secs(left_s), Duration::ZERO).unwrap() * ticks_per_second;
                // Each level of the wheel has 63 steps, which are eight times as long as those of the previous one.
                let step = (0..).map(|level| 8_u32.pow(level)).find(|step| ticks < 63 * step).unwrap();
                let gone_at = Duration::from_secs((ticks + step).into()) / ticks_per_second;
                assert!(
                    gone_at <= Duration::from_secs(left_s) + ADDRESS_EXPIRY_MARGIN,
                    "{left_s} s at {ticks_per_second} Hz"
                );
            }
        }
    }
}
