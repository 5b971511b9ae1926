//! Reads and changes the addresses, interfaces and routes of this node over rtnetlink (`man 7 rtnetlink`).
//!
//! An address is sent back as the kernel has listed it, so it keeps its prefix, label and flags. No program is started,
//! because a lifetime counts from when the kernel gets it, and is set several times a second.

use crate::netlink::{NetlinkSocket, append_attribute, bytes_at, find_attribute, take_attribute};
use ipnet::IpNet;
use nix::libc;
use nix::sys::socket::{AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, socket};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The lifetime of a permanent address.
pub(super) const FOREVER: u32 = u32::MAX;
/// The sizes of `struct ifaddrmsg`, `struct ifinfomsg` and `struct rtmsg`.
const ADDRESS_HEADER_BYTES: usize = 8;
const INTERFACE_HEADER_BYTES: usize = 16;
const ROUTE_HEADER_BYTES: usize = 12;
/// Marks the routes of hafen, and keeps them apart from those of the node itself.
const ROUTE_METRIC: u32 = 7443;
/// From `linux/rtnetlink.h`. The first asks for the matching route, and not for a path to one host.
const RTM_F_FIB_MATCH: u32 = 0x2000;
const RTNH_F_ONLINK: u32 = 4;
const RTA_VIA: u16 = 18;
/// The kernel unpacks here what matches no IP-in-IP tunnel.
const FALLBACK_TUNNEL: &str = "tunl0";

const CREATE_OR_REPLACE: i32 = libc::NLM_F_CREATE | libc::NLM_F_REPLACE | libc::NLM_F_ACK;
const CREATE: i32 = libc::NLM_F_CREATE | libc::NLM_F_ACK;

/// An address of an interface, as the kernel describes it.
#[derive(Debug, Clone)]
pub(super) struct LocalAddress {
    /// The address itself, with the length of its prefix.
    pub net: IpNet,
    pub interface_index: u32,
    /// The remaining lifetime in seconds, rounded up.
    pub valid_seconds: u32,
    /// The kernel chooses a deprecated IPv6 address as a source only if the node has no other.
    pub is_deprecated: bool,
    flags: u32,
    /// `struct ifaddrmsg` and the attributes that stay as they are.
    unchanged_bytes: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Interface {
    pub index: u32,
    pub name: String,
    /// One of the constants `ARPHRD_*`.
    pub hardware_type: u16,
    pub hardware_address: Vec<u8>,
    pub hardware_broadcast: Vec<u8>,
    is_dummy: bool,
    flags: i32,
}

/// A route as the kernel has listed it.
pub(super) struct Route(Vec<u8>);

pub(super) struct RouteSocket(NetlinkSocket);

/// The kernel announces changes of links and addresses here.
pub(super) struct NetworkChanges(AsyncFd<OwnedFd>);

impl LocalAddress {
    pub fn new(net: IpNet, interface_index: u32) -> Self {
        let scope = if net.addr().is_loopback() { libc::RT_SCOPE_HOST } else { libc::RT_SCOPE_UNIVERSE };
        let mut unchanged_bytes = vec![family_of(net.addr()), net.prefix_len(), 0, scope];
        unchanged_bytes.extend(interface_index.to_ne_bytes());
        append_attribute(&mut unchanged_bytes, libc::IFA_LOCAL, &octets_of(net.addr()));
        append_attribute(&mut unchanged_bytes, libc::IFA_ADDRESS, &octets_of(net.addr()));
        // Duplicate address detection would make an IPv6 address unusable for a second or two.
        let flags = if net.addr().is_ipv6() { libc::IFA_F_NODAD } else { 0 };
        Self { net, interface_index, valid_seconds: FOREVER, is_deprecated: false, flags, unchanged_bytes }
    }

    pub fn address(&self) -> IpAddr {
        self.net.addr()
    }

    /// Whether another IPv4 address of the same subnet came first.
    pub fn is_secondary(&self) -> bool {
        self.address().is_ipv4() && self.flags & libc::IFA_F_SECONDARY != 0
    }

    /// Whether the kernel adds and removes the route to the subnet together with this address.
    pub fn has_prefix_route(&self) -> bool {
        self.flags & libc::IFA_F_NOPREFIXROUTE == 0
    }

