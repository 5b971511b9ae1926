//! ICMP echo requests, with which a node finds out whether it still reaches a router. This needs a raw socket,
//! and so the capability `CAP_NET_RAW`.

use socket2::{Domain, Protocol, Socket, Type};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read as _};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// A network may lose a packet, so several requests are sent. Together they take less than the default `suspectAfter`.
const REQUEST_COUNT: u32 = 3;
const REPLY_TIMEOUT: Duration = Duration::from_millis(300);
const ECHO_REQUEST_V4: u8 = 8;
const ECHO_REPLY_V4: u8 = 0;
const ECHO_REQUEST_V6: u8 = 128;
const ECHO_REPLY_V6: u8 = 129;
/// The type, the code and the checksum of an ICMP message. A reply repeats everything after them.
const ICMP_HEADER_BYTES: usize = 4;

/// Whether any of these addresses answers.
pub async fn reaches_any(addresses: Vec<IpAddr>) -> bool {
    let mut pings = start_pings(&addresses);
    while let Some(result) = pings.join_next().await {
        if matches!(result, Ok(Some(_))) {
            return true;
        }
    }
    false
}

/// Those of these addresses that do not answer.
pub async fn silent_addresses(addresses: Vec<IpAddr>) -> BTreeSet<IpAddr> {
    let answers = start_pings(&addresses).join_all().await;
    addresses.into_iter().filter(|address| !answers.contains(&Some(*address))).collect()
}

/// Asks all addresses at the same time. Each task returns its address if that has answered.
fn start_pings(addresses: &[IpAddr]) -> JoinSet<Option<IpAddr>> {
    let mut pings = JoinSet::new();
    for &address in addresses {
        pings.spawn_blocking(move || {
            ping(address).inspect_err(|error| tracing::debug!(%address, %error, "ping failed")).ok()?;
            Some(address)
        });
    }
    pings
}

fn ping(address: IpAddr) -> io::Result<()> {
    let (domain, protocol) =
        if address.is_ipv4() { (Domain::IPV4, Protocol::ICMPV4) } else { (Domain::IPV6, Protocol::ICMPV6) };
    let mut socket = Socket::new(domain, Type::RAW, Some(protocol))?;
    socket.connect(&SocketAddr::new(address, 0).into())?;
    socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
    // A raw socket also receives the replies to other programs, so the request needs a body that only it has.
    let request = echo_request(address, &crate::clock::time_since_boot().as_nanos().to_le_bytes());
    let mut packet = [0; 128];
    for _ in 0..REQUEST_COUNT {
        socket.send(&request)?;
        let sent_at = Instant::now();
        while sent_at.elapsed() < REPLY_TIMEOUT {
            match socket.read(&mut packet) {
                Ok(length) if is_reply(address, &request, &packet[..length]) => return Ok(()),
                Ok(_) => {}
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Err(ErrorKind::TimedOut.into())
}

fn echo_request(address: IpAddr, body: &[u8; 16]) -> Vec<u8> {
    let kind = if address.is_ipv4() { ECHO_REQUEST_V4 } else { ECHO_REQUEST_V6 };
    let mut request = [&[kind, 0, 0, 0], body.as_slice()].concat();
    // For IPv6, the kernel replaces this checksum.
    let checksum = internet_checksum(&request);
    request[2..ICMP_HEADER_BYTES].copy_from_slice(&checksum.to_be_bytes());
    request
}

/// Whether a packet answers this request. With IPv4 the packet begins with an IP header, so it is read from its end.
fn is_reply(address: IpAddr, request: &[u8], packet: &[u8]) -> bool {
    let Some(start) = packet.len().checked_sub(request.len()) else { return false };
    let kind = if address.is_ipv4() { ECHO_REPLY_V4 } else { ECHO_REPLY_V6 };
    packet[start] == kind && packet.ends_with(&request[ICMP_HEADER_BYTES..])
}

/// The checksum of RFC 1071, for an even number of bytes.
fn internet_checksum(bytes: &[u8]) -> u16 {
    let mut sum: u16 = 0;
    let (words, _) = bytes.as_chunks();
    for word in words {
        let (wrapped_sum, has_carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum = wrapped_sum + u16::from(has_carry);
    }
    !sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_that_of_the_example_in_the_rfc() {
        assert_eq!(internet_checksum(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7]), !0xddf2);
    }

    #[test]
    fn only_the_reply_to_this_request_counts() {
        let address = IpAddr::from([192, 0, 2, 1]);
        let request = echo_request(address, &[7; 16]);
        let packet = |kind: u8, body: u8| [&[0x45; 20][..], &[kind, 0, 1, 2], &[body; 16]].concat();
        assert!(is_reply(address, &request, &packet(ECHO_REPLY_V4, 7)));
        assert!(!is_reply(address, &request, &packet(ECHO_REPLY_V4, 8)));
        assert!(!is_reply(address, &request, &packet(ECHO_REQUEST_V4, 7)), "an error message quotes the request");
        assert!(!is_reply(address, &request, &[]));
    }
}
