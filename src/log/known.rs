//! Records what each voter must have on its disk, to detect a disk that went back in time.
//!
//! Raft relies on one rule: what a voter once acknowledged stays on its disk. A disk that was restored from an old
//! copy, emptied, or lost its last writes breaks this rule silently. Its voter could vote twice in one term, or vote
//! for a candidate that lacks committed entries. The disk itself shows no sign of this, because vote and log went back
//! together. But the other voters know what this voter acknowledged.
//!
//! A [`Floor`] is the minimum that a voter must have on its disk. It is computed from the voter's own answers and, for
//! a leader or candidate, from the requests that it sent. Every request carries all floors that its sender knows. Each
//! voter writes them to disk with its next transaction, without an extra fsync. A voter compares its disk with its
//! floor at every request, and asks the others for its floor when it starts (`admission`).
//!
//! Invariants: a floor is never above what is durable at that voter; a voter that lost nothing is never below its
//! floor.
//!
//! Not detected: a loss that no living node knows about. Examples: all disks were restored together; or only the leader
//! received the acknowledgement, and that leader was lost before its next request to any node, or cannot be reached
//! while the voter starts.
//!
//! Detected late: a copy from a time when this node was the only member. The node then asks nobody at its start, and
//! takes part until another node sends it a request.

use super::types::{LogId, Vote};
use hafen_model::LogIndex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The minimum that a voter must have on its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Floor {
    /// The voter voted in this term, or followed a leader of this term.
    term: u64,
    /// The last entry that the voter had in that term. The leader of a later term may have replaced it.
    matched: Option<LogId>,
    /// The last committed entry that the voter had. Committed entries are never replaced.
    committed: Option<LogId>,
}

impl Floor {
    /// The floor of a voter that has saved this vote.
    pub(super) fn voted(vote: &Vote) -> Self {
        Self { term: vote.leader_id().term, ..Self::default() }
    }

    /// The floor of a follower that has all entries up to `matched`. `vote` and `committed` are those of its leader.
    pub(super) fn followed(vote: &Vote, matched: Option<LogId>, committed: Option<LogId>) -> Self {
        Self { matched, committed: matched.min(committed), ..Self::voted(vote) }
    }

    /// The floor of the leader with this vote. It has sent all entries up to `sent`, and reports `committed` as its
    /// commit index. A leader writes an entry before it sends it, and replaces no entry of its own term.
    pub(super) fn leads(vote: &Vote, sent: Option<LogId>, committed: Option<LogId>) -> Self {
        Self { matched: sent, committed, ..Self::voted(vote) }
    }

    fn raise(&mut self, other: &Self) {
        self.matched = match self.term.cmp(&other.term) {
            std::cmp::Ordering::Less => other.matched,
            std::cmp::Ordering::Equal => self.matched.max(other.matched),
            std::cmp::Ordering::Greater => self.matched,
        };
        self.term = self.term.max(other.term);
        self.committed = self.committed.max(other.committed);
    }

    /// Whether all entries of this floor are older than the entry at `index`.
    pub(super) fn predates(&self, index: LogIndex) -> bool {
        [self.matched, self.committed].into_iter().all(|id| id.map_or(0, |id| id.index) < index.0)
    }

    /// Whether a disk with the position `own` has lost something.
    pub(super) fn is_above(&self, own: &Position) -> bool {
        own.term < self.term || own.last < self.committed || (own.term == self.term && own.last < self.matched)
    }
}

impl fmt::Display for Floor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Position { term: self.term, last: self.matched.max(self.committed) }.fmt(f)
    }
}

/// The term and the last entry that a voter has on its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    pub term: u64,
    pub last: Option<LogId>,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.last {
            Some(last) => write!(f, "term {}, entry {} of term {}", self.term, last.index, last.leader_id.term),
            None => write!(f, "term {}, no entry", self.term),
        }
    }
}

/// Floors by Raft id, as they are stored and sent.
pub(super) type Floors = BTreeMap<u64, Floor>;

/// The floors of all voters that this node knows, including its own. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Known(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    floors: Floors,
    /// The current voters. None: not known yet, so floors of any id are kept.
    voters: Option<BTreeSet<u64>>,
    /// Some floors are not on disk yet.
    fresh: bool,
}

