//! A starting voter checks that its disk has lost nothing, and takes part in Raft only after that.
//!
//! At every start the node asks all other members how much of the log it has acknowledged before. Its disk must contain
//! at least that much. This position is called its floor (see `floors`). The answers also show whether `hafen recover`
//! has continued the cluster without this node. Until the check ends, the node sends and answers no vote or append
//! request, does not stand for election, and accepts no proposal. That holds even if openraft believes that this node
//! leads. The check ends when all members have answered, or when a majority (this node included) has answered and the
//! others have timed out (`round`). It needs no leader and no log, so a whole cluster can start at once.
//!
//! A voter stops if its disk contains less than it has acknowledged. A node also stops whenever it learns of a newer
//! generation, which means that `hafen recover` has run on another node. In both cases it records the reason on disk.
//! After that its log is only read, to find out what this node ran.
//!
//! Acknowledgements from before this machine joined came from a previous machine of the same name. A member that missed
//! the replacement still remembers them. They do not stop this node, but this node refuses that member's requests until
//! its own log has caught up.

mod round;

pub use round::AwaitedMembers;

use super::elections::ElectionControl;
use super::error::{LogError, RaftRequestError};
use super::instance::Raft;
use super::network::{OutgoingRequest, RaftRequestCodec, RpcKind, Transport, TransportError, mark_as_from_sole_voter};
use super::raft::LogIdentity;
use super::sole_voter::SoleVoterStatus;
use super::state_machine::StatePublisher;
use super::store::RaftLogStore;
use super::types::{LogId, raft_id};
use crate::floors::{AckedLogPosition, AckedLogPositions, AckedPositionTracker, LogPosition};
use hafen_model::{LogIndex, NodeId};
use round::{RECENT_QUORUM_WINDOW, StartupQueryRound, StartupQueryStep};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::bytes::Bytes;

/// Timeout of one request that asks a member which log entries this node has acknowledged. The timeout allows for a
/// member that is just starting and has not opened its port yet.
const ACKED_POSITION_QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a member that has not answered is asked again.
const ACKED_POSITION_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Decides whether this node may vote and acknowledge log entries. All clones of this value share one state.
#[derive(Clone)]
pub(super) struct RaftParticipationGate {
    pub(super) own_id: u64,
    joined_at: LogIndex,
    pub(super) floors: AckedPositionTracker,
    pub(super) store: RaftLogStore,
    /// The last entry in the snapshot that this node loaded at its start. The log may lack the entries up to this one.
    pub(super) startup_snapshot: Option<LogId>,
    pub(super) elections: ElectionControl,
    pub(super) sole_voter: SoleVoterStatus,
    /// How often `hafen recover` has continued the cluster, as far as this node's log knows.
    generation: u64,
    /// The members that this node waits for at the start.
    pub(super) awaited_members: watch::Sender<AwaitedMembers>,
    quorum_contact: Arc<Mutex<LastQuorumContact>>,
}

/// When this node last had contact with a quorum, since its daemon started.
#[derive(Default)]
struct LastQuorumContact {
    last_seen_at: Option<Instant>,
    committed: Option<LogId>,
}

impl RaftParticipationGate {
    pub(super) fn new(
        identity: &LogIdentity,
        joined_at: LogIndex,
        store: RaftLogStore,
        publisher: &StatePublisher,
    ) -> Self {
        Self {
            own_id: raft_id(&identity.node),
            joined_at,
            floors: store.floors(),
            store,
            startup_snapshot: publisher.applied().last,
            elections: ElectionControl::new(),
            sole_voter: SoleVoterStatus::new(raft_id(&identity.node), joined_at, publisher.state.subscribe()),
            generation: identity.generation,
            awaited_members: watch::Sender::default(),
            quorum_contact: Arc::default(),
        }
    }

    /// Records what the sender of a request knows about each voter's disk. Fails if this node must not handle the
    /// request, for example because its own disk has lost data. Called before the request itself is handled.
    pub(super) async fn merge_and_check_acked_positions(
        &self,
        floors: &AckedLogPositions,
    ) -> Result<(), RaftRequestError> {
        if floors
            .get(&self.own_id)
            .is_some_and(|floor| floor.predates_log_index(self.joined_at) && floor.is_ahead_of(&self.position()))
        {
            return Err(RaftRequestError::NotCaughtUpAfterJoin);
        }
        self.floors.merge(floors);
        self.check_no_acked_data_lost("another voter")
            .await
            .map_err(|error| RaftRequestError::Stopped(error.to_string()))?;
        match self.store.halt_reason() {
            Some(reason) => Err(RaftRequestError::Stopped(reason.to_string())),
            None if self.elections.has_passed_startup_check() => Ok(()),
            None => Err(RaftRequestError::StartupCheckPending),
        }
    }

