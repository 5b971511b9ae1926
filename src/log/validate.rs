//! Checks the requests of other nodes before openraft sees them. The checks have no side effects.
//!
//! openraft trusts its peers. It panics on a request that no correct member sends, for example one from a leader of a
//! forked log, and that would end the daemon of a healthy node. No check refuses a request of a correct member.

use crate::types::{LogId, TypeConfig, Vote};
use openraft::RaftLogId as _;
use openraft::raft::AppendEntriesRequest;

/// The upper limit for terms and log indexes in a request. No real log reaches it, and adding to a smaller number
/// cannot overflow.
const MAX_TERM_OR_INDEX: u64 = 1 << 62;

/// Why no correct member can have sent a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ImplausibleRequest {
    #[error("its vote cannot come from another candidate or leader")]
    BadVote,
    #[error("another node is the leader of term {term}")]
    SecondLeader { term: u64 },
    #[error("its entries are not in sequence")]
    OutOfSequence,
    #[error("its entry {index} of term {term} contradicts the committed log")]
    ConflictsWithCommittedLog { term: u64, index: u64 },
}

/// Checks requests against this node's vote and committed log. If these values are outdated, the checks only become
/// less strict.
#[derive(Debug, Clone, Copy)]
pub(super) struct RequestValidator {
    pub(super) own_id: u64,
    pub(super) vote: Vote,
    pub(super) committed: Option<LogId>,
}

impl RequestValidator {
    pub(super) fn check_candidate(&self, vote: &Vote) -> Result<(), ImplausibleRequest> {
        if vote.is_committed() {
            return Err(ImplausibleRequest::BadVote);
        }
        self.check_sender(vote)
    }

    pub(super) fn check_append(&self, request: &AppendEntriesRequest<TypeConfig>) -> Result<(), ImplausibleRequest> {
        self.check_leader(&request.vote)?;
        let mut previous_id = request.prev_log_id;
        for id in [previous_id, request.leader_commit].into_iter().flatten() {
            self.check_entry(&request.vote, id)?;
        }
        for entry in &request.entries {
            let id = *entry.get_log_id();
            if id.index != previous_id.map_or(0, |previous_id| previous_id.index + 1) || Some(id) < previous_id {
                return Err(ImplausibleRequest::OutOfSequence);
            }
            self.check_entry(&request.vote, id)?;
            previous_id = Some(id);
        }
        Ok(())
    }

    pub(super) fn check_snapshot(&self, vote: &Vote, last: Option<LogId>) -> Result<(), ImplausibleRequest> {
        self.check_leader(vote)?;
        last.map_or(Ok(()), |last| self.check_entry(vote, last))
    }

    fn check_sender(&self, vote: &Vote) -> Result<(), ImplausibleRequest> {
        let is_other_node = vote.leader_id().voted_for().is_some_and(|sender| sender != self.own_id);
        if is_other_node && vote.leader_id().term < MAX_TERM_OR_INDEX {
            Ok(())
        } else {
            Err(ImplausibleRequest::BadVote)
        }
    }

    fn check_leader(&self, vote: &Vote) -> Result<(), ImplausibleRequest> {
        if !vote.is_committed() {
            return Err(ImplausibleRequest::BadVote);
        }
        self.check_sender(vote)?;
        check_one_leader_per_term(&self.vote, vote)
    }

    /// Checks a log id in a request from the leader with this `vote`. Fails if it is impossible, or contradicts this
    /// node's committed log.
    fn check_entry(&self, vote: &Vote, id: LogId) -> Result<(), ImplausibleRequest> {
        let term = id.leader_id.term;
        let index = id.index;
        if term > vote.leader_id().term || index >= MAX_TERM_OR_INDEX {
            return Err(ImplausibleRequest::OutOfSequence);
        }
        // A leader of an older term may have any entries, so they are not checked. Raft rejects its request, and the
        // rejection makes that leader step down.
        if vote.leader_id().term < self.vote.leader_id().term {
            return Ok(());
        }
        let Some(committed) = self.committed else { return Ok(()) };
        // A current leader has this node's last committed entry in its log. Within one log, ids are ordered like their
        // indexes, so a different order proves a fork.
        if id.cmp(&committed) == index.cmp(&committed.index) {
            Ok(())
        } else {
            Err(ImplausibleRequest::ConflictsWithCommittedLog { term, index })
        }
    }
}

