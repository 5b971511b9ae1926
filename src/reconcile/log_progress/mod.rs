//! Which nodes keep up with the log. Heartbeats alone do not show that, because the log comes over TCP.
//!
//! Input: what the heartbeats say about each node ([`ProgressSnapshot`]), and this node's own log. Output: the nodes that have
//! fallen behind, since when and why ([`Lag`]); for the leader, which of them count as lost; and whether this node
//! itself does.
//!
//! A node is compared with what more than half of the voters had applied some time ago. So an idle log is no lag, and
//! neither is a follower that is a moment behind. Nothing is counted while no majority follows one leader: then the
//! whole cluster stands still, and no single node is to blame. So no node is fenced because the leader is cut off or
//! because all TCP fails. No node is fenced either if it loses only its link to the leader, heartbeats included: the
//! other nodes still reach both.
//!
//! A node applies these rules to itself too. If it is lost by them, it acts as if it heard no other node, so its
//! services are handled as without a quorum ([`crate::isolation`]).
//!
//! The heartbeats also carry the nodes' clocks. The cluster uses the time that the clocks of more than half of the
//! voters have reached.

use crate::{Effect, Event, Node};
use hafen_heartbeat::contacts;
use hafen_heartbeat::contacts::LocalLogProgress;
use hafen_heartbeat::datagram::ReportedLogProgress;
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, NodeId};
use hafen_state::port::ProposeError;
use hafen_state::{Membership, NodeState, SECTIONS_LEVEL};
use std::collections::BTreeMap;
use std::time::Duration;

/// A lag is shown to people after this time. A restart of the leader, a busy disk and most snapshots are over by then.
const SHOW_LAG_AFTER: Duration = Duration::from_secs(5);
/// A node is lost if it has had no leader, or could not reach the leader, for this long. That is ten times as long as
/// an election, and longer than a proposal is tried.
const LOST_AFTER: Duration = Duration::from_secs(15);
/// How long a node that is in touch with the leader may be behind. A busy disk can take many seconds for an fsync, and
/// a large snapshot takes as long on a slow link.
const MAX_TIME_BEHIND: Duration = Duration::from_secs(60);
/// Between two leaders no node has one. That is over within this time, so until then the voters still count as
/// following.
const MAX_ELECTION_TIME: Duration = Duration::from_secs(3);
/// A leader that no majority has answered for this long does not lead. The log itself proposes nothing then.
const MAJORITY_ACK_TIMEOUT: Duration = Duration::from_secs(2);
/// A proposal that reaches no leader fails after 10 s and is made again. If there is no new failure within this time,
/// the command is no longer wanted.
const PROPOSAL_RETRY_WINDOW: Duration = Duration::from_secs(12);
/// A clock that differs by more than this is reported. Change windows are set in minutes, and synchronized clocks
/// differ by milliseconds.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(60);

/// What the heartbeats say about the log at one moment. The daemon takes this reading.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProgressSnapshot {
    pub peers: BTreeMap<NodeId, PeerProgress>,
    /// How long ago a majority last answered this node as the leader. None: it does not lead, or it is the only voter.
    pub majority_ack_age: Option<Duration>,
}

/// What the newest heartbeat of a peer says about that peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerProgress {
    pub boot: BootId,
    /// How long ago the heartbeat arrived.
    pub age: Duration,
    /// The values at the time of this reading. None: the peer's daemon has not begun to follow the log.
    pub progress: Option<ReportedLogProgress>,
}

impl ProgressSnapshot {
    pub fn from_table(table: &contacts::HeartbeatContacts, majority_ack_age: Option<Duration>) -> Self {
        let to_peer_progress = |(name, contact): (&NodeId, &contacts::HeartbeatContact)| {
            let boot = contact.current_boot()?;
            let add_elapsed = |ms: u32, elapsed_ms: u32| if ms == 0 { 0 } else { ms.saturating_add(elapsed_ms) };
            let progress = boot.log_progress.map(|(progress, at)| {
                let age = table.as_of.saturating_sub(at).as_millis();
                let elapsed_ms = u32::try_from(age).unwrap_or(u32::MAX);
                let (leaderless_ms, unreachable_ms) = (
                    add_elapsed(progress.leaderless_ms, elapsed_ms),
                    add_elapsed(progress.proposals_stalled_ms, elapsed_ms),
                );
                ReportedLogProgress {
                    leaderless_ms,
                    proposals_stalled_ms: unreachable_ms,
                    wall_ms: progress.wall_ms.saturating_add(elapsed_ms.into()),
                    ..progress
                }
            });
            let age = table.as_of.saturating_sub(boot.last_heard.max(table.listening_since));
            Some((name.clone(), PeerProgress { boot: boot.incarnation.boot.clone(), age, progress }))
        };
        Self { peers: table.peers.iter().filter_map(to_peer_progress).collect(), majority_ack_age }
    }
}

