//! The thread that sends and receives heartbeats.
//!
//! Input → output: this node's addresses, the peers' addresses, the cluster's key → [`Contacts`] on demand, and a
//! signal when something changed.
//!
//! There is one UDP socket per link, with the same port number as the HTTPS listener; address `i` of this node talks to
//! address `i` of the peers. Ten heartbeats a second on each link over TLS would cost more processor time than
//! everything else in the daemon, so heartbeats are UDP datagrams with an HMAC. The heartbeats have their own thread,
//! so neither an fsync nor a busy executor delays them. The thread wakes up at least once per interval, reads
//! everything that has arrived, publishes a new `as_of`, and sends. The arrival time of a beat is the kernel's
//! timestamp, not the time of reading. So silence is measured exactly, although the thread does not wait for datagrams.
//! To wake up for every datagram would cost more than to read it. Deliberately absent: any decision
//! ([`crate::contacts`] keeps the table), and the format ([`crate::datagram`]).

use super::contacts::{Contacts, OwnPace, Table};
use super::datagram::{Beat, Codec, MAX_DATAGRAM};
use super::{Identity, NetError, PeerAddr, clock};
use hafen_model::{Incarnation, NodeId};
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

/// How many datagrams are read from one socket in a row. This is more than the buffer holds, so everything that has
/// arrived is read. Reading so many takes about 20 ms, so a flood of datagrams cannot stop this node from sending.
const MAX_READ_AT_ONCE: usize = 4096;
/// Holds what 64 nodes send in several seconds, in case this thread is suspended for so long. The kernel may grant
/// less.
const RECEIVE_BUFFER: usize = 4 << 20;
/// A shorter interval would only add load; the `Fast` profile uses 50 ms.
const SHORTEST_INTERVAL: Duration = Duration::from_millis(10);
/// Input is read at least this often, even if the interval is longer, so that a peer's first beat is noticed quickly.
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
/// The limit of links. The number of a link is sent in one byte, and no cluster needs more networks than this.
const MAX_LINKS: usize = 8;

/// The settings of the heartbeat thread.
pub struct HeartbeatConfig {
    pub incarnation: Incarnation,
    /// This node's addresses, link 0 first. An address that the machine does not have yet stays silent until it
    /// appears.
    pub links: Vec<IpAddr>,
    pub port: u16,
    pub interval: Duration,
    /// If the thread was not scheduled for this long, it counts all silences anew. At most the time after which a node
    /// is suspected.
    pub stall_after: Duration,
    /// The nodes to exchange heartbeats with: all nodes if this node is a voter, otherwise only the voters.
    pub peers: BTreeMap<NodeId, PeerAddr>,
}

/// The running heartbeat thread. It ends when this is dropped.
pub struct Heartbeats {
    shared: Arc<Shared>,
    changes: watch::Receiver<u64>,
    readings: watch::Receiver<Duration>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    stop: AtomicBool,
    state: Mutex<State>,
}

struct State {
    table: Table,
    /// An `Arc`, because the thread uses it while it sends without the lock.
    peers: Arc<BTreeMap<NodeId, PeerAddr>>,
    /// This node's addresses, link 0 first.
    links: Vec<SocketAddr>,
    /// The sockets of addresses that `links` has got since the thread last looked.
    fresh: Option<Vec<UdpSocket>>,
}

impl Heartbeats {
    /// Opens the sockets and starts the thread.
    pub fn start(identity: &Identity, config: HeartbeatConfig) -> Result<Self, NetError> {
        let HeartbeatConfig { incarnation, links, port, interval, stall_after, peers } = config;
        let links = sockets_of(&links, port);
        let sockets = links.iter().map(|address| open(*address)).collect::<Result<Vec<_>, _>>()?;
        let interval = interval.max(SHORTEST_INTERVAL);
        let now = clock::boot_time();
        let table = Table::new(identity.node.clone(), incarnation.clone(), interval, stall_after, now);
        let state = Mutex::new(State { table, peers: Arc::default(), links, fresh: None });
        let shared = Arc::new(Shared { stop: AtomicBool::new(false), state });
        shared.set_peers(peers);
        let (sender, changes) = watch::channel(0);
        let (reader, readings) = watch::channel(now);
        let worker = Worker {
            me: identity.node.clone(),
            incarnation,
            codec: Codec::new(&identity.cluster_id, &identity.heartbeat_key),
            sockets,
            shared: shared.clone(),
            changes: sender,
            readings: reader,
        };
        let thread = std::thread::Builder::new().name("heartbeat".into()).spawn(move || worker.run());
        Ok(Self { shared, changes, readings, thread: Some(thread.map_err(NetError::Thread)?) })
    }

