//! Tells the machines on a link which interface has an address, and asks them who else has it: with ARP for IPv4
//! (RFC 5227), and with neighbor discovery for IPv6 (RFC 4861).
//!
//! Both functions block, and need the capability `CAP_NET_RAW`.

use super::netlink::{Interface, RouteSocket};
use crate::netlink::bytes_at;
use hafen_model::spec::address::HardwareAddress;
use nix::libc;
use socket2::{Domain, Protocol, SockAddr, SockAddrStorage, Socket, Type};
use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::time::{Duration, Instant};

/// A machine on the same link answers within milliseconds.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(250);
const MAX_ANSWER_BYTES: usize = 256;

const ETHERTYPE_IPV4: u16 = libc::ETH_P_IP as u16;
const ETHERTYPE_ARP: u16 = libc::ETH_P_ARP as u16;
/// The longest hardware address that Linux knows. That of InfiniBand has 20 bytes.
const MAX_HARDWARE_ADDRESS_BYTES: usize = 32;

const NEIGHBOR_SOLICITATION: u8 = 135;
const NEIGHBOR_ADVERTISEMENT: u8 = 136;
const ROUTER_FLAG: u8 = 0x80;
const OVERRIDE_FLAG: u8 = 0x20;
const SOURCE_ADDRESS_OPTION: u8 = 1;
const TARGET_ADDRESS_OPTION: u8 = 2;
/// The lengths of options count in this unit.
const OPTION_UNIT_BYTES: usize = 8;
/// The type, the flags and the target of a message.
const DISCOVERY_HEADER_BYTES: usize = 24;
/// Receivers drop a message with any other hop limit.
const DISCOVERY_HOP_LIMIT: u32 = 255;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
/// The last three bytes of the wanted address complete this group.
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);

/// An address on one interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LinkAddress {
    pub address: IpAddr,
    pub interface: Interface,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Announcement,
    Question,
}

/// Makes the other machines send their packets for these addresses to this node.
pub(super) fn announce(addresses: &[LinkAddress]) -> io::Result<()> {
    send_to_neighbors(addresses, Purpose::Announcement).map(drop)
}

/// The hardware address of another machine that answers, for each address that has one.
pub(super) fn find_other_holders(addresses: &[LinkAddress]) -> io::Result<BTreeMap<IpAddr, HardwareAddress>> {
    let sockets = send_to_neighbors(addresses, Purpose::Question)?;
    let mut answers = Vec::new();
    if let Some(socket) = &sockets.arp {
        answers.extend(receive_answers(socket, parse_arp_reply)?);
    }
    if let Some(socket) = &sockets.discovery {
        answers.extend(receive_answers(socket, parse_advertisement)?);
    }
    answers.retain(|(address, _)| addresses.iter().any(|asked| asked.address == *address));
    let mut holders = BTreeMap::new();
    if answers.is_empty() {
        return Ok(holders);
    }
    // Linux answers for all of its addresses on each interface, so a second one on the same link does too.
    let own_interfaces = RouteSocket::open()?.interfaces()?;
    for (address, hardware_address) in answers {
        if own_interfaces.iter().all(|interface| interface.hardware_address != hardware_address) {
            holders.insert(address, HardwareAddress::from_bytes(&hardware_address));
        }
    }
    Ok(holders)
}

/// Each socket is opened when the first address of its family needs it.
#[derive(Default)]
struct Sockets {
    arp: Option<Socket>,
    discovery: Option<Socket>,
}

fn send_to_neighbors(addresses: &[LinkAddress], purpose: Purpose) -> io::Result<Sockets> {
    let mut sockets = Sockets::default();
    for LinkAddress { address, interface } in addresses.iter().filter(|it| it.interface.has_neighbors()) {
        let result = match *address {
            IpAddr::V4(address) => send_arp(open_once(&mut sockets.arp, open_arp_socket)?, address, interface, purpose),
            IpAddr::V6(address) => {
                send_discovery(open_once(&mut sockets.discovery, open_discovery_socket)?, address, interface, purpose)
            }
        };
        // An interface without a link must not silence the others.
        if let Err(error) = result {
            tracing::debug!(%address, interface = interface.name, %error, "cannot send to the neighbors");
        }
    }
    Ok(sockets)
}