/// Why a node does not keep up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LagCause {
    /// It knows no leader: no request of the leader reaches it.
    NoLeader,
    /// Its own requests do not reach the leader.
    LeaderUnreachable,
    /// The leader reaches it, but it does not apply what is committed.
    Behind,
}

/// A node that is heard but does not keep up with the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lag {
    pub node: NodeId,
    pub cause: LagCause,
    /// On the monotonic clock of the node that reports the lag.
    pub since: Duration,
    /// The TCP port that must be open so that the node can keep up, and between which nodes.
    pub port: u16,
    pub from_node: String,
    pub to_node: String,
}

impl Lag {
    /// Whether both say the same, except for the time since when.
    pub fn eq_ignoring_time(&self, other: &Self) -> bool {
        *self == Self { since: self.since, ..other.clone() }
    }

    /// The message for `status`. `now`: on the clock of [`Lag::since`].
    pub fn status_message(&self, now: Duration) -> String {
        let Self { node, port, from_node: from, to_node: to, .. } = self;
        format!("{node} is heard, but {}: is TCP port {port} open from {from} to {to}?", self.describe(now))
    }

    /// The reason for which the node is suspect, for the log.
    pub fn suspicion_reason(&self, now: Duration) -> String {
        let Self { port, from_node: from, to_node: to, .. } = self;
        format!("it is heard, but {} (TCP port {port} from {from} to {to} may be closed)", self.describe(now))
    }

    fn describe(&self, now: Duration) -> String {
        let phrase = match self.cause {
            LagCause::NoLeader | LagCause::Behind => "has not followed the log for",
            LagCause::LeaderUnreachable => "has not reached the leader for",
        };
        format!("{phrase} {}", format_rough_duration(now.saturating_sub(self.since).as_millis() as u64))
    }
}

/// What a node remembers about who keeps up.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogProgressTracker {
    snapshot: ProgressSnapshot,
    /// When `paces` was read, by this node's monotonic clock. Its wall clock may have jumped since then.
    read_at: Duration,
    leaderless_since: Option<Duration>,
    leader_and_term: (Option<NodeId>, u64),
    /// The first and the last proposal that reached no leader, since the last one that did.
    undelivered_proposals: Option<(Duration, Duration)>,
    /// Since when a majority of the voters says that it follows one leader.
    majority_since: Option<Duration>,
    /// Nodes that are behind: the index that a majority had applied when the lag began, and when that was.
    behind: BTreeMap<NodeId, (u64, Duration)>,
    /// Since when each peer has been heard without a gap.
    heard_since: BTreeMap<NodeId, Duration>,
    is_lost: bool,
}

impl LogProgressTracker {
    pub fn observe_event(&mut self, event: &Event, now: Duration) {
        if let Event::ProposalAnswered { result, .. } = event {
            match result {
                Ok(_) => self.undelivered_proposals = None,
                Err(ProposeError::NoLeader) => {
                    let recent_failures = self
                        .undelivered_proposals
                        .filter(|(_, last)| now.saturating_sub(*last) <= PROPOSAL_RETRY_WINDOW);
                    self.undelivered_proposals = Some((recent_failures.map_or(now, |(since, _)| since), now));
                }
                // The proposal reached the leader, or may have.
                Err(ProposeError::Unknown(_) | ProposeError::TooLarge { .. }) => {}
            }
        }
        // With a new leader, count from the beginning whether this node reaches it.
        if let Event::Leadership(leadership) = event
            && (&leadership.leader, leadership.term) != (&self.leader_and_term.0, self.leader_and_term.1)
        {
            self.leader_and_term = (leadership.leader.clone(), leadership.term);
            self.undelivered_proposals = None;
        }
    }

    /// Takes a reading of the heartbeats.
    pub fn update_snapshot(&mut self, snapshot: ProgressSnapshot, now: Duration) {
        (self.snapshot, self.read_at) = (snapshot, now);
    }
}

