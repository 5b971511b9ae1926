//! The thread that sends and receives heartbeats.
//!
//! The thread needs this node's addresses, the peers' addresses and the cluster's key. It provides
//! [`HeartbeatContacts`], which say when each peer's last heartbeat arrived, and it notifies watchers when the contacts
//! change.
//!
//! There is one UDP socket per link, with the same port number as the HTTPS listener. Address `i` of this node talks to
//! address `i` of the peers. Heartbeats are UDP datagrams with an HMAC, because TLS would cost more CPU time than
//! everything else in the daemon. They have their own thread, so neither an fsync nor a busy executor delays them.
//!
//! The thread wakes up at least once per interval, reads all datagrams that have arrived, publishes the updated
//! contacts, and sends its own heartbeat. It does not wake up for each datagram, which would be expensive. Arrival
//! times are exact anyway, because they are the kernel's timestamps.
//!
//! [`crate::contacts`] records which node was heard when, and [`crate::datagram`] defines the wire format.

use super::contacts::{HeartbeatContacts, HeartbeatTable, LeaseGrants, LeaseSnapshot, LocalLogProgress};
use super::datagram::{HeartbeatCodec, MAX_DATAGRAM_BYTES};
use super::{NetError, NodeIdentity, PeerAddr, SendDeadline, clock};
use hafen_model::{Incarnation, LogIndex, NodeId};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt};
use nix::sys::time::{TimeSpec, TimeValLike};
use nix::time::{ClockId, clock_gettime};
use socket2::{Domain, Protocol, Socket, Type};
use std::collections::BTreeMap;
use std::io::IoSliceMut;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::watch;

/// How many datagrams are read from one socket in a row. The socket's buffer holds fewer, so normally everything that
/// has arrived is read. The limit ends the reading after about 20 ms, so that a flood of datagrams cannot keep this
/// node from sending its own heartbeats.
const MAX_DATAGRAMS_PER_READ: usize = 4096;
/// The size of each socket's receive buffer. It holds several seconds of heartbeats from 64 nodes, in case this thread
/// is suspended. The kernel may grant less.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;
/// The minimum time between two heartbeats. A shorter one would only add load; the `Fast` profile uses 50 ms.
const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(10);
/// The longest time that the heartbeat thread sleeps, even if the heartbeat interval is longer. A peer's first
/// heartbeat is then noticed quickly.
const MAX_HEARTBEAT_THREAD_SLEEP: Duration = Duration::from_millis(100);
/// The same while a peer is late. A takeover after a power cut waits for these readings.
const SLEEP_WHILE_PEER_IS_LATE: Duration = Duration::from_millis(10);
/// The maximum number of network links of a node. A link's number is sent in one byte, and no cluster needs more
/// networks than this.
const MAX_LINKS: usize = 8;
/// A larger change of the wall clock between two readings makes the kernel's timestamps useless.
const MAX_CLOCK_STEP_MS: u64 = 20;

/// The settings of the heartbeat thread.
pub struct HeartbeatConfig {
    pub incarnation: Incarnation,
    /// This node's addresses, link 0 first. If the machine does not have one of them yet, no heartbeats use that link
    /// until the address is configured.
    pub links: Vec<IpAddr>,
    pub port: u16,
    pub interval: Duration,
    /// If the heartbeat thread does not run for this long, it counts as stalled, and measures the silence of all peers
    /// from zero again. This must not exceed the time after which a node becomes suspect.
    pub thread_stall_threshold: Duration,
    /// The nodes to exchange heartbeats with: all nodes if this node is a voter, otherwise only the voters.
    pub peers: BTreeMap<NodeId, PeerAddr>,
    /// No heartbeat is sent after this.
    pub send_deadline: SendDeadline,
}

/// A handle to the running heartbeat thread. Dropping the handle ends the thread.
pub struct HeartbeatService {
    shared: Arc<HeartbeatThreadShared>,
    changes: watch::Receiver<u64>,
    contact_update_times: watch::Receiver<Duration>,
    thread: Option<JoinHandle<()>>,
}

/// The data that the heartbeat thread shares with its [`HeartbeatService`].
struct HeartbeatThreadShared {
    should_stop: AtomicBool,
    state: Mutex<HeartbeatState>,
}

struct HeartbeatState {
    table: HeartbeatTable,
    codec: HeartbeatCodec,
    peers: BTreeMap<NodeId, PeerAddr>,
    /// Each address of the peers, with the number of its link. They are in an `Arc`, so that the thread can send to
    /// them without holding the lock.
    destinations: Arc<[(usize, SocketAddr)]>,
    /// This node's addresses, link 0 first.
    links: Vec<SocketAddr>,
    /// The sockets of newly added links, which the thread has yet to take over.
    new_sockets: Option<Vec<UdpSocket>>,
}

