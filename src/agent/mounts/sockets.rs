//! Finds the Unix sockets that are bound to a file on a device (`man 7 sock_diag`). Such a socket keeps its file system
//! mounted, but `/proc/PID/fd` shows no path for it.

use crate::netlink::{NetlinkSocket, bytes_at, take_attribute};
use nix::libc;
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::SockProtocol;
use nix::sys::stat::makedev;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const ALL_STATES: u32 = u32::MAX;
const UDIAG_SHOW_VFS: u32 = 2;
const UNIX_DIAG_VFS: u16 = 1;
/// The size of `struct unix_diag_msg`.
const REPLY_HEADER_BYTES: usize = 16;
/// The kernel's own encoding of a device number, which differs from that of `stat`.
const MINOR_BITS: u32 = 20;

/// What the links in `/proc/PID/fd` read for those sockets, in the network namespaces of all processes.
pub(super) fn socket_links_on(device_number: u64) -> BTreeSet<PathBuf> {
    let mut seen_namespaces = BTreeSet::new();
    let mut links = BTreeSet::new();
    for process_dir in super::process_dirs() {
        let namespace = process_dir.join("ns/net");
        if !fs::read_link(&namespace).is_ok_and(|id| seen_namespaces.insert(id)) {
            continue;
        }
        for reply in list_sockets_in(&namespace).unwrap_or_default() {
            if let Some((inode, number)) = parse_bound_socket(&reply)
                && number == device_number
            {
                links.insert(format!("socket:[{inode}]").into());
            }
        }
    }
    links
}

fn list_sockets_in(namespace: &Path) -> io::Result<Vec<Vec<u8>>> {
    let mut request = vec![libc::AF_UNIX as u8, 0, 0, 0];
    request.extend([ALL_STATES, 0, UDIAG_SHOW_VFS, 0, 0].map(u32::to_ne_bytes).concat());
    let namespace = File::open(namespace)?;
    // The thread ends in that namespace, so it must be a new one.
    let thread = std::thread::Builder::new().spawn(move || {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        NetlinkSocket::open(SockProtocol::NetlinkSockDiag)?.request(SOCK_DIAG_BY_FAMILY, libc::NLM_F_DUMP, &request)
    });
    thread?.join().unwrap_or(Ok(Vec::new()))
}

/// The inode of the socket, and the device of its file.
fn parse_bound_socket(reply: &[u8]) -> Option<(u32, u64)> {
    let (header, mut attributes) = reply.split_at_checked(REPLY_HEADER_BYTES)?;
    while let Some((kind, value)) = take_attribute(&mut attributes) {
        if kind == UNIX_DIAG_VFS {
            let device = u64::from(u32::from_ne_bytes(bytes_at(value, 4)?));
            let number = makedev(device >> MINOR_BITS, device & ((1 << MINOR_BITS) - 1));
            return Some((u32::from_ne_bytes(bytes_at(header, 4)?), number));
        }
    }
    None
}
