//! Sends the Raft log's requests to other nodes, using any of the network links to each node.

use crate::compat::Exclusion;
use hafen_log::{RpcKind, Transport, TransportError};
use hafen_model::NodeId;
use hafen_net::{NetError, PeerClients, RequestRetry};
use hyper::body::Bytes;
use std::time::Duration;
use tokio::sync::watch;

/// A peer's response that a `hafen recover` has excluded this node from the cluster.
#[derive(Debug, Clone)]
pub(crate) struct LeftBehindNotice {
    /// The generation (the count of recoveries) in which the cluster continues.
    pub generation: u64,
    /// The peer's message, for `status`.
    pub message: String,
}

#[derive(Clone)]
pub(crate) struct PeerTransport {
    pub peers: PeerClients,
    /// Distinguishes this machine from earlier machines with the same node name. Every request carries it, so that
    /// peers can reject a machine that was replaced.
    machine_number: u64,
    /// Publishes a peer's response that `hafen recover` has excluded this node. It holds the response with the highest
    /// generation.
    pub left_behind: watch::Sender<Option<LeftBehindNotice>>,
}

impl PeerTransport {
    pub fn new(peers: PeerClients, machine_number: u64) -> Self {
        Self { peers, machine_number, left_behind: watch::Sender::new(None) }
    }

    fn record_left_behind(&self, generation: u64, message: &str) {
        self.left_behind.send_if_modified(|current| {
            let is_newer = current.as_ref().is_none_or(|notice| generation > notice.generation);
            if is_newer {
                *current = Some(LeftBehindNotice { generation, message: message.to_owned() });
            }
            is_newer
        });
    }

    /// Converts a network error into the [`TransportError`] that the Raft log expects.
    fn classify_error(&self, error: NetError) -> TransportError {
        if let NetError::NotSent { .. } = error {
            return TransportError::NotSent(error.to_string());
        }
        let NetError::Status { body, .. } = &error else { return TransportError::Unknown(error.to_string()) };
        let message = String::from_utf8_lossy(body);
        match Exclusion::parse(&message) {
            Some(Exclusion::Replaced) => TransportError::Replaced,
            Some(Exclusion::LeftBehind { generation }) => {
                self.record_left_behind(generation, &message);
                TransportError::LeftBehind { generation }
            }
            None => TransportError::Unknown(error.to_string()),
        }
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
        // Raft's own requests are idempotent, so they may be retried. A forwarded proposal must not be retried, because
        // it could create two log entries.
        let retry = match kind {
            RpcKind::Append | RpcKind::Vote | RpcKind::Snapshot | RpcKind::FloorQuery | RpcKind::Reverted => {
                RequestRetry::Idempotent
            }
            RpcKind::Forward => RequestRetry::Never,
        };
        let path = format!("/node/raft/{}?machine={}", kind.as_str(), self.machine_number);
        self.peers.post(peer, &path, body, timeout, retry).await.map_err(|error| self.classify_error(error))
    }
}
