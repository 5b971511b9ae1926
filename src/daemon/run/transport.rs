//! Sends the log's requests to peers, over all their links.

use hafen_log::{RpcKind, Transport, TransportError};
use hafen_model::NodeId;
use hafen_net::{NetError, PeerClients, RequestRetry};
use hyper::body::Bytes;
use std::time::Duration;
use tokio::sync::watch;

/// The beginning of every answer to a node that a recovery left behind. The number of the generation follows. The
/// previous release uses the same text.
pub(crate) const LEFT_BEHIND_PREFIX: &str = "the cluster goes on in generation ";

/// The beginning of every answer to a machine whose name another machine has now.
pub(crate) const REPLACED_PREFIX: &str = "another machine has taken the place of ";

#[derive(Clone)]
pub(crate) struct PeerTransport {
    pub peers: PeerClients,
    /// The number of this machine, which every request carries.
    machine_number: u64,
    /// The newest generation in which the cluster goes on without this node, according to a peer, and the peer's
    /// message.
    pub left_behind: watch::Sender<Option<(u64, String)>>,
}

impl PeerTransport {
    pub fn new(peers: PeerClients, machine_number: u64) -> Self {
        Self { peers, machine_number, left_behind: watch::Sender::new(None) }
    }

    fn record_left_behind(&self, generation: u64, message: &str) {
        self.left_behind.send_if_modified(|current| {
            let is_newer = current.as_ref().is_none_or(|(known_generation, _)| generation > *known_generation);
            if is_newer {
                *current = Some((generation, message.to_owned()));
            }
            is_newer
        });
    }
}

impl Transport for PeerTransport {
    async fn send(
        &self,
        peer: &NodeId,
        kind: RpcKind,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, TransportError> {
        // Raft's own requests may arrive twice. A forwarded proposal must not, because it would create two log entries.
        let repeat = match kind {
            RpcKind::Append | RpcKind::Vote | RpcKind::Snapshot | RpcKind::FloorQuery | RpcKind::Reverted => {
                RequestRetry::Idempotent
            }
            RpcKind::Forward => RequestRetry::Never,
        };
        let path = format!("/node/raft/{}?machine={}", kind.as_str(), self.machine_number);
        self.peers.post(peer, &path, body, timeout, repeat).await.map_err(|error| match error {
            NetError::Status { ref body, .. } => {
                let message = String::from_utf8_lossy(body);
                match parse_generation(&message) {
                    _ if message.starts_with(REPLACED_PREFIX) => TransportError::Replaced,
                    Some(generation) => {
                        self.record_left_behind(generation, &message);
                        TransportError::LeftBehind { generation }
                    }
                    None => TransportError::Unknown(error.to_string()),
                }
            }
            NetError::NotSent { .. } => TransportError::NotSent(error.to_string()),
            error => TransportError::Unknown(error.to_string()),
        })
    }
}

/// The generation in which the cluster goes on without this node, if the peer's answer says so.
fn parse_generation(message: &str) -> Option<u64> {
    let rest = message.strip_prefix(LEFT_BEHIND_PREFIX)?;
    let digit_count = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    rest[..digit_count].parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_generation_is_read_from_the_answers_of_this_and_the_last_release() {
        let released =
            "the cluster goes on in generation 12, without this node: it was stated to be off, or was not there";
        assert_eq!(parse_generation(released), Some(12));
        let current = hafen_log::RaftRequestError::LeftBehind { generation: 3 }.to_string();
        assert_eq!(parse_generation(&current), Some(3));
        for other in ["", "the cluster goes on in generation , without", "only members of the cluster may ask this"] {
            assert_eq!(parse_generation(other), None, "{other}");
        }
    }
}