    /// The current snapshot; its time is [`Contacts::as_of`].
    pub fn contacts(&self) -> Contacts {
        self.shared.lock().table.contacts().clone()
    }

    /// Changes its value when a boot is heard for the first time, when a link goes up or down, and after a stall. It
    /// does not change because a silence gets longer: to wait for a threshold, set a timer.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.clone()
    }

    /// Changes with every new [`Contacts::as_of`], at least once per interval. For callers that watch how long a
    /// silence lasts.
    pub fn readings(&self) -> watch::Receiver<Duration> {
        self.readings.clone()
    }

    /// Returns a number for [`Contacts::answered`]. Only a peer that is alive after this call can echo it.
    pub fn nonce(&self) -> u64 {
        self.shared.lock().table.contacts().sent + 1
    }

    /// Only on the leader: acknowledges these beats of these nodes, in every beat from the next one on.
    pub fn acknowledge(&self, acks: BTreeMap<NodeId, (Incarnation, u64)>) {
        self.shared.lock().table.acknowledge(acks);
    }

    /// Replaces the peers, from the next beat on.
    pub fn set_peers(&self, peers: BTreeMap<NodeId, PeerAddr>) {
        self.shared.set_peers(peers);
    }

    /// Changes this node's own addresses, from the next beat on.
    pub fn set_links(&self, links: &[IpAddr], port: u16) -> Result<(), NetError> {
        let links = sockets_of(links, port);
        let peers = {
            let mut state = self.shared.lock();
            // An address cannot be bound twice, so the thread keeps the sockets of addresses that stay.
            let added = links.iter().filter(|address| !state.links.contains(address)).map(|address| open(*address));
            let added = added.collect::<Result<Vec<_>, _>>()?;
            state.fresh.get_or_insert_default().extend(added);
            state.links = links;
            BTreeMap::clone(&state.peers)
        };
        self.shared.set_peers(peers);
        Ok(())
    }

    /// Sets the pace that this node reports to the others, from the next beat on. None: some member cannot read it yet.
    pub fn keep_pace(&self, pace: Option<OwnPace>) {
        self.shared.lock().table.keep_pace(pace);
    }

    /// Changes the interval and the length of a stall, from the next beat on.
    pub fn set_timing(&self, interval: Duration, stall_after: Duration) {
        self.shared.lock().table.set_timing(interval.max(SHORTEST_INTERVAL), stall_after);
    }
}

impl Drop for Heartbeats {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread ends at its next beat. If it panicked, the panic hook has reported that.
            let _ended = thread.join();
        }
    }
}

impl Shared {
    fn set_peers(&self, mut peers: BTreeMap<NodeId, PeerAddr>) {
        let mut state = self.lock();
        let me = &state.table.contacts().me;
        peers.retain(|node, _| node != me);
        let links =
            peers.iter().map(|(node, peer)| (node.clone(), peer.addresses.len().min(state.links.len()))).collect();
        state.table.set_peers(&links, clock::boot_time());
        state.peers = Arc::new(peers);
    }

    /// Locks the state, for microseconds only. No call leaves the table half changed, so ignore a poisoned lock.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Worker {
    me: NodeId,
    incarnation: Incarnation,
    codec: Codec,
    sockets: Vec<UdpSocket>,
    shared: Arc<Shared>,
    changes: watch::Sender<u64>,
    readings: watch::Sender<Duration>,
}

impl Worker {
    fn run(mut self) {
        let mut next_beat = clock::boot_time();
        while !self.shared.stop.load(Ordering::Relaxed) {
            self.take_links();
            let (interval, changes) = self.hear();
            let now = clock::boot_time();
            if now >= next_beat {
                self.send();
                next_beat = (next_beat + interval).max(now);
            }
            self.changes.send_if_modified(|seen| std::mem::replace(seen, changes) != changes);
            std::thread::sleep(next_beat.saturating_sub(clock::boot_time()).min(interval).min(LONGEST_PAUSE));
        }
    }

    /// Takes over the addresses that [`Heartbeats::set_links`] has set.
    fn take_links(&mut self) {
        let (links, fresh) = {
            let mut state = self.shared.lock();
            let Some(fresh) = state.fresh.take() else { return };
            (state.links.clone(), fresh)
        };
        let mut known: Vec<UdpSocket> = std::mem::take(&mut self.sockets).into_iter().chain(fresh).collect();
        for link in links {
            let found = known.iter().position(|socket| socket.local_addr().is_ok_and(|address| address == link));
            self.sockets.extend(found.map(|found| known.swap_remove(found)));
        }
    }