    pub fn omit_prefix_route(&mut self) {
        self.flags |= libc::IFA_F_NOPREFIXROUTE;
    }

    pub fn set_broadcast(&mut self, broadcast: Ipv4Addr) {
        append_attribute(&mut self.unchanged_bytes, libc::IFA_BROADCAST, &broadcast.octets());
    }

    pub fn set_label(&mut self, label: &str) {
        append_attribute(&mut self.unchanged_bytes, libc::IFA_LABEL, &[label.as_bytes(), &[0]].concat());
    }
}

impl Interface {
    /// Whether other machines find its addresses with ARP or neighbor discovery.
    pub fn has_neighbors(&self) -> bool {
        self.flags & (libc::IFF_LOOPBACK | libc::IFF_NOARP) == 0 && !self.hardware_address.is_empty()
    }

    /// Whether it only lets the node accept packets that arrive on other interfaces.
    pub fn leads_nowhere(&self) -> bool {
        self.flags & libc::IFF_LOOPBACK != 0 || self.is_dummy || self.name == FALLBACK_TUNNEL
    }

    pub fn is_up(&self) -> bool {
        self.flags & libc::IFF_UP != 0
    }
}

impl RouteSocket {
    pub fn open() -> io::Result<Self> {
        Ok(Self(NetlinkSocket::open(SockProtocol::NetlinkRoute)?))
    }

    pub fn addresses(&self) -> io::Result<Vec<LocalAddress>> {
        let replies = self.0.dump(libc::RTM_GETADDR, &[0; ADDRESS_HEADER_BYTES])?;
        Ok(replies.iter().filter_map(|reply| parse_address(reply)).collect())
    }

    /// Adds an address, or changes its lifetime and flags.
    pub fn put_address(&self, address: &LocalAddress, seconds: u32) -> io::Result<()> {
        let flags = address.flags & !libc::IFA_F_PERMANENT;
        let preferred_seconds = if address.is_deprecated { 0 } else { seconds };
        let cache_info = [preferred_seconds, seconds, 0, 0].map(u32::to_ne_bytes).concat();
        let mut payload = address.unchanged_bytes.clone();
        append_attribute(&mut payload, libc::IFA_FLAGS, &flags.to_ne_bytes());
        append_attribute(&mut payload, libc::IFA_CACHEINFO, &cache_info);
        self.0.request(libc::RTM_NEWADDR, CREATE_OR_REPLACE, &payload).map(drop)
    }

    /// Succeeds if the address is gone already.
    pub fn delete_address(&self, address: &LocalAddress) -> io::Result<()> {
        let result = self.0.request(libc::RTM_DELADDR, libc::NLM_F_ACK, &address.unchanged_bytes);
        ignore_errors(result, &[libc::EADDRNOTAVAIL, libc::ENODEV])
    }

