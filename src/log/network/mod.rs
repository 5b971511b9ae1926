//! RPCs between the nodes of the log, over a [`Transport`] that the caller provides.
//!
//! A request is one frame with four parts: a format byte, an eight-byte hash of the cluster id and generation (see
//! `recover`), the log position that each voter has acknowledged as far as the sender knows (see `floors`), and the
//! request itself. The last two are encoded with postcard. This node sends Raft's own requests only after the startup
//! check of its disk has passed (`admission`). A frame of another cluster, generation or format is refused without
//! decoding it. The sole voter of a pair uses another format byte (`sole_voter`). An answer is plain postcard. Raft
//! retries a failed request after a short back-off. This module only repeats one whose answer is late.

pub(crate) mod runtime;

use super::admission::RaftParticipationGate;
use super::error::RaftRequestError;
use super::raft::{LogConfig, LogIdentity};
use super::types::{EncodeError, LogId, RaftNode, SerdeBytes, Snapshot, SnapshotMeta, TypeConfig, Vote, short_digest};
use crate::elections::latency::LatencyTracker;
use crate::floors::{AckedLogPosition, AckedLogPositions};
use crate::validate::check_one_leader_per_term;
use hafen_model::NodeId;
use openraft::error::{Fatal, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{OptionalSend, RaftLogId as _};
use serde::{Deserialize, Serialize};
use std::future::Future;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::bytes::Bytes;

/// The maximum size of a snapshot request, which is sent in one body. A real state has a few MiB at most.
pub(super) const MAX_SNAPSHOT_BYTES: usize = 64 << 20;
/// The maximum size of every request except a snapshot. It leaves ample room for an append request of
/// [`MAX_APPEND_BYTES`](super::store::MAX_APPEND_BYTES) plus one entry.
pub(super) const MAX_RPC_BYTES: usize = 4 << 20;
/// Timeout for sending, fsyncing and installing a snapshot.
pub(super) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of an append or a vote. It has room for a distant peer, and for two writes of 2 s on either of two links.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long Raft waits before it contacts an unreachable peer again. It doubles with each failure.
const FIRST_BACKOFF: Duration = Duration::from_millis(25);
const FRAME_FORMAT: u8 = 2;
/// The first byte of a frame from the sole voter of a pair. The rest of the frame is as in [`FRAME_FORMAT`].
const SOLE_VOTER_FRAME_FORMAT: u8 = 3;
const CLUSTER_TAG_BYTES: usize = 8;
/// A node recognises requests whose generation is at most this far ahead of its own. Each `hafen recover` raises the
/// generation by one.
const MAX_RECOVERIES_AHEAD: u64 = 16;

/// The kind of a request. Each kind has its own route.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum RpcKind {
    Append,
    Vote,
    /// Sends a whole snapshot, of up to 64 MiB. All other requests stay below 4 MiB.
    Snapshot,
    /// A proposal for the leader.
    Forward,
    /// Asks what the receiver knows about the sender's earlier acknowledgements.
    AckedPositionQuery,
    /// Reports that the sender's disk lost data or was restored from a backup.
    Reverted,
    /// Asks for the term on the receiver's disk (`elections::confirmation`).
    Term,
}

impl RpcKind {
    pub const ALL: [Self; 7] =
        [Self::Append, Self::Vote, Self::Snapshot, Self::Forward, Self::AckedPositionQuery, Self::Reverted, Self::Term];

    /// The last segment of the route.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Vote => "vote",
            Self::Snapshot => "snapshot",
            Self::Forward => "forward",
            Self::AckedPositionQuery => "known",
            Self::Reverted => "reverted",
            Self::Term => "term",
        }
    }

    /// The largest body that a receiver accepts.
    pub fn max_bytes(self) -> usize {
        match self {
            Self::Snapshot => MAX_SNAPSHOT_BYTES,
            Self::Append | Self::Vote | Self::Forward | Self::AckedPositionQuery | Self::Reverted | Self::Term => {
                MAX_RPC_BYTES
            }
        }
    }
}

/// Why a request has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// The peer certainly did not receive the request.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The request was not sent, because the machine at the peer's address has a key that this node does not know.
    #[error("not sent: the peer has an unknown key")]
    UnknownKey,
    /// The peer may have received the request.
    #[error("no answer: {0}")]
    Unknown(String),
    /// The peer says that `hafen recover` has continued the cluster without the sender. `generation` is the peer's
    /// recovery counter, and the sender stops only if it is higher than its own.
    #[error("the cluster goes on in generation {generation}, without this node")]
    LeftBehind { generation: u64 },
    /// Another machine has joined under the name of the sender.
    #[error("another machine has replaced this node")]
    Replaced,
    /// The request came from the sole voter of a pair, and the peer is one too.
    #[error("the peer has continued alone too")]
    PeerIsSoleVoter,
}