impl HeartbeatService {
    /// Opens the sockets and starts the thread.
    pub fn start(identity: &NodeIdentity, config: HeartbeatConfig) -> Result<Self, NetError> {
        let HeartbeatConfig { incarnation, links, port, interval, thread_stall_threshold, peers, send_deadline } =
            config;
        let links = socket_addresses(&links, port);
        let sockets = links.iter().map(|address| bind_socket(*address)).collect::<Result<Vec<_>, _>>()?;
        let interval = interval.max(MIN_HEARTBEAT_INTERVAL);
        let now = clock::time_since_boot();
        let table = HeartbeatTable::new(identity.node.clone(), incarnation, interval, thread_stall_threshold, now);
        let codec = identity.heartbeat_codec();
        let state = Mutex::new(HeartbeatState {
            table,
            codec,
            peers: BTreeMap::new(),
            destinations: Arc::default(),
            links,
            new_sockets: None,
        });
        let shared = Arc::new(HeartbeatThreadShared { should_stop: AtomicBool::new(false), state });
        shared.set_peers(peers);
        let (change_sender, changes) = watch::channel(0);
        let (contact_update_time_sender, contact_update_times) = watch::channel(now);
        let worker = HeartbeatWorker {
            sockets,
            send_deadline,
            shared: shared.clone(),
            changes: change_sender,
            contact_update_times: contact_update_time_sender,
            boot_time_ms: boot_time_ms(),
        };
        let thread = std::thread::Builder::new().name("heartbeat".into()).spawn(move || worker.run());
        Ok(Self { shared, changes, contact_update_times, thread: Some(thread.map_err(NetError::Thread)?) })
    }

    /// A snapshot of when each peer was last heard. [`HeartbeatContacts::as_of`] is the time of the snapshot.
    pub fn contacts(&self) -> HeartbeatContacts {
        self.shared.lock().table.contacts().clone()
    }

    /// A receiver that is notified when a peer's boot is heard for the first time, when a link goes up or down, when
    /// a peer becomes late, and after the heartbeat thread has stalled. Use a timer to wait for a longer silence.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.clone()
    }

    /// A receiver that gets the time of each update of the heartbeat contacts ([`HeartbeatContacts::as_of`]), at least
    /// once per heartbeat interval. Use it to watch how long a peer stays silent.
    pub fn contact_update_times(&self) -> watch::Receiver<Duration> {
        self.contact_update_times.clone()
    }

    /// The sequence number of this node's next heartbeat, for [`HeartbeatContacts::has_echoed`]. If a peer later
    /// reports that it has received that heartbeat, the peer was alive after this call.
    pub fn nonce(&self) -> u64 {
        self.shared.lock().table.contacts().last_sent_seq + 1
    }

    /// Sets the heartbeats that this node acknowledges in all its further heartbeats. `acks` has the daemon run and the
    /// sequence number for each node. Only the leader calls this.
    pub fn acknowledge(&self, acks: BTreeMap<NodeId, (Incarnation, u64)>) {
        self.shared.lock().table.acknowledge(acks);
    }

    /// See [`HeartbeatTable::set_grants`].
    pub fn set_grants(&self, grants: LeaseGrants) {
        self.shared.lock().table.set_grants(grants);
    }

    pub fn lease_snapshot(&self) -> LeaseSnapshot {
        self.shared.lock().table.lease_snapshot()
    }

    /// See [`HeartbeatTable::applied_indexes`].
    pub fn applied_indexes(&self) -> BTreeMap<NodeId, LogIndex> {
        self.shared.lock().table.applied_indexes()
    }

    /// Replaces the nodes with which this node exchanges heartbeats, from the next heartbeat on.
    pub fn set_peers(&self, peers: BTreeMap<NodeId, PeerAddr>) {
        self.shared.set_peers(peers);
    }

    /// Signs and verifies heartbeats with the keys of this identity from now on.
    pub fn set_keys(&self, identity: &NodeIdentity) {
        self.shared.lock().codec = identity.heartbeat_codec();
    }

    /// Changes this node's own addresses, from the next heartbeat on.
    pub fn set_links(&self, links: &[IpAddr], port: u16) -> Result<(), NetError> {
        let links = socket_addresses(links, port);
        let peers = {
            let mut state = self.shared.lock();
            // An address cannot be bound twice, so the thread keeps the sockets of addresses that stay.
            let added_sockets =
                links.iter().filter(|address| !state.links.contains(address)).map(|address| bind_socket(*address));
            let added_sockets = added_sockets.collect::<Result<Vec<_>, _>>()?;
            state.new_sockets.get_or_insert_default().extend(added_sockets);
            state.links = links;
            state.peers.clone()
        };
        self.shared.set_peers(peers);
        Ok(())
    }

    /// Sets the progress in the Raft log that this node reports in its heartbeats. None leaves it out, for clusters in
    /// which some member is too old to parse it.
    pub fn set_log_progress(&self, log_progress: Option<LocalLogProgress>) {
        self.shared.lock().table.set_log_progress(log_progress);
    }

    /// Changes the heartbeat interval and [`HeartbeatConfig::thread_stall_threshold`].
    pub fn set_timing(&self, interval: Duration, thread_stall_threshold: Duration) {
        self.shared.lock().table.set_timing(interval.max(MIN_HEARTBEAT_INTERVAL), thread_stall_threshold);
    }
}