    /// Fails if this disk lacks something that this node is known to have stored.
    async fn check_no_acked_data_lost(&self, reporter: &str) -> Result<(), LogError> {
        let Some(floor) = self.floors.get(self.own_id) else { return Ok(()) };
        let position = self.position();
        if !floor.is_ahead_of(&position) || floor.predates_log_index(self.joined_at) {
            return Ok(());
        }
        let error = LogError::Reverted {
            path: self.store.path().to_path_buf(),
            what: format!("{reporter} saw it at {floor}, but it is now at {position}"),
        };
        self.store.halt_permanently(error.clone()).await;
        Err(error)
    }

    fn position(&self) -> LogPosition {
        let stored_position = self.store.position();
        LogPosition { last: stored_position.last.max(self.startup_snapshot), ..stored_position }
    }

    /// Whether the local log contains the entry that admitted this machine to the cluster.
    pub(super) fn has_own_join_entry(&self) -> bool {
        self.position().last.map_or(0, |last| last.index) >= self.joined_at.0
    }

    /// Whether this node may send Raft requests, vote, and acknowledge log entries.
    pub(super) fn may_participate(&self) -> bool {
        self.elections.has_passed_startup_check() && self.store.halt_reason().is_none()
    }

    /// Stops this node for good if another node reported a newer generation. That means that `hafen recover` has
    /// continued the cluster without this node.
    pub(super) async fn halt_if_recovered_elsewhere(&self, generation: u64) {
        if generation > self.generation && self.store.halt_reason().is_none() {
            self.store
                .halt_permanently(LogError::LeftBehind { path: self.store.path().to_path_buf(), generation })
                .await;
        }
    }

    /// Stops this node for good, because another machine has joined under its name. The error carries this node's own
    /// generation (the number of recoveries), and not a higher one. Members stop when they see a higher generation, so
    /// they would stop too.
    async fn halt_as_replaced(&self) {
        if self.store.halt_reason().is_none() {
            let path = self.store.path().to_path_buf();
            self.store.halt_permanently(LogError::LeftBehind { path, generation: self.generation }).await;
        }
    }

    /// Stops this node for good if a peer's error says that the cluster continues without this machine.
    pub(super) async fn halt_if_excluded(&self, error: &TransportError) {
        match error {
            TransportError::LeftBehind { generation } => self.halt_if_recovered_elsewhere(*generation).await,
            TransportError::Replaced => self.halt_as_replaced().await,
            TransportError::NotSent(_)
            | TransportError::UnknownKey
            | TransportError::Unknown(_)
            | TransportError::PeerIsSoleVoter => {}
        }
    }

    /// Sends a request to another member. Stops this node for good if the answer shows that it must not use its log.
    pub(super) async fn send<T: Transport, Q: Serialize>(
        &self,
        transport: &T,
        request: OutgoingRequest<'_, Q>,
    ) -> Result<Bytes, TransportError> {
        let OutgoingRequest { codec, peer, kind, floors, payload, timeout } = request;
        let sole_voter_entry = self.sole_voter.membership_entry();
        let body = codec.frame(floors, payload).map_err(|error| TransportError::NotSent(error.to_string()))?;
        let body = if sole_voter_entry.is_some() { mark_as_from_sole_voter(&body) } else { body };
        if body.len() > kind.max_bytes() {
            let error = RaftRequestError::TooLarge { limit: kind.max_bytes() };
            tracing::error!(%peer, kind = kind.as_str(), bytes = body.len(), %error, "failed to send a raft request");
            return Err(TransportError::NotSent(error.to_string()));
        }
        let result = transport.send(peer, kind, body, timeout).await;
        if let Err(error) = &result {
            self.halt_if_excluded(error).await;
            let is_still_sole_voter =
                sole_voter_entry.is_some() && sole_voter_entry == self.sole_voter.membership_entry();
            if *error == TransportError::PeerIsSoleVoter && is_still_sole_voter && self.store.halt_reason().is_none() {
                self.store.halt_permanently(LogError::BothAlone { peer: peer.clone() }).await;
            }
        }
        result
    }