/// The highest value that more than half of the voters have reached. `each`: one value per voter. None counts as the
/// lowest value.
fn reached_by_majority<T: Ord + Copy>(values: impl Iterator<Item = Option<T>>) -> Option<T> {
    let mut values: Vec<Option<T>> = values.collect();
    values.sort_unstable_by(|a, b| b.cmp(a));
    values.get(values.len() / 2).copied().flatten()
}

impl Node {
    /// What this node reports about itself in its heartbeats. None until all members can read it.
    pub fn own_pace(&self) -> Option<LocalLogProgress> {
        // A single failed proposal that was not repeated says nothing about the present.
        let is_ongoing = |(first, last): &(Duration, Duration)| {
            last > first && self.now.saturating_sub(*last) <= PROPOSAL_RETRY_WINDOW
        };
        let undelivered_proposals = self.log_progress.undelivered_proposals.filter(is_ongoing);
        (self.state.feature_level >= SECTIONS_LEVEL).then(|| LocalLogProgress {
            applied_index: self.state.index.0,
            leaderless_since: self.log_progress.leaderless_since,
            proposals_stalled_since: undelivered_proposals.map(|(since, _)| since),
            is_leader: self.leadership.is_self && self.log_progress.leaderless_since.is_none(),
        })
    }

    /// Whether a peer has applied this entry, as far as its heartbeats say. True if it is not heard directly: then nothing
    /// is known against it.
    pub(crate) fn has_applied(&self, peer: &NodeId, index: hafen_model::LogIndex) -> bool {
        let heard_peer = self.log_progress.snapshot.peers.get(peer).filter(|peer| peer.age <= self.suspect_after());
        heard_peer.is_none_or(|peer| peer.progress.is_some_and(|progress| progress.applied >= index.0))
    }

    /// Whether this node has a leader and has applied what most voters have. If its daemon stood still, most voters
    /// must also have answered it since then.
    pub(crate) fn is_up_to_date(&self) -> bool {
        let (tracker, voters, me) = (&self.log_progress, &self.leadership.voters, &self.config.node);
        let has_answered = |voter: &NodeId, seq: u64| {
            self.state
                .nodes
                .get(voter)
                .is_some_and(|node_state| self.contacts.has_echoed(voter, &node_state.incarnation.boot, seq))
        };
        let count_answers = |seq| voters.iter().filter(|voter| *voter == me || has_answered(voter, seq)).count();
        self.seq_after_stall.is_none_or(|seq| count_answers(seq) > voters.len() / 2)
            && tracker.leaderless_since.is_none()
            && !tracker.behind.contains_key(me)
            && !self.is_recovering()
    }

    /// Notes which nodes keep up. This comes before all other decisions, because a node that does not keep up must act
    /// as if it were alone.
    pub(crate) fn track_log_progress(&mut self) {
        let leadership = &self.leadership;
        let has_majority_ack = !leadership.is_self
            || self.log_progress.snapshot.majority_ack_age.is_none_or(|age| age <= MAJORITY_ACK_TIMEOUT);
        let has_leader = leadership.leader.is_some() && has_majority_ack;
        let now = self.now;
        // After a standstill, this daemon does not know whether there was a leader in the meantime.
        let is_awake = now >= self.stall_grace_until;
        self.log_progress.leaderless_since =
            self.log_progress.leaderless_since.filter(|_| is_awake).or(Some(now)).filter(|_| !has_leader);
        if !is_awake {
            self.log_progress.undelivered_proposals = None;
        }
        let voters = &leadership.voters;
        let majority_follows = voters.iter().filter(|voter| self.follows_leader(voter)).count() > voters.len() / 2;
        let since = self.log_progress.majority_since.unwrap_or(now);
        self.log_progress.majority_since = (is_awake && majority_follows).then_some(since);
        let heard_nodes = self.state.nodes.keys().filter(|name| is_awake && self.is_heard_or_self(name));
        let first_heard_at = |name: &NodeId| self.log_progress.heard_since.get(name).copied().unwrap_or(now);
        self.log_progress.heard_since = heard_nodes.map(|name| (name.clone(), first_heard_at(name))).collect();
        self.log_progress.behind = self.nodes_behind();
        let me = self.config.node.clone();
        let is_lost = self.fatal_lag(&me).is_some();
        if is_lost && !self.log_progress.is_lost {
            let text = "this node does not follow the log any more, and others do: it goes on as without a quorum";
            self.effects.push(Effect::Log { key: None, text: text.into() });
        }
        self.log_progress.is_lost = is_lost;
        if is_lost {
            // The nodes that are heard decide without this node, so it must not count them for a quorum.
            self.contacts.peers.clear();
        }
    }

