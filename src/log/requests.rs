//! Answers the requests of other nodes.

use super::error::{LogError, RaftRequestError};
use super::instance::Raft;
use super::network::{RpcKind, SnapshotRequest, Transport, last_sent_entry};
use super::raft::RaftLog;
use super::reverted::DiskRollbackReport;
use super::types::{Snapshot, TypeConfig};
use crate::floors::{AckedLogPosition, AckedLogPositions};
use crate::validate::RequestValidator;
use hafen_state::storage::snapshot::{self as codec, SnapshotError};

use openraft::raft::{AppendEntriesRequest, VoteRequest};
use serde::Serialize;
use std::fmt;
use tokio_util::bytes::Bytes;

impl<T: Transport> RaftLog<T> {
    /// Answers a request that another node sent through its [`Transport`]. Can be called from any runtime. A vote or an
    /// append is fsynced before this returns.
    pub async fn handle(&self, kind: RpcKind, body: Bytes) -> Result<Bytes, RaftRequestError> {
        let inner = &self.inner;
        if let Some(generation) = inner.request_codec.newer_recovery_generation(&inner.identity, &body) {
            inner.participation_gate.halt_if_recovered_elsewhere(generation).await;
        }
        // Tell the sender that `hafen recover` has continued the cluster elsewhere. The sender may be unable to reach
        // the recovered node itself.
        if let Some(LogError::LeftBehind { generation, .. }) = inner.halt.get() {
            return Err(RaftRequestError::LeftBehind { generation });
        }
        let raft = inner.raft().map_err(|error| self.stopped_error(&error))?;
        let has_halted_as_split = matches!(inner.halt.get(), Some(LogError::BothAlone { .. }));
        let is_sole_voter = has_halted_as_split || inner.participation_gate.sole_voter.membership_entry().is_some();
        if is_sole_voter && inner.request_codec.is_from_sole_voter(&body) {
            return Err(RaftRequestError::BothAlone);
        }
        match kind {
            RpcKind::Append => {
                let (floors, request) = inner.request_codec.unframe(kind, &body)?;
                self.handle_append(&raft, &floors, request).await
            }
            RpcKind::Vote => {
                let (floors, request) = inner.request_codec.unframe(kind, &body)?;
                self.handle_vote(&raft, &floors, request).await
            }
            RpcKind::Snapshot => {
                let (floors, request) = inner.request_codec.unframe(kind, &body)?;
                self.handle_snapshot(&raft, &floors, request).await
            }
            // Ignore the voters' acknowledged log positions that come with a forwarded proposal. The sender may have
            // been disconnected for a while. It could then report the position of a voter that was since removed and
            // came back with an empty disk.
            RpcKind::Forward => {
                let (_, request) = inner.request_codec.unframe(kind, &body)?;
                encode_response(&self.handle_forwarded_proposal(request).await)
            }
            RpcKind::AckedPositionQuery => {
                let (_, id) = inner.request_codec.unframe::<u64>(kind, &body)?;
                encode_response(&inner.participation_gate.answer_acked_position_query(id))
            }
            RpcKind::Term => {
                let (floors, ()) = inner.request_codec.unframe(kind, &body)?;
                inner.participation_gate.merge_and_check_acked_positions(&floors).await?;
                // The previous machine of this name may have voted in a later term.
                if !inner.participation_gate.has_own_join_entry() {
                    return Err(RaftRequestError::NotCaughtUpAfterJoin);
                }
                inner.store.latencies().record_term_request();
                encode_response(&inner.store.position().term)
            }
            RpcKind::Reverted => {
                let (_, report) = inner.request_codec.unframe::<DiskRollbackReport>(kind, &body)?;
                inner.disk_rollback_reports.send_modify(|reports| {
                    reports.insert(report.node.clone(), report);
                });
                encode_response(&())
            }
        }
    }

