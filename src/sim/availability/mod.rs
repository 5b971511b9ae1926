//! Checks the promises about availability: with the default timeouts and slow devices, and while a fault lasts. The
//! other schedules check progress only after their faults have ended.

mod checks;
mod schedule;
#[cfg(test)]
mod tests;

pub use checks::SimClients;
pub use schedule::lasting_fault_schedule;

use crate::world::Sim;
use hafen_reconcile::{LostLinks, NodeEvent};
use hafen_state::ClientLink;

/// The resources that need the clients' cable.
const ADDRESSES: [&str; 4] = ["web", "db", "mail", "vip"];
/// A pause or a gap of this length must disturb nothing.
const HICCUP_MS: u64 = 2_500;

impl Sim {
    /// The nodes reach each other over another network.
    pub fn set_cable_pulled(&mut self, host: usize, is_pulled: bool) {
        self.hosts[host].is_cable_pulled = is_pulled;
        let mut links = LostLinks::new();
        if is_pulled {
            links.insert(ClientLink::Interface("eth0".to_owned()), ADDRESSES.map(Into::into).into());
        }
        if self.is_daemon_responsive(host) {
            self.step_daemon(host, [NodeEvent::LostLinks(links)]);
        }
    }
}
