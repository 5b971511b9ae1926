//! Pauses Raft while one node of a pair proves that its peer is off, and lets that node continue alone.
//!
//! Only the Raft instance is replaced. The file stays open, and the applied state and all channels pass to the next
//! instance, so readers see no older state and no event twice.
//!
//! Invariants:
//! - while the log is paused, this node acknowledges nothing, so its peer can commit nothing that it lacks;
//! - the node becomes the only voter in one transaction, with entries of a new term. The peer has no entry of that
//!   term, because it cannot lead without the vote of this node.

use super::error::LogError;
use super::network::Transport;
use super::raft::RaftLog;
use super::types::{LogId, LogProposal, RaftEntry, RaftNode, Vote, raft_id};
use crate::instance::sorted_names;
use crate::propose::encode_entry_now;
use hafen_model::planted::{Planted, planted};
use hafen_model::{LogIndex, NodeId};
use hafen_state::pair::{Alone, LogTail};
use hafen_state::storage::snapshot as codec;
use hafen_state::{Command, Entry};
use openraft::{CommittedLeaderId, EntryPayload, Membership};
use std::collections::{BTreeMap, BTreeSet};

/// A log whose Raft is stopped. It stays stopped until one of the two methods that consume this value is called.
#[must_use]
pub struct PausedLog<T> {
    log: RaftLog<T>,
    tail: LogTail,
    /// The newest membership in the log, committed or not.
    membership: Membership<u64, RaftNode>,
}

impl<T: Transport> RaftLog<T> {
    /// Stops Raft, and reads the entries that are not applied. Returns only after a write to the disk has succeeded, so
    /// that a node whose disk hangs fences nobody.
    pub async fn pause(&self) -> Result<PausedLog<T>, LogError> {
        let inner = &self.inner;
        let Some(instance) = inner.lock_instance().take() else {
            return Err(inner.halt.get().unwrap_or(LogError::Paused));
        };
        if planted(Planted::PairLogRunsDuringProof) {
            *inner.lock_instance() = Some(instance);
        } else {
            instance.stop().await;
        }
        inner.view.send_modify(|view| {
            view.leadership.leader = None;
            view.leadership.is_self = false;
            view.quorum_ack_age = None;
        });
        inner.store.sync().await?;
        let (tail, membership) = self.read_tail().await.inspect_err(|error| inner.halt.set(error))?;
        Ok(PausedLog { log: self.clone(), tail, membership })
    }

    /// Reads the log without a pause. The result has every entry that this node had acknowledged before the call. None
    /// if the log has halted, or if a snapshot has replaced entries meanwhile.
    pub async fn current_tail(&self) -> Option<LogTail> {
        let applied_before = self.inner.publisher.applied().last;
        let (tail, _) = self.read_tail().await.ok()?;
        if self.inner.halt.get().is_none() && self.inner.store.last_purged() <= applied_before {
            Some(tail)
        } else {
            None
        }
    }

    async fn read_tail(&self) -> Result<(LogTail, Membership<u64, RaftNode>), LogError> {
        let applied = self.inner.publisher.applied();
        let mut membership = applied.membership.membership().clone();
        let mut entries: Vec<(LogIndex, Entry)> = Vec::new();
        for RaftEntry { log_id, payload } in self.inner.store.entries_after(applied.last).await? {
            match payload {
                EntryPayload::Membership(newer_membership) => membership = newer_membership,
                EntryPayload::Normal(proposal) if proposal.is_valid_in_term(log_id.leader_id.term) => {
                    let entry = codec::decode_entry(&proposal.entry.0)
                        .map_err(|error| LogError::UndecodableEntry { index: log_id.index, why: error.to_string() })?;
                    entries.push((LogIndex(log_id.index), entry));
                }
                EntryPayload::Normal(_) | EntryPayload::Blank => {}
            }
        }
        let mut voter_sets: Vec<BTreeSet<NodeId>> = Vec::new();
        // Until this machine has applied its admission, the memberships may name a previous machine of the same name.
        if applied.state.index >= self.inner.config.joined_at {
            for voter_ids in membership.get_joint_config() {
                voter_sets.push(sorted_names(&membership, voter_ids.iter().copied()).into_iter().collect());
            }
        }
        let entries: Vec<(LogIndex, &Entry)> = entries.iter().map(|(index, entry)| (*index, entry)).collect();
        Ok((LogTail::new(applied.state, &entries, voter_sets), membership))
    }
}

impl<T: Transport> PausedLog<T> {
    pub fn tail(&self) -> &LogTail {
        &self.tail
    }

    /// Starts Raft again with an unchanged log.
    pub async fn resume(self) -> Result<(), LogError> {
        self.log.inner.start_instance().await
    }

    /// Makes this node the only voter, appends `alone`, and starts Raft again. The node then elects itself, which
    /// commits the tail and the new entries. The caller must have checked the tail, and must have proof that the peer
    /// will not do the same.
    pub async fn continue_alone(self, alone: Alone) -> Result<(), LogError> {
        let inner = &self.log.inner;
        let own_id = raft_id(&inner.identity.node);
        // A snapshot from the leader may reach beyond the log, if Raft was stopped before it could purge the log.
        let last_applied = inner.publisher.applied().last;
        let position = inner.store.position();
        let last = position.last.max(last_applied);
        let last_term = position.term.max(last.map_or(0, |id| id.leader_id.term));
        let term = if planted(Planted::PairAloneInSameTerm) { last_term } else { last_term + 1 };
        let index = last.map_or(0, |id| id.index + 1);

        let members: BTreeMap<u64, RaftNode> = self.membership.nodes().map(|(id, node)| (*id, node.clone())).collect();
        let membership = Membership::new(vec![BTreeSet::from([own_id])], members);
        let (proposal, _) = LogProposal::new(None, encode_entry_now(vec![Command::Alone(alone)]));
        let log_id = |index: u64| LogId::new(CommittedLeaderId::new(term, own_id), index);
        let entries = vec![
            RaftEntry { log_id: log_id(index), payload: EntryPayload::Membership(membership) },
            RaftEntry { log_id: log_id(index + 1), payload: EntryPayload::Normal(proposal) },
        ];
        let purge_up_to = if position.last < last_applied { last_applied } else { None };
        inner.store.append_with_vote(Vote::new(term, own_id), entries, purge_up_to).await?;
        tracing::warn!(term, index, "this node continues as the only voter");

        // The proof shows that this disk has lost nothing, so there is no need to wait for the peer's answer.
        inner.participation_gate.end_startup_check();
        inner.start_instance().await
    }
}
