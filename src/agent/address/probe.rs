//! Finds out whether this node could take a floating address, without adding it.
//!
//! It asks with ARP or neighbor discovery, which a machine answers despite its firewall.

use super::links::without_label;
use super::neighbors::{self, LinkAddress};
use super::netlink::Interface;
use super::network::Network;
use nix::net::if_::if_nametoindex;
use serde::{Deserialize, Serialize};
use std::io;
use std::net::IpAddr;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AddressProbe {
    pub address: IpAddr,
    pub interface: Option<String>,
}

/// A later variant says more about the address than an earlier one from another node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AddressStatus {
    NoNetwork,
    Unknown {
        reason: String,
    },
    Free,
    InUse {
        mac_address: String,
    },
    /// This node has the address.
    Local,
}

/// Returns one status for each probe.
pub async fn probe_addresses(probes: &[AddressProbe]) -> Vec<AddressStatus> {
    let owned_probes = probes.to_vec();
    let result = tokio::task::spawn_blocking(move || try_probe_addresses(&owned_probes)).await;
    match result.map_err(io::Error::from).flatten() {
        Ok(statuses) => statuses,
        Err(error) => vec![AddressStatus::Unknown { reason: error.to_string() }; probes.len()],
    }
}

fn try_probe_addresses(probes: &[AddressProbe]) -> io::Result<Vec<AddressStatus>> {
    let network = Network::read()?;
    let mut statuses = Vec::new();
    let mut questions = Vec::new();
    for probe in probes {
        statuses.push(match interface_of(probe, &network) {
            None => AddressStatus::NoNetwork,
            Some(_) if network.has(probe.address) => AddressStatus::Local,
            Some(interface) => {
                questions.push(LinkAddress { address: probe.address, interface });
                AddressStatus::Free
            }
        });
    }
    let holders = neighbors::find_other_holders(&questions)?;
    for (probe, status) in probes.iter().zip(&mut statuses) {
        if let Some(mac_address) = holders.get(&probe.address) {
            *status = AddressStatus::InUse { mac_address: mac_address.to_string() };
        }
    }
    Ok(statuses)
}

fn interface_of(probe: &AddressProbe, network: &Network) -> Option<Interface> {
    match &probe.interface {
        Some(name) => network.socket.interface(if_nametoindex(without_label(name)).ok()?).ok(),
        None => network.interface_for(probe.address),
    }
}
