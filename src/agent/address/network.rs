//! Where a floating address belongs on this node, and where it is.

use super::netlink::{Interface, LocalAddress, RouteSocket};
use hafen_model::spec::address::AddressSettings;
use ipnet::IpNet;
use nix::net::if_::if_nametoindex;
use std::cmp::Reverse;
use std::io;
use std::net::IpAddr;

/// The addresses of this node at one moment.
pub(super) struct Network {
    pub socket: RouteSocket,
    pub addresses: Vec<LocalAddress>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum NoNetwork {
    #[error("there is no interface `{interface}` for {address}")]
    Interface { interface: String, address: IpAddr },
    #[error("no network interface is in the subnet of {0}")]
    Subnet(IpAddr),
}

impl Network {
    pub fn read() -> io::Result<Self> {
        let socket = RouteSocket::open()?;
        let addresses = socket.addresses()?;
        Ok(Self { socket, addresses })
    }

    pub fn has(&self, address: IpAddr) -> bool {
        self.addresses.iter().any(|local| local.address() == address)
    }

    /// The other addresses whose subnets contain this one.
    pub fn others_in_subnet_of(&self, address: IpAddr) -> impl Iterator<Item = &LocalAddress> {
        self.addresses.iter().filter(move |local| local.address() != address && local.net.contains(&address))
    }

    /// The other addresses of the same interface whose subnets contain this one.
    pub fn neighbors_of(&self, local: &LocalAddress) -> impl Iterator<Item = &LocalAddress> {
        let interface_index = local.interface_index;
        self.others_in_subnet_of(local.address()).filter(move |other| other.interface_index == interface_index)
    }

    /// The interface and the prefix length of the smallest local subnet that contains an address. A node whose own
    /// address has no prefix, as with DHCPv6 and in some clouds, has only a route for that.
    pub fn subnet_of(&self, address: IpAddr, interface_index: Option<u32>) -> Option<(u32, u8)> {
        let is_allowed = |(index, _): &(u32, u8)| interface_index.is_none_or(|wanted| wanted == *index);
        let subnets = self.others_in_subnet_of(address).map(|local| (local.interface_index, local.net.prefix_len()));
        let mut subnets = Vec::from_iter(subnets.filter(is_allowed));
        // An interface that was set down keeps its IPv4 addresses.
        subnets.sort_by_cached_key(|(index, prefix_length)| (!self.is_up(*index), Reverse(*prefix_length)));
        subnets.first().copied().or_else(|| self.socket.direct_route_to(address).filter(is_allowed))
    }

    fn is_up(&self, interface_index: u32) -> bool {
        self.socket.interface(interface_index).is_ok_and(|interface| interface.is_up())
    }

    /// The interface that has this address, or else the one in whose subnet it is.
    pub fn interface_for(&self, address: IpAddr) -> Option<Interface> {
        let index = match self.addresses.iter().rfind(|local| local.address() == address) {
            Some(local) => local.interface_index,
            None => self.subnet_of(address, None)?.0,
        };
        self.socket.interface(index).ok()
    }

    /// The address as it would be added.
    pub fn locate(&self, settings: &AddressSettings) -> Result<LocalAddress, NoNetwork> {
        let address = settings.address;
        let mut named_index = None;
        if let Some(interface) = &settings.interface {
            let index = if_nametoindex(interface.as_str());
            named_index = Some(index.map_err(|_| NoNetwork::Interface { interface: interface.clone(), address })?);
        }
        let (index, prefix_length) = match (named_index, settings.prefix_length) {
            (Some(index), Some(prefix_length)) => (index, prefix_length),
            // The failover address of a hoster is in none of the node's subnets.
            (Some(index), None) => {
                self.subnet_of(address, named_index).unwrap_or((index, IpNet::from(address).prefix_len()))
            }
            (None, _) => self.subnet_of(address, None).ok_or(NoNetwork::Subnet(address))?,
        };
        let net = IpNet::new(address, settings.prefix_length.unwrap_or(prefix_length));
        Ok(LocalAddress::new(net.map_err(|_| NoNetwork::Subnet(address))?, index))
    }

    /// Where the node has this address, with any prefix length: keepalived adds it as a /32.
    pub fn copies_of(&self, settings: &AddressSettings) -> Vec<&LocalAddress> {
        let mut copies = Vec::from_iter(self.addresses.iter().filter(|local| local.address() == settings.address));
        match &settings.interface {
            Some(name) => copies.retain(|local| if_nametoindex(name.as_str()) == Ok(local.interface_index)),
            None => copies.retain(|local| !self.is_for_direct_routing(local)),
        }
        copies
    }

    /// The real servers of LVS have the address on `lo` or on a dummy interface, where no client finds it.
    fn is_for_direct_routing(&self, local: &LocalAddress) -> bool {
        local.net.prefix_len() == local.net.max_prefix_len()
            && self.neighbors_of(local).next().is_none()
            && self.socket.interface(local.interface_index).is_ok_and(|interface| interface.leads_nowhere())
    }

    /// Whether an IPv4 floating address comes before one of the node itself, so that the kernel chooses it as the source.
    /// It takes the first address whose subnet contains the gateway, or else the first of the interface.
    pub fn precedes_own_address(&self, local: &LocalAddress, is_floating: impl Fn(IpAddr) -> bool) -> bool {
        if local.address().is_ipv6() || local.is_secondary() {
            return false;
        }
        let on_interface = self.addresses.iter().filter(|other| other.interface_index == local.interface_index);
        let mut later_addresses = on_interface.skip_while(|other| other.net != local.net).skip(1);
        later_addresses.any(|other| {
            let is_rival = other.net.contains(&local.address()) || (is_ipv4_host(local) && is_ipv4_host(other));
            is_rival && !is_floating(other.address())
        })
    }
}

fn is_ipv4_host(local: &LocalAddress) -> bool {
    matches!(local.net, IpNet::V4(net) if net.prefix_len() == net.max_prefix_len())
}