    /// Records on the leader that a quorum acknowledged it `age` ago.
    pub(super) fn record_quorum_contact(&self, age: Duration) {
        let mut contact = self.lock_quorum_contact();
        contact.last_seen_at = contact.last_seen_at.max(Instant::now().checked_sub(age));
    }

    /// Records on a follower the commit index that the leader reports. Only a growing index proves a quorum, because a
    /// leader that has lost its quorum still sends heartbeats.
    pub(super) fn record_leader_commit(&self, committed: Option<LogId>) {
        let mut contact = self.lock_quorum_contact();
        if contact.committed.is_some() && committed > contact.committed {
            contact.last_seen_at = Some(Instant::now());
        }
        contact.committed = contact.committed.max(committed);
    }

    fn lock_quorum_contact(&self) -> MutexGuard<'_, LastQuorumContact> {
        // No update panics halfway, so the value is consistent even after a panic elsewhere.
        self.quorum_contact.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tells the voter with this Raft id what its disk must contain, as far as this node knows.
    pub(super) fn answer_acked_position_query(&self, id: u64) -> AckedPositionReply {
        let last_seen_at = self.lock_quorum_contact().last_seen_at;
        let had_recent_quorum = last_seen_at.is_some_and(|seen_at| seen_at.elapsed() < RECENT_QUORUM_WINDOW);
        AckedPositionReply { floor: self.floors.get(id), had_recent_quorum }
    }

    /// Asks the other members whether this node's disk has lost anything. If not, lets this node take part in Raft.
    pub(super) async fn run_startup_disk_check<T: Transport>(
        self,
        raft: Raft,
        transport: T,
        request_codec: RaftRequestCodec,
        silent_member_timeout: Duration,
    ) {
        // A halted node never takes part in Raft, so its disk need not be checked.
        if self.store.halt_reason().is_some() {
            return;
        }
        let Some(OtherMembers { voters, peers }) = self.other_members(&raft).await else { return };
        let (reply_sender, mut reply_receiver) = mpsc::unbounded_channel();
        for peer in &peers {
            tokio::spawn(query_acked_position(
                transport.clone(),
                request_codec,
                peer.clone(),
                self.clone(),
                reply_sender.clone(),
            ));
        }
        drop(reply_sender);
        let mut round = StartupQueryRound::new(voters, peers, silent_member_timeout, Instant::now());
        while let StartupQueryStep::Wait(deadline) = round.next_step(Instant::now()) {
            self.awaited_members.send_replace(round.awaited_members());
            let reply = match deadline {
                Some(deadline) => tokio::time::timeout_at(deadline, reply_receiver.recv()).await,
                None => Ok(reply_receiver.recv().await),
            };
            let (peer, AckedPositionReply { floor, had_recent_quorum }) = match reply {
                Ok(Some((peer, QueryResult::Replied(reply)))) => (peer, reply),
                Ok(Some((peer, QueryResult::UnknownKey))) => {
                    round.record_unknown_key(peer);
                    continue;
                }
                // All query tasks have ended, and too few members answered. Either `hafen recover` has continued the
                // cluster without this node, or the log is closing.
                Ok(None) => return,
                Err(_) => continue,
            };
            round.record_reply(&peer, had_recent_quorum, Instant::now());
            if let Some(floor) = floor {
                self.floors.raise(self.own_id, &floor);
            }
            if let Err(error) = self.check_no_acked_data_lost(peer.as_str()).await {
                tracing::error!(%error, "this node cannot take part in the cluster");
                return;
            }
        }
        if self.store.halt_reason().is_some() {
            return;
        }
        match round.awaited_members() {
            AwaitedMembers::Silent(silent, _) => {
                tracing::warn!(?silent, "joining the replicated log although some members did not answer")
            }
            AwaitedMembers::Majority(_) | AwaitedMembers::UnknownKey(_) | AwaitedMembers::Nobody => {
                tracing::info!("the members that answered confirm that the local log is complete")
            }
        }
        self.end_startup_check();
    }