impl Drop for HeartbeatService {
    fn drop(&mut self) {
        self.shared.should_stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread ends when it next wakes up. If it panicked, the panic hook has reported that.
            let _join_result = thread.join();
        }
    }
}

impl HeartbeatThreadShared {
    fn set_peers(&self, mut peers: BTreeMap<NodeId, PeerAddr>) {
        let mut state = self.lock();
        let local_node = &state.table.contacts().local_node;
        peers.retain(|node, _| node != local_node);
        let link_counts =
            peers.iter().map(|(node, peer)| (node.clone(), peer.addresses.len().min(state.links.len()))).collect();
        state.table.set_peers(&link_counts, clock::time_since_boot());
        let mut destinations = Vec::new();
        for peer in peers.values() {
            for (link, address) in peer.link_addresses() {
                destinations.push((link, SocketAddr::new(address, peer.port)));
            }
        }
        state.destinations = destinations.into();
        state.peers = peers;
    }

    /// Locks the shared state; hold the lock only briefly. A poisoned lock is ignored, because no call leaves the
    /// heartbeat table half changed.
    fn lock(&self) -> MutexGuard<'_, HeartbeatState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct HeartbeatWorker {
    sockets: Vec<UdpSocket>,
    send_deadline: SendDeadline,
    shared: Arc<HeartbeatThreadShared>,
    /// Publishes [`HeartbeatTable::change_count`].
    changes: watch::Sender<u64>,
    contact_update_times: watch::Sender<Duration>,
    /// The [`boot_time_ms`] when the last reading of the sockets began.
    boot_time_ms: u64,
}

impl HeartbeatWorker {
    fn run(mut self) {
        let mut next_send_time = clock::time_since_boot();
        let mut was_any_peer_late = false;
        // One byte longer than a valid datagram, so that a longer one is detected instead of cut to a valid length.
        let mut buffer = [0; MAX_DATAGRAM_BYTES + 1];
        let mut control_buffer = nix::cmsg_space!(TimeSpec);
        while !self.shared.should_stop.load(Ordering::Relaxed) {
            self.adopt_new_link_sockets();
            let (interval, change_count) = self.receive_pending_heartbeats(&mut buffer, &mut control_buffer);
            let now = clock::time_since_boot();
            // The interval may just have become shorter.
            next_send_time = next_send_time.min(now + interval);
            if now >= next_send_time {
                if self.send_deadline.has_passed() {
                    // The lease of a restarted daemon waits for its first heartbeat.
                    next_send_time = now + MIN_HEARTBEAT_INTERVAL;
                } else {
                    self.send();
                    next_send_time = (next_send_time + interval).max(now);
                }
            }
            let is_any_peer_late = self.shared.lock().table.contacts().is_any_peer_late();
            if change_count != *self.changes.borrow() || (is_any_peer_late && !was_any_peer_late) {
                self.changes.send_replace(change_count);
            }
            was_any_peer_late = is_any_peer_late;
            let max_sleep = if is_any_peer_late { SLEEP_WHILE_PEER_IS_LATE } else { MAX_HEARTBEAT_THREAD_SLEEP };
            std::thread::sleep(next_send_time.saturating_sub(clock::time_since_boot()).min(interval).min(max_sleep));
        }
    }

    /// Switches to the sockets for the addresses that [`HeartbeatService::set_links`] has set.
    fn adopt_new_link_sockets(&mut self) {
        let (links, new_sockets) = {
            let mut state = self.shared.lock();
            let Some(new_sockets) = state.new_sockets.take() else { return };
            (state.links.clone(), new_sockets)
        };
        let mut available_sockets: Vec<UdpSocket> =
            std::mem::take(&mut self.sockets).into_iter().chain(new_sockets).collect();
        for link in links {
            let index =
                available_sockets.iter().position(|socket| socket.local_addr().is_ok_and(|address| address == link));
            self.sockets.extend(index.map(|index| available_sockets.swap_remove(index)));
        }
    }