    pub fn interface(&self, index: u32) -> io::Result<Interface> {
        let replies = self.0.request(libc::RTM_GETLINK, libc::NLM_F_ACK, &interface_header(index, 0))?;
        replies.iter().find_map(|reply| parse_interface(reply)).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub fn interfaces(&self) -> io::Result<Vec<Interface>> {
        let replies = self.0.dump(libc::RTM_GETLINK, &interface_header(0, 0))?;
        Ok(replies.iter().filter_map(|reply| parse_interface(reply)).collect())
    }

    pub fn set_interface_up(&self, index: u32) -> io::Result<()> {
        self.0.request(libc::RTM_SETLINK, libc::NLM_F_ACK, &interface_header(index, libc::IFF_UP)).map(drop)
    }

    /// The interface and the prefix length of the subnet in which this node reaches an address without a gateway.
    pub fn direct_route_to(&self, address: IpAddr) -> Option<(u32, u8)> {
        let mut payload = vec![family_of(address), IpNet::from(address).prefix_len(), 0, 0, 0, 0, 0, 0];
        payload.extend(RTM_F_FIB_MATCH.to_ne_bytes());
        append_attribute(&mut payload, libc::RTA_DST, &octets_of(address));
        let route = Route(self.0.request(libc::RTM_GETROUTE, libc::NLM_F_ACK, &payload).ok()?.pop()?);
        let [_, prefix_length @ (1..), _, _, _, _, _, libc::RTN_UNICAST] = bytes_at(&route.0, 0)? else { return None };
        if route.has_gateway() {
            return None;
        }
        Some((route.interface_index()?, prefix_length))
    }

    pub fn add_subnet_route(&self, net: IpNet, interface_index: u32) -> io::Result<()> {
        let result = self.0.request(libc::RTM_NEWROUTE, CREATE, &subnet_route(net, interface_index));
        ignore_errors(result, &[libc::EEXIST, libc::ENETDOWN])
    }

    /// Deletes only a route of [`Self::add_subnet_route`].
    pub fn delete_subnet_route(&self, net: IpNet, interface_index: u32) -> io::Result<()> {
        let result = self.0.request(libc::RTM_DELROUTE, libc::NLM_F_ACK, &subnet_route(net, interface_index));
        ignore_errors(result, &[libc::ESRCH, libc::ENODEV])
    }

    /// The node then receives no packets for the address, but can still send from it.
    pub fn delete_local_route(&self, address: &LocalAddress) -> io::Result<()> {
        let kind = [libc::RT_TABLE_LOCAL, libc::RTPROT_UNSPEC, libc::RT_SCOPE_NOWHERE, libc::RTN_LOCAL];
        let payload = route_message(address.address().into(), address.interface_index, kind);
        ignore_errors(self.0.request(libc::RTM_DELROUTE, libc::NLM_F_ACK, &payload), &[libc::ESRCH, libc::ENODEV])
    }

    /// The IPv4 routes through an interface that somebody has configured, in an order in which they can be added.
    pub fn configured_ipv4_routes(&self, interface_index: u32) -> io::Result<Vec<Route>> {
        let mut header = [0; ROUTE_HEADER_BYTES];
        header[0] = libc::AF_INET as u8;
        let mut routes = Vec::from_iter(self.0.dump(libc::RTM_GETROUTE, &header)?.into_iter().map(Route));
        routes.retain(|route| route.interface_index() == Some(interface_index) && !route.is_from_kernel());
        routes.sort_by_key(Route::has_gateway);
        Ok(routes)
    }

    pub fn restore_route(&self, route: &Route) -> io::Result<()> {
        // The other flags describe the state of the link, and the kernel refuses them.
        let flags = bytes_at(&route.0, 8).map_or(0, u32::from_ne_bytes) & RTNH_F_ONLINK;
        let payload = [&route.0[..8], &flags.to_ne_bytes(), &route.0[ROUTE_HEADER_BYTES..]].concat();
        ignore_errors(self.0.request(libc::RTM_NEWROUTE, CREATE, &payload), &[libc::EEXIST])
    }
}

impl Route {
    fn attribute(&self, kind: u16) -> Option<&[u8]> {
        find_attribute(self.0.get(ROUTE_HEADER_BYTES..)?, kind)
    }

    fn interface_index(&self) -> Option<u32> {
        bytes_at(self.attribute(libc::RTA_OIF)?, 0).map(u32::from_ne_bytes)
    }

    fn has_gateway(&self) -> bool {
        self.attribute(libc::RTA_GATEWAY).or(self.attribute(RTA_VIA)).is_some()
    }

    fn is_from_kernel(&self) -> bool {
        self.0.get(5) == Some(&libc::RTPROT_KERNEL)
    }
}

impl NetworkChanges {
    #[allow(unsafe_code, reason = "tokio has no safe way to watch a file descriptor")]
    pub fn subscribe() -> io::Result<Self> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let netlink = socket(AddressFamily::Netlink, SockType::Raw, flags, SockProtocol::NetlinkRoute)?;
        let groups = libc::RTMGRP_LINK | libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR;
        bind(netlink.as_raw_fd(), &NetlinkAddr::new(0, groups.unsigned_abs()))?;
        // SAFETY: the AsyncFd owns the descriptor, so the descriptor stays open as long as the AsyncFd exists.
        Ok(Self(unsafe { AsyncFd::register_with_interest(netlink, Interest::READABLE) }?))
    }

