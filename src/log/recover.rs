//! Continues the cluster with one node, offline. An operator does this when the other voters are lost.
//!
//! The recovery is one transaction on the closed log of this node. It writes a membership of this node alone, in a
//! higher term, and raises the generation, which counts recoveries. Every entry in the log counts as committed from
//! then on, even one that was not. This node leads as soon as it is started with the new identity. Nodes of the old
//! generation can no longer talk to it. They can return with an empty data directory.
//!
//! The recovery does not prove that the other nodes are off, and does not end their claims. The operator declares that
//! they are off, and the caller commits that statement as evidence afterwards.

use super::error::LogError;
use super::raft::LogIdentity;
use super::store::HaltSignal;
use super::types::{LogId, RaftEntry, RaftNode, Vote, raft_id};
use crate::log_file::LogFile;
use crate::state_machine::{LogStateMachine, StatePublisher};
use openraft::{CommittedLeaderId, EntryPayload, Membership};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Reads the generation (the number of recoveries) of the log in a data directory. None if there is no log yet. The
/// daemon must not be running. This call blocks.
pub fn read_recovery_generation(dir: &Path) -> Result<Option<u64>, LogError> {
    Ok(LogFile::read_identity(dir)?.map(|identity| identity.generation))
}

/// A log that is ready to continue with one node. It is open and locked, but nothing is changed yet.
pub struct SingleNodeRecovery {
    log_file: LogFile,
    next_identity: LogIdentity,
    vote: Vote,
    membership_entry: RaftEntry,
    /// The last entry of the snapshot, if the snapshot reaches beyond the log. The log is then purged up to that entry,
    /// so that it has no gap.
    purge_up_to: Option<LogId>,
}

impl SingleNodeRecovery {
    /// Prepares the recovery. Checks the log and the snapshot as a normal start does, and fails if the node could not
    /// start afterwards. The daemon must not be running. This call blocks.
    pub fn prepare(dir: &Path, identity: &LogIdentity, node: RaftNode) -> Result<Self, LogError> {
        let (log_file, loaded_log) = LogFile::open(dir, identity)?;
        // If both nodes of a pair have continued alone, this is how an operator chooses one of the two logs.
        if let Some(reason) = loaded_log.permanent_halt_reason
            && !matches!(reason, LogError::BothAlone { .. })
        {
            return Err(reason);
        }
        if node.name != identity.node {
            return Err(
                log_file.identity_mismatch_error(&LogIdentity { node: node.name, ..identity.clone() }, identity)
            );
        }
        let state_machine = LogStateMachine::open(dir, StatePublisher::new(), HaltSignal::new())?;
        state_machine.check_snapshot_covers_purged(dir, loaded_log.purged)?;
        let snapshot_end = state_machine.last_applied();
        let last_ids: Vec<LogId> = loaded_log.last.into_iter().chain(snapshot_end).collect();
        // The new entry must come after the end of both the log and the snapshot. Otherwise it would count as applied,
        // and would never be read.
        let Some(index) = last_ids.iter().map(|entry_id| entry_id.index.saturating_add(1)).max() else {
            return Err(LogError::Io { path: dir.to_path_buf(), text: "there is no log to recover from".to_owned() });
        };
        let own_id = raft_id(&identity.node);
        let voted_term = loaded_log.vote.map_or(0, |vote: Vote| vote.leader_id().term);
        let term = last_ids.iter().map(|entry_id| entry_id.leader_id.term).fold(voted_term, u64::max).saturating_add(1);
        let entry_id = LogId::new(CommittedLeaderId::new(term, own_id), index);
        let members = Membership::new(vec![BTreeSet::from([own_id])], BTreeMap::from([(own_id, node)]));
        let membership_entry = RaftEntry { log_id: entry_id, payload: EntryPayload::Membership(members) };
        let next_identity = LogIdentity { generation: identity.generation.saturating_add(1), ..identity.clone() };
        let purge_up_to =
            snapshot_end.filter(|snapshot_end| loaded_log.last.is_none_or(|last| last.index < snapshot_end.index));
        // This vote is not committed: the node must first elect itself, in a further term.
        Ok(Self { log_file, next_identity, vote: Vote::new(term, own_id), membership_entry, purge_up_to })
    }

    /// Makes the node the only member of the cluster and raises the generation (the number of recoveries). Returns the
    /// new identity of the log. This call blocks.
    pub fn commit(mut self) -> Result<LogIdentity, LogError> {
        let index = self.membership_entry.log_id.index;
        self.log_file.append_with_vote(
            &self.vote,
            &[self.membership_entry],
            self.purge_up_to,
            Some(&self.next_identity),
        )?;
        tracing::warn!(identity = %self.next_identity, index, "recovered the cluster with this node as its only member");
        Ok(self.next_identity)
    }
}
