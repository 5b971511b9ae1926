//! Simulates the watchdogs of the machines, and the leader's confirmations of its leadership. After a confirmation, the
//! leader acknowledges heartbeats, which allows their senders to keep petting their watchdogs.
//!
//! A watchdog is hardware, so it fires even while its machine is suspended. It fires when nobody has petted it for its
//! timeout, or for up to twice that time, because some watchdogs count in two stages. The process that holds the device
//! pets it until a time that the reconciler has set, and never longer. If the daemon is killed, the watchdog stays
//! armed.

use super::{Sim, SimEvent};
use hafen_model::{WatchdogInfo, WatchdogKind};
use hafen_reconcile::NodeEvent;
use std::time::Duration;

/// An armed watchdog.
#[derive(Debug, Clone)]
pub struct SimWatchdog {
    timeout: Duration,
    /// The simulated time in ms until which the daemon pets the watchdog.
    petted_until_ms: u64,
    /// The id of the latest request to pet the watchdog. A `WatchdogFires` event with an older id is ignored.
    pet_request_id: u64,
}

impl Sim {
    pub fn arm_watchdog(&mut self, host: usize, daemon_id: u64, timeout: Duration) {
        let watchdog_info = WatchdogInfo { identity: "simulated".into(), timeout, kind: WatchdogKind::Hardware };
        self.last_unique_id += 1;
        self.hosts[host].watchdog =
            Some(SimWatchdog { timeout, petted_until_ms: u64::MAX, pet_request_id: self.last_unique_id });
        self.pet_watchdog(host, self.hosts[host].pet_deadline);
        self.enqueue(5, SimEvent::WatchdogArmed { host, daemon_id, watchdog_info });
    }

    /// Pets the watchdog until the time `until`.
    pub fn pet_watchdog(&mut self, host: usize, until: Duration) {
        self.hosts[host].pet_deadline = until;
        self.last_unique_id += 1;
        let pet_request_id = self.last_unique_id;
        let boot_count = self.hosts[host].boot_count;
        let now_ms = self.now_ms;
        let until_ms = self.hosts[host].to_simulated_ms(until);
        let Some(watchdog) = &mut self.hosts[host].watchdog else { return };
        if watchdog.petted_until_ms.max(until_ms) <= now_ms {
            // Petting has already stopped, and the new deadline has passed too. So the watchdog fires as already
            // scheduled.
            return;
        }
        let until_ms = until_ms.max(now_ms);
        watchdog.petted_until_ms = until_ms;
        watchdog.pet_request_id = pet_request_id;
        let timeout_ms = watchdog.timeout.as_millis() as u64;
        let fires_at_ms = until_ms + self.rng.range(timeout_ms, 2 * timeout_ms);
        self.enqueue(fires_at_ms - self.now_ms, SimEvent::WatchdogFires { host, boot_count, pet_request_id });
    }

    pub fn fire_watchdog(&mut self, host: usize, boot_count: u64, pet_request_id: u64) {
        let machine = &self.hosts[host];
        let is_current = machine.is_up
            && machine.boot_count == boot_count
            && machine.watchdog.as_ref().is_some_and(|watchdog| watchdog.pet_request_id == pet_request_id);
        if is_current {
            self.trace_notable(|| format!("the watchdog of n{} resets it", host + 1));
            self.crash(host);
            let downtime_ms = self.rng.range(1_500, 4_000);
            self.enqueue(downtime_ms, SimEvent::Boot { host, boot_count });
        }
    }

    /// The event that confirms a host's leadership, with the newest heartbeats that the host has received. `None`
    /// unless the host leads and reaches a majority.
    pub fn leadership_confirmation(&self, host: usize) -> Option<NodeEvent> {
        if self.log.leader != Some(host) || !self.has_majority(host) {
            return None;
        }
        let daemon = self.hosts[host].daemon.as_ref()?;
        let started_at = self.hosts[host].monotonic_clock(self.now_ms);
        Some(NodeEvent::LeadershipConfirmed {
            term: self.log.term,
            started_at,
            heartbeats: daemon.heartbeat_table.contacts().newest_heartbeats(),
        })
    }
}

#[cfg(all(test, feature = "mutants"))]
mod tests {
    use hafen_model::planted::{Planted, plant};

    #[test]
    fn planted_counting_of_a_lease_during_maintenance_violates_an_invariant() {
        let text = include_str!("../cases/maintenance-ends-while-cut-off.txt");
        plant(Some(Planted::MaintenanceTimeCountsAsEvidence));
        let result = crate::script::play(text);
        plant(None);
        let failure = result.expect_err("n2 was proven off while it ran");
        assert!(matches!(failure.error, crate::script::ScriptError::Violation(_)), "{failure}");
    }
}
