//! Decides how long a starting node waits for answers of the other members before it takes part.
//!
//! The decision depends on which members have answered and when, and on whether any of them had a quorum recently. The
//! result is either to take part in Raft now, or to wait until a given time. The module reads no clock: the current
//! time is an argument.
//!
//! An operator may have run `hafen recover` on one member, and only that member knows it. So a starting node asks all
//! members, not only a majority, and waits for those that do not answer. It waits longer if no member had a quorum
//! recently. The wait is limited, because a dead machine never answers and the others must be able to start without it.
//!
//! A machine with an unknown key is not dead. It may have continued the cluster and renewed its key since, and then it
//! cannot say so. Unless another member had a quorum recently, the node waits for it without a limit.

use hafen_model::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How long a node that starts in a running cluster waits for replies from all members. A majority must reply in any
/// case. The time is enough for a daemon that starts at the same moment to open its port.
pub(super) const RUNNING_CLUSTER_REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// If the cluster had a quorum within this time, nobody can have run `hafen recover` since. A recovery takes longer:
/// the operator must notice the loss, make sure that the other nodes are off, and restart a daemon. Even an idle
/// cluster proves its quorum often enough, because it commits an entry every 30 s.
pub(super) const RECENT_QUORUM_WINDOW: Duration = Duration::from_secs(45);

/// The members whose replies a starting node waits for before it takes part in Raft.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum AwaitedMembers {
    #[default]
    Nobody,
    /// These voters have not replied, and those that have replied are not a majority. The node waits without a time
    /// limit.
    Majority(Vec<NodeId>),
    /// A majority has replied, but these members have not. An operator may have run `hafen recover` on one of them. The
    /// node waits at most for the given time.
    Silent(Vec<NodeId>, Duration),
    /// A machine with an unknown key has answered for these members. The node waits without a time limit.
    UnknownKey(Vec<NodeId>),
}

/// Tracks which members have replied to a starting node, and decides how long the node waits for the rest.
pub(super) struct StartupQueryRound {
    started_at: Instant,
    /// The voters other than this node.
    voters: BTreeSet<NodeId>,
    /// The other voters and learners that have not replied yet.
    silent_members: BTreeSet<NodeId>,
    /// Those of `silent_members` for which a machine with an unknown key has answered, even if only once.
    members_with_unknown_key: BTreeSet<NodeId>,
    majority_reached_at: Option<Instant>,
    /// Whether any member that replied had contact with a quorum recently.
    had_recent_quorum: bool,
    /// How long to wait for the remaining members after a majority has replied.
    silent_member_timeout: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StartupQueryStep {
    Participate,
    /// Wait for another reply, until the deadline if one is given.
    Wait(Option<Instant>),
}

impl StartupQueryRound {
    pub(super) fn new(
        voters: BTreeSet<NodeId>,
        other_members: BTreeSet<NodeId>,
        silent_member_timeout: Duration,
        now: Instant,
    ) -> Self {
        let mut round = Self {
            started_at: now,
            voters,
            silent_members: other_members,
            members_with_unknown_key: BTreeSet::new(),
            majority_reached_at: None,
            had_recent_quorum: false,
            silent_member_timeout,
        };
        round.record_if_majority_replied(now);
        round
    }

    /// Records that a member has answered.
    pub(super) fn record_reply(&mut self, peer: &NodeId, had_recent_quorum: bool, now: Instant) {
        self.silent_members.remove(peer);
        self.members_with_unknown_key.remove(peer);
        self.had_recent_quorum |= had_recent_quorum;
        self.record_if_majority_replied(now);
    }

    pub(super) fn record_unknown_key(&mut self, peer: NodeId) {
        self.members_with_unknown_key.insert(peer);
    }

    fn may_be_excluded(&self) -> bool {
        !self.members_with_unknown_key.is_empty() && !self.had_recent_quorum
    }

    fn record_if_majority_replied(&mut self, now: Instant) {
        // The number of other voters that, together with this node, form a majority.
        let required_replies = self.voters.len().div_ceil(2);
        if self.voters.difference(&self.silent_members).count() >= required_replies {
            self.majority_reached_at.get_or_insert(now);
        }
    }

    pub(super) fn next_step(&self, now: Instant) -> StartupQueryStep {
        let Some(majority_reached_at) = self.majority_reached_at else { return StartupQueryStep::Wait(None) };
        if self.may_be_excluded() {
            return StartupQueryStep::Wait(None);
        }
        let deadline = if self.had_recent_quorum {
            self.started_at + RUNNING_CLUSTER_REPLY_TIMEOUT
        } else {
            majority_reached_at + self.silent_member_timeout
        };
        if self.silent_members.is_empty() || now >= deadline {
            StartupQueryStep::Participate
        } else {
            StartupQueryStep::Wait(Some(deadline))
        }
    }

