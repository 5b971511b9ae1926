//! The floating addresses of this node.
//!
//! `network` relates an address to the node's interfaces, and `floating` adds and removes it. `announcer` tells the other
//! machines, with the packets of `neighbors`. `probe` asks whether one of them has an address, and `links` watches the
//! carrier.

pub(crate) mod announcer;
pub(crate) mod floating;
pub(crate) mod links;
mod neighbors;
mod netlink;
mod network;
pub(crate) mod probe;

use hafen_model::spec::address::AddressSettings;
use network::{Network, NoNetwork};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// This outlasts a network gap of 2.5 s.
const MAX_WAIT_FOR_NETWORK: Duration = Duration::from_secs(3);
const NETWORK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why this node could not add the address now.
pub(crate) fn missing_network(settings: &AddressSettings) -> Option<NoNetwork> {
    Network::read().ok()?.locate(settings).err()
}

/// Waits a moment for the network of an address. A network manager removes all addresses of an interface while it
/// restarts or has no carrier.
pub(crate) async fn wait_for_network(settings: &AddressSettings) {
    let started_at = Instant::now();
    while missing_network(settings).is_some() && started_at.elapsed() < MAX_WAIT_FOR_NETWORK {
        tokio::time::sleep(NETWORK_POLL_INTERVAL).await;
    }
}

/// A node's address in the subnet of a floating address, and the local interface in that subnet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Neighbor {
    pub address: IpAddr,
    pub interface: String,
}

/// Finds the one of `node_addresses` that shares a local subnet with a floating address.
pub(crate) fn find_neighbor(floating_address: IpAddr, node_addresses: &[IpAddr]) -> Option<Neighbor> {
    let network = Network::read().ok()?;
    for local in network.others_in_subnet_of(floating_address) {
        if let Some(&address) = node_addresses.iter().find(|address| local.net.contains(*address)) {
            return Some(Neighbor { address, interface: network.socket.interface(local.interface_index).ok()?.name });
        }
    }
    None
}

pub(crate) fn is_local(address: IpAddr) -> bool {
    Network::read().is_ok_and(|network| network.has(address))
}
