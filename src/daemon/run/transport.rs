//! Connects the Raft log to the network. Its requests use any of the links to each node.

use crate::compat::NodeExclusionReason;
use hafen_log::{RpcKind, Transport, TransportError};
use hafen_model::NodeId;
use hafen_net::{NetError, PeerClients, RequestRetryPolicy, SendDeadline};
use hyper::StatusCode;
use hyper::body::Bytes;
use std::time::Duration;
use tokio::sync::watch;

/// A peer's response that a `hafen recover` has excluded this node from the cluster.
#[derive(Debug, Clone)]
pub(crate) struct RecoveryExclusionNotice {
    /// The generation (the count of recoveries) in which the cluster continues.
    pub generation: u64,
    /// The message for `status`.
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
    pub exclusion_notice: watch::Sender<Option<RecoveryExclusionNotice>>,
    /// A node whose event loop does not run must not become or stay the leader, because only the leader renews leases
    /// and has lost nodes fenced.
    send_deadline: SendDeadline,
}

impl PeerTransport {
    pub fn new(peers: PeerClients, machine_number: u64, send_deadline: SendDeadline) -> Self {
        Self { peers, machine_number, exclusion_notice: watch::Sender::new(None), send_deadline }
    }

    fn record_exclusion_by_recovery(&self, generation: u64) {
        // The peer's own wording is fixed for compatibility, so `status` shows this text instead.
        let message = format!(
            "the cluster continues without this node (generation {generation}): it was excluded by `hafen recover`; \
             stop hafen here, move its data directory away, and run `hafen join` with a new token"
        );
        self.exclusion_notice.send_if_modified(|current| {
            let is_newer = current.as_ref().is_none_or(|notice| generation > notice.generation);
            if is_newer {
                *current = Some(RecoveryExclusionNotice { generation, message });
            }
            is_newer
        });
    }

    /// Converts a network error into the [`TransportError`] that the Raft log expects.
    fn classify_error(&self, error: NetError) -> TransportError {
        match error {
            NetError::NotSent { has_unpinned_key: true, .. } => return TransportError::UnknownKey,
            NetError::NotSent { .. } => return TransportError::NotSent(error.to_string()),
            _ => {}
        }
        let NetError::Status { code, body } = &error else { return TransportError::Unknown(error.to_string()) };
        if *code == StatusCode::CONFLICT {
            return TransportError::PeerIsSoleVoter;
        }
        let message = String::from_utf8_lossy(body);
        match NodeExclusionReason::parse(&message) {
            Some(NodeExclusionReason::Replaced) => TransportError::Replaced,
            Some(NodeExclusionReason::LeftBehind { generation }) => {
                // A peer that is excluded itself sends the same words with another status. They say nothing about a
                // node of the generation that they name.
                if *code == StatusCode::GONE {
                    self.record_exclusion_by_recovery(generation);
                }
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
        if self.send_deadline.has_passed() {
            return Err(TransportError::NotSent("the event loop of this node is stuck or has not started".into()));
        }
        // Raft's own requests are idempotent, so they may be retried. A forwarded proposal must not be retried, because
        // it could create two log entries.
        let retry_policy = match kind {
            RpcKind::Append
            | RpcKind::Vote
            | RpcKind::Snapshot
            | RpcKind::AckedPositionQuery
            | RpcKind::Reverted
            | RpcKind::Term => RequestRetryPolicy::Idempotent,
            RpcKind::Forward => RequestRetryPolicy::Never,
        };
        let path = format!("/node/raft/{}?machine={}", kind.as_str(), self.machine_number);
        self.peers.post(peer, &path, body, timeout, retry_policy).await.map_err(|error| self.classify_error(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compat;
    use hafen_net::NodeIdentity;

    #[tokio::test]
    async fn the_log_sends_nothing_while_the_event_loop_is_stuck() {
        let dir = tempfile::tempdir().unwrap();
        let identity = NodeIdentity::init(dir.path(), "test", &"n1".into(), 0).unwrap();
        let transport = PeerTransport::new(PeerClients::new(&identity, Vec::new()).unwrap(), 0, SendDeadline::passed());
        let result = transport.send(&"n2".into(), RpcKind::Append, Bytes::new(), Duration::from_secs(1)).await;
        assert!(matches!(&result, Err(TransportError::NotSent(why)) if why.contains("stuck")), "{result:?}");
    }

    #[test]
    fn the_answer_of_an_excluded_peer_does_not_exclude_this_node() {
        let dir = tempfile::tempdir().unwrap();
        let identity = NodeIdentity::init(dir.path(), "test", &"n1".into(), 0).unwrap();
        let transport =
            PeerTransport::new(PeerClients::new(&identity, Vec::new()).unwrap(), 0, SendDeadline::default());
        let is_excluded_after = |code: StatusCode, body: String| {
            let error = transport.classify_error(NetError::Status { code: code.as_u16(), body: body.into_bytes() });
            assert!(matches!(error, TransportError::LeftBehind { generation: 1 }), "{error}");
            transport.exclusion_notice.borrow().is_some()
        };
        assert!(!is_excluded_after(StatusCode::SERVICE_UNAVAILABLE, compat::short_excluded_by_recovery_body(1)));
        assert!(is_excluded_after(StatusCode::GONE, compat::excluded_by_recovery_body(1)));
    }
}
