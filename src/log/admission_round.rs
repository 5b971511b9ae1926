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
pub(super) const RUNNING_CLUSTER_TIMEOUT: Duration = Duration::from_secs(1);
/// If a quorum existed within this time, no operator has continued the cluster with one node since then. That takes
/// longer: the operator must notice the loss, make sure that the other nodes are off, stop a daemon and start it again.
/// An idle cluster also shows that it has a quorum: it commits the time every 30 s.
pub(super) const RECENT_QUORUM_WINDOW: Duration = Duration::from_secs(45);

/// The members that a starting node waits for before it takes part.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum AwaitedMembers {
    #[default]
    Nobody,
    /// These voters have not answered, and without some of them there is no majority. The wait has no limit.
    Majority(Vec<NodeId>),
    /// These members have not answered. The cluster may have continued on one of them. The wait lasts at most this
    /// long.
    Silent(Vec<NodeId>, Duration),
}

/// The answers so far, and the rules for waiting.
pub(super) struct AdmissionRound {
    started_at: Instant,
    /// The other voters. Members without a vote are only in `silent`.
    voters: BTreeSet<NodeId>,
    silent: BTreeSet<NodeId>,
    majority_since: Option<Instant>,
    /// A member that answered had a quorum recently.
    had_recent_quorum: bool,
    /// How long to wait, after a majority has answered, for silent members on which the cluster may have continued.
    silent_member_timeout: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AdmissionStep {
    Admit,
    /// Wait for another answer, but not beyond this time if there is one.
    Wait(Option<Instant>),
}

impl AdmissionRound {
    pub(super) fn new(
        voters: BTreeSet<NodeId>,
        other_members: BTreeSet<NodeId>,
        silent_member_timeout: Duration,
        now: Instant,
    ) -> Self {
        let mut round = Self {
            started_at: now,
            voters,
            silent: other_members,
            majority_since: None,
            had_recent_quorum: false,
            silent_member_timeout,
        };
        round.update_majority(now);
        round
    }

    /// Records that a member has answered.
    pub(super) fn record_reply(&mut self, peer: &NodeId, had_recent_quorum: bool, now: Instant) {
        self.silent.remove(peer);
        self.had_recent_quorum |= had_recent_quorum;
        self.update_majority(now);
    }

    fn update_majority(&mut self, now: Instant) {
        // This many other voters are a majority together with this node.
        let majority = self.voters.len().div_ceil(2);
        if self.voters.difference(&self.silent).count() >= majority {
            self.majority_since.get_or_insert(now);
        }
    }

    pub(super) fn next_step(&self, now: Instant) -> AdmissionStep {
        let Some(majority_since) = self.majority_since else { return AdmissionStep::Wait(None) };
        let deadline = if self.had_recent_quorum {
            self.started_at + RUNNING_CLUSTER_TIMEOUT
        } else {
            majority_since + self.silent_member_timeout
        };
        if self.silent.is_empty() || now >= deadline {
            AdmissionStep::Admit
        } else {
            AdmissionStep::Wait(Some(deadline))
        }
    }

    pub(super) fn awaited(&self) -> AwaitedMembers {
        if self.majority_since.is_none() {
            return AwaitedMembers::Majority(self.voters.intersection(&self.silent).cloned().collect());
        }
        if self.silent.is_empty() {
            return AwaitedMembers::Nobody;
        }
        let timeout = if self.had_recent_quorum { RUNNING_CLUSTER_TIMEOUT } else { self.silent_member_timeout };
        AwaitedMembers::Silent(self.silent.iter().cloned().collect(), timeout)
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
            AdmissionRound::new(names(&["n2", "n3"]), names(&["n2", "n3", "w"]), SILENT_MEMBER_TIMEOUT, started_at);
        assert_eq!(
            round.next_step(started_at + SILENT_MEMBER_TIMEOUT * 9),
            AdmissionStep::Wait(None),
            "one of three decides nothing, however long it waits"
        );
        assert_eq!(round.awaited(), AwaitedMembers::Majority(vec!["n2".into(), "n3".into()]));
        // The network came up late. The time for the silent members begins with the majority.
        let later = started_at + SILENT_MEMBER_TIMEOUT * 9;
        round.record_reply(&"n2".into(), false, later);
        assert_eq!(round.next_step(later), AdmissionStep::Wait(Some(later + SILENT_MEMBER_TIMEOUT)));
        assert_eq!(
            round.awaited(),
            AwaitedMembers::Silent(vec!["n3".into(), "w".into()], SILENT_MEMBER_TIMEOUT),
            "who has no vote can go on, too"
        );
        assert_eq!(
            round.next_step(later + SILENT_MEMBER_TIMEOUT),
            AdmissionStep::Admit,
            "a dead machine never answers"
        );
        round.record_reply(&"n3".into(), false, later);
        round.record_reply(&"w".into(), false, later);
        assert_eq!((round.next_step(later), round.awaited()), (AdmissionStep::Admit, AwaitedMembers::Nobody));
    }

    #[test]
    fn a_daemon_that_restarts_in_a_running_cluster_waits_only_briefly() {
        let started_at = Instant::now();
        let mut round =
            AdmissionRound::new(names(&["n2", "n3"]), names(&["n2", "n3"]), SILENT_MEMBER_TIMEOUT, started_at);
        round.record_reply(&"n2".into(), true, started_at);
        assert_eq!(round.next_step(started_at), AdmissionStep::Wait(Some(started_at + RUNNING_CLUSTER_TIMEOUT)));
        assert_eq!(round.next_step(started_at + RUNNING_CLUSTER_TIMEOUT), AdmissionStep::Admit);
        let single_node = AdmissionRound::new(names(&[]), names(&[]), SILENT_MEMBER_TIMEOUT, started_at);
        assert_eq!(single_node.next_step(started_at), AdmissionStep::Admit);
    }
}
