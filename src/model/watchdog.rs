//! The times of leases and watchdogs, and the one inequality that they must satisfy.
//!
//! If a node is fenced only by its own watchdog, elapsed time proves that it is off. The time counts from the last
//! heartbeat that the leader acknowledged: after `leaseTtl` the node has stopped everything or was reset. This holds if
//! ([`LeaseTiming::inequality`]): `(selfStopAfter + stopBudget + 2 x watchdog timeout + resetLatency) x (1 + d) +
//! margin <= leaseTtl x (1 - d)`.
//!
//! The watchdog's time-out appears twice in the sum, because some devices reset the machine only after it has expired
//! twice, and the daemon may pet (reset) the watchdog for the last time just before `stopBudget` ends. `d` limits how
//! far the clocks of two machines drift apart. All functions are pure and count whole microseconds. They round the left
//! side up and the right side down, so that rounding can never make the inequality hold.

use super::duration;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The agent name of a FencingDevice that stands for the node's own watchdog.
pub const WATCHDOG_AGENT: &str = "watchdog";
/// The minimum number of voters for fencing by watchdog. With fewer, losing one voter also loses the majority, so no
/// leader could decide that the lost voter is off. A pair with a shared disk is the exception.
pub const MIN_WATCHDOG_VOTERS: usize = 3;

/// The times for fencing by watchdog, from `Cluster.spec.watchdog`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseTiming {
    /// How long after its last acknowledged heartbeat a boot counts as ended.
    pub lease_ttl: Duration,
    /// A node begins to stop its resources when its newest acknowledged heartbeat was sent this long ago.
    pub self_stop_after: Duration,
    /// How long a node may take to stop its resources once `self_stop_after` has passed. After that it no longer pets
    /// the watchdog.
    pub stop_budget: Duration,
    /// The time-out that the watchdog's driver is asked for, in whole seconds. If the driver sets a different time-out,
    /// the driver's value is used.
    pub timeout: Duration,
    /// The time from the watchdog's decision to reset until the machine has really stopped running.
    pub reset_latency: Duration,
    pub margin: Duration,
    /// The largest drift of a clock, in parts per million.
    pub drift_ppm: u32,
}

/// The properties of a node's watchdog, as read from its driver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchdogInfo {
    /// The driver's name for the watchdog.
    pub identity: String,
    /// The time-out, read back from the driver.
    pub timeout: Duration,
    pub kind: WatchdogKind,
}

/// The kind of a watchdog, which decides whether its expiry is evidence that the node is off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WatchdogKind {
    Hardware,
    /// A timer in the kernel (softdog) of a physical machine.
    Software,
    /// A timer in the kernel of a virtual machine. It proves nothing, because it stops when the virtual machine is
    /// paused.
    SoftwareInGuest,
}

/// The time-outs that a device supports. The driver reports them before the device is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatchdogTimeouts {
    /// The current time-out.
    pub current: Duration,
    pub min: Duration,
    pub max: Option<Duration>,
    /// Whether the device has a fixed time-out that cannot be changed.
    pub is_fixed: bool,
}

impl WatchdogTimeouts {
    /// The supported time-out that is nearest to `requested`.
    pub fn nearest_supported(&self, requested: Duration) -> Duration {
        if self.is_fixed {
            return self.current;
        }
        self.max.map_or(requested, |max| requested.min(max)).max(self.min)
    }
}

impl LeaseTiming {
    /// The default times for the default `suspectAfter`. The lease outlasts a network gap of 2.5 s, at feature level 5
    /// also the election after it, and the watchdog outlasts a pause of that length.
    pub const DEFAULT: Self = Self {
        lease_ttl: Duration::from_secs(19),
        self_stop_after: Duration::from_millis(6500),
        timeout: Duration::from_secs(4),
        ..Self::SHORT
    };

    /// The defaults beside a written `leaseTtl`. Releases up to 0.3.0 had only these, so it may have no room for more.
    pub const SHORT: Self = Self {
        lease_ttl: Duration::from_secs(12),
        self_stop_after: Duration::from_millis(1500),
        stop_budget: Duration::from_secs(2),
        timeout: Duration::from_secs(3),
        reset_latency: Duration::from_secs(1),
        margin: Duration::from_secs(1),
        drift_ppm: 1_000,
    };

    /// The shortest `lease_ttl` in whole seconds that fits the other times.
    pub fn min_lease_ttl(&self) -> Duration {
        let needed_us = self.inequality(self.timeout_in_whole_seconds()).needed.as_micros();
        let us_per_second = 1_000_000u128.saturating_sub(self.drift_ppm.into()).max(1);
        Duration::from_secs(u64::try_from(needed_us.div_ceil(us_per_second)).unwrap_or(u64::MAX))
    }

    /// The time-out to ask a driver for: rounded up to whole seconds, at least one.
    pub fn timeout_in_whole_seconds(&self) -> Duration {
        Duration::from_secs((self.timeout.as_micros() as u64).div_ceil(1_000_000).max(1))
    }

    /// How long a node may continue to pet the watchdog, counted from when its newest acknowledged heartbeat was sent.
    pub fn max_watchdog_pet_duration(&self) -> Duration {
        self.self_stop_after + self.stop_budget
    }

