//! RPCs between the nodes of the log, over a [`Transport`] that the caller provides.
//!
//! A request is one frame: a format byte, an eight-byte tag of the cluster and its generation, the floors of all voters
//! that the sender knows (`known`), and the request; the last two are encoded with postcard. This node sends Raft's own
//! requests only after it was admitted (`admission`). A frame of another cluster, generation or format is refused
//! without decoding it. An answer is plain postcard. This module never retries: Raft does, after a short back-off.

use super::admission::Admission;
use super::error::HandleError;
use super::known::{Floor, Floors};
use super::plausible::check_one_leader;
use super::raft::Identity;
use super::types::{Body, RaftNode, Snapshot, SnapshotMeta, TypeConfig, Vote};
use hafen_model::NodeId;
use openraft::error::{Fatal, RPCError, RaftError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{OptionalSend, RaftLogId as _};
use serde::{Deserialize, Serialize};
use sha2::Digest as _;
use std::future::Future;
use std::time::Duration;
use tokio_util::bytes::Bytes;

/// The limit of a snapshot, which is sent whole in one body. A state has some MiB at most; a larger one is an error.
pub(super) const MAX_SNAPSHOT_BYTES: usize = 64 << 20;
/// The limit of any other body: an append request of [`APPEND_BYTES`](super::store::APPEND_BYTES) plus one entry, with
/// a reserve.
pub(super) const MAX_RPC_BYTES: usize = 4 << 20;
/// Timeout for sending, fsyncing and installing a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long Raft waits before it contacts an unreachable peer again. Doubles up to [`Network::longest_backoff`].
const FIRST_BACKOFF: Duration = Duration::from_millis(25);
const FRAME_FORMAT: u8 = 2;
const TAG_BYTES: usize = 8;
/// How many generations ahead of its own a node recognises. Each generation is one operator's decision to continue with
/// one node.
const MOST_RECOVERIES: u64 = 16;

/// The kind of a request. Each kind has its own route.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum RpcKind {
    Append,
    Vote,
    /// Up to 64 MiB; the others stay below 4 MiB.
    Snapshot,
    /// A proposal for the leader.
    Forward,
    /// Asks what the receiver knows about the sender's earlier acknowledgements.
    Known,
    /// Reports that the sender's disk went back in time.
    Reverted,
}

impl RpcKind {
    pub const ALL: [Self; 6] = [Self::Append, Self::Vote, Self::Snapshot, Self::Forward, Self::Known, Self::Reverted];

    /// The last segment of the route.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Vote => "vote",
            Self::Snapshot => "snapshot",
            Self::Forward => "forward",
            Self::Known => "known",
            Self::Reverted => "reverted",
        }
    }

    /// The largest body that a receiver accepts.
    pub fn max_bytes(self) -> usize {
        match self {
            Self::Snapshot => MAX_SNAPSHOT_BYTES,
            Self::Append | Self::Vote | Self::Forward | Self::Known | Self::Reverted => MAX_RPC_BYTES,
        }
    }
}

/// Why a request has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// The peer certainly did not receive the request.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The peer may have received the request.
    #[error("no answer: {0}")]
    Unknown(String),
    /// The peer knows a generation in which the sender is no member. The log decides whether that generation is newer.
    #[error("the cluster goes on in generation {generation}, without this node")]
    LeftBehind { generation: u64 },
    /// Another machine has joined under the name of the sender.
    #[error("another machine has taken the place of this one")]
    Replaced,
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

/// Encodes and decodes the frames of one cluster and generation.
#[derive(Debug, Clone, Copy)]
pub(super) struct Framing([u8; TAG_BYTES]);

impl Framing {
    pub(super) fn of(identity: &Identity) -> Self {
        let mut hasher = sha2::Sha256::new();
        hasher.update(identity.generation.to_be_bytes());
        hasher.update(identity.cluster.as_bytes());
        let digest: [u8; 32] = hasher.finalize().into();
        let [a, b, c, d, e, f, g, h, ..] = digest;
        Self([a, b, c, d, e, f, g, h])
    }

