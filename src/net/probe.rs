//! Finds out why a peer does not answer on one link.
//!
//! A failed request does not say enough: its time limit for connecting covers TCP and TLS together, so a daemon that
//! hangs looks like a host that is off. A probe therefore follows a failed request with a plain TCP connection, which
//! the peer's kernel accepts or refuses however busy the daemon is.
//!
//! The result is only shown to operators. It is never evidence that a node is off.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::net::TcpSocket;

/// The route that a probe requests. Any response counts, so a released version without this route answers too.
pub const PROBE_ROUTE: &str = "/node/ping";

/// How the TCP port of a peer responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortState {
    /// The daemon answers.
    Open,
    /// The host accepts connections, but the daemon does not answer in time.
    NoAnswer,
    /// The host refuses connections.
    Refused,
    /// An attempt to connect gets no response.
    TimedOut,
    /// The network reports that the host cannot be reached. Some firewalls reject connections in this way.
    Unreachable,
}

/// The two ends of a link, and a request that is sent over it.
pub(crate) struct PortProbe {
    pub request: reqwest::RequestBuilder,
    pub local_address: Option<IpAddr>,
    pub remote_address: SocketAddr,
}

impl PortProbe {
    /// `timeout` applies to the request and to the plain connection separately. None if the failure says nothing about
    /// the peer, such as a pooled connection that has ended, or a lack of local file descriptors.
    pub async fn run(self, timeout: Duration) -> Option<PortState> {
        let Err(request_error) = self.request.timeout(timeout).send().await else { return Some(PortState::Open) };
        match tokio::time::timeout(timeout, connect(self.local_address, self.remote_address)).await {
            Ok(Ok(())) => request_error.is_timeout().then_some(PortState::NoAnswer),
            Ok(Err(error)) => classify_connect_error(error.kind()),
            Err(_) => Some(PortState::TimedOut),
        }
    }
}

async fn connect(local_address: Option<IpAddr>, remote_address: SocketAddr) -> io::Result<()> {
    let socket = if remote_address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(local_address) = local_address {
        socket.bind(SocketAddr::new(local_address, 0))?;
    }
    socket.connect(remote_address).await.map(drop)
}

fn classify_connect_error(kind: ErrorKind) -> Option<PortState> {
    match kind {
        ErrorKind::ConnectionRefused => Some(PortState::Refused),
        ErrorKind::TimedOut => Some(PortState::TimedOut),
        ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable | ErrorKind::NetworkDown => {
            Some(PortState::Unreachable)
        }
        _ => None,
    }
}
