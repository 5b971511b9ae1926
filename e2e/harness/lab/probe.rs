//! The prober, a client that measures outages: it opens a new TCP connection every 5 ms, without waiting for earlier
//! ones, and records every answer.
//!
//! A connection succeeds when the first bytes of the answer arrive: the body of an HTTP response, or the greeting of a
//! database. The gap is what a user would call the outage: the longest time between two answers.

#![allow(unsafe_code, reason = "socket2 receives into uninitialised memory")]

use std::io::{self, Read, Write};
use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use socket2::{Domain, Socket, Type};

use super::switch::enter;

/// The time between two connections, and so the precision of the gap. The figures of other cluster managers were
/// measured with the same interval.
const CONNECT_INTERVAL: Duration = Duration::from_millis(5);
/// A connection without an answer after this time has failed. It is much shorter than the second after which TCP
/// repeats its first packet.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(250);
/// A server that has answered nothing for this long is gone, even on a busy host.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeKind {
    /// Sends a GET request. The last line of the response must name the node that answers.
    Http,
    /// Waits for the server to send first, as MariaDB does.
    Greeting,
}

/// The result of one connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionResult {
    pub opened_at: Instant,
    pub finished_at: Instant,
    /// The name of the node that answered; `None` without an answer.
    pub responder: Option<String>,
    /// Whether the connection was refused or closed without an answer. A timeout may only mean that the host is busy.
    pub was_refused: bool,
}

/// A running prober.
pub struct Probe {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Vec<ConnectionResult>>>,
    latest: Arc<std::sync::Mutex<Option<ConnectionResult>>>,
}

/// The results of all connections, in the order in which they ended.
#[derive(Debug)]
pub struct ProbeReport {
    pub answers: Vec<ConnectionResult>,
    pub ended_at: Instant,
}

impl Probe {
    /// Starts to probe from this host's own network.
    pub fn local(address: &str, kind: ProbeKind) -> Probe {
        Probe::start(None, address, kind)
    }

    pub(super) fn start(netns: Option<PathBuf>, address: &str, kind: ProbeKind) -> Probe {
        let address: SocketAddr = address.parse().expect("the address of a probe is IP:PORT");
        let stop = Arc::new(AtomicBool::new(false));
        let latest = Arc::new(std::sync::Mutex::new(None));
        let stopped = Arc::clone(&stop);
        let latest_of_thread = Arc::clone(&latest);
        let thread = thread::spawn(move || {
            if let Some(netns) = netns {
                enter(&netns);
            }
            probe_until_stopped(&stopped, &latest_of_thread, address, kind)
        });
        Probe { stop, thread: Some(thread), latest }
    }

    /// The name in the newest answer, if its connection was opened after `moment`.
    pub fn responder_after(&self, moment: Instant) -> Option<String> {
        let latest = self.latest.lock().expect("no holder panics");
        latest.as_ref().filter(|answer| answer.opened_at >= moment)?.responder.clone()
    }

    /// Stops the prober and returns its results.
    pub fn finish(mut self) -> ProbeReport {
        self.stop.store(true, Ordering::SeqCst);
        let thread = self.thread.take().expect("finish is called once, it takes self");
        ProbeReport { answers: thread.join().expect("the prober does not panic"), ended_at: Instant::now() }
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
    }
}

impl std::fmt::Display for ProbeReport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "answers of {:?}, {} refused, longest gap {:?}",
            self.responders(),
            self.refused(),
            self.longest_gap()
        )
    }
}

impl ProbeReport {
    /// Whether the server was neither stopped nor moved. A stopped server refuses connections, however fast it is back.
    pub fn is_undisturbed(&self) -> bool {
        self.refused() == 0 && self.responders().len() == 1 && self.longest_gap() < SILENCE_TIMEOUT
    }

    fn refused(&self) -> usize {
        self.answers.iter().filter(|answer| answer.was_refused).count()
    }