    /// The generation of a request, if it is a newer generation of this cluster.
    pub(super) fn newer(self, identity: &Identity, body: &[u8]) -> Option<u64> {
        let tag = body.get(1..=TAG_BYTES).filter(|tag| *tag != self.0)?;
        let later = (1..=MOST_RECOVERIES).map(|more| identity.generation.saturating_add(more));
        later
            .into_iter()
            .find(|generation| Self::of(&Identity { generation: *generation, ..identity.clone() }).0 == tag)
    }

    pub(super) fn frame<T: Serialize>(self, floors: &Floors, request: &T) -> Result<Bytes, postcard::Error> {
        let mut start = Vec::with_capacity(256);
        start.push(FRAME_FORMAT);
        start.extend_from_slice(&self.0);
        postcard::to_extend(&(floors, request), start).map(Bytes::from)
    }

    pub(super) fn unframe<T: for<'de> Deserialize<'de>>(
        self,
        kind: RpcKind,
        body: &[u8],
    ) -> Result<(Floors, T), HandleError> {
        if body.len() > kind.max_bytes() {
            return Err(HandleError::TooLarge { limit: kind.max_bytes() });
        }
        let (format, rest) = body.split_first().ok_or(HandleError::Foreign)?;
        let (tag, request) = rest.split_at_checked(TAG_BYTES).ok_or(HandleError::Foreign)?;
        if *format != FRAME_FORMAT || tag != self.0 {
            return Err(HandleError::Foreign);
        }
        postcard::from_bytes(request).map_err(|error| HandleError::Malformed(error.to_string()))
    }
}

/// Decodes `body` as each kind of request, as it stands in a frame and alone. For `fuzzing`.
pub(super) fn decode_all(body: &[u8]) {
    fn decode<T: for<'de> Deserialize<'de>>(body: &[u8]) {
        let _ = postcard::from_bytes::<(Floors, T)>(body);
        let _ = postcard::from_bytes::<T>(body);
    }
    decode::<AppendEntriesRequest<TypeConfig>>(body);
    decode::<VoteRequest<u64>>(body);
    decode::<SnapshotRequest>(body);
    decode::<super::propose::Forward>(body);
    decode::<super::reverted::Reverted>(body);
}

/// A snapshot in a request.
#[derive(Serialize, Deserialize)]
pub(super) struct SnapshotRequest {
    pub(super) vote: Vote,
    pub(super) meta: SnapshotMeta,
    pub(super) state: Body,
}

/// Creates a connection to each peer for openraft.
pub(super) struct Network<T> {
    pub(super) transport: T,
    pub(super) framing: Framing,
    pub(super) admission: Admission,
    /// Shorter than an election timeout, so that a returning peer hears from its leader before it stands for election.
    pub(super) longest_backoff: Duration,
}

impl<T: Transport> RaftNetworkFactory<TypeConfig> for Network<T> {
    type Network = Connection<T>;

    async fn new_client(&mut self, id: u64, node: &RaftNode) -> Connection<T> {
        Connection {
            transport: self.transport.clone(),
            framing: self.framing,
            admission: self.admission.clone(),
            id,
            peer: node.name.clone(),
            longest_backoff: self.longest_backoff,
        }
    }
}

/// Raft's connection to one peer.
pub(super) struct Connection<T> {
    transport: T,
    framing: Framing,
    admission: Admission,
    id: u64,
    peer: NodeId,
    longest_backoff: Duration,
}

impl<T: Transport> Connection<T> {
    async fn call<Q: Serialize, A: for<'de> Deserialize<'de>>(
        &self,
        kind: RpcKind,
        request: &Q,
        timeout: Duration,
    ) -> Result<A, Unreachable> {
        // Send nothing until the others have confirmed that this disk lost nothing: no node may follow this one or vote
        // for it before that. Raft retries after a pause.
        if !self.admission.takes_part() {
            return Err(Unreachable::new(&HandleError::NotAdmitted));
        }
        let body =
            self.framing.frame(&self.admission.known.all(), request).map_err(|error| Unreachable::new(&error))?;
        if body.len() > kind.max_bytes() {
            let error = HandleError::TooLarge { limit: kind.max_bytes() };
            tracing::error!(peer = %self.peer, kind = kind.as_str(), bytes = body.len(), %error, "a raft request is not sent");
            return Err(Unreachable::new(&error));
        }
        let sent = self.transport.send(&self.peer, kind, body, timeout).await;
        match sent {
            Err(TransportError::LeftBehind { generation }) => self.admission.heed(generation).await,
            Err(TransportError::Replaced) => self.admission.give_way().await,
            Ok(_) | Err(TransportError::NotSent(_) | TransportError::Unknown(_)) => {}
        }
        let answer = sent.map_err(|error| Unreachable::new(&error))?;
        postcard::from_bytes(&answer).map_err(|error| Unreachable::new(&error))
    }
}