    fn nodes_behind(&self) -> BTreeMap<NodeId, (u64, Duration)> {
        let applied_index_of = |name: &NodeId| self.progress_of(name).map(|progress| progress.applied);
        let majority_index = reached_by_majority(self.leadership.voters.iter().map(applied_index_of));
        let Some(majority_index) = majority_index.filter(|_| self.log_progress.majority_since.is_some()) else {
            return BTreeMap::new();
        };
        let catch_up_goal = |name: &NodeId| {
            // A node that reports nothing has applied nothing.
            let applied = applied_index_of(name).unwrap_or(0);
            let previous_goal = self.log_progress.behind.get(name).filter(|(goal_index, _)| applied < *goal_index);
            previous_goal.copied().or_else(|| (applied < majority_index).then_some((majority_index, self.now)))
        };
        let heard_nodes = self.state.nodes.keys().filter(|name| self.is_heard_or_self(name));
        heard_nodes.filter_map(|name| Some((name.clone(), catch_up_goal(name)?))).collect()
    }

    /// What the heartbeats say about a peer, if its current boot is heard.
    fn heard_peer(&self, name: &NodeId) -> Option<&PeerProgress> {
        let (peer, node) = (self.log_progress.snapshot.peers.get(name)?, self.state.nodes.get(name)?);
        (peer.boot == node.incarnation.boot && peer.age <= self.suspect_after()).then_some(peer)
    }

    /// Whether the current boot of a node is heard, or the node is this one.
    fn is_heard_or_self(&self, name: &NodeId) -> bool {
        if name == &self.config.node { self.state.nodes.contains_key(name) } else { self.heard_peer(name).is_some() }
    }

    fn progress_of(&self, name: &NodeId) -> Option<ReportedLogProgress> {
        if name != &self.config.node {
            return self.heard_peer(name)?.progress;
        }
        let own_progress = self.own_pace()?;
        let elapsed_ms = |since: Option<Duration>| since.map_or(0, |since| self.now.saturating_sub(since).as_millis());
        let elapsed_ms = |since| u32::try_from(elapsed_ms(since)).unwrap_or(u32::MAX);
        let (leaderless_ms, unreachable_ms) =
            (elapsed_ms(own_progress.leaderless_since), elapsed_ms(own_progress.proposals_stalled_since));
        Some(ReportedLogProgress {
            applied: own_progress.applied_index,
            leaderless_ms,
            proposals_stalled_ms: unreachable_ms,
            leads: own_progress.is_leader,
            wall_ms: self.wall_ms,
        })
    }

    /// Whether a node reports that it is in touch with a leader, or was until a moment ago.
    pub(crate) fn follows_leader(&self, name: &NodeId) -> bool {
        let is_in_touch = |progress: ReportedLogProgress| {
            u128::from(progress.leaderless_ms.max(progress.proposals_stalled_ms)) <= MAX_ELECTION_TIME.as_millis()
        };
        self.progress_of(name).is_some_and(is_in_touch)
    }

    /// Since when a node does not keep up while a majority does, for each cause.
    fn lags(&self, name: &NodeId) -> impl Iterator<Item = (LagCause, Duration)> {
        // When a node is heard again after a gap, its first reports are about the time of the gap. So count only from
        // when it is heard again.
        let counts_since = self.log_progress.majority_since.zip(self.log_progress.heard_since.get(name).copied());
        let progress = self.progress_of(name).unwrap_or_default();
        let time_before_now = |ms: u32| (ms > 0).then(|| self.now.saturating_sub(Duration::from_millis(ms.into())));
        let behind_since = self.log_progress.behind.get(name).map(|(_, since)| *since);
        let causes = [
            (LagCause::NoLeader, time_before_now(progress.leaderless_ms)),
            (LagCause::LeaderUnreachable, time_before_now(progress.proposals_stalled_ms)),
            (LagCause::Behind, behind_since),
        ];
        causes
            .into_iter()
            .filter_map(move |(cause, since)| Some((cause, since?.max(counts_since?.0).max(counts_since?.1))))
    }