impl Known {
    pub(super) fn load(&self, floors: Floors) {
        self.lock().floors = floors;
    }

    pub(super) fn of(&self, id: u64) -> Option<Floor> {
        self.lock().floors.get(&id).copied()
    }

    pub(super) fn all(&self) -> Floors {
        self.lock().floors.clone()
    }

    pub(super) fn raise(&self, id: u64, floor: &Floor) {
        let mut inner = self.lock();
        if inner.voters.as_ref().is_some_and(|voters| !voters.contains(&id)) {
            return;
        }
        let before = inner.floors.get(&id).copied();
        let mut raised = before.unwrap_or_default();
        raised.raise(floor);
        if before != Some(raised) {
            inner.floors.insert(id, raised);
            inner.fresh = true;
        }
    }

    pub(super) fn merge(&self, floors: &Floors) {
        for (id, floor) in floors {
            self.raise(*id, floor);
        }
    }

    /// Sets the voters, and forgets the floors of all other nodes: a node that becomes a voter again starts from
    /// nothing.
    pub(super) fn set_voters(&self, voters: BTreeSet<u64>) {
        let mut inner = self.lock();
        if inner.voters.as_ref() != Some(&voters) {
            let before = inner.floors.len();
            inner.floors.retain(|id, _| voters.contains(id));
            inner.fresh |= inner.floors.len() != before;
            inner.voters = Some(voters);
        }
    }

    /// The floors to write to disk, if any of them changed.
    pub(super) fn fresh(&self) -> Option<Floors> {
        let inner = self.lock();
        inner.fresh.then(|| inner.floors.clone())
    }

    /// Notes that these floors are on disk.
    pub(super) fn written(&self, floors: &Floors) {
        let mut inner = self.lock();
        inner.fresh &= inner.floors != *floors;
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // No update panics halfway, so the map is consistent even after a panic elsewhere.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::testing::log_id;

    fn vote(term: u64) -> Vote {
        Vote::new_committed(term, 1)
    }

    fn at(term: u64, index: u64) -> Option<LogId> {
        Some(log_id(term, 0, index))
    }

    #[test]
    fn a_disk_is_below_its_floor_only_if_something_is_lost() {
        let mut floor = Floor::followed(&vote(3), at(3, 100), at(3, 90));
        let own = |term, last| Position { term, last };
        assert!(!floor.is_above(&own(3, at(3, 100))));
        assert!(!floor.is_above(&own(4, at(4, 98))), "a later leader replaced what was not committed");
        assert!(!floor.is_above(&own(4, at(3, 97))), "and was just about to");
        assert!(floor.is_above(&own(3, at(3, 99))), "in the same term nothing is replaced");
        assert!(floor.is_above(&own(4, at(3, 89))), "what was committed is never replaced");
        assert!(floor.is_above(&own(2, at(3, 100))), "its vote is gone");
        assert!(floor.is_above(&own(0, None)));
        let sent = Floor::leads(&vote(3), at(3, 100), at(3, 90));
        assert!(sent.is_above(&own(3, at(3, 99))), "what it sent to nobody but one was on its own disk");
        assert!(!sent.is_above(&own(3, at(3, 100))));
        floor.raise(&Floor::voted(&vote(5)));
        assert!(floor.is_above(&own(4, at(4, 200))));
        assert!(!floor.is_above(&own(5, at(3, 95))), "what it had in term 3 may be replaced by now");
        floor.raise(&Floor::followed(&vote(4), at(4, 120), at(4, 120)));
        assert!(floor.is_above(&own(5, at(4, 119))), "late word of what is committed counts");
    }

    #[test]
    fn who_votes_no_more_is_forgotten_and_not_learnt_again() {
        let known = Known::default();
        known.raise(1, &Floor::voted(&vote(3)));
        known.raise(2, &Floor::voted(&vote(3)));
        let written = known.fresh().expect("is new");
        known.written(&written);
        known.raise(2, &Floor::voted(&vote(2)));
        assert_eq!(known.fresh(), None, "nothing new");
        known.set_voters([1].into());
        assert_eq!(known.fresh().expect("is new").keys().copied().collect::<Vec<_>>(), [1]);
        known.merge(&written);
        assert_eq!(known.of(2), None);
    }
}