/// Fails if two different nodes were elected in the same term.
pub(super) fn check_one_leader_per_term(own_vote: &Vote, other_vote: &Vote) -> Result<(), ImplausibleRequest> {
    let term = own_vote.leader_id().term;
    let are_rivals =
        term == other_vote.leader_id().term && own_vote.leader_id().voted_for() != other_vote.leader_id().voted_for();
    if are_rivals && own_vote.is_committed() && other_vote.is_committed() {
        return Err(ImplausibleRequest::SecondLeader { term });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::testing::{blank_ent, log_id};

    /// Node 1 follows node 2 in term 5, and has committed entry 100 of term 4.
    fn validator() -> RequestValidator {
        RequestValidator { own_id: 1, vote: Vote::new_committed(5, 2), committed: Some(log_id(4, 0, 100)) }
    }

    fn append(vote: Vote, previous: (u64, u64), entries: &[(u64, u64)]) -> Result<(), ImplausibleRequest> {
        let entries = entries.iter().map(|(term, index)| blank_ent::<TypeConfig>(*term, 0, *index)).collect();
        let prev_log_id = Some(log_id(previous.0, 0, previous.1));
        validator().check_append(&AppendEntriesRequest { vote, prev_log_id, entries, leader_commit: None })
    }

    #[test]
    fn requests_of_correct_members_pass() {
        assert_eq!(append(Vote::new_committed(5, 2), (4, 100), &[(4, 101), (5, 102)]), Ok(()));
        assert_eq!(append(Vote::new_committed(6, 3), (3, 98), &[(4, 99), (4, 100)]), Ok(()));
        assert_eq!(append(Vote::new_committed(3, 3), (3, 100), &[(3, 101)]), Ok(()), "Raft refuses an outdated leader");
        assert_eq!(validator().check_candidate(&Vote::new(5, 3)), Ok(()));
        assert_eq!(validator().check_snapshot(&Vote::new_committed(6, 3), Some(log_id(6, 0, 900))), Ok(()));
    }

    #[test]
    fn entries_of_a_forked_log_are_refused() {
        let leader = Vote::new_committed(6, 3);
        assert_eq!(
            append(leader, (6, 40), &[]),
            Err(ImplausibleRequest::ConflictsWithCommittedLog { term: 6, index: 40 })
        );
        assert_eq!(
            append(leader, (1, 39), &[(6, 40)]),
            Err(ImplausibleRequest::ConflictsWithCommittedLog { term: 6, index: 40 })
        );
        assert_eq!(
            append(leader, (3, 100), &[]),
            Err(ImplausibleRequest::ConflictsWithCommittedLog { term: 3, index: 100 })
        );
        assert_eq!(
            append(leader, (3, 101), &[]),
            Err(ImplausibleRequest::ConflictsWithCommittedLog { term: 3, index: 101 })
        );
        let snapshot = validator().check_snapshot(&leader, Some(log_id(6, 0, 40)));
        assert_eq!(snapshot, Err(ImplausibleRequest::ConflictsWithCommittedLog { term: 6, index: 40 }));
    }

    #[test]
    fn impossible_votes_and_sequences_are_refused() {
        assert_eq!(append(Vote::new_committed(5, 3), (4, 100), &[]), Err(ImplausibleRequest::SecondLeader { term: 5 }));
        for vote in [Vote::new(6, 3), Vote::new_committed(6, 1), Vote::new_committed(u64::MAX, 3)] {
            assert_eq!(append(vote, (4, 100), &[]), Err(ImplausibleRequest::BadVote));
        }
        assert_eq!(validator().check_candidate(&Vote::new_committed(6, 3)), Err(ImplausibleRequest::BadVote));
        let leader = Vote::new_committed(5, 2);
        for entries in [&[(5, 102)][..], &[(5, 101), (4, 102)], &[(6, 101)]] {
            assert_eq!(append(leader, (4, 100), entries), Err(ImplausibleRequest::OutOfSequence));
        }
        assert_eq!(append(leader, (5, u64::MAX), &[(5, 0)]), Err(ImplausibleRequest::OutOfSequence));
    }
}