    /// Lets this node take part in Raft without waiting for further answers.
    pub(super) fn end_startup_check(&self) {
        self.awaited_members.send_replace(AwaitedMembers::Nobody);
        self.elections.pass_startup_check();
    }

    /// The members that this node must ask. None: Raft has stopped.
    async fn other_members(&self, raft: &Raft) -> Option<OtherMembers> {
        let own_id = self.own_id;
        let members = raft.with_raft_state(move |state| {
            let membership = state.membership_state.effective().membership();
            let mut members_without_self = OtherMembers::default();
            for (id, node) in membership.nodes() {
                if *id == own_id {
                    continue;
                }
                members_without_self.peers.insert(node.name.clone());
                if membership.voter_ids().any(|voter| voter == *id) {
                    members_without_self.voters.insert(node.name.clone());
                }
            }
            members_without_self
        });
        members.await.ok()
    }
}

/// The members of the log, without this node.
#[derive(Default)]
struct OtherMembers {
    voters: BTreeSet<NodeId>,
    /// All other voters and learners. Learners are asked too, because an operator may have run `hafen recover` on one.
    peers: BTreeSet<NodeId>,
}

/// A member's reply to a starting node that asks what its own disk must contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AckedPositionReply {
    /// The minimum that the asking node must have on its disk, as far as the replying node knows.
    floor: Option<AckedLogPosition>,
    /// Whether the answering node had contact with a quorum recently.
    had_recent_quorum: bool,
}

enum QueryResult {
    Replied(AckedPositionReply),
    /// The query continues, because this node may yet learn the key.
    UnknownKey,
}

/// Asks one member what this node's disk must contain. Retries until it replies, or until the reply is no longer
/// needed.
async fn query_acked_position<T: Transport>(
    transport: T,
    request_codec: RaftRequestCodec,
    peer: NodeId,
    participation_gate: RaftParticipationGate,
    reply_sender: mpsc::UnboundedSender<(NodeId, QueryResult)>,
) {
    while !reply_sender.is_closed() && participation_gate.store.halt_reason().is_none() {
        let request = OutgoingRequest {
            codec: request_codec,
            peer: &peer,
            kind: RpcKind::AckedPositionQuery,
            floors: &AckedLogPositions::new(),
            payload: &participation_gate.own_id,
            timeout: ACKED_POSITION_QUERY_TIMEOUT,
        };
        match participation_gate.send(&transport, request).await.map(|bytes| decode_acked_position_reply(&bytes)) {
            Ok(Some(reply)) => {
                let _ = reply_sender.send((peer, QueryResult::Replied(reply)));
                return;
            }
            Err(TransportError::UnknownKey) => _ = reply_sender.send((peer.clone(), QueryResult::UnknownKey)),
            Ok(None) | Err(_) => {}
        }
        tokio::time::sleep(ACKED_POSITION_RETRY_PAUSE).await;
    }
}

/// Decodes an [`AckedPositionReply`]. Nodes of the previous release omit `had_recent_quorum`. The field is taken as
/// true for such nodes, which selects the short wait for members that do not answer. That matches the previous release,
/// which does not wait for those members at all.
fn decode_acked_position_reply(bytes: &[u8]) -> Option<AckedPositionReply> {
    if let Ok(reply) = postcard::from_bytes(bytes) {
        return Some(reply);
    }
    let floor = postcard::from_bytes(bytes).ok()?;
    Some(AckedPositionReply { floor, had_recent_quorum: true })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_floor_reply_is_compatible_with_the_last_release() {
        let floor = Some(AckedLogPosition::default());
        for (floor, had_recent_quorum) in [(floor, true), (floor, false), (None, false)] {
            let reply = postcard::to_vec(&(floor, had_recent_quorum)).expect("encodes");
            assert_eq!(postcard::to_vec(&AckedPositionReply { floor, had_recent_quorum }).expect("encodes"), reply);
            assert_eq!(decode_acked_position_reply(&reply), Some(AckedPositionReply { floor, had_recent_quorum }));
            assert_eq!(postcard::from_bytes(&reply), Ok(floor), "as the last release reads it");
            let reply = postcard::to_vec(&floor).expect("encodes");
            assert_eq!(
                decode_acked_position_reply(&reply),
                Some(AckedPositionReply { floor, had_recent_quorum: true }),
                "as the last release says it"
            );
        }
    }
}