/// A request that is about to be sent to another member.
pub(super) struct OutgoingRequest<'a, Q> {
    pub(super) codec: RaftRequestCodec,
    pub(super) peer: &'a NodeId,
    pub(super) kind: RpcKind,
    pub(super) floors: &'a AckedLogPositions,
    pub(super) payload: &'a Q,
    pub(super) timeout: Duration,
}

pub(super) fn mark_as_from_sole_voter(frame: &[u8]) -> Bytes {
    [&[SOLE_VOTER_FRAME_FORMAT], &frame[1..]].concat().into()
}

/// Carries requests to other nodes, which pass them to [`RaftLog::handle`](super::RaftLog::handle).
pub trait Transport: Clone + Send + Sync + 'static {
    /// Sends one request and waits at most `timeout` for its answer. Dropping the future cancels the request.
    fn send(
        &self,
        peer: &NodeId,
        kind: RpcKind,
        body: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<Bytes, TransportError>> + Send;
}

/// Encodes and decodes Raft requests. It holds a hash of the cluster id and the generation (the number of recoveries),
/// with which every request is tagged.
#[derive(Debug, Clone, Copy)]
pub(super) struct RaftRequestCodec([u8; CLUSTER_TAG_BYTES]);

impl RaftRequestCodec {
    pub(super) fn new(identity: &LogIdentity) -> Self {
        Self(short_digest(&[&identity.generation.to_be_bytes(), identity.cluster.as_bytes()]))
    }

    /// The generation of the request's sender, if it is higher than this node's. That means that `hafen recover` has
    /// continued this cluster without this node.
    pub(super) fn newer_recovery_generation(self, identity: &LogIdentity, body: &[u8]) -> Option<u64> {
        let tag = body.get(1..=CLUSTER_TAG_BYTES)?;
        if tag == self.0 {
            return None;
        }
        for generations_ahead in 1..=MAX_RECOVERIES_AHEAD {
            let generation = identity.generation.saturating_add(generations_ahead);
            if Self::new(&LogIdentity { generation, ..identity.clone() }).0 == tag {
                return Some(generation);
            }
        }
        None
    }

    /// Whether a frame comes from the sole voter of this pair, in this generation.
    pub(super) fn is_from_sole_voter(self, frame: &[u8]) -> bool {
        frame.first() == Some(&SOLE_VOTER_FRAME_FORMAT) && frame[1..].starts_with(&self.0)
    }

    pub(super) fn frame<T: Serialize>(self, floors: &AckedLogPositions, request: &T) -> Result<Bytes, EncodeError> {
        let mut frame = Vec::with_capacity(256);
        frame.push(FRAME_FORMAT);
        frame.extend_from_slice(&self.0);
        postcard::to_extend(&(floors, request), &mut frame)?;
        Ok(Bytes::from(frame))
    }

    pub(super) fn unframe<T: for<'de> Deserialize<'de>>(
        self,
        kind: RpcKind,
        body: &[u8],
    ) -> Result<(AckedLogPositions, T), RaftRequestError> {
        if body.len() > kind.max_bytes() {
            return Err(RaftRequestError::TooLarge { limit: kind.max_bytes() });
        }
        let (format, tag_and_request) = body.split_first().ok_or(RaftRequestError::ForeignCluster)?;
        let (tag, request) =
            tag_and_request.split_at_checked(CLUSTER_TAG_BYTES).ok_or(RaftRequestError::ForeignCluster)?;
        if ![FRAME_FORMAT, SOLE_VOTER_FRAME_FORMAT].contains(format) || tag != self.0 {
            return Err(RaftRequestError::ForeignCluster);
        }
        postcard::from_bytes(request).map_err(|error| RaftRequestError::Malformed(error.to_string()))
    }
}

