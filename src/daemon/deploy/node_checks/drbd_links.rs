//! Tries the connection between the two nodes of each DRBD disk that a commit creates, or gives other addresses.

use super::Findings;
use super::volumes::InspectStorage;
use crate::shared::Daemon;
use hafen_agent::guest::storage::StorageQuery;
use hafen_model::spec::guest::DiskLocation;
use hafen_model::{DiskId, NodeId, Spec};
use hafen_state::State;
use std::collections::BTreeMap;
use std::net::SocketAddr;

pub(super) async fn check_drbd_links(daemon: &Daemon, spec: &Spec, state: &State) -> Findings {
    let mut findings = Findings::default();
    let mut free_ports = state.free_drbd_ports(spec);
    for (name, id, disk) in spec.disks().filter(|(.., disk)| disk.location.is_drbd_pair()) {
        let known_port = state.disks.get(id).map(|record| record.port).filter(|port| *port != 0);
        let Some(port) = known_port.or_else(|| free_ports.next()) else { continue };
        let addresses = peer_addresses(spec, &disk.location, port);
        let deployed_addresses = deployed_peer_addresses(state, id, port).unwrap_or_default();
        if deployed_addresses == addresses || !addresses.keys().all(|node| state.is_online(node)) {
            continue;
        }
        let mut requests = BTreeMap::new();
        for (node, address) in &addresses {
            requests.insert(*node, StorageQuery { peer: Some(*address), ..StorageQuery::default() });
        }
        let answers = findings.ask_nodes::<InspectStorage>(daemon, &format!("the ports of {id}"), requests).await;
        // One direction is enough for DRBD.
        let [(node, facts), (_, facts_of_peer)] = &answers[..] else { continue };
        let (Some(error), Some(_), Some(address)) = (&facts.peer_error, &facts_of_peer.peer_error, addresses.get(node))
        else {
            continue;
        };
        let message = format!(
            "{node} cannot reach the other copy of disk {id} at {address} ({error}); check the address, and open TCP port {port} on both nodes"
        );
        let user = spec.volumes.get(name).map_or(name, |volume| &volume.service);
        // A pair that only gets new addresses keeps its connection until they work.
        if state.has_claims(user) && !deployed_addresses.keys().eq(addresses.keys()) {
            findings.refuse(spec, name, message);
        } else {
            findings.warn(spec, name, message);
        }
    }
    findings
}

/// For each node of a pair, where it finds the other.
fn peer_addresses<'a>(spec: &Spec, location: &'a DiskLocation, port: u16) -> BTreeMap<&'a NodeId, SocketAddr> {
    let mut addresses = BTreeMap::new();
    for node in location.nodes() {
        if let Some(address) = location.peer_of(node).and_then(|peer| spec.host_address(peer)) {
            addresses.insert(node, SocketAddr::new(address, port));
        }
    }
    addresses
}

fn deployed_peer_addresses<'a>(state: &'a State, id: &DiskId, port: u16) -> Option<BTreeMap<&'a NodeId, SocketAddr>> {
    let deployed = state.spec()?;
    let (.., disk) = deployed.disks().find(|(_, other, _)| *other == id)?;
    Some(peer_addresses(deployed, &disk.location, port))
}