    /// Computes the time that a node needs to be surely off and the time that its lease allows, for a watchdog with
    /// this time-out.
    pub fn inequality(&self, timeout: Duration) -> LeaseInequality {
        const MILLION: u128 = 1_000_000;
        let drift_ppm = u128::from(self.drift_ppm).min(MILLION);
        let shutdown_us = self.self_stop_after.as_micros()
            + self.stop_budget.as_micros()
            + 2 * timeout.as_micros()
            + self.reset_latency.as_micros();
        let needed_us = (shutdown_us * (MILLION + drift_ppm)).div_ceil(MILLION) + self.margin.as_micros();
        let allowed_us = self.lease_ttl.as_micros() * (MILLION - drift_ppm) / MILLION;
        LeaseInequality {
            timing: *self,
            timeout,
            needed: saturating_from_micros(needed_us),
            allowed: saturating_from_micros(allowed_us),
        }
    }
}

/// The safety condition of a watchdog lease: `needed` must not exceed `allowed`. `Display` prints every term of the
/// sum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseInequality {
    timing: LeaseTiming,
    timeout: Duration,
    /// How long after its last acknowledged heartbeat a node can still run something, at most.
    pub needed: Duration,
    /// The minimum time that the other nodes wait before they treat the node as off.
    pub allowed: Duration,
}

impl LeaseInequality {
    pub fn holds(&self) -> bool {
        self.needed <= self.allowed
    }
}

impl fmt::Display for LeaseInequality {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let timing = &self.timing;

        let drift_percent = f64::from(timing.drift_ppm) / 10_000.0;
        write!(
            f,
            "({} selfStopAfter + {} stopBudget + 2 x {} watchdog timeout + {} resetLatency) \
             x (1 + {drift_percent}%) + {} margin = {}, {} {} leaseTtl x (1 - {drift_percent}%) = {}",
            format_rounded_up(timing.self_stop_after),
            format_rounded_up(timing.stop_budget),
            format_rounded_up(self.timeout),
            format_rounded_up(timing.reset_latency),
            format_rounded_up(timing.margin),
            format_rounded_up(self.needed),
            if self.holds() { "within" } else { "more than" },
            format_rounded_up(timing.lease_ttl),
            duration::format(self.allowed),
        )
    }
}

fn saturating_from_micros(micros: u128) -> Duration {
    Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
}

/// Formats a time, rounded up to whole milliseconds.
fn format_rounded_up(time: Duration) -> String {
    duration::format(Duration::from_millis(time.as_micros().div_ceil(1000) as u64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn the_defaults_hold_and_the_sum_prints_every_addend() {
        let inequality = LeaseTiming::DEFAULT.inequality(LeaseTiming::DEFAULT.timeout_in_whole_seconds());
        assert!(inequality.holds());
        expect![[r#"
            (6s500ms selfStopAfter + 2s stopBudget + 2 x 4s watchdog timeout + 1s resetLatency) x (1 + 0.1%) + 1s margin = 18s518ms,
            within 19s leaseTtl x (1 - 0.1%) = 18s981ms"#]].assert_eq(&inequality.to_string().replace(", ", ",\n"));
    }

    #[test]
    fn every_addend_counts() {
        let is_safe = |timing: LeaseTiming| timing.inequality(timing.timeout).holds();
        let extra_time = Duration::from_millis(500);
        let defaults = LeaseTiming::DEFAULT;
        assert!(!is_safe(LeaseTiming { self_stop_after: defaults.self_stop_after + extra_time, ..defaults }));
        assert!(!is_safe(LeaseTiming { stop_budget: defaults.stop_budget + extra_time, ..defaults }));
        assert!(!is_safe(LeaseTiming { timeout: defaults.timeout + extra_time, ..defaults }), "twice the time-out");
        assert!(is_safe(LeaseTiming { timeout: defaults.timeout + Duration::from_millis(200), ..defaults }));
        assert!(!is_safe(LeaseTiming { reset_latency: defaults.reset_latency + extra_time, ..defaults }));
        assert!(!is_safe(LeaseTiming { margin: defaults.margin + extra_time, ..defaults }));
        assert!(!is_safe(LeaseTiming { lease_ttl: defaults.lease_ttl - extra_time, ..defaults }));
        assert!(!is_safe(LeaseTiming { drift_ppm: 50_000, ..defaults }));
    }

    #[test]
    fn the_nearest_supported_timeout_is_requested() {
        let secs = Duration::from_secs;
        let device = WatchdogTimeouts { current: secs(60), min: secs(2), max: Some(secs(10)), is_fixed: false };
        assert_eq!([1, 3, 20].map(|requested| device.nearest_supported(secs(requested))), [2, 3, 10].map(secs));
        assert_eq!(WatchdogTimeouts { is_fixed: true, ..device }.nearest_supported(secs(3)), secs(60));
        assert_eq!(WatchdogTimeouts { max: None, ..device }.nearest_supported(secs(20)), secs(20));
    }

    #[test]
    fn the_timeout_is_rounded_up_to_whole_seconds() {
        let rounded_timeout =
            |ms| LeaseTiming { timeout: Duration::from_millis(ms), ..LeaseTiming::DEFAULT }.timeout_in_whole_seconds();
        assert_eq!(
            [rounded_timeout(1), rounded_timeout(2500), rounded_timeout(3000)].map(|time| time.as_secs()),
            [1, 3, 3]
        );
    }

    proptest::proptest! {
        #[test]
        fn no_timing_values_cause_a_panic(
            times in proptest::array::uniform6(0u64..=duration::MAX_DURATION.as_millis() as u64),
            drift_ppm: u32,
        ) {
            let [lease_ttl, self_stop_after, stop_budget, timeout, reset_latency, margin] =
                times.map(Duration::from_millis);
            let timing =
                LeaseTiming { lease_ttl, self_stop_after, stop_budget, timeout, reset_latency, margin, drift_ppm };
            let _ = timing.inequality(timing.timeout_in_whole_seconds()).to_string();
        }
    }
}
