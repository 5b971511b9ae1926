//! A relay in a node's cable that delays every frame. Many kernels do not have netem, and two raw sockets do the same.
//!
//! The relay removes the node's port `Xe0` from the bridge. A new pair of interfaces connects the two: `Xd0` in the
//! bridge, and `Xx0` at the relay. The relay carries frames between `Xe0` and `Xx0`. Each frame has its own delay, so
//! frames can overtake each other. The relay ends when its handle is dropped or when the node loses its power. The next
//! boot of the node is then connected directly.

#![allow(unsafe_code, reason = "packet sockets have no safe interface")]

use std::collections::BinaryHeap;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use nix::libc;

use super::switch::enter;

/// The most frames that wait in the relay. More are lost, as in the buffers of a real network.
const MAX_QUEUED_FRAMES: usize = 4096;
/// The largest frame: 64 KiB, because virtual interfaces leave the splitting of packets to the next device, and the
/// header that describes how to split.
const MAX_FRAME_BYTES: usize = 70 * 1024;
/// The longest sleep of the relay, and so the time within which it notices that it must end.
const MAX_SLEEP: Duration = Duration::from_millis(20);

/// A running relay.
pub struct Relay {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    netns: String,
    node: String,
    link: usize,
}

/// A waiting frame: the time when it must be sent, its number, the end to send it to, and its bytes. The order makes
/// the heap return the earliest frame first.
type Frame = (std::cmp::Reverse<(Instant, u64)>, usize, Vec<u8>);

impl Relay {
    /// Puts a relay into a cable. In both directions, frames are delayed by `delay` plus up to `jitter`. `None` if this
    /// is not possible.
    pub(super) fn start(netns: &str, node: &str, link: usize, delay: Duration, jitter: Duration) -> Option<Relay> {
        let setup = format!(
            "link add {node}d{link} type veth peer name {node}x{link}\nlink set {node}x{link} up promisc on\n\
             link set {node}e{link} nomaster\nlink set {node}e{link} promisc on\nlink set {node}d{link} master br{link} up\n"
        );
        let stop = Arc::new(AtomicBool::new(false));
        let mut relay = Relay { stop: Arc::clone(&stop), thread: None, netns: netns.into(), node: node.into(), link };
        if !relay.ip(&setup) {
            return None;
        }
        let path = PathBuf::from("/run/netns").join(netns);
        let ports = [format!("{node}e{link}"), format!("{node}x{link}")];
        relay.thread = Some(thread::spawn(move || {
            enter(&path);
            if let [Some(node), Some(bridge)] = ports.map(|port| open_raw_socket(&port)) {
                forward_frames(&stop, &[node, bridge], delay, jitter);
            }
        }));
        Some(relay)
    }

    /// Runs a batch of `ip` commands. Returns false if one fails: the node may just have lost its ports.
    fn ip(&self, batch: &str) -> bool {
        let command = Command::new("ip")
            .args(["-n", &self.netns, "-force", "-batch", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let Ok(mut child) = command else { return false };
        let was_written =
            child.stdin.take().is_some_and(|mut stdin| std::io::Write::write_all(&mut stdin, batch.as_bytes()).is_ok());
        child.wait().is_ok_and(|status| status.success()) && was_written
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
        let node = &self.node;
        let link = self.link;
        self.ip(&format!(
            "link del {node}d{link}\nlink set {node}e{link} promisc off\nlink set {node}e{link} master br{link}\n"
        ));
    }
}

/// Opens a raw socket on one interface. Its frames include the header that says what is left to the hardware, such as
/// splitting and checksums.
fn open_raw_socket(port: &str) -> Option<OwnedFd> {
    let index = nix::net::if_::if_nametoindex(port).ok()?;
    let all_protocols = (libc::ETH_P_ALL as u16).to_be();
    // SAFETY: a plain system call; the result is checked before it becomes a descriptor.
    let raw_fd = unsafe { libc::socket(libc::AF_PACKET, libc::SOCK_RAW | libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC, 0) };
    if raw_fd < 0 {
        return None;
    }
    // SAFETY: the descriptor was just opened, and nothing else owns it.
    let socket = unsafe { OwnedFd::from_raw_fd(raw_fd) };
    let enabled: libc::c_int = 1;
    for option in [libc::PACKET_VNET_HDR, libc::PACKET_IGNORE_OUTGOING] {
        // SAFETY: the value and its length belong together.
        let setsockopt_result = unsafe {
            libc::setsockopt(
                raw_fd,
                libc::SOL_PACKET,
                option,
                (&raw const enabled).cast(),
                size_of::<libc::c_int>() as u32,
            )
        };
        if setsockopt_result != 0 {
            return None;
        }
    }
    // SAFETY: all zeroes is a valid address of this kind.
    let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    address.sll_family = libc::AF_PACKET as u16;
    address.sll_protocol = all_protocols;
    address.sll_ifindex = i32::try_from(index).ok()?;
    // SAFETY: the address and its length belong together.
    let bind_result = unsafe { libc::bind(raw_fd, (&raw const address).cast(), size_of::<libc::sockaddr_ll>() as u32) };
    (bind_result == 0).then_some(socket)
}

fn forward_frames(stop: &AtomicBool, ends: &[OwnedFd; 2], delay: Duration, jitter: Duration) {
    let mut queued_frames: BinaryHeap<Frame> = BinaryHeap::new();
    let mut buffer = vec![0u8; MAX_FRAME_BYTES];
    let mut frame_count = 0u64;
    while !stop.load(Ordering::SeqCst) {
        let now = Instant::now();
        while queued_frames.peek().is_some_and(|(std::cmp::Reverse((due, _)), ..)| *due <= now) {
            if let Some((_, to, bytes)) = queued_frames.pop() {
                // SAFETY: pointer and length are those of one vector. A frame that cannot be sent is lost, as on any cable.
                unsafe { libc::send(ends[to].as_raw_fd(), bytes.as_ptr().cast(), bytes.len(), 0) };
            }
        }
        let time_until_due = queued_frames
            .peek()
            .map_or(MAX_SLEEP, |(std::cmp::Reverse((due, _)), ..)| due.saturating_duration_since(now));
        let millis = i32::try_from(time_until_due.min(MAX_SLEEP).as_millis()).unwrap_or(1).max(1);
        let mut poll_fds =
            [0, 1].map(|end: usize| libc::pollfd { fd: ends[end].as_raw_fd(), events: libc::POLLIN, revents: 0 });
        // SAFETY: pointer and length are those of one array.
        unsafe { libc::poll(poll_fds.as_mut_ptr(), 2, millis) };
        for (from, end) in ends.iter().enumerate() {
            loop {
                // SAFETY: pointer and length are those of one vector.
                let recv_result = unsafe { libc::recv(end.as_raw_fd(), buffer.as_mut_ptr().cast(), buffer.len(), 0) };
                let Ok(length) = usize::try_from(recv_result) else { break };
                frame_count += 1;
                if queued_frames.len() < MAX_QUEUED_FRAMES {
                    // The multiplication with an odd constant spreads the delays evenly. Better random numbers are not
                    // needed.
                    let jitter_1024ths = (frame_count.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 54) as u32;
                    let due = Instant::now() + delay + jitter * jitter_1024ths / 1024;
                    queued_frames.push((std::cmp::Reverse((due, frame_count)), 1 - from, buffer[..length].to_vec()));
                }
            }
        }
    }
}
