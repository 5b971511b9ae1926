//! Announces the floating addresses of this node until every machine on their links knows where they are.
//!
//! Any announcement may get lost, and a router keeps an old entry for hours. So they never end. They are frequent after an
//! address has come or its carrier has returned, because a switch may block its port for a while then.
//!
//! Invariant: an address is announced only if the kernel has just listed it.

use super::links::carrier_change_count;
use super::neighbors::{self, LinkAddress};
use super::netlink::NetworkChanges;
use super::network::Network;
use hafen_model::spec::address::{AddressConflicts, AddressSettings, HardwareAddress};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

const MIN_PAUSE: Duration = Duration::from_millis(400);
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// The pause is this fraction of the time since the change. So a router that has missed the announcements for some time
/// waits a third of that time at most.
const PAUSE_DIVISOR: u32 = 3;

pub struct Announcer {
    changes: NetworkChanges,
    /// By the address, and the index of its interface.
    schedules: BTreeMap<(IpAddr, u32), Schedule>,
}

struct Schedule {
    link: LinkVersion,
    began_at: Instant,
    due_at: Instant,
}

/// The announcements begin again when this changes.
#[derive(Clone, PartialEq, Eq)]
struct LinkVersion {
    hardware_address: Vec<u8>,
    carrier_change_count: u64,
}

impl Announcer {
    pub fn new() -> io::Result<Self> {
        Ok(Self { changes: NetworkChanges::subscribe()?, schedules: BTreeMap::new() })
    }

    /// Sends the announcements that are due, for those of these addresses that the node has.
    pub async fn announce(&mut self, claimed: &[AddressSettings]) -> io::Result<()> {
        let now = Instant::now();
        let mut previous_schedules = std::mem::take(&mut self.schedules);
        let mut links = BTreeMap::new();
        let mut due_addresses = Vec::new();
        for held in held_addresses(claimed)? {
            let link = links.entry(held.interface.index).or_insert_with(|| LinkVersion {
                hardware_address: held.interface.hardware_address.clone(),
                carrier_change_count: carrier_change_count(&held.interface.name),
            });
            let key = (held.address, held.interface.index);
            let mut schedule = match previous_schedules.remove(&key) {
                Some(schedule) if schedule.link == *link => schedule,
                Some(_) | None => Schedule { link: link.clone(), began_at: now, due_at: now },
            };
            if schedule.due_at <= now {
                schedule.due_at = now + pause_after(now - schedule.began_at);
                due_addresses.push(held);
            }
            self.schedules.insert(key, schedule);
        }
        if due_addresses.is_empty() {
            return Ok(());
        }
        tokio::task::spawn_blocking(move || neighbors::announce(&due_addresses)).await?
    }

    /// Returns when an announcement is due, or when a link or an address may have changed.
    pub async fn wait(&self) -> io::Result<()> {
        let Some(due_at) = self.schedules.values().map(|schedule| schedule.due_at).min() else {
            return self.changes.next().await;
        };
        tokio::time::timeout_at(due_at.into(), self.changes.next()).await.unwrap_or(Ok(()))
    }
}

/// The hardware address of another machine that answers, for each of these addresses that the node has too.
pub async fn find_conflicts(claimed: Vec<AddressSettings>) -> io::Result<AddressConflicts> {
    let find = move || {
        let mut holders = neighbors::find_other_holders(&held_addresses(&claimed)?)?;
        if holders.is_empty() {
            return Ok(holders);
        }
        let proxies = find_proxies(&claimed, &holders)?;
        // The next node answers for an address that has moved meanwhile.
        let network = Network::read()?;
        holders.retain(|address, holder| network.has(*address) && !proxies.contains(holder));
        Ok(holders)
    };
    tokio::task::spawn_blocking(find).await?
}

/// The machines that also answer for the node's own addresses. The networks of some clouds answer for every address.
fn find_proxies(claimed: &[AddressSettings], holders: &AddressConflicts) -> io::Result<Vec<HardwareAddress>> {
    let network = Network::read()?;
    let mut own_addresses = Vec::new();
    for local in &network.addresses {
        if holders.keys().any(|address| local.net.contains(address))
            && claimed.iter().all(|settings| settings.address != local.address())
        {
            let interface = network.socket.interface(local.interface_index)?;
            own_addresses.push(LinkAddress { address: local.address(), interface });
        }
    }
    Ok(neighbors::find_other_holders(&own_addresses)?.into_values().collect())
}

fn held_addresses(claimed: &[AddressSettings]) -> io::Result<Vec<LinkAddress>> {
    let network = Network::read()?;
    let mut held = Vec::new();
    for settings in claimed {
        // An interface may vanish after the list was read.
        if let Some(local) = network.copies_of(settings).first()
            && let Ok(interface) = network.socket.interface(local.interface_index)
        {
            held.push(LinkAddress { address: settings.address, interface });
        }
    }
    Ok(held)
}

fn pause_after(time_since_change: Duration) -> Duration {
    (time_since_change / PAUSE_DIVISOR).clamp(MIN_PAUSE, MAX_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcements_become_rarer_and_never_end() {
        let times = std::iter::successors(Some(Duration::ZERO), |time| Some(*time + pause_after(*time)));
        let seconds = Vec::from_iter(times.take(19).map(|time| format!("{:.1}", time.as_secs_f64())));
        expect_test::expect!["0.0 0.4 0.8 1.2 1.6 2.1 2.8 3.8 5.1 6.7 9.0 12.0 16.0 21.3 28.4 37.9 47.9 57.9 67.9"]
            .assert_eq(&seconds.join(" "));
    }
}
