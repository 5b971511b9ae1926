//! Answers the requests of other nodes.

use super::error::{HandleError, LogError};
use super::known::{Floor, Floors};
use super::network::{RpcKind, SnapshotRequest, Transport};
use super::plausible::Receiver;
use super::raft::RaftLog;
use super::reverted::Reverted;
use super::types::{Snapshot, TypeConfig};
use hafen_state::storage::snapshot::{self as codec, SnapshotError};
use openraft::RaftLogId as _;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use serde::Serialize;
use std::fmt;
use tokio_util::bytes::Bytes;

impl<T: Transport> RaftLog<T> {
    /// Answers a request that another node sent through its [`Transport`]. Can be called from any runtime. A vote or an
    /// append is fsynced before this returns.
    pub async fn handle(&self, kind: RpcKind, body: Bytes) -> Result<Bytes, HandleError> {
        let inner = &self.inner;
        if let Some(generation) = inner.framing.newer(&inner.identity, &body) {
            inner.admission.heed(generation).await;
        }
        // Pass the news on: the sender may not reach the nodes of the newer generation.
        if let Some(LogError::LeftBehind { generation, .. }) = inner.halt.get() {
            return Err(HandleError::LeftBehind { generation });
        }
        match kind {
            RpcKind::Append => self.handle_append(inner.framing.unframe(kind, &body)?).await,
            RpcKind::Vote => self.handle_vote(inner.framing.unframe(kind, &body)?).await,
            RpcKind::Snapshot => self.handle_snapshot(inner.framing.unframe(kind, &body)?).await,
            // Do not merge the sender's floors here. The sender may have been away for a while, and may know the old
            // floor of a voter that was removed and then came back with an empty disk.
            RpcKind::Forward => {
                let (_, request) = inner.framing.unframe(kind, &body)?;
                answer(&self.lead(request).await)
            }
            RpcKind::Known => {
                let (_, id) = inner.framing.unframe::<u64>(kind, &body)?;
                answer(&inner.admission.tell(id))
            }
            RpcKind::Reverted => {
                let (_, word) = inner.framing.unframe::<Reverted>(kind, &body)?;
                inner.reverted.send_modify(|said| _ = said.insert(word.node.clone(), word));
                answer(&())
            }
        }
    }

    async fn handle_append(
        &self,
        (floors, request): (Floors, AppendEntriesRequest<TypeConfig>),
    ) -> Result<Bytes, HandleError> {
        let admission = &self.inner.admission;
        self.receiver().check_append(&request)?;
        admission.hear(&floors).await?;
        if let Some(leader) = request.vote.leader_id().voted_for() {
            let sent = request.entries.last().map(|entry| *entry.get_log_id()).max(request.prev_log_id);
            admission.known.raise(leader, &Floor::leads(&request.vote, sent, request.leader_commit));
        }
        admission.saw_commit(request.leader_commit);
        answer(&self.inner.raft.append_entries(request).await.map_err(|error| self.stopped(&error))?)
    }

    async fn handle_vote(&self, (floors, request): (Floors, VoteRequest<u64>)) -> Result<Bytes, HandleError> {
        let admission = &self.inner.admission;
        self.receiver().check_candidate(&request.vote)?;
        admission.hear(&floors).await?;
        // The candidate counts on the previous machine of this name, which had entries that this one still lacks.
        if !admission.has_own_join() {
            return Err(HandleError::Joining);
        }
        let vote = request.vote;
        let given = self.inner.raft.vote(request).await.map_err(|error| self.stopped(&error))?;
        // Record only a vote that this node grants. A candidate without granted votes leads nobody, so it may lose its
        // own vote without harm. And a rejected candidate may be a copy of a virtual machine: its vote must not make
        // the original look as if its disk had lost something.
        if let Some(candidate) = vote.leader_id().voted_for().filter(|_| given.vote_granted) {
            admission.known.raise(candidate, &Floor::voted(&vote));
        }
        answer(&given)
    }

    async fn handle_snapshot(&self, (floors, request): (Floors, SnapshotRequest)) -> Result<Bytes, HandleError> {
        self.receiver().check_snapshot(&request.vote, request.meta.last_log_id)?;
        // A snapshot of a newer release is passed on: installing it halts this node with the advice to update.
        if let Err(SnapshotError::Damaged(why)) = codec::decode(&request.state.0) {
            return Err(HandleError::Malformed(why));
        }
        self.inner.admission.hear(&floors).await?;
        let snapshot = Snapshot { meta: request.meta, snapshot: Box::new(request.state) };
        let installed = self.inner.raft.install_full_snapshot(request.vote, snapshot).await;
        answer(&installed.map_err(|error| self.stopped(&error))?)
    }

    fn receiver(&self) -> Receiver {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow();
        Receiver {
            id: metrics.id,
            vote: metrics.vote,
            committed: metrics.last_applied.max(self.inner.store.committed()),
        }
    }

    fn stopped(&self, error: &dyn fmt::Display) -> HandleError {
        HandleError::Stopped(self.inner.halt.get().map_or_else(|| error.to_string(), |reason| reason.to_string()))
    }
}

fn answer<A: Serialize>(answer: &A) -> Result<Bytes, HandleError> {
    postcard::to_stdvec(answer).map(Bytes::from).map_err(|error| HandleError::Malformed(error.to_string()))
}
