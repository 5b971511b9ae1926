//! Decides how long a starting node waits for answers of the other members before it takes part.
//!
//! Input: the members, when each of them answered, and whether one of them had a quorum recently. Output: take part, or
//! wait until a given time. Pure: time is an argument.
//!
//! A majority that starts cannot know by itself whether an operator has continued the cluster on another member
//! (`recover`). Only that member knows it. So the node asks all members, and waits for those that do not answer. It
//! waits longer if no member had a quorum recently. The wait is limited, because a dead machine never answers and the
//! others must be able to start without it.

use hafen_model::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How long a node waits for all members, counted from its start, if the cluster is running. A majority must have
/// answered in any case. A daemon that starts at the same time has opened its port by then.
pub(super) const PATIENCE: Duration = Duration::from_secs(1);
/// If a quorum existed within this time, no operator has continued the cluster with one node since then. That takes
/// longer: the operator must notice the loss, make sure that the other nodes are off, stop a daemon and start it again.
/// An idle cluster also shows that it has a quorum: it commits the time every 30 s.
pub(super) const LATELY: Duration = Duration::from_secs(45);

/// The members that a starting node waits for before it takes part.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Awaited {
    #[default]
    Nobody,
    /// These voters have not answered, and without some of them there is no majority. The wait has no limit.
    Majority(Vec<NodeId>),
    /// These members have not answered. The cluster may have continued on one of them. The wait lasts at most this
    /// long.
    Silent(Vec<NodeId>, Duration),
}

/// The answers so far, and the rules for waiting.
pub(super) struct Round {
    began: Instant,
    /// The other voters. Members without a vote are only in `silent`.
    voters: BTreeSet<NodeId>,
    silent: BTreeSet<NodeId>,
    majority_since: Option<Instant>,
    /// A member that answered had a quorum recently.
    lives: bool,
    /// How long to wait, after a majority has answered, for silent members on which the cluster may have continued.
    returning: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Enter,
    /// Wait for another answer, but not beyond this time if there is one.
    Wait(Option<Instant>),
}

impl Round {
    pub(super) fn new(voters: BTreeSet<NodeId>, others: BTreeSet<NodeId>, returning: Duration, now: Instant) -> Self {
        let mut round = Self { began: now, voters, silent: others, majority_since: None, lives: false, returning };
        round.count(now);
        round
    }

    /// Records the answer of a member. `lives`: that member had a quorum recently.
    pub(super) fn heard(&mut self, peer: &NodeId, lives: bool, now: Instant) {
        self.silent.remove(peer);
        self.lives |= lives;
        self.count(now);
    }

    fn count(&mut self, now: Instant) {
        // This many other voters are a majority together with this node.
        let majority = self.voters.len().div_ceil(2);
        if self.voters.difference(&self.silent).count() >= majority {
            self.majority_since.get_or_insert(now);
        }
    }

    pub(super) fn next(&self, now: Instant) -> Next {
        let Some(since) = self.majority_since else { return Next::Wait(None) };
        let until = if self.lives { self.began + PATIENCE } else { since + self.returning };
        if self.silent.is_empty() || now >= until { Next::Enter } else { Next::Wait(Some(until)) }
    }

    pub(super) fn awaited(&self) -> Awaited {
        let silent = || self.silent.iter().cloned().collect();
        match self.majority_since {
            None => Awaited::Majority(self.voters.intersection(&self.silent).cloned().collect()),
            Some(_) if self.silent.is_empty() => Awaited::Nobody,
            Some(_) => Awaited::Silent(silent(), if self.lives { PATIENCE } else { self.returning }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(10);

    fn names(names: &[&str]) -> BTreeSet<NodeId> {
        names.iter().map(|name| NodeId::from(*name)).collect()
    }

    #[test]
    fn a_majority_that_returns_waits_for_the_rest_for_a_while() {
        let began = Instant::now();
        let mut round = Round::new(names(&["n2", "n3"]), names(&["n2", "n3", "w"]), LONG, began);
        assert_eq!(
            round.next(began + LONG * 9),
            Next::Wait(None),
            "one of three decides nothing, however long it waits"
        );
        assert_eq!(round.awaited(), Awaited::Majority(vec!["n2".into(), "n3".into()]));
        // The network came up late. The time for the silent members begins with the majority.
        let later = began + LONG * 9;
        round.heard(&"n2".into(), false, later);
        assert_eq!(round.next(later), Next::Wait(Some(later + LONG)));
        assert_eq!(
            round.awaited(),
            Awaited::Silent(vec!["n3".into(), "w".into()], LONG),
            "who has no vote can go on, too"
        );
        assert_eq!(round.next(later + LONG), Next::Enter, "a dead machine never answers");
        round.heard(&"n3".into(), false, later);
        round.heard(&"w".into(), false, later);
        assert_eq!((round.next(later), round.awaited()), (Next::Enter, Awaited::Nobody));
    }

    #[test]
    fn a_daemon_that_restarts_in_a_cluster_that_lives_is_not_held_up() {
        let began = Instant::now();
        let mut round = Round::new(names(&["n2", "n3"]), names(&["n2", "n3"]), LONG, began);
        round.heard(&"n2".into(), true, began);
        assert_eq!(round.next(began), Next::Wait(Some(began + PATIENCE)));
        assert_eq!(round.next(began + PATIENCE), Next::Enter);
        let alone = Round::new(names(&[]), names(&[]), LONG, began);
        assert_eq!(alone.next(began), Next::Enter);
    }
}
