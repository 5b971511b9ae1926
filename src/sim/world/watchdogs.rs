//! The watchdogs of the simulated machines, and the rounds in which a leader acknowledges heartbeats (`links`). These
//! acknowledgements allow a node to keep its watchdog from firing.
//!
//! A watchdog is hardware, so it fires even while its machine is suspended. It fires when nobody has petted it for its
//! timeout, or for up to twice that time, because some watchdogs count in two stages. The process that holds the device
//! pets it until a time that the daemon's core has set, and never longer. If the daemon is killed, the watchdog stays
//! armed.

use super::{Sim, What};
use hafen_model::{WatchdogFacts, WatchdogKind};
use hafen_reconcile::Event;
use std::time::Duration;

/// An armed watchdog.
#[derive(Debug, Clone)]
pub struct Dog {
    timeout: Duration,
    /// The time until which it is petted, ms of the simulated world.
    until: u64,
    /// The number of the last order to pet it. An earlier order does not make it fire.
    word: u64,
}

impl Sim {
    pub fn arm(&mut self, host: usize, life: u64, timeout: Duration) {
        let facts = WatchdogFacts { identity: "simulated".into(), timeout, kind: WatchdogKind::Hardware };
        self.serial += 1;
        self.hosts[host].watchdog = Some(Dog { timeout, until: u64::MAX, word: self.serial });
        let now = self.hosts[host].monotonic(self.now);
        self.pet(host, now);
        self.at(5, What::Armed { host, life, facts });
    }

    /// Pets the watchdog until the time `until`.
    pub fn pet(&mut self, host: usize, until: Duration) {
        self.serial += 1;
        let (word, boot) = (self.serial, self.hosts[host].boot);
        let (now, until) = (self.now, self.hosts[host].true_time(until));
        let Some(dog) = &mut self.hosts[host].watchdog else { return };
        if dog.until.max(until) <= now {
            // Both the old and the new time are over, so nobody pets the watchdog now, and it fires as planned.
            return;
        }
        let until = until.max(now);
        (dog.until, dog.word) = (until, word);
        let timeout = dog.timeout.as_millis() as u64;
        let fires = until + self.rng.range(timeout, 2 * timeout);
        self.at(fires - self.now, What::Fires { host, boot, word });
    }

    pub fn fires(&mut self, host: usize, boot: u64, word: u64) {
        let machine = &self.hosts[host];
        let meant = machine.up && machine.boot == boot && machine.watchdog.as_ref().is_some_and(|dog| dog.word == word);
        if meant {
            self.told(|| format!("the watchdog of n{} resets it", host + 1));
            self.crash(host);
            let back = self.rng.range(1_500, 4_000);
            self.at(back, What::Boot { host, boot });
        }
    }

    /// On a leader with a majority: the confirmation that it leads, with the newest heartbeats that it has heard.
    pub fn confirm(&self, host: usize) -> Option<Event> {
        let leads = self.log.leader == Some(host) && self.has_majority(host);
        let daemon = self.hosts[host].daemon.as_ref().filter(|_| leads)?;
        let began = self.hosts[host].monotonic(self.now);
        Some(Event::Round { term: self.log.term, began, heard: daemon.table.contacts().newest() })
    }
}

#[cfg(all(test, feature = "mutants"))]
mod tests {
    use hafen_model::planted::{Planted, plant};

    #[test]
    fn time_that_counts_in_maintenance_breaks_a_story() {
        let text = include_str!("../cases/maintenance-ends-while-cut-off.txt");
        plant(Some(Planted::MaintenanceElapses));
        let told = crate::script::play(text);
        plant(None);
        let why = told.expect_err("n2 was proven off while it ran");
        assert!(why.contains("VIOLATED"), "{why}");
    }
}
