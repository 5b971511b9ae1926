//! Requests to the kernel over netlink (`man 7 netlink`).

use nix::libc;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};

/// The sizes of `struct nlmsghdr` and `struct rtattr`.
const MESSAGE_HEADER_BYTES: usize = 16;
const ATTRIBUTE_HEADER_BYTES: usize = 4;
const ALIGNMENT: usize = 4;
/// The kernel sends no larger part of a list.
const RECEIVE_BUFFER_BYTES: usize = 32 * 1024;
/// A list takes a millisecond, so it rarely meets a change twice.
const MAX_DUMP_TRIES: usize = 10;

pub(crate) struct NetlinkSocket(OwnedFd);

impl NetlinkSocket {
    pub fn open(protocol: SockProtocol) -> io::Result<Self> {
        Ok(Self(socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?))
    }

    /// Returns the payloads of a whole list. A change between two of its parts could hide an entry, so it is read again.
    pub fn dump(&self, kind: u16, payload: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        for _ in 1..MAX_DUMP_TRIES {
            match self.request(kind, libc::NLM_F_DUMP, payload) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return result,
            }
        }
        self.request(kind, libc::NLM_F_DUMP, payload)
    }

    /// Returns the payloads of the replies.
    pub fn request(&self, kind: u16, flags: i32, payload: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let mut message = Vec::new();
        message.extend(((MESSAGE_HEADER_BYTES + payload.len()) as u32).to_ne_bytes());
        message.extend(kind.to_ne_bytes());
        message.extend(((libc::NLM_F_REQUEST | flags) as u16).to_ne_bytes());
        message.resize(MESSAGE_HEADER_BYTES, 0);
        message.extend(payload);
        send(self.0.as_raw_fd(), &message, MsgFlags::empty())?;

        let mut replies = Vec::new();
        let mut is_inconsistent = false;
        let mut buffer = vec![0; RECEIVE_BUFFER_BYTES];
        loop {
            // The kernel queues each part before it returns from the previous call, so there is nothing to wait for.
            let received_count = recv(self.0.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT)?;
            let mut rest = &buffer[..received_count];
            while let Some(Message { kind, flags, payload }) = take_message(&mut rest) {
                is_inconsistent |= flags & libc::NLM_F_DUMP_INTR != 0;
                if kind != libc::NLMSG_DONE && kind != libc::NLMSG_ERROR {
                    replies.push(payload.to_vec());
                    continue;
                }
                return match bytes_at(payload, 0).map(i32::from_ne_bytes) {
                    Some(code @ ..0) => Err(io::Error::from_raw_os_error(-code)),
                    Some(_) | None if is_inconsistent => Err(io::ErrorKind::Interrupted.into()),
                    Some(_) | None => Ok(replies),
                };
            }
        }
    }
}

struct Message<'a> {
    kind: i32,
    flags: i32,
    payload: &'a [u8],
}

fn take_message<'a>(bytes: &mut &'a [u8]) -> Option<Message<'a>> {
    let length = u32::from_ne_bytes(bytes_at(bytes, 0)?) as usize;
    let kind = u16::from_ne_bytes(bytes_at(bytes, 4)?).into();
    let flags = u16::from_ne_bytes(bytes_at(bytes, 6)?).into();
    Some(Message { kind, flags, payload: take_payload(bytes, MESSAGE_HEADER_BYTES, length)? })
}

/// The value of the first attribute of this kind.
pub(crate) fn find_attribute(mut attributes: &[u8], wanted_kind: u16) -> Option<&[u8]> {
    while let Some((kind, value)) = take_attribute(&mut attributes) {
        if kind == wanted_kind {
            return Some(value);
        }
    }
    None
}

pub(crate) fn take_attribute<'a>(bytes: &mut &'a [u8]) -> Option<(u16, &'a [u8])> {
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

pub(crate) fn append_attribute(message: &mut Vec<u8>, kind: u16, value: &[u8]) {
    message.extend(((ATTRIBUTE_HEADER_BYTES + value.len()) as u16).to_ne_bytes());
    message.extend(kind.to_ne_bytes());
    message.extend(value);
    message.resize(message.len().next_multiple_of(ALIGNMENT), 0);
}

pub(crate) fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}
