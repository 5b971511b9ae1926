//! Finds out whether this node could take a floating address, without adding it.
//!
//! A datagram to the address makes the kernel ask for it with ARP or NDP, which a machine answers despite its firewall.

use super::{InterfaceAddress, interface_addresses};
use crate::command::{self, CommandFailure};
use hafen_model::ExecStatus;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;
use tokio::net::UdpSocket;

/// A machine on the same link answers within milliseconds.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(250);

const IP_COMMAND_TIMEOUT: Duration = Duration::from_secs(3);

/// Each probe takes one of the 1,024 entries of the kernel's table of neighbors, which the node needs for itself.
const MAX_PROBES: usize = 512;

const DISCARD_PORT: u16 = 9;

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
    try_probe_addresses(probes).await.unwrap_or_else(|error| vec![unknown(error); probes.len()])
}

async fn try_probe_addresses(probes: &[AddressProbe]) -> io::Result<Vec<AddressStatus>> {
    let local_addresses = interface_addresses().ok_or_else(io::Error::last_os_error)?;
    let previous_neighbors = read_neighbors().await?;
    let mut statuses = Vec::new();
    for (index, probe) in probes.iter().enumerate() {
        let status = match interface_of(probe, &local_addresses) {
            None => AddressStatus::NoNetwork,
            Some(_) if local_addresses.iter().any(|local| local.address == probe.address) => AddressStatus::Local,
            Some(_) if index >= MAX_PROBES => unknown(format!("the commit adds more than {MAX_PROBES} addresses")),
            Some(interface) => {
                // The entry may be that of a machine that has given up the address.
                if previous_neighbors.contains_key(&probe.address) {
                    run_ip(&["flush", "to", &probe.address.to_string()]).await?;
                }
                send_datagram(probe.address, interface).await.map_or_else(unknown, |()| AddressStatus::Free)
            }
        };
        statuses.push(status);
    }
    if statuses.contains(&AddressStatus::Free) {
        tokio::time::sleep(ANSWER_TIMEOUT).await;
        let mut neighbors = read_neighbors().await?;
        for (probe, status) in probes.iter().zip(&mut statuses) {
            if let (AddressStatus::Free, Some(Some(mac_address))) = (&status, neighbors.remove(&probe.address)) {
                *status = AddressStatus::InUse { mac_address };
            }
        }
    }
    Ok(statuses)
}

fn unknown(reason: impl ToString) -> AddressStatus {
    AddressStatus::Unknown { reason: reason.to_string() }
}

fn interface_of<'a>(probe: &'a AddressProbe, local_addresses: &'a [InterfaceAddress]) -> Option<&'a str> {
    let interface = match &probe.interface {
        Some(interface) => interface,
        None => &InterfaceAddress::best_for(probe.address, local_addresses)?.interface,
    };
    let interface = super::links::without_label(interface);
    nix::net::if_::if_nametoindex(interface).is_ok().then_some(interface)
}

async fn send_datagram(address: IpAddr, interface: &str) -> io::Result<()> {
    let any_address: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any_address, 0)).await?;
    socket.bind_device(Some(interface.as_bytes()))?;
    nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::DontRoute, &true)?;
    socket.send_to(&[], (address, DISCARD_PORT)).await.map(drop)
}

async fn read_neighbors() -> io::Result<BTreeMap<IpAddr, Option<String>>> {
    Ok(parse_neighbors(&run_ip(&["show"]).await?))
}

/// The addresses in the table, each with the MAC address of the machine that has just answered for it.
fn parse_neighbors(table: &str) -> BTreeMap<IpAddr, Option<String>> {
    let mut neighbors = BTreeMap::new();
    for line in table.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let Some(Ok(address)) = words.first().map(|word| word.parse()) else { continue };
        let entry = neighbors.entry(address).or_default();
        if let [_, "dev", _, "lladdr", mac_address, flags @ ..] = words.as_slice()
            && flags.contains(&"REACHABLE")
        {
            *entry = Some((*mac_address).to_owned());
        }
    }
    neighbors
}

async fn run_ip(arguments: &[&str]) -> io::Result<String> {
    let result = command::run(command::program(&[&["ip", "neighbor"], arguments].concat(), IP_COMMAND_TIMEOUT)).await;
    if result.status != ExecStatus::Exited(0) {
        return Err(io::Error::other(format!(
            "`ip neighbor`: {}",
            CommandFailure::new(result.status, result.output.expose())
        )));
    }
    Ok(result.output.into_exposed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_reachable_neighbor_has_answered() {
        let table = "192.0.2.1 dev eth0 lladdr 02:00:00:00:00:01 PERMANENT\n192.0.2.2 dev eth0 INCOMPLETE\n\
                     2001:db8::1 dev eth0 lladdr 02:00:00:00:00:03 router REACHABLE \n2001:db8::1 dev eth1 FAILED\n";
        let answers = Vec::from_iter(parse_neighbors(table).into_values());
        assert_eq!(answers, [None, None, Some("02:00:00:00:00:03".to_owned())]);
    }
}