    /// Whether a node hears the leader. If it does not, the link between these two has failed, and the other nodes may
    /// still hear both.
    fn hears_the_leader(&self, name: &NodeId) -> bool {
        let within = self.suspect_after();
        let me = &self.config.node;
        if name == me {
            let is_leader = |(name, peer): (&NodeId, &PeerProgress)| {
                peer.progress.is_some_and(|peer_progress| peer_progress.leads) && self.is_heard_or_self(name)
            };
            return self.leadership.is_self || self.log_progress.snapshot.peers.iter().any(is_leader);
        }
        let boot = &self.config.incarnation.boot;
        !self.leadership.is_self || self.contacts.reports_hearing(name, me, boot, within) == Some(true)
    }

    /// Why a node that is heard does not count as online. Always None for a node that the quorum depends on.
    pub(crate) fn fatal_lag(&self, name: &NodeId) -> Option<Lag> {
        let exceeds_limit = |(cause, since): &(LagCause, Duration)| {
            let since_join = self.leader_duties.time_since_join(name, self.now);
            let limit = match cause {
                LagCause::NoLeader | LagCause::LeaderUnreachable => LOST_AFTER,
                LagCause::Behind => self.allowed_time_behind(name),
            };
            self.now.saturating_sub(*since).min(since_join) >= limit.max(self.suspect_after())
        };
        let (cause, since) = self.lags(name).find(exceeds_limit)?;
        let voters = &self.leadership.voters;
        let other_followers = voters.iter().filter(|voter| *voter != name && self.follows_leader(voter)).count();
        let is_lost =
            other_followers > voters.len() / 2 && self.hears_the_leader(name) && !planted(Planted::HeardIsOnline);
        is_lost.then(|| self.build_lag(name, cause, since))
    }

    /// How long this node may be behind. A daemon that has just started gets more time: it may have to read the whole
    /// log, or to end what an earlier daemon left.
    fn allowed_time_behind(&self, name: &NodeId) -> Duration {
        let joined_at = self.state.nodes.get(name).map_or(0, |node| node.joined_at.0);
        let caught_up = self.progress_of(name).is_some_and(|progress| progress.applied >= joined_at);
        let grace = self.state.spec().map_or(crate::leader::DEFAULT_JOIN_GRACE, |spec| spec.cluster.join_grace);
        if caught_up { MAX_TIME_BEHIND } else { MAX_TIME_BEHIND.max(grace) }
    }

    /// Whether this node has had no leader, or has led without a majority, for longer than an election takes.
    pub fn is_unled(&self) -> bool {
        self.log_progress.leaderless_since.is_some_and(|since| self.now.saturating_sub(since) >= SHOW_LAG_AFTER)
    }

    /// Since when the log has told this node nothing new, because it has no quorum or no leader.
    pub fn untold_since(&self) -> Option<Duration> {
        let unled = self.log_progress.leaderless_since.filter(|_| self.is_isolated() || self.is_unled());
        [self.isolation.isolated_since, unled].into_iter().flatten().min()
    }

    /// The message for people if most voters are heard but none of them leads. Then the network is the cause, not a
    /// lost machine.
    pub(crate) fn no_leader_problem(&self) -> Option<String> {
        let (voters, me, within) = (&self.leadership.voters, &self.config.node, self.suspect_after());
        let heard_voters = voters.iter().filter(|voter| *voter == me || self.contacts.hears(voter, within)).count();
        let is_stuck = self.is_unled() && heard_voters > voters.len() / 2 && voters.len() > 1;
        (is_stuck && self.log_progress.majority_since.is_none()).then(|| {
            let port = self.state.admitted.get(&self.config.node).map_or(0, |admitted| admitted.port);
            format!("most voters are heard, but none of them leads: is TCP port {port} open between them?")
        })
    }

    /// The nodes that are heard but do not keep up, for people.
    pub fn laggards(&self) -> Vec<Lag> {
        let is_worth_showing = |(_, since): &(LagCause, Duration)| self.now.saturating_sub(*since) >= SHOW_LAG_AFTER;
        let lag_of = |name: &NodeId| {
            self.lags(name).find(is_worth_showing).map(|(cause, since)| self.build_lag(name, cause, since))
        };
        // For a suspect node, the log already has the reason.
        let is_member = |node: &NodeState| matches!(node.membership, Membership::Online | Membership::Joining);
        self.state.nodes.iter().filter(|(_, node)| is_member(node)).filter_map(|(name, _)| lag_of(name)).collect()
    }

