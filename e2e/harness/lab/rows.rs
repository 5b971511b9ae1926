//! The client of a database: inserts rows without pause from the client host, and remembers which rows were
//! acknowledged.
//!
//! It uses several connections. Each sends one autocommitted `INSERT` at a time over MariaDB's own protocol, so an
//! acknowledgement is exactly the server's OK packet. If the answer to a row never arrives, it is unknown whether the
//! row exists, and its number is not used again.

use std::collections::BTreeSet;
use std::io::{Error, ErrorKind, Read, Result, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::switch::enter;

/// Enough connections that the server commits several rows together, and few enough for two cores.
const CONNECTION_COUNT: usize = 4;
/// The time limit for connecting: shorter than the second after which TCP repeats its first packet.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
/// The time limit for an answer: much longer than the slowest commit seen, so only a dead server exceeds it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two attempts to connect.
const RECONNECT_DELAY: Duration = Duration::from_millis(10);
/// The largest packet accepted. Greetings, OK packets and errors are much smaller.
const MAX_PACKET_BYTES: usize = 64 * 1024;

/// `CLIENT_PROTOCOL_41 | CLIENT_TRANSACTIONS | CLIENT_SECURE_CONNECTION`.
const CAPABILITIES: u32 = 0x0200 | 0x2000 | 0x8000;
const COM_QUERY: u8 = 3;

/// A running client.
pub struct RowInserter {
    shared: Arc<InserterState>,
    threads: Vec<JoinHandle<()>>,
}

struct InserterState {
    stop: AtomicBool,
    next_id: AtomicU64,
    acknowledged: Mutex<AcknowledgedRows>,
}

#[derive(Debug, Clone, Default)]
pub struct AcknowledgedRows {
    pub rows: BTreeSet<u64>,
    /// The times of the acknowledgements, in order.
    pub times: Vec<Instant>,
}

impl RowInserter {
    /// Starts to insert rows with increasing `id`s into `table`, as `user`, who has no password.
    pub(super) fn start(netns: PathBuf, address: &str, user: &'static str, table: &'static str) -> RowInserter {
        let address: SocketAddr = address.parse().expect("the address of a database is IP:PORT");
        let shared = Arc::new(InserterState {
            stop: AtomicBool::new(false),
            next_id: AtomicU64::new(1),
            acknowledged: Mutex::new(AcknowledgedRows::default()),
        });
        let spawn_inserter = |_| {
            let shared = Arc::clone(&shared);
            let netns = netns.clone();
            thread::spawn(move || {
                enter(&netns);
                while !shared.stop.load(Ordering::SeqCst) {
                    // Ignore an error and connect again: the test is about lost connections.
                    let _ = insert(&shared, address, user, table);
                    thread::sleep(RECONNECT_DELAY);
                }
            })
        };
        let threads = (0..CONNECTION_COUNT).map(spawn_inserter).collect();
        RowInserter { shared, threads }
    }

    /// How many rows were acknowledged so far.
    pub fn count(&self) -> usize {
        self.shared.acknowledged.lock().expect("no holder panics").rows.len()
    }

    /// The longest time between two acknowledgements since `moment`. The last acknowledgement before `moment` counts as
    /// the first one.
    pub fn gap_since(&self, moment: Instant) -> Duration {
        let acknowledged = self.shared.acknowledged.lock().expect("no holder panics");
        let first_index = acknowledged.times.partition_point(|time| *time < moment);
        let times = &acknowledged.times[first_index.saturating_sub(1)..];
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// Whether rows were acknowledged in the last 100 ms.
    pub fn is_inserting(&self) -> bool {
        let acknowledged = self.shared.acknowledged.lock().expect("no holder panics");
        acknowledged.times.last().is_some_and(|time| time.elapsed() < Duration::from_millis(100))
    }

    /// Stops the client and returns the acknowledged rows.
    pub fn finish(self) -> AcknowledgedRows {
        self.shared.stop.store(true, Ordering::SeqCst);
        self.threads.into_iter().for_each(|thread| thread.join().expect("clients do not panic"));
        self.shared.acknowledged.lock().expect("no holder panics").clone()
    }
}

/// Connects, and inserts rows until the connection is lost or the client must stop.
fn insert(shared: &InserterState, address: SocketAddr, user: &str, table: &str) -> Result<()> {
    let mut stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    stream.set_write_timeout(Some(ANSWER_TIMEOUT))?;
    stream.set_nodelay(true)?;
    log_in(&mut stream, user)?;
    while !shared.stop.load(Ordering::SeqCst) {
        let id = shared.next_id.fetch_add(1, Ordering::SeqCst);
        let mut query = vec![COM_QUERY];
        query.extend_from_slice(format!("INSERT INTO {table} (id) VALUES ({id})").as_bytes());
        send(&mut stream, 0, &query)?;
        expect_ok(&mut stream)?;
        let mut acknowledged = shared.acknowledged.lock().expect("no holder panics");
        acknowledged.rows.insert(id);
        acknowledged.times.push(Instant::now());
    }
    Ok(())
}

fn log_in(stream: &mut TcpStream, user: &str) -> Result<()> {
    let (sequence_number, greeting) = receive(stream)?;
    if greeting.first() != Some(&10) {
        return Err(Error::new(ErrorKind::InvalidData, "no greeting"));
    }
    let mut answer = CAPABILITIES.to_le_bytes().to_vec();
    answer.extend_from_slice(&0u32.to_le_bytes());
    // The character set utf8_general_ci, then 23 unused bytes.
    answer.push(33);
    answer.extend_from_slice(&[0; 23]);
    answer.extend_from_slice(user.as_bytes());
    // The end of the user name, and an empty password.
    answer.extend_from_slice(&[0, 0]);
    send(stream, sequence_number.wrapping_add(1), &answer)?;
    expect_ok(stream)
}

fn expect_ok(stream: &mut TcpStream) -> Result<()> {
    let (_, answer) = receive(stream)?;
    match answer.first() {
        Some(0) => Ok(()),
        Some(_) | None => Err(Error::other(String::from_utf8_lossy(&answer).into_owned())),
    }
}

fn send(stream: &mut TcpStream, sequence_number: u8, payload: &[u8]) -> Result<()> {
    let length = u32::try_from(payload.len()).expect("a query is short").to_le_bytes();
    let mut packet = vec![length[0], length[1], length[2], sequence_number];
    packet.extend_from_slice(payload);
    stream.write_all(&packet)
}

fn receive(stream: &mut TcpStream) -> Result<(u8, Vec<u8>)> {
    let mut header = [0; 4];
    stream.read_exact(&mut header)?;
    let length = u32::from_le_bytes([header[0], header[1], header[2], 0]) as usize;
    if length > MAX_PACKET_BYTES {
        return Err(Error::new(ErrorKind::InvalidData, "a packet is too long"));
    }
    let mut payload = vec![0; length];
    stream.read_exact(&mut payload)?;
    Ok((header[3], payload))
}