/// Decodes `body` as each kind of request, both with and without a leading [`AckedLogPositions`]. Used for fuzzing.
pub(super) fn decode_as_every_request(body: &[u8]) {
    fn decode<T: for<'de> Deserialize<'de>>(body: &[u8]) {
        let _ = postcard::from_bytes::<(AckedLogPositions, T)>(body);
        let _ = postcard::from_bytes::<T>(body);
    }
    decode::<AppendEntriesRequest<TypeConfig>>(body);
    decode::<VoteRequest<u64>>(body);
    decode::<SnapshotRequest>(body);
    decode::<super::propose::ForwardedProposal>(body);
    decode::<super::reverted::DiskRollbackReport>(body);
}

/// The last entry of an append request. For a request without entries, the entry before them.
pub(super) fn last_sent_entry(request: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
    request.entries.last().map(|entry| *entry.get_log_id()).max(request.prev_log_id)
}

/// The request with which a leader sends its snapshot to another member.
#[derive(Serialize, Deserialize)]
pub(super) struct SnapshotRequest {
    pub(super) vote: Vote,
    pub(super) meta: SnapshotMeta,
    pub(super) state: SerdeBytes,
}

/// Creates a connection to each peer for openraft.
pub(super) struct RaftConnector<T> {
    pub(super) transport: T,
    pub(super) request_codec: RaftRequestCodec,
    pub(super) participation_gate: RaftParticipationGate,
    pub(super) config: LogConfig,
    pub(super) latencies: LatencyTracker,
}

impl<T: Transport> RaftNetworkFactory<TypeConfig> for RaftConnector<T> {
    type Network = RaftPeerConnection<T>;

    async fn new_client(&mut self, peer_id: u64, node: &RaftNode) -> RaftPeerConnection<T> {
        RaftPeerConnection {
            transport: self.transport.clone(),
            request_codec: self.request_codec,
            participation_gate: self.participation_gate.clone(),
            peer_id,
            peer: node.name.clone(),
            config: self.config,
            latencies: self.latencies.clone(),
        }
    }
}

/// Raft's connection to one peer.
pub(super) struct RaftPeerConnection<T> {
    transport: T,
    request_codec: RaftRequestCodec,
    participation_gate: RaftParticipationGate,
    peer_id: u64,
    peer: NodeId,
    config: LogConfig,
    latencies: LatencyTracker,
}

impl<T: Transport> RaftPeerConnection<T> {
    /// The term on the peer's disk.
    pub(super) async fn ask_for_term(&self) -> Result<u64, Unreachable> {
        self.call_with_repeats(RpcKind::Term, &(), self.config.append_timeout).await
    }

    /// Sends a request that may arrive several times. A late answer can mean a slow peer, for which the first request
    /// waits, or a broken connection, which the repeated ones get around.
    async fn call_with_repeats<Q: Serialize, A: for<'de> Deserialize<'de>>(
        &self,
        kind: RpcKind,
        request: &Q,
        interval: Duration,
    ) -> Result<A, Unreachable> {
        tokio::select! {
            result = self.call(kind, request, RESPONSE_TIMEOUT) => result,
            response = self.repeat_until_answered(kind, request, interval) => Ok(response),
        }
    }

    async fn repeat_until_answered<Q: Serialize, A: for<'de> Deserialize<'de>>(
        &self,
        kind: RpcKind,
        request: &Q,
        interval: Duration,
    ) -> A {
        // A request over a new connection takes three round trips.
        let mut interval = interval.max(self.latencies.round_trip(&self.peer) * 3);
        let mut sent_at = Instant::now();
        loop {
            tokio::time::sleep_until(sent_at + interval).await;
            sent_at = Instant::now();
            if let Ok(response) = self.call(kind, request, interval).await {
                return response;
            }
            // Spare a peer that stays slow.
            interval += interval / 16;
        }
    }

    async fn call<Q: Serialize, A: for<'de> Deserialize<'de>>(
        &self,
        kind: RpcKind,
        request: &Q,
        timeout: Duration,
    ) -> Result<A, Unreachable> {
        // Send nothing until the other members have confirmed that this node's disk lost nothing. Before that, no node
        // may follow this node or vote for it. Raft retries after a pause.
        if !self.participation_gate.may_participate() {
            return Err(Unreachable::new(&RaftRequestError::StartupCheckPending));
        }
        let floors = &self.participation_gate.floors.all();
        let request =
            OutgoingRequest { codec: self.request_codec, peer: &self.peer, kind, floors, payload: request, timeout };
        let result = self.participation_gate.send(&self.transport, request).await;
        let response = result.map_err(|error| Unreachable::new(&error))?;
        postcard::from_bytes(&response).map_err(|error| Unreachable::new(&error))
    }
}

type RpcError = RPCError<u64, RaftNode, RaftError<u64>>;