fn open_once(slot: &mut Option<Socket>, open: fn() -> io::Result<Socket>) -> io::Result<&Socket> {
    match slot {
        Some(socket) => Ok(socket),
        None => Ok(slot.insert(open()?)),
    }
}

fn open_arp_socket() -> io::Result<Socket> {
    Socket::new(Domain::PACKET, Type::DGRAM, Some(Protocol::from(i32::from(ETHERTYPE_ARP.to_be()))))
}

fn open_discovery_socket() -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
    socket.set_multicast_hops_v6(DISCOVERY_HOP_LIMIT)?;
    socket.set_multicast_loop_v6(false)?;
    Ok(socket)
}

fn send_arp(socket: &Socket, address: Ipv4Addr, interface: &Interface, purpose: Purpose) -> io::Result<()> {
    let destination = broadcast_destination(interface);
    match purpose {
        // Some routers learn only from a request, and others only from a reply.
        Purpose::Announcement => {
            socket.send_to(&arp_packet(libc::ARPOP_REQUEST, address, address, interface), &destination)?;
            socket.send_to(&arp_packet(libc::ARPOP_REPLY, address, address, interface), &destination)?;
        }
        // Without a sender, the question changes no cache.
        Purpose::Question => {
            socket
                .send_to(&arp_packet(libc::ARPOP_REQUEST, Ipv4Addr::UNSPECIFIED, address, interface), &destination)?;
        }
    }
    Ok(())
}

fn arp_packet(operation: u16, sender: Ipv4Addr, target: Ipv4Addr, interface: &Interface) -> Vec<u8> {
    let hardware_address = &interface.hardware_address;
    let mut packet = Vec::new();
    packet.extend(interface.hardware_type.to_be_bytes());
    packet.extend(ETHERTYPE_IPV4.to_be_bytes());
    packet.extend([hardware_address.len() as u8, 4]);
    packet.extend(operation.to_be_bytes());
    packet.extend(hardware_address);
    packet.extend(sender.octets());
    if operation == libc::ARPOP_REPLY {
        packet.extend(hardware_address);
    } else {
        packet.resize(packet.len() + hardware_address.len(), 0);
    }
    packet.extend(target.octets());
    packet
}

/// `struct sockaddr_ll`, with room for every kind of hardware address.
#[repr(C)]
struct PacketDestination {
    family: u16,
    protocol: u16,
    interface_index: u32,
    hardware_type: u16,
    packet_type: u8,
    address_length: u8,
    address: [u8; MAX_HARDWARE_ADDRESS_BYTES],
}

#[allow(unsafe_code, reason = "neither socket2 nor nix can make the address of a packet socket")]
fn broadcast_destination(interface: &Interface) -> SockAddr {
    let length = interface.hardware_broadcast.len().min(MAX_HARDWARE_ADDRESS_BYTES);
    let mut address = [0; MAX_HARDWARE_ADDRESS_BYTES];
    address[..length].copy_from_slice(&interface.hardware_broadcast[..length]);
    let destination = PacketDestination {
        family: libc::AF_PACKET as u16,
        protocol: ETHERTYPE_ARP.to_be(),
        interface_index: interface.index,
        hardware_type: 0,
        packet_type: 0,
        address_length: length as u8,
        address,
    };
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: the struct has the layout of `sockaddr_ll`, is smaller than the storage, and is valid when zeroed. The
    // family and the length describe it.
    unsafe {
        *storage.view_as::<PacketDestination>() = destination;
        SockAddr::new(storage, size_of::<PacketDestination>() as libc::socklen_t)
    }
}