    pub(super) fn awaited_members(&self) -> AwaitedMembers {
        if self.majority_reached_at.is_none() {
            return AwaitedMembers::Majority(self.voters.intersection(&self.silent_members).cloned().collect());
        }
        if self.may_be_excluded() {
            return AwaitedMembers::UnknownKey(self.members_with_unknown_key.iter().cloned().collect());
        }
        if self.silent_members.is_empty() {
            return AwaitedMembers::Nobody;
        }
        let timeout = if self.had_recent_quorum { RUNNING_CLUSTER_REPLY_TIMEOUT } else { self.silent_member_timeout };
        AwaitedMembers::Silent(self.silent_members.iter().cloned().collect(), timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT_MEMBER_TIMEOUT: Duration = Duration::from_secs(10);

    fn names(names: &[&str]) -> BTreeSet<NodeId> {
        names.iter().map(|name| NodeId::from(*name)).collect()
    }

    #[test]
    fn a_restarted_majority_waits_a_limited_time_for_the_other_members() {
        let started_at = Instant::now();
        let mut round =
            StartupQueryRound::new(names(&["n2", "n3"]), names(&["n2", "n3", "w"]), SILENT_MEMBER_TIMEOUT, started_at);
        assert_eq!(
            round.next_step(started_at + SILENT_MEMBER_TIMEOUT * 9),
            StartupQueryStep::Wait(None),
            "one of three decides nothing, however long it waits"
        );
        assert_eq!(round.awaited_members(), AwaitedMembers::Majority(vec!["n2".into(), "n3".into()]));
        // The first reply arrives late. The timeout for the remaining members starts only when a majority has replied.
        let majority_replied_at = started_at + SILENT_MEMBER_TIMEOUT * 9;
        round.record_reply(&"n2".into(), false, majority_replied_at);
        assert_eq!(
            round.next_step(majority_replied_at),
            StartupQueryStep::Wait(Some(majority_replied_at + SILENT_MEMBER_TIMEOUT))
        );
        assert_eq!(
            round.awaited_members(),
            AwaitedMembers::Silent(vec!["n3".into(), "w".into()], SILENT_MEMBER_TIMEOUT),
            "who has no vote can go on, too"
        );
        assert_eq!(
            round.next_step(majority_replied_at + SILENT_MEMBER_TIMEOUT),
            StartupQueryStep::Participate,
            "a dead machine never answers"
        );
        round.record_reply(&"n3".into(), false, majority_replied_at);
        round.record_reply(&"w".into(), false, majority_replied_at);
        assert_eq!(
            (round.next_step(majority_replied_at), round.awaited_members()),
            (StartupQueryStep::Participate, AwaitedMembers::Nobody)
        );
    }

    #[test]
    fn a_member_with_an_unknown_key_holds_back_a_cold_start_but_not_a_running_cluster() {
        let started_at = Instant::now();
        for (had_recent_quorum, expected) in
            [(false, StartupQueryStep::Wait(None)), (true, StartupQueryStep::Participate)]
        {
            let mut round =
                StartupQueryRound::new(names(&["n2", "n3"]), names(&["n2", "n3"]), SILENT_MEMBER_TIMEOUT, started_at);
            round.record_reply(&"n2".into(), had_recent_quorum, started_at);
            round.record_unknown_key("n3".into());
            assert_eq!(round.next_step(started_at + SILENT_MEMBER_TIMEOUT * 9), expected);
            round.record_reply(&"n3".into(), false, started_at);
            assert_eq!(round.next_step(started_at), StartupQueryStep::Participate, "its key is known now");
        }
    }

    #[test]
    fn a_daemon_that_restarts_in_a_running_cluster_waits_only_briefly() {
        let started_at = Instant::now();
        let mut round =
            StartupQueryRound::new(names(&["n2", "n3"]), names(&["n2", "n3"]), SILENT_MEMBER_TIMEOUT, started_at);
        round.record_reply(&"n2".into(), true, started_at);
        assert_eq!(
            round.next_step(started_at),
            StartupQueryStep::Wait(Some(started_at + RUNNING_CLUSTER_REPLY_TIMEOUT))
        );
        assert_eq!(round.next_step(started_at + RUNNING_CLUSTER_REPLY_TIMEOUT), StartupQueryStep::Participate);
        let single_node = StartupQueryRound::new(names(&[]), names(&[]), SILENT_MEMBER_TIMEOUT, started_at);
        assert_eq!(single_node.next_step(started_at), StartupQueryStep::Participate);
    }
}