impl<T: Transport> RaftNetwork<TypeConfig> for RaftPeerConnection<T> {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        let sent_at = Instant::now();
        let response = self.call_with_repeats(RpcKind::Append, &rpc, self.config.append_timeout).await?;
        if rpc.entries.is_empty() {
            self.latencies.record_heartbeat(&self.peer, sent_at);
        }
        if let AppendEntriesResponse::HigherVote(vote) = &response {
            check_one_leader_per_term(&rpc.vote, vote).map_err(|error| Unreachable::new(&error))?;
        }
        let last_sent = last_sent_entry(&rpc);
        let last_matched = match &response {
            AppendEntriesResponse::Success => Some(last_sent),
            AppendEntriesResponse::PartialSuccess(last_matched) => Some(*last_matched),
            AppendEntriesResponse::Conflict | AppendEntriesResponse::HigherVote(_) => None,
        };
        // Record what the follower must now have on its disk, before Raft counts its acknowledgement.
        if let Some(last_matched) = last_matched {
            self.participation_gate
                .floors
                .raise(self.peer_id, &AckedLogPosition::of_follower(&rpc.vote, last_matched, rpc.leader_commit));
        }
        Ok(response)
    }

    async fn vote(&mut self, rpc: VoteRequest<u64>, _: RPCOption) -> Result<VoteResponse<u64>, RpcError> {
        let sent_at = Instant::now();
        let response: VoteResponse<u64> = tokio::select! {
            response = self.call(RpcKind::Vote, &rpc, RESPONSE_TIMEOUT) => {
                let response = response?;
                // Only this duration is a latency. That of a repeated request includes an outage.
                self.latencies.record_vote(sent_at);
                response
            }
            response = self.repeat_until_answered(RpcKind::Vote, &rpc, self.config.election_min) => response,
        };
        if response.last_log_id > rpc.last_log_id {
            self.participation_gate.elections.record_newer_log();
        }
        self.participation_gate.floors.raise(self.peer_id, &AckedLogPosition::of_voter(&response.vote));
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        let request = SnapshotRequest { vote, meta: snapshot.meta, state: *snapshot.snapshot };
        tokio::select! {
            response = self.call(RpcKind::Snapshot, &request, SNAPSHOT_TIMEOUT) => {
                // Return `Unreachable`, not `StreamingError::Network`: after the latter, openraft would send the
                // snapshot again without a pause.
                let response: SnapshotResponse<u64> = response.map_err(StreamingError::Unreachable)?;
                check_one_leader_per_term(&vote, &response.vote).map_err(|error| Unreachable::new(&error))?;
                Ok(response)
            }
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    fn backoff(&self) -> Backoff {
        // A returning peer must hear from its leader before it stands for election.
        let max_backoff = self.config.election_min / 2;
        Backoff::new(std::iter::successors(Some(FIRST_BACKOFF.min(max_backoff)), move |last| {
            Some(last.saturating_mul(2).min(max_backoff))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_of_another_cluster_or_generation_are_refused_unread() {
        let codec_for = |cluster: &str, generation| {
            RaftRequestCodec::new(&LogIdentity { cluster: cluster.to_owned(), generation, node: NodeId::from("n1") })
        };
        let floors = AckedLogPositions::from([(7, AckedLogPosition::default())]);
        let body = codec_for("prod", 1).frame(&floors, &"hello").expect("encodes");
        assert_eq!(codec_for("prod", 1).unframe::<String>(RpcKind::Vote, &body), Ok((floors, "hello".to_owned())));
        for other in [codec_for("prod", 2), codec_for("test", 1)] {
            assert_eq!(other.unframe::<String>(RpcKind::Vote, &body), Err(RaftRequestError::ForeignCluster));
        }
        let n1_identity = |generation| LogIdentity { cluster: "prod".into(), generation, node: NodeId::from("n1") };
        assert_eq!(codec_for("prod", 0).newer_recovery_generation(&n1_identity(0), &body), Some(1));
        assert_eq!(codec_for("prod", 1).newer_recovery_generation(&n1_identity(1), &body), None, "it is this one");
        assert_eq!(codec_for("prod", 2).newer_recovery_generation(&n1_identity(2), &body), None, "it is an older one");
        for length in 0..9 {
            assert_eq!(
                codec_for("prod", 1).unframe::<String>(RpcKind::Vote, &body[..length]),
                Err(RaftRequestError::ForeignCluster)
            );
        }
    }
}