    /// The longest time between two answers, or from the last answer to the end if that is longer. Zero without any
    /// answer.
    pub fn longest_gap(&self) -> Duration {
        let mut times: Vec<Instant> = self.answered_connections().map(|answer| answer.finished_at).collect();
        times.sort();
        times.extend(times.last().is_some().then_some(self.ended_at));
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// The time from `moment` to the first answer on a connection that was opened after it.
    pub fn served_after(&self, moment: Instant) -> Option<Duration> {
        self.answered_after(moment, |_| true)
    }

    /// Like `served_after`, but only counts answers whose name satisfies `is_expected_responder`.
    pub fn answered_after(&self, moment: Instant, is_expected_responder: impl Fn(&str) -> bool) -> Option<Duration> {
        let is_match = |answer: &&ConnectionResult| {
            answer.opened_at >= moment && answer.responder.as_deref().is_some_and(&is_expected_responder)
        };
        self.answered_connections().filter(is_match).map(|answer| answer.finished_at - moment).min()
    }

    /// The names in the answers, in order and without repetitions.
    pub fn responders(&self) -> Vec<String> {
        let mut names: Vec<String> =
            self.answered_connections().filter_map(|answer| answer.responder.clone()).collect();
        names.dedup();
        names
    }

    /// How many connections got an answer.
    pub fn answered(&self) -> usize {
        self.answered_connections().count()
    }

    /// How many connections got no answer.
    pub fn failed(&self) -> usize {
        self.answers.len() - self.answered()
    }

    fn answered_connections(&self) -> impl Iterator<Item = &ConnectionResult> {
        self.answers.iter().filter(|answer| answer.responder.is_some())
    }
}

/// Sends one HTTP request to `IP` or `IP:PORT`, and returns the body.
pub fn http_get(address: &str, timeout: Duration) -> io::Result<String> {
    let with_port = if address.contains(':') { address.to_owned() } else { format!("{address}:80") };
    let address: SocketAddr = with_port.parse().map_err(io::Error::other)?;
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let Some((_, body)) = text.split_once("\r\n\r\n") else {
        return Err(io::Error::other(format!("{address}: no HTTP response: {text}")));
    };
    Ok(body.trim_end().to_owned())
}

struct OpenConnection {
    socket: Socket,
    opened_at: Instant,
    is_connected: bool,
}

fn probe_until_stopped(
    stop: &AtomicBool,
    latest: &std::sync::Mutex<Option<ConnectionResult>>,
    address: SocketAddr,
    kind: ProbeKind,
) -> Vec<ConnectionResult> {
    let mut answers = Vec::new();
    let mut open: Vec<OpenConnection> = Vec::new();
    let mut next_connect_at = Instant::now();
    while !stop.load(Ordering::SeqCst) {
        let now = Instant::now();
        if now >= next_connect_at {
            next_connect_at += CONNECT_INTERVAL;
            match connect(address) {
                Ok(socket) => open.push(OpenConnection { socket, opened_at: now, is_connected: false }),
                Err(_) => answers.push(ConnectionResult {
                    opened_at: now,
                    finished_at: now,
                    responder: None,
                    was_refused: true,
                }),
            }
        }
        wait_for_any(&open, next_connect_at.saturating_duration_since(Instant::now()));
        let mut still_open = Vec::with_capacity(open.len());
        for mut connection in open {
            let progress = advance(&mut connection, kind);
            let was_refused = matches!(progress, ConnectionProgress::Failed);
            let responder = match progress {
                ConnectionProgress::Waiting if connection.opened_at.elapsed() < ANSWER_TIMEOUT => {
                    still_open.push(connection);
                    continue;
                }
                ConnectionProgress::Waiting | ConnectionProgress::Failed => None,
                ConnectionProgress::Answered(responder) => Some(responder),
            };
            let answer = ConnectionResult {
                opened_at: connection.opened_at,
                finished_at: Instant::now(),
                responder,
                was_refused,
            };
            if answer.responder.is_some() {
                *latest.lock().expect("no holder panics") = Some(answer.clone());
            }
            answers.push(answer);
        }
        open = still_open;
    }
    answers
}

fn connect(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    // Close with a reset. Otherwise 200 connections per second would remain in TIME_WAIT.
    socket.set_linger(Some(Duration::ZERO))?;
    match socket.connect(&address.into()) {
        Err(error) if error.raw_os_error() != Some(nix::errno::Errno::EINPROGRESS as i32) => Err(error),
        Ok(()) | Err(_) => Ok(socket),
    }
}

fn wait_for_any(open: &[OpenConnection], limit: Duration) {
    let mut fds: Vec<PollFd> = open
        .iter()
        .map(|connection| {
            let flags = if connection.is_connected { PollFlags::POLLIN } else { PollFlags::POLLOUT };
            PollFd::new(connection.socket.as_fd(), flags)
        })
        .collect();
    let millis = u16::try_from(limit.as_millis()).unwrap_or(1).max(1);
    // Ignore an error: an interrupted wait only ends earlier.
    let _ = poll(&mut fds, PollTimeout::from(millis));
}

enum ConnectionProgress {
    Waiting,
    Failed,
    Answered(String),
}

/// Continues a connection as far as possible without waiting.
fn advance(connection: &mut OpenConnection, kind: ProbeKind) -> ConnectionProgress {
    if !connection.is_connected {
        if !matches!(connection.socket.take_error(), Ok(None)) {
            return ConnectionProgress::Failed;
        }
        if connection.socket.peer_addr().is_err() {
            return ConnectionProgress::Waiting;
        }
        connection.is_connected = true;
        if kind == ProbeKind::Http && connection.socket.send(b"GET / HTTP/1.0\r\n\r\n").is_err() {
            return ConnectionProgress::Failed;
        }
    }
    let mut buffer = [MaybeUninit::<u8>::uninit(); 4096];
    match connection.socket.recv(&mut buffer) {
        Ok(0) => ConnectionProgress::Failed,
        Ok(length) => ConnectionProgress::Answered(match kind {
            ProbeKind::Greeting => "greeting".to_owned(),
            ProbeKind::Http => last_line(&buffer[..length]),
        }),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => ConnectionProgress::Waiting,
        Err(_) => ConnectionProgress::Failed,
    }
}

fn last_line(received: &[MaybeUninit<u8>]) -> String {
    // SAFETY: `recv` has written exactly these bytes.
    let bytes: Vec<u8> = received.iter().map(|byte| unsafe { byte.assume_init() }).collect();
    String::from_utf8_lossy(&bytes).lines().last().unwrap_or_default().to_owned()
}