    /// Processes all datagrams that have arrived, then publishes the time.
    fn hear(&self) -> (Duration, u64) {
        let before = {
            let mut state = self.shared.lock();
            state.table.wake(clock::boot_time());
            state.table.contacts().as_of
        };
        // One byte longer than a valid datagram, so that a longer one is detected instead of cut to a valid length.
        let mut buffer = [0; MAX_DATAGRAM + 1];
        let mut control = nix::cmsg_space!(TimeSpec);
        for socket in &self.sockets {
            for _ in 0..MAX_READ_AT_ONCE {
                // Any error other than "no data" reports a problem with a datagram that was sent earlier. The next read
                // succeeds.
                let Ok((length, waited)) = receive(socket, &mut buffer, &mut control) else { break };
                let beat = self.codec.decode(&buffer[..length]);
                let mut state = self.shared.lock();
                // If the wall clock was changed, the waiting time is wrong. But a beat that was not there at the last
                // reading must have arrived after it.
                let now = clock::boot_time();
                let arrived = now.saturating_sub(waited).max(before);
                if let Err(why) = beat.and_then(|beat| state.table.accept(&beat, arrived)) {
                    state.table.count_refused(why);
                }
            }
        }
        let mut state = self.shared.lock();
        let now = clock::boot_time();
        state.table.drained(now);
        self.readings.send_replace(now);
        (state.table.contacts().interval, state.table.changes())
    }

    fn send(&self) {
        let (seq, pace, heard, peers) = {
            let mut state = self.shared.lock();
            let now = clock::boot_time();
            let pace = state.table.pace(now, clock::wall_ms());
            (state.table.next_seq(now), pace, state.table.heard(), state.peers.clone())
        };
        let (from, incarnation) = (self.me.clone(), self.incarnation.clone());
        let mut beat = Beat { from, incarnation, seq, link: 0, pace, heard };
        let mut written = 0;
        for (link, socket) in (0u8..).zip(&self.sockets) {
            beat.link = link;
            let (datagram, count) = self.codec.encode(&beat);
            written = count;
            for peer in peers.values() {
                for (_, address) in peer.all().into_iter().filter(|(found, _)| *found == usize::from(link)) {
                    // Ignore errors: for the peer, a beat that was not sent is the same as a lost one, and heartbeats
                    // exist to detect that.
                    let _lost = socket.send_to(&datagram, SocketAddr::new(address, peer.port));
                }
            }
        }
        self.shared.lock().table.sent(written);
    }
}

fn sockets_of(links: &[IpAddr], port: u16) -> Vec<SocketAddr> {
    links.iter().take(MAX_LINKS).map(|address| SocketAddr::new(*address, port)).collect()
}

/// Receives one datagram. Returns its length, and how long ago it arrived.
fn receive(socket: &UdpSocket, buffer: &mut [u8], control: &mut [u8]) -> nix::Result<(usize, Duration)> {
    let mut parts = [IoSliceMut::new(buffer)];
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut parts, Some(control), MsgFlags::MSG_DONTWAIT)?;
    let stamp = message.cmsgs()?.find_map(|part| match part {
        ControlMessageOwned::ScmTimestampns(at) => Some(at),
        _ => None,
    });
    let waited = match stamp {
        Some(at) => {
            let nanoseconds = (clock_gettime(ClockId::CLOCK_REALTIME)? - at).num_nanoseconds();
            Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(0))
        }
        None => Duration::ZERO,
    };
    Ok((message.bytes, waited))
}

fn open(address: SocketAddr) -> Result<UdpSocket, NetError> {
    let socket = || {
        let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
        // Do not set SO_REUSEADDR: a UDP socket can be bound again without it, and with it a second daemon could
        // silently take over the input. Set `freebind`, because the address may appear after the daemon has started,
        // and may disappear and return with its network.
        match address {
            SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
            SocketAddr::V6(_) => socket.set_freebind_v6(true)?,
        }
        socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
        socket.set_nonblocking(true)?;
        setsockopt(&socket, sockopt::ReceiveTimestampns, &true)?;
        socket.bind(&address.into())?;
        Ok(UdpSocket::from(socket))
    };
    socket().map_err(|source| NetError::Socket { address, source })
}