fn send_discovery(socket: &Socket, address: Ipv6Addr, interface: &Interface, purpose: Purpose) -> io::Result<()> {
    let (kind, flags, option, group) = match purpose {
        Purpose::Announcement => {
            // Hosts drop a default router whose advertisement lacks the flag.
            let flags = if is_router(interface) { OVERRIDE_FLAG | ROUTER_FLAG } else { OVERRIDE_FLAG };
            (NEIGHBOR_ADVERTISEMENT, flags, TARGET_ADDRESS_OPTION, ALL_NODES)
        }
        Purpose::Question => {
            let group = Ipv6Addr::from_bits(SOLICITED_NODES.to_bits() | (address.to_bits() & 0xff_ffff));
            (NEIGHBOR_SOLICITATION, 0, SOURCE_ADDRESS_OPTION, group)
        }
    };
    // The kernel fills in the checksum.
    let mut message = vec![kind, 0, 0, 0, flags, 0, 0, 0];
    message.extend(address.octets());
    // InfiniBand has its padding in front (RFC 4391), and Ethernet needs none.
    let option_bytes = (2 + interface.hardware_address.len()).next_multiple_of(OPTION_UNIT_BYTES);
    message.extend([option, (option_bytes / OPTION_UNIT_BYTES) as u8]);
    message.resize(DISCOVERY_HEADER_BYTES + option_bytes - interface.hardware_address.len(), 0);
    message.extend(&interface.hardware_address);
    socket.send_to(&message, &SocketAddrV6::new(group, 0, 0, interface.index).into()).map(drop)
}

fn is_router(interface: &Interface) -> bool {
    let path = format!("/proc/sys/net/ipv6/conf/{}/forwarding", interface.name);
    std::fs::read_to_string(path).is_ok_and(|value| value.trim() != "0")
}

/// An IP address, and the hardware address of the machine that says that it has it.
type Answer = (IpAddr, Vec<u8>);

fn receive_answers(mut socket: &Socket, parse: fn(&[u8]) -> Option<Answer>) -> io::Result<Vec<Answer>> {
    let started_at = Instant::now();
    let mut answers = Vec::new();
    let mut buffer = [0; MAX_ANSWER_BYTES];
    while started_at.elapsed() < ANSWER_TIMEOUT {
        // A timeout of zero would be none.
        socket
            .set_read_timeout(Some(ANSWER_TIMEOUT.saturating_sub(started_at.elapsed()) + Duration::from_millis(1)))?;
        match socket.read(&mut buffer) {
            Ok(length) => answers.extend(parse(&buffer[..length])),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(answers)
}

fn parse_arp_reply(packet: &[u8]) -> Option<Answer> {
    let [hardware_length, 4] = bytes_at(packet, 4)? else { return None };
    if u16::from_be_bytes(bytes_at(packet, 6)?) != libc::ARPOP_REPLY {
        return None;
    }
    let (hardware_address, rest) = packet.get(8..)?.split_at_checked(hardware_length.into())?;
    Some((bytes_at::<4>(rest, 0)?.into(), hardware_address.to_vec()))
}

fn parse_advertisement(message: &[u8]) -> Option<Answer> {
    let ([NEIGHBOR_ADVERTISEMENT, ..], mut options) = message.split_at_checked(DISCOVERY_HEADER_BYTES)? else {
        return None;
    };
    while let [kind, units @ (1..), ..] = *options {
        let (option, rest) = options.split_at_checked(usize::from(units) * OPTION_UNIT_BYTES)?;
        if kind == TARGET_ADDRESS_OPTION {
            let padding = if units == 1 { 2 } else { 4 };
            return Some((bytes_at::<16>(message, 8)?.into(), option[padding..].to_vec()));
        }
        options = rest;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_reply_is_an_answer() {
        let hardware_address = [2, 0, 0, 0, 0, 9];
        let reply = [&[0, 1, 8, 0, 6, 4, 0, 2][..], &hardware_address, &[192, 0, 2, 80]].concat();
        assert_eq!(parse_arp_reply(&reply), Some(([192, 0, 2, 80].into(), hardware_address.to_vec())));
        let request = [&reply[..7], &[1], &reply[8..]].concat();
        assert_eq!(parse_arp_reply(&request), None);

        let address: Ipv6Addr = "2001:db8::80".parse().unwrap();
        let nonce_option = [14, 1, 1, 2, 3, 4, 5, 6];
        let header = [136, 0, 0, 0, 0x60, 0, 0, 0];
        let advertisement = [&header[..], &address.octets(), &nonce_option, &[2, 1], &hardware_address].concat();
        assert_eq!(parse_advertisement(&advertisement), Some((address.into(), hardware_address.to_vec())));

        assert!((0..reply.len()).all(|length| parse_arp_reply(&reply[..length]).is_none()));
        assert!((0..advertisement.len()).all(|length| parse_advertisement(&advertisement[..length]).is_none()));
    }
}
