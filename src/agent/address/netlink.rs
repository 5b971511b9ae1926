//! Changes the lifetimes of this node's addresses over rtnetlink (`man 7 rtnetlink`).
//!
//! An address is sent back as the kernel has listed it, so it keeps its prefix, label and flags. No program is started,
//! because a lifetime counts from when the kernel gets it, and is set several times a second.

use nix::libc;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd as _, OwnedFd};

/// The lifetime of a permanent address.
pub(super) const FOREVER: u32 = u32::MAX;
/// The sizes of `struct nlmsghdr`, `struct ifaddrmsg` and `struct rtattr`.
const MESSAGE_HEADER_BYTES: usize = 16;
const ADDRESS_HEADER_BYTES: usize = 8;
const ATTRIBUTE_HEADER_BYTES: usize = 4;
const ALIGNMENT: usize = 4;
/// The kernel sends no larger part of a list.
const RECEIVE_BUFFER_BYTES: usize = 32 * 1024;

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

pub(super) struct AddressSocket(OwnedFd);

impl AddressSocket {
    pub fn open() -> io::Result<Self> {
        Ok(Self(socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkRoute)?))
    }

    pub fn list(&self) -> io::Result<Vec<KernelAddress>> {
        let replies = self.request(libc::RTM_GETADDR, libc::NLM_F_DUMP, &[0; ADDRESS_HEADER_BYTES])?;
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
        self.request(libc::RTM_NEWADDR, libc::NLM_F_REPLACE | libc::NLM_F_ACK, &payload).map(drop)
    }

    /// Returns the payloads of the replies.
    fn request(&self, kind: u16, flags: i32, payload: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let mut message = Vec::new();
        message.extend(((MESSAGE_HEADER_BYTES + payload.len()) as u32).to_ne_bytes());
        message.extend(kind.to_ne_bytes());
        message.extend(((libc::NLM_F_REQUEST | flags) as u16).to_ne_bytes());
        message.resize(MESSAGE_HEADER_BYTES, 0);
        message.extend(payload);
        send(self.0.as_raw_fd(), &message, MsgFlags::empty())?;

        let mut replies = Vec::new();
        let mut buffer = vec![0; RECEIVE_BUFFER_BYTES];
        loop {
            // The kernel queues each part before it returns from the previous call, so there is nothing to wait for.
            let received_count = recv(self.0.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT)?;
            let mut rest = &buffer[..received_count];
            while let Some((kind, payload)) = take_message(&mut rest) {
                if kind != libc::NLMSG_DONE && kind != libc::NLMSG_ERROR {
                    replies.push(payload.to_vec());
                    continue;
                }
                return match bytes_at(payload, 0).map(i32::from_ne_bytes) {
                    Some(code @ ..0) => Err(io::Error::from_raw_os_error(-code)),
                    Some(_) | None => Ok(replies),
                };
            }
        }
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

fn take_message<'a>(bytes: &mut &'a [u8]) -> Option<(i32, &'a [u8])> {
    let length = u32::from_ne_bytes(bytes_at(bytes, 0)?) as usize;
    let kind = u16::from_ne_bytes(bytes_at(bytes, 4)?);
    Some((kind.into(), take_payload(bytes, MESSAGE_HEADER_BYTES, length)?))
}

fn take_attribute<'a>(bytes: &mut &'a [u8]) -> Option<(u16, &'a [u8])> {
    let length = u16::from_ne_bytes(bytes_at(bytes, 0)?);
    let kind = u16::from_ne_bytes(bytes_at(bytes, 2)?);
    Some((kind, take_payload(bytes, ATTRIBUTE_HEADER_BYTES, length.into())?))
}

/// `length` includes the header, but not the padding.
fn take_payload<'a>(bytes: &mut &'a [u8], header_length: usize, length: usize) -> Option<&'a [u8]> {
    let payload = bytes.get(header_length..length)?;
    *bytes = bytes.get(length.next_multiple_of(ALIGNMENT)..).unwrap_or_default();
    Some(payload)
}

fn append_attribute(message: &mut Vec<u8>, kind: u16, value: &[u8]) {
    message.extend(((ATTRIBUTE_HEADER_BYTES + value.len()) as u16).to_ne_bytes());
    message.extend(kind.to_ne_bytes());
    message.extend(value);
    message.resize(message.len().next_multiple_of(ALIGNMENT), 0);
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}