type RpcError = RPCError<u64, RaftNode, RaftError<u64>>;

impl<T: Transport> RaftNetwork<TypeConfig> for Connection<T> {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcError> {
        let answer = self.call(RpcKind::Append, &rpc, option.hard_ttl()).await?;
        if let AppendEntriesResponse::HigherVote(vote) = &answer {
            check_one_leader(&rpc.vote, vote).map_err(|error| Unreachable::new(&error))?;
        }
        let sent = rpc.entries.last().map(|entry| *entry.get_log_id()).max(rpc.prev_log_id);
        let matched = match &answer {
            AppendEntriesResponse::Success => Some(sent),
            AppendEntriesResponse::PartialSuccess(upto) => Some(*upto),
            AppendEntriesResponse::Conflict | AppendEntriesResponse::HigherVote(_) => None,
        };
        // Record the floor before Raft counts this acknowledgement.
        if let Some(matched) = matched {
            self.admission.known.raise(self.id, &Floor::followed(&rpc.vote, matched, rpc.leader_commit));
        }
        Ok(answer)
    }

    async fn vote(&mut self, rpc: VoteRequest<u64>, option: RPCOption) -> Result<VoteResponse<u64>, RpcError> {
        let answer: VoteResponse<u64> = self.call(RpcKind::Vote, &rpc, option.hard_ttl()).await?;
        self.admission.known.raise(self.id, &Floor::voted(&answer.vote));
        Ok(answer)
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
            answer = self.call(RpcKind::Snapshot, &request, SNAPSHOT_TIMEOUT) => {
                // Do not return `Network`: Raft would retry it without a pause.
                let answer: SnapshotResponse<u64> = answer.map_err(StreamingError::Unreachable)?;
                check_one_leader(&vote, &answer.vote).map_err(|error| Unreachable::new(&error))?;
                Ok(answer)
            }
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    fn backoff(&self) -> Backoff {
        let longest = self.longest_backoff;
        let doubled = move |last: &Duration| Some(last.saturating_mul(2).min(longest));
        Backoff::new(std::iter::successors(Some(FIRST_BACKOFF.min(longest)), doubled))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_of_another_cluster_or_generation_are_refused_unread() {
        let framing = |cluster: &str, generation| {
            Framing::of(&Identity { cluster: cluster.to_owned(), generation, node: NodeId::from("n1") })
        };
        let floors = Floors::from([(7, Floor::default())]);
        let body = framing("prod", 1).frame(&floors, &"hello").expect("encodes");
        assert_eq!(framing("prod", 1).unframe::<String>(RpcKind::Vote, &body), Ok((floors, "hello".to_owned())));
        for other in [framing("prod", 2), framing("test", 1)] {
            assert_eq!(other.unframe::<String>(RpcKind::Vote, &body), Err(HandleError::Foreign));
        }
        let n1 = |generation| Identity { cluster: "prod".into(), generation, node: NodeId::from("n1") };
        assert_eq!(framing("prod", 0).newer(&n1(0), &body), Some(1));
        assert_eq!(framing("prod", 1).newer(&n1(1), &body), None, "it is this one");
        assert_eq!(framing("prod", 2).newer(&n1(2), &body), None, "it is an older one");
        for cut in 0..9 {
            assert_eq!(framing("prod", 1).unframe::<String>(RpcKind::Vote, &body[..cut]), Err(HandleError::Foreign));
        }
    }
}
