//! Changes the lifetimes of this node's addresses over rtnetlink (`man 7 rtnetlink`).
//!
//! An address is sent back as the kernel has listed it, so it keeps its prefix, label and flags. No program is started,
//! because a lifetime counts from when the kernel gets it, and is set several times a second.

use crate::netlink::{NetlinkSocket, append_attribute, bytes_at, take_attribute};
use nix::libc;
use nix::sys::socket::SockProtocol;
use std::io;
use std::net::IpAddr;

/// The lifetime of a permanent address.
pub(super) const FOREVER: u32 = u32::MAX;
/// The size of `struct ifaddrmsg`.
const ADDRESS_HEADER_BYTES: usize = 8;

/// An address of an interface, as the kernel describes it.
pub(super) struct KernelAddress {
    pub address: IpAddr,
    /// The remaining lifetime in seconds, rounded up.
    pub valid_seconds: u32,
    is_deprecated: bool,
    flags: u32,
    /// `struct ifaddrmsg` and the attributes that stay as they are.
    unchanged_bytes: Vec<u8>,
}

pub(super) struct AddressSocket(NetlinkSocket);

impl AddressSocket {
    pub fn open() -> io::Result<Self> {
        Ok(Self(NetlinkSocket::open(SockProtocol::NetlinkRoute)?))
    }

    pub fn list(&self) -> io::Result<Vec<KernelAddress>> {
        let replies = self.0.request(libc::RTM_GETADDR, libc::NLM_F_DUMP, &[0; ADDRESS_HEADER_BYTES])?;
        Ok(replies.iter().filter_map(|reply| parse_address(reply)).collect())
    }

    /// The kernel adds an address that is missing, so the caller must know that it is still there.
    pub fn set_lifetime(&self, address: &KernelAddress, seconds: u32) -> io::Result<()> {
        let mut flags = address.flags & !libc::IFA_F_PERMANENT;
        if super::must_leave_prefix_route_alone(address.address) {
            flags |= libc::IFA_F_NOPREFIXROUTE;
        }
        let preferred_seconds = if address.is_deprecated { 0 } else { seconds };
        let cache_info = [preferred_seconds, seconds, 0, 0].map(u32::to_ne_bytes).concat();
        let mut payload = address.unchanged_bytes.clone();
        append_attribute(&mut payload, libc::IFA_FLAGS, &flags.to_ne_bytes());
        append_attribute(&mut payload, libc::IFA_CACHEINFO, &cache_info);
        self.0.request(libc::RTM_NEWADDR, libc::NLM_F_REPLACE | libc::NLM_F_ACK, &payload).map(drop)
    }
}

fn parse_address(payload: &[u8]) -> Option<KernelAddress> {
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
    Some(KernelAddress {
        address: address?,
        is_deprecated: u32::from_ne_bytes(bytes_at(cache_info?, 0)?) == 0 && flags? & libc::IFA_F_DEPRECATED != 0,
        valid_seconds: u32::from_ne_bytes(bytes_at(cache_info?, 4)?),
        flags: flags?,
        unchanged_bytes,
    })
}

fn parse_ip(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