    async fn handle_append(
        &self,
        raft: &Raft,
        floors: &AckedLogPositions,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<Bytes, RaftRequestError> {
        let participation_gate = &self.inner.participation_gate;
        self.validator(raft).check_append(&request)?;
        participation_gate.merge_and_check_acked_positions(floors).await?;
        if let Some(leader) = request.vote.leader_id().voted_for() {
            let last_sent = last_sent_entry(&request);
            participation_gate
                .floors
                .raise(leader, &AckedLogPosition::of_leader(&request.vote, last_sent, request.leader_commit));
        }
        participation_gate.record_leader_commit(request.leader_commit);
        participation_gate.elections.record_leader_commit(request.leader_commit.map_or(0, |id| id.index));
        encode_response(&raft.append_entries(request).await.map_err(|error| self.stopped_error(&error))?)
    }

    async fn handle_vote(
        &self,
        raft: &Raft,
        floors: &AckedLogPositions,
        mut request: VoteRequest<u64>,
    ) -> Result<Bytes, RaftRequestError> {
        let participation_gate = &self.inner.participation_gate;
        self.validator(raft).check_candidate(&request.vote)?;
        participation_gate.merge_and_check_acked_positions(floors).await?;
        // Do not vote before this machine has the entry that admitted it. The candidate may mean the previous machine
        // of this name, which had entries that this one still lacks.
        if !participation_gate.has_own_join_entry() {
            return Err(RaftRequestError::NotCaughtUpAfterJoin);
        }
        let vote = request.vote;
        // A leader that has handed its vote to the peer may have lost its lead before the peer got that entry. Then
        // this node cannot stand, and the peer's log is shorter. The peer has every committed entry all the same,
        // because none was committed without it.
        if let Some(candidate) = vote.leader_id().voted_for()
            && participation_gate.sole_voter.is_peer_sole_voter(candidate)
        {
            request.last_log_id = request.last_log_id.max(self.inner.store.position().last);
        }
        let response = raft.vote(request).await.map_err(|error| self.stopped_error(&error))?;
        // Record that the candidate must have this term on its disk, but only if this node grants the vote. A candidate
        // without votes leads nobody, so it does no harm if its disk loses that term. Also, a rejected candidate may be
        // a cloned virtual machine, whose term must not make the original look as if it had lost data.
        if response.vote_granted
            && let Some(candidate) = vote.leader_id().voted_for()
        {
            participation_gate.floors.raise(candidate, &AckedLogPosition::of_voter(&vote));
        }
        encode_response(&response)
    }

    async fn handle_snapshot(
        &self,
        raft: &Raft,
        floors: &AckedLogPositions,
        request: SnapshotRequest,
    ) -> Result<Bytes, RaftRequestError> {
        self.validator(raft).check_snapshot(&request.vote, request.meta.last_log_id)?;
        // Refuse only a damaged snapshot. A snapshot in a newer format goes on to Raft: installing it halts this node
        // with the advice to upgrade.
        if let Err(SnapshotError::Damaged(reason)) = codec::decode(&request.state.0) {
            return Err(RaftRequestError::Malformed(reason));
        }
        self.inner.participation_gate.merge_and_check_acked_positions(floors).await?;
        let snapshot = Snapshot { meta: request.meta, snapshot: Box::new(request.state) };
        let install_result = raft.install_full_snapshot(request.vote, snapshot).await;
        encode_response(&install_result.map_err(|error| self.stopped_error(&error))?)
    }

    fn validator(&self, raft: &Raft) -> RequestValidator {
        let metrics = raft.metrics();
        let metrics = metrics.borrow();
        RequestValidator {
            own_id: metrics.id,
            vote: metrics.vote,
            committed: metrics.last_applied.max(self.inner.store.last_committed()),
        }
    }

    fn stopped_error(&self, error: &dyn fmt::Display) -> RaftRequestError {
        RaftRequestError::Stopped(self.inner.halt.get().map_or_else(|| error.to_string(), |reason| reason.to_string()))
    }
}

fn encode_response<A: Serialize>(response: &A) -> Result<Bytes, RaftRequestError> {
    postcard::to_vec(response).map(Bytes::from).map_err(|error| RaftRequestError::Malformed(error.to_string()))
}
