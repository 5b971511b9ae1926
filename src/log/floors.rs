//! Records what each voter must have on its disk, to detect a disk that has lost acknowledged data.
//!
//! Raft relies on one rule: what a voter once acknowledged stays on its disk. A disk that was restored from a backup,
//! emptied, or lost its last writes breaks this rule silently. Its voter could vote twice in one term, or vote for a
//! candidate that lacks committed entries. The disk itself shows no sign of this, because its vote and its log are
//! equally old and so match each other. But the other voters know what this voter acknowledged.
//!
//! An [`AckedLogPosition`] is the log position that a voter has acknowledged, and so the minimum that it must have on
//! its disk. This module calls that position the voter's floor. It is computed from the voter's own answers and, for a
//! leader or candidate, from the requests that it sent. Every request carries all floors that its sender knows. Each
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
//! Detected late: a backup from a time when this node was the only member. The node then asks nobody at its start, and
//! takes part until another node sends it a request.

use crate::types::{LogId, Vote};
use hafen_model::LogIndex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The Raft term and log position that a voter has acknowledged. The voter must have at least that much on its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct AckedLogPosition {
    /// The voter voted in this term, or followed a leader of this term.
    term: u64,
    /// The last log entry that the voter had in `term`. The leader of a later term may have replaced the entry.
    matched: Option<LogId>,
    /// The last committed entry that the voter had. Committed entries are never replaced.
    committed: Option<LogId>,
}

impl AckedLogPosition {
    /// The minimum disk content of a voter that has saved this vote.
    pub(super) fn of_voter(vote: &Vote) -> Self {
        Self { term: vote.leader_id().term, ..Self::default() }
    }

    /// The minimum disk content of a follower that has acknowledged all entries up to `matched`. `vote` and `committed`
    /// come from its leader's request.
    pub(super) fn of_follower(vote: &Vote, matched: Option<LogId>, committed: Option<LogId>) -> Self {
        Self { matched, committed: matched.min(committed), ..Self::of_voter(vote) }
    }

    /// The minimum disk content of the leader with this vote. It has sent all entries up to `last_sent`, and reports
    /// `committed` as its commit index. A leader writes an entry before it sends it, and replaces no entry of its own
    /// term.
    pub(super) fn of_leader(vote: &Vote, last_sent: Option<LogId>, committed: Option<LogId>) -> Self {
        Self { matched: last_sent, committed, ..Self::of_voter(vote) }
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

    /// Whether `matched` and `committed` both lie before the log entry at `index`.
    pub(super) fn predates_log_index(&self, index: LogIndex) -> bool {
        [self.matched, self.committed].into_iter().all(|id| id.map_or(0, |id| id.index) < index.0)
    }

    /// Whether the voter has acknowledged more than its disk contains at `position`. If so, the disk has lost data.
    pub(super) fn is_ahead_of(&self, position: &LogPosition) -> bool {
        position.term < self.term
            || position.last < self.committed
            || (position.term == self.term && position.last < self.matched)
    }
}

impl fmt::Display for AckedLogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        LogPosition { term: self.term, last: self.matched.max(self.committed) }.fmt(f)
    }
}

/// The term and the last entry that a voter has on its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogPosition {
    pub term: u64,
    pub last: Option<LogId>,
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.last {
            Some(last) => write!(f, "term {}, entry {} of term {}", self.term, last.index, last.leader_id.term),
            None => write!(f, "term {}, no entry", self.term),
        }
    }
}

/// The minimum that each voter must have on its disk, by Raft id.
pub(super) type AckedLogPositions = BTreeMap<u64, AckedLogPosition>;

/// Tracks the minimum that each voter, including this node, must have on its disk. All clones of this value share one
/// state.
#[derive(Clone, Default)]
pub(super) struct AckedPositionTracker(Arc<Mutex<AckedPositionTrackerState>>);

#[derive(Default)]
struct AckedPositionTrackerState {
    floors: AckedLogPositions,
    /// The Raft ids of the current voters. While the voters are not known yet (None), acknowledged positions are
    /// recorded for any id.
    voters: Option<BTreeSet<u64>>,
    /// Whether `floors` has changes that are not on disk yet.
    is_dirty: bool,
}

impl AckedPositionTracker {
    pub(super) fn load(&self, floors: AckedLogPositions) {
        self.lock().floors = floors;
    }

    pub(super) fn get(&self, id: u64) -> Option<AckedLogPosition> {
        self.lock().floors.get(&id).copied()
    }

    pub(super) fn all(&self) -> AckedLogPositions {
        self.lock().floors.clone()
    }

