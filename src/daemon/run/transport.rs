//! Sends the log's requests to peers, over all their links.

use hafen_log::{RpcKind, Transport, TransportError};
use hafen_model::NodeId;
use hafen_net::{NetError, Peers, Repeat};
use hyper::body::Bytes;
use std::time::Duration;
use tokio::sync::watch;

/// The beginning of every answer to a node that a recovery left behind. The number of the generation follows. The
/// previous release uses the same text.
pub(crate) const GOES_ON: &str = "the cluster goes on in generation ";

/// The beginning of every answer to a machine whose name another machine has now.
pub(crate) const REPLACED: &str = "another machine has taken the place of ";

#[derive(Clone)]
pub(crate) struct PeerTransport {
    pub peers: Peers,
    /// The number of this machine, which every request carries.
    machine: u64,
    /// The newest generation in which the cluster goes on without this node, according to a peer, and the peer's
    /// message.
    pub left_behind: watch::Sender<Option<(u64, String)>>,
}

impl PeerTransport {
    pub fn new(peers: Peers, machine: u64) -> Self {
        Self { peers, machine, left_behind: watch::Sender::new(None) }
    }

    fn hear(&self, generation: u64, words: &str) {
        self.left_behind.send_if_modified(|known| {
            let newer = known.as_ref().is_none_or(|(known, _)| generation > *known);
            if newer {
                *known = Some((generation, words.to_owned()));
            }
            newer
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
            RpcKind::Append | RpcKind::Vote | RpcKind::Snapshot | RpcKind::Known | RpcKind::Reverted => {
                Repeat::Harmless
            }
            RpcKind::Forward => Repeat::Never,
        };
        let path = format!("/node/raft/{}?machine={}", kind.as_str(), self.machine);
        self.peers.post(peer, &path, body, timeout, repeat).await.map_err(|error| match error {
            NetError::Status { ref body, .. } => {
                let words = String::from_utf8_lossy(body);
                match generation_in(&words) {
                    _ if words.starts_with(REPLACED) => TransportError::Replaced,
                    Some(generation) => {
                        self.hear(generation, &words);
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
fn generation_in(words: &str) -> Option<u64> {
    let rest = words.strip_prefix(GOES_ON)?;
    let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    rest[..digits].parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_generation_is_read_from_the_answers_of_this_and_the_last_release() {
        let released =
            "the cluster goes on in generation 12, without this node: it was stated to be off, or was not there";
        assert_eq!(generation_in(released), Some(12));
        let own = hafen_log::HandleError::LeftBehind { generation: 3 }.to_string();
        assert_eq!(generation_in(&own), Some(3));
        for other in ["", "the cluster goes on in generation , without", "only members of the cluster may ask this"] {
            assert_eq!(generation_in(other), None, "{other}");
        }
    }
}