    /// Processes all datagrams that have arrived, then publishes the time at which the heartbeat contacts were updated.
    /// Returns the heartbeat interval and the change count of the table.
    fn receive_pending_heartbeats(&mut self, buffer: &mut [u8], control_buffer: &mut [u8]) -> (Duration, u64) {
        let previous_boot_time_ms = std::mem::replace(&mut self.boot_time_ms, boot_time_ms());
        let previous_read_time = {
            let mut state = self.shared.lock();
            state.table.begin_receive_batch(clock::time_since_boot());
            state.table.contacts().as_of
        };
        for socket in &self.sockets {
            for _ in 0..MAX_DATAGRAMS_PER_READ {
                // Stop at any error. An error other than "no data" is about a datagram that this socket sent earlier,
                // and does not affect the next read.
                let Ok((length, age)) = receive(socket, buffer, control_buffer) else { break };
                let mut state = self.shared.lock();
                let heartbeat = state.codec.decode(&buffer[..length]);
                // `age` comes from the wall clock, and is wrong if that clock was set meanwhile. A time that is too early
                // would let the leader end a lease too soon.
                let was_clock_set = boot_time_ms().abs_diff(previous_boot_time_ms) > MAX_CLOCK_STEP_MS;
                let now = clock::time_since_boot();
                let arrived_at = if was_clock_set { now } else { now.saturating_sub(age).max(previous_read_time) };
                if let Err(reason) = heartbeat.and_then(|heartbeat| state.table.accept(&heartbeat, arrived_at)) {
                    state.table.count_refused_datagram(reason);
                }
            }
        }
        let mut state = self.shared.lock();
        let now = clock::time_since_boot();
        state.table.finish_receive_batch(now);
        self.contact_update_times.send_replace(now);
        (state.table.contacts().interval, state.table.change_count())
    }

    fn send(&self) {
        let (mut heartbeat, destinations) = {
            let mut state = self.shared.lock();
            (state.table.next_heartbeat(clock::time_since_boot(), clock::wall_ms()), state.destinations.clone())
        };
        let mut entries_written = 0;
        for (link, socket) in (0u8..).zip(&self.sockets) {
            heartbeat.link = link;
            let (datagram, count) = self.shared.lock().codec.encode(&heartbeat);
            entries_written = count;
            for (destination_link, address) in destinations.iter() {
                if *destination_link == usize::from(link) {
                    // Ignore send errors. The peer misses the heartbeat, and so detects the broken link by itself.
                    let _send_result = socket.send_to(&datagram, address);
                }
            }
        }
        self.shared.lock().table.advance_peer_list_rotation(entries_written);
    }
}

/// When this machine booted, by the wall clock. It changes only when that clock is set.
fn boot_time_ms() -> u64 {
    clock::wall_ms().wrapping_sub(clock::time_since_boot().as_millis() as u64)
}

fn socket_addresses(links: &[IpAddr], port: u16) -> Vec<SocketAddr> {
    links.iter().take(MAX_LINKS).map(|address| SocketAddr::new(*address, port)).collect()
}

/// Receives one datagram. Returns its length, and how long ago it arrived.
fn receive(socket: &UdpSocket, buffer: &mut [u8], control_buffer: &mut [u8]) -> nix::Result<(usize, Duration)> {
    let mut io_slices = [IoSliceMut::new(buffer)];
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut io_slices, Some(control_buffer), MsgFlags::MSG_DONTWAIT)?;
    let kernel_timestamp = message.cmsgs()?.find_map(|control_message| match control_message {
        ControlMessageOwned::ScmTimestampns(received_at) => Some(received_at),
        _ => None,
    });
    let age = match kernel_timestamp {
        Some(received_at) => {
            let age_ns = (clock_gettime(ClockId::CLOCK_REALTIME)? - received_at).num_nanoseconds();
            Duration::from_nanos(u64::try_from(age_ns).unwrap_or(0))
        }
        None => Duration::ZERO,
    };
    Ok((message.bytes, age))
}

fn bind_socket(address: SocketAddr) -> Result<UdpSocket, NetError> {
    open_socket(address).map_err(|source| NetError::Socket { address, source })
}

fn open_socket(address: SocketAddr) -> std::io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    // Do not set SO_REUSEADDR: a UDP socket can be bound again without it, and with it a second daemon could silently
    // take over the input. Set `freebind`, because the address may appear after the daemon has started, and may
    // disappear and return with its network.
    match address {
        SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
        SocketAddr::V6(_) => socket.set_freebind_v6(true)?,
    }
    socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    socket.set_nonblocking(true)?;
    setsockopt(&socket, sockopt::ReceiveTimestampns, &true)?;
    socket.bind(&address.into())?;
    Ok(UdpSocket::from(socket))
}