    pub(super) fn raise(&self, id: u64, floor: &AckedLogPosition) {
        let mut tracker_state = self.lock();
        if tracker_state.voters.as_ref().is_some_and(|voters| !voters.contains(&id)) {
            return;
        }
        let previous_floor = tracker_state.floors.get(&id).copied();
        let mut raised_floor = previous_floor.unwrap_or_default();
        raised_floor.raise(floor);
        if previous_floor != Some(raised_floor) {
            tracker_state.floors.insert(id, raised_floor);
            tracker_state.is_dirty = true;
        }
    }

    pub(super) fn merge(&self, floors: &AckedLogPositions) {
        for (id, floor) in floors {
            self.raise(*id, floor);
        }
    }

    /// Sets the current voters, and forgets what all other nodes have acknowledged. A removed voter may come back with
    /// an empty disk, and that must not count as data loss.
    pub(super) fn set_voters(&self, voters: BTreeSet<u64>) {
        let mut tracker_state = self.lock();
        if tracker_state.voters.as_ref() != Some(&voters) {
            let previous_count = tracker_state.floors.len();
            tracker_state.floors.retain(|id, _| voters.contains(id));
            tracker_state.is_dirty |= tracker_state.floors.len() != previous_count;
            tracker_state.voters = Some(voters);
        }
    }

    /// The acknowledged log positions of all voters, if any of them has changed since they were last written to disk.
    pub(super) fn unsaved_positions(&self) -> Option<AckedLogPositions> {
        let tracker_state = self.lock();
        if tracker_state.is_dirty { Some(tracker_state.floors.clone()) } else { None }
    }

    /// Records that these acknowledged positions were written to disk. If a position has advanced in the meantime, the
    /// tracker still counts as unsaved.
    pub(super) fn mark_saved(&self, floors: &AckedLogPositions) {
        let mut tracker_state = self.lock();
        tracker_state.is_dirty &= tracker_state.floors != *floors;
    }

    fn lock(&self) -> MutexGuard<'_, AckedPositionTrackerState> {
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

    fn entry_id(term: u64, index: u64) -> Option<LogId> {
        Some(log_id(term, 0, index))
    }

    #[test]
    fn a_disk_is_below_its_floor_only_if_something_is_lost() {
        let mut floor = AckedLogPosition::of_follower(&vote(3), entry_id(3, 100), entry_id(3, 90));
        let disk_at = |term, last| LogPosition { term, last };
        assert!(!floor.is_ahead_of(&disk_at(3, entry_id(3, 100))));
        assert!(!floor.is_ahead_of(&disk_at(4, entry_id(4, 98))), "a later leader replaced what was not committed");
        assert!(!floor.is_ahead_of(&disk_at(4, entry_id(3, 97))), "and was just about to");
        assert!(floor.is_ahead_of(&disk_at(3, entry_id(3, 99))), "in the same term nothing is replaced");
        assert!(floor.is_ahead_of(&disk_at(4, entry_id(3, 89))), "what was committed is never replaced");
        assert!(floor.is_ahead_of(&disk_at(2, entry_id(3, 100))), "its vote is gone");
        assert!(floor.is_ahead_of(&disk_at(0, None)));
        let leader_floor = AckedLogPosition::of_leader(&vote(3), entry_id(3, 100), entry_id(3, 90));
        assert!(
            leader_floor.is_ahead_of(&disk_at(3, entry_id(3, 99))),
            "what it sent to nobody but one was on its own disk"
        );
        assert!(!leader_floor.is_ahead_of(&disk_at(3, entry_id(3, 100))));
        floor.raise(&AckedLogPosition::of_voter(&vote(5)));
        assert!(floor.is_ahead_of(&disk_at(4, entry_id(4, 200))));
        assert!(!floor.is_ahead_of(&disk_at(5, entry_id(3, 95))), "what it had in term 3 may be replaced by now");
        floor.raise(&AckedLogPosition::of_follower(&vote(4), entry_id(4, 120), entry_id(4, 120)));
        assert!(floor.is_ahead_of(&disk_at(5, entry_id(4, 119))), "late word of what is committed counts");
    }

    #[test]
    fn the_floor_of_a_removed_voter_is_dropped_and_not_merged_again() {
        let tracker = AckedPositionTracker::default();
        tracker.raise(1, &AckedLogPosition::of_voter(&vote(3)));
        tracker.raise(2, &AckedLogPosition::of_voter(&vote(3)));
        let saved_floors = tracker.unsaved_positions().expect("is new");
        tracker.mark_saved(&saved_floors);
        tracker.raise(2, &AckedLogPosition::of_voter(&vote(2)));
        assert_eq!(tracker.unsaved_positions(), None, "nothing new");
        tracker.set_voters([1].into());
        assert_eq!(tracker.unsaved_positions().expect("is new").keys().copied().collect::<Vec<_>>(), [1]);
        tracker.merge(&saved_floors);
        assert_eq!(tracker.get(2), None);
    }
}