    fn build_lag(&self, name: &NodeId, cause: LagCause, since: Duration) -> Lag {
        let leader = self.leadership.leader.as_ref().filter(|leader| *leader != name);
        let other_end = leader.map_or_else(|| "the others".to_owned(), ToString::to_string);
        let port_of = |node: &NodeId| self.state.admitted.get(node).map_or(0, |admitted| admitted.port);
        let (node, name) = (name.clone(), name.to_string());
        match (cause, leader) {
            (LagCause::LeaderUnreachable, Some(leader)) => {
                Lag { port: port_of(leader), node, cause, since, from_node: name, to_node: other_end }
            }
            (LagCause::NoLeader | LagCause::LeaderUnreachable | LagCause::Behind, _) => {
                Lag { port: port_of(&node), node, cause, since, from_node: other_end, to_node: name }
            }
        }
    }

    /// The time that the clocks of more than half of the voters have reached, so that no single clock can move it.
    /// None: too few clocks are known.
    pub(crate) fn majority_wall_ms(&self) -> Option<u64> {
        // Nodes send their time only after all members can read it.
        if self.state.feature_level < SECTIONS_LEVEL || planted(Planted::OneClockCounts) {
            return Some(self.wall_ms);
        }
        let clocks = self.wall_clocks();
        reached_by_majority(self.leadership.voters.iter().map(|voter| clocks.get(voter).copied()))
    }

    /// What the clock of each node shows now, including this node.
    fn wall_clocks(&self) -> BTreeMap<&NodeId, u64> {
        let elapsed_ms = self.now.saturating_sub(self.log_progress.read_at).as_millis() as u64;
        let peers = self.log_progress.snapshot.peers.iter();
        let peer_clocks =
            peers.filter_map(|(name, peer)| Some((name, peer.progress?.wall_ms.saturating_add(elapsed_ms))));
        peer_clocks.chain([(&self.config.node, self.wall_ms)]).collect()
    }

    /// Messages about clocks that are far from the others, and by how much.
    pub fn clocks_off(&self) -> Vec<String> {
        let offset_of =
            |clock_ms: u64| i64::try_from(i128::from(clock_ms) - i128::from(self.wall_ms)).unwrap_or(i64::MAX);
        let offsets: BTreeMap<&NodeId, i64> =
            self.wall_clocks().into_iter().map(|(name, clock_ms)| (name, offset_of(clock_ms))).collect();
        let mut sorted: Vec<i64> = offsets.values().copied().collect();
        sorted.sort_unstable();
        let median = sorted[(sorted.len() - 1) / 2];
        let is_skewed = |offset_ms: i64| u128::from(offset_ms.abs_diff(median)) > MAX_CLOCK_SKEW.as_millis();
        let skewed: Vec<(&NodeId, i64)> = offsets
            .iter()
            .filter(|(_, offset_ms)| is_skewed(**offset_ms))
            .map(|(name, offset_ms)| (*name, offset_ms - median))
            .collect();
        if let ([(_, skew_ms)], 2) = (skewed.as_slice(), offsets.len()) {
            let node_names: Vec<&str> = offsets.keys().map(|name| name.as_str()).collect();
            return vec![format!(
                "the clocks of {} are {} apart; {TIMEDATECTL_HINT}",
                node_names.join(" and "),
                format_rough_duration(skew_ms.unsigned_abs())
            )];
        }
        let describe_skew = |(name, skew_ms): (&NodeId, i64)| {
            let direction = if skew_ms < 0 { "behind" } else { "ahead of" };
            format!(
                "the clock of {name} is {} {direction} those of the others; {TIMEDATECTL_HINT}",
                format_rough_duration(skew_ms.unsigned_abs())
            )
        };
        skewed.into_iter().map(describe_skew).collect()
    }
}

const TIMEDATECTL_HINT: &str = "`timedatectl` there says whether it is synchronized";

/// A time in its largest useful unit.
fn format_rough_duration(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        // Round to whole days, so that a few missing seconds do not cost a day.
        seconds => format!("{} days", (seconds + 43_200) / 86_400),
    }
}

#[cfg(test)]
mod tests;
