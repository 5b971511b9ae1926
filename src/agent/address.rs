//! Explains the most frequent reason why `IPaddr2` does not start: its address has a typo, or belongs to another network.
//!
//! The agent itself says only "Unable to find nic or netmask", and does not name the address.

use hafen_model::{AgentRef, Resource};
use nix::sys::socket::SockaddrStorage;
use std::net::IpAddr;

/// An address of a network interface, with its netmask.
struct InterfaceAddress {
    address: IpAddr,
    netmask: IpAddr,
}

/// Why the start of a resource has failed, if it is an address for which this node has no network. None otherwise.
pub(crate) fn describe_missing_network(resource: &Resource) -> Option<String> {
    let is_address = matches!(&resource.agent, AgentRef::Ocf { name, .. } if name == "IPaddr2");
    // With `nic`, the agent adds the address whatever networks that interface has.
    if !is_address || resource.params.contains_key("nic") {
        return None;
    }
    let address: IpAddr = resource.params.get("ip")?.parse().ok()?;
    if interface_addresses()?.iter().any(|interface| interface.is_in_same_subnet(address)) {
        return None;
    }
    Some(format!("no network interface is in the subnet of {address}"))
}

fn interface_addresses() -> Option<Vec<InterfaceAddress>> {
    let mut addresses = Vec::new();
    for interface in nix::ifaddrs::getifaddrs().ok()? {
        if let Some(address) = interface.address.and_then(ip_address_of)
            && let Some(netmask) = interface.netmask.and_then(ip_address_of)
        {
            addresses.push(InterfaceAddress { address, netmask });
        }
    }
    Some(addresses)
}

fn ip_address_of(socket_address: SockaddrStorage) -> Option<IpAddr> {
    if let Some(address) = socket_address.as_sockaddr_in() {
        return Some(address.ip().into());
    }
    Some(socket_address.as_sockaddr_in6()?.ip().into())
}

impl InterfaceAddress {
    fn is_in_same_subnet(&self, other: IpAddr) -> bool {
        match (self.address, self.netmask, other) {
            (IpAddr::V4(own), IpAddr::V4(netmask), IpAddr::V4(other)) => own & netmask == other & netmask,
            (IpAddr::V6(own), IpAddr::V6(netmask), IpAddr::V6(other)) => own & netmask == other & netmask,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_outside_of_all_subnets_is_explained() {
        let mut resource = Resource::new(AgentRef::Ocf { provider: "heartbeat".into(), name: "IPaddr2".into() });
        // RFC 1112 reserves 240.0.0.0/4, so no interface is in it.
        for (address, is_explained) in [("127.0.0.9", false), ("240.0.0.9", true)] {
            resource.params.insert("ip".into(), address.into());
            assert_eq!(describe_missing_network(&resource).is_some(), is_explained, "{address}");
        }
        resource.params.insert("nic".into(), "eth0".into());
        assert_eq!(describe_missing_network(&resource), None);
    }
}