    /// Returns when a link or an address may have changed since the last call.
    pub async fn next(&self) -> io::Result<()> {
        self.0.readable().await?.clear_ready();
        // The contents do not matter, and so neither do the messages that a full buffer has dropped.
        while let Ok(_) | Err(nix::Error::ENOBUFS) = recv(self.0.as_raw_fd(), &mut [0], MsgFlags::empty()) {}
        Ok(())
    }
}

fn parse_address(payload: &[u8]) -> Option<LocalAddress> {
    let (header, mut rest) = payload.split_at_checked(ADDRESS_HEADER_BYTES)?;
    let mut unchanged_bytes = header.to_vec();
    let mut address = None;
    let mut flags = None;
    let mut cache_info = None;
    while let Some((kind, value)) = take_attribute(&mut rest) {
        match kind {
            libc::IFA_FLAGS => flags = bytes_at(value, 0).map(u32::from_ne_bytes),
            libc::IFA_CACHEINFO => cache_info = Some(value),
            _ => append_attribute(&mut unchanged_bytes, kind, value),
        }
        // Beside `IFA_LOCAL`, `IFA_ADDRESS` may be the other end of a link.
        if kind == libc::IFA_LOCAL || (kind == libc::IFA_ADDRESS && address.is_none()) {
            address = parse_ip(value);
        }
    }
    Some(LocalAddress {
        net: IpNet::new(address?, header[1]).ok()?,
        interface_index: u32::from_ne_bytes(bytes_at(header, 4)?),
        is_deprecated: u32::from_ne_bytes(bytes_at(cache_info?, 0)?) == 0 && flags? & libc::IFA_F_DEPRECATED != 0,
        valid_seconds: u32::from_ne_bytes(bytes_at(cache_info?, 4)?),
        flags: flags?,
        unchanged_bytes,
    })
}

fn parse_interface(payload: &[u8]) -> Option<Interface> {
    let (header, attributes) = payload.split_at_checked(INTERFACE_HEADER_BYTES)?;
    let name = find_attribute(attributes, libc::IFLA_IFNAME)?.split(|byte| *byte == 0).next()?;
    let kind =
        find_attribute(attributes, libc::IFLA_LINKINFO).and_then(|info| find_attribute(info, libc::IFLA_INFO_KIND));
    Some(Interface {
        is_dummy: kind == Some(b"dummy\0"),
        index: u32::from_ne_bytes(bytes_at(header, 4)?),
        name: String::from_utf8_lossy(name).into_owned(),
        hardware_type: u16::from_ne_bytes(bytes_at(header, 2)?),
        hardware_address: find_attribute(attributes, libc::IFLA_ADDRESS).unwrap_or_default().to_vec(),
        hardware_broadcast: find_attribute(attributes, libc::IFLA_BROADCAST).unwrap_or_default().to_vec(),
        flags: i32::from_ne_bytes(bytes_at(header, 8)?),
    })
}

fn interface_header(index: u32, flags_to_set: i32) -> Vec<u8> {
    [[0; 4], index.to_ne_bytes(), flags_to_set.to_ne_bytes(), flags_to_set.to_ne_bytes()].concat()
}

fn subnet_route(net: IpNet, interface_index: u32) -> Vec<u8> {
    let kind = [libc::RT_TABLE_MAIN, libc::RTPROT_STATIC, libc::RT_SCOPE_UNIVERSE, libc::RTN_UNICAST];
    let mut payload = route_message(net.trunc(), interface_index, kind);
    append_attribute(&mut payload, libc::RTA_PRIORITY, &ROUTE_METRIC.to_ne_bytes());
    payload
}

/// `kind` has the table, the protocol, the scope and the type of the route.
fn route_message(destination: IpNet, interface_index: u32, kind: [u8; 4]) -> Vec<u8> {
    let mut payload = [[family_of(destination.addr()), destination.prefix_len(), 0, 0], kind, [0; 4]].concat();
    append_attribute(&mut payload, libc::RTA_DST, &octets_of(destination.addr()));
    append_attribute(&mut payload, libc::RTA_OIF, &interface_index.to_ne_bytes());
    payload
}

fn ignore_errors<T>(result: io::Result<T>, codes: &[i32]) -> io::Result<()> {
    match result {
        Err(error) if !error.raw_os_error().is_some_and(|code| codes.contains(&code)) => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

fn family_of(address: IpAddr) -> u8 {
    (if address.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 }) as u8
}

fn octets_of(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

fn parse_ip(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
