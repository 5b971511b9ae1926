//! Relates a floating address to the network interfaces of this node.

pub(crate) mod leases;
pub(crate) mod links;
mod netlink;
pub(crate) mod probe;

use hafen_model::Resource;
use nix::sys::socket::SockaddrStorage;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// This outlasts a network gap of 2.5 s.
const MAX_WAIT_FOR_NETWORK: Duration = Duration::from_secs(3);
const NETWORK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An address of a network interface, with its netmask.
struct InterfaceAddress {
    interface: String,
    address: IpAddr,
    netmask: IpAddr,
}

/// Why the start of a resource has failed, if it is an address for which this node has no network. None otherwise.
/// `IPaddr2` itself says only "Unable to find nic or netmask", and does not name the address.
pub(crate) fn describe_missing_network(resource: &Resource) -> Option<String> {
    let address = resource.floating_address()?;
    // With `nic`, the agent adds the address whatever networks that interface has.
    if resource.params.contains_key("nic") {
        return None;
    }
    if interface_addresses()?.iter().any(|interface| interface.is_in_same_subnet(address)) {
        return None;
    }
    Some(format!("no network interface is in the subnet of {address}"))
}

/// Waits a moment if the resource is an address whose network is missing. A network manager removes all addresses of an
/// interface while it restarts or has no carrier, and `IPaddr2` fails during that time.
pub(crate) async fn wait_for_network(resource: &Resource) {
    let started_at = Instant::now();
    while describe_missing_network(resource).is_some() && started_at.elapsed() < MAX_WAIT_FOR_NETWORK {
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
    for local in interface_addresses()? {
        if local.address != floating_address
            && local.is_in_same_subnet(floating_address)
            && let Some(&address) = node_addresses.iter().find(|address| local.is_in_same_subnet(**address))
        {
            // An address with a label is listed as `eth0:label`.
            let interface = local.interface.split(':').next()?.to_owned();
            return Some(Neighbor { address, interface });
        }
    }
    None
}

/// The variables with which `IPaddr2` finds this resource's address as it is on the node. The agent overlooks an address
/// with another prefix length, such as the /32 of keepalived, so that a second node would get it too.
pub(crate) fn environment_for_other_prefix(resource: &Resource) -> Vec<(String, String)> {
    let local_addresses = interface_addresses().unwrap_or_default();
    let Some(existing) = find_with_other_prefix(resource, &local_addresses) else { return Vec::new() };
    vec![
        ("OCF_RESKEY_cidr_netmask".to_owned(), existing.prefix_length().to_string()),
        ("OCF_RESKEY_nic".to_owned(), links::without_label(&existing.interface).to_owned()),
    ]
}

/// A copy on another interface does not count. The real servers of LVS have one on `lo` or a dummy interface.
fn find_with_other_prefix<'a>(
    resource: &Resource,
    local_addresses: &'a [InterfaceAddress],
) -> Option<&'a InterfaceAddress> {
    let address = resource.floating_address()?;
    if resource.params.contains_key("network_namespace") {
        return None;
    }
    let interface = match resource.params.get("nic") {
        Some(interface) => interface,
        None => {
            let neighbors = local_addresses.iter().filter(|local| local.address != address);
            &neighbors.filter(|local| local.is_in_same_subnet(address)).max_by_key(|local| local.netmask)?.interface
        }
    };
    let mut existing = None;
    for local in local_addresses.iter().filter(|local| local.address == address) {
        if resource.params.get("cidr_netmask") == Some(&local.prefix_length().to_string()) {
            return None;
        }
        if links::without_label(&local.interface) == links::without_label(interface) {
            existing = Some(local);
        }
    }
    existing
}

pub(crate) fn is_local(address: IpAddr) -> bool {
    interface_addresses().unwrap_or_default().iter().any(|local| local.address == address)
}

/// Linux gives the route of an IPv6 subnet the lifetime of the address that was changed last. If the node has another
/// address there, that one would lose its route together with the floating address.
fn must_leave_prefix_route_alone(address: IpAddr) -> bool {
    let is_neighbor = |local: &InterfaceAddress| local.address != address && local.is_in_same_subnet(address);
    address.is_ipv6() && interface_addresses().unwrap_or_default().iter().any(is_neighbor)
}

fn interface_addresses() -> Option<Vec<InterfaceAddress>> {
    let mut addresses = Vec::new();
    for interface in nix::ifaddrs::getifaddrs().ok()? {
        if let Some(address) = interface.address.and_then(ip_address_of)
            && let Some(netmask) = interface.netmask.and_then(ip_address_of)
        {
            addresses.push(InterfaceAddress { interface: interface.interface_name, address, netmask });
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
    /// The address itself, or else the one with the smallest subnet that contains it.
    fn best_for(address: IpAddr, local_addresses: &[Self]) -> Option<&Self> {
        let candidates = local_addresses.iter().rev().filter(|local| local.is_in_same_subnet(address));
        candidates.max_by_key(|local| (local.address == address, local.netmask))
    }

    fn prefix_length(&self) -> u32 {
        match self.netmask {
            IpAddr::V4(netmask) => netmask.to_bits().count_ones(),
            IpAddr::V6(netmask) => netmask.to_bits().count_ones(),
        }
    }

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
    use hafen_model::AgentRef;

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

    #[test]
    fn an_address_with_another_prefix_is_found_only_on_its_own_interface() {
        let local = |interface: &str, address: &str, netmask: &str| InterfaceAddress {
            interface: interface.to_owned(),
            address: address.parse().unwrap(),
            netmask: netmask.parse().unwrap(),
        };
        let mut resource = Resource::new(AgentRef::Ocf { provider: "heartbeat".into(), name: "IPaddr2".into() });
        resource.params.insert("ip".into(), "192.0.2.80".into());
        resource.params.insert("cidr_netmask".into(), "24".into());
        for (interface, netmask, prefix_length) in [
            ("eth0", "255.255.255.255", Some(32)),
            ("eth0:vip", "255.255.255.128", Some(25)),
            ("eth0", "255.255.255.0", None),
            ("lo", "255.255.255.255", None),
        ] {
            let addresses = [local("eth0", "192.0.2.1", "255.255.255.0"), local(interface, "192.0.2.80", netmask)];
            let existing = find_with_other_prefix(&resource, &addresses);
            assert_eq!(existing.map(InterfaceAddress::prefix_length), prefix_length, "{interface} {netmask}");
        }
    }
}
