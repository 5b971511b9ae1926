//! Which nodes keep up with the log. Heartbeats alone do not show that, because the log comes over TCP.
//!
//! This module compares the progress that each node reports in its heartbeats ([`ProgressSnapshot`]) with the progress
//! of the others. It finds out which nodes have fallen behind, since when and why ([`LogLag`]). A node that lags for
//! too long counts as lost, and the leader suspects it.
//!
//! A node is compared with what more than half of the voters had applied some time ago. So a follower does not lag if
//! the log is idle, or if it is only a moment behind. Nothing is counted while no majority follows one leader: then the
//! whole cluster is stalled, and no single node is to blame. This keeps nodes from being fenced when the leader is cut
//! off, or when all TCP connections fail. No node lags either if it loses only its link to the leader, heartbeats
//! included: the other nodes still reach both.
//!
//! A node applies these rules to itself too. If they say that it is lost, it acts as if it heard no other node, so its
//! services are handled as without a quorum ([`crate::isolation`]).

mod clocks;
mod stalls;

use crate::context::Context;
use crate::output::Output;
use hafen_heartbeat::contacts;
use hafen_heartbeat::contacts::LocalLogProgress;
use hafen_heartbeat::datagram::ReportedLogProgress;
use hafen_model::planted::{Planted, planted};
use hafen_model::{BootId, LogIndex, NodeId};
use hafen_state::port::{Applied, Leadership, ProposeError};
use hafen_state::voters::highest_reached_by_majority;
use hafen_state::{Feature, Membership};
use stalls::StallRecovery;
use std::collections::BTreeMap;
use std::time::Duration;

/// `hafen status` shows that a node lags behind the log only after this time. A restart of the leader, a busy disk and
/// most snapshot transfers are over by then.
const SHOW_LAG_AFTER: Duration = Duration::from_secs(5);
/// A node is lost if it has had no leader, or could not reach the leader, for this long. That is ten times as long as
/// an election, and longer than the time-out of a proposal.
const MAX_TIME_WITHOUT_LEADER: Duration = Duration::from_secs(15);
/// How long a node that is connected to the leader may lag behind the log before it counts as lost. A busy disk can
/// take many seconds for an fsync, and so can a large snapshot on a slow link.
const MAX_TIME_BEHIND_LOG: Duration = Duration::from_secs(60);
/// The longest time that an election normally takes. A voter that has had no leader for less than this still counts as
/// following one.
const MAX_ELECTION_TIME: Duration = Duration::from_secs(3);
/// A leader that has had no acknowledgement from a majority for this long no longer counts as the leader. The log
/// accepts no proposals from it then.
const MAJORITY_ACK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an undelivered proposal is remembered. A proposal that reaches no leader fails after 10 s and is repeated.
/// So if no further failure follows within this time, the command is no longer wanted.
const PROPOSAL_RETRY_WINDOW: Duration = Duration::from_secs(12);

/// Each peer's progress in the log, as its heartbeats reported it at one moment. The daemon takes this snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProgressSnapshot {
    pub peers: BTreeMap<NodeId, PeerProgress>,
    /// How long ago a majority of the voters last acknowledged this node as the leader. None: it is not the leader, or
    /// it is the only voter.
    pub majority_ack_age: Option<Duration>,
}

/// What the newest heartbeat of a peer says about that peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerProgress {
    pub boot: BootId,
    /// How long ago the heartbeat arrived.
    pub age: Duration,
    /// The peer's progress in the log, extrapolated to the time of this snapshot. None: its daemon has not begun to
    /// follow the log.
    pub progress: Option<ReportedLogProgress>,
}

impl ProgressSnapshot {
    /// Builds a snapshot from the daemon's table of received heartbeats, as of the time when that table was read.
    pub fn from_table(table: &contacts::HeartbeatContacts, majority_ack_age: Option<Duration>) -> Self {
        let mut peers = BTreeMap::new();
        for (name, contact) in &table.peers {
            let Some(boot) = contact.current_boot() else { continue };
            let peer_progress = PeerProgress {
                boot: boot.incarnation.boot.clone(),
                age: table.silence_since(boot.last_heard),
                progress: boot
                    .log_progress
                    .map(|(progress, heard_at)| progress.after(table.as_of.saturating_sub(heard_at))),
            };
            peers.insert(name.clone(), peer_progress);
        }
        Self { peers, majority_ack_age }
    }
}

/// Why a node does not keep up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogLagCause {
    /// The node knows no leader, because no request of the leader reaches it.
    NoLeader,
    /// The node's proposals do not reach the leader.
    LeaderUnreachable,
    /// The leader reaches the node, but the node does not apply the committed entries.
    Behind,
}

/// A node whose heartbeats arrive but that does not keep up with the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLag {
    pub node: NodeId,
    pub cause: LogLagCause,
    /// When the lag began, on the monotonic clock of the node that reports it.
    pub since: Duration,
    /// The TCP port that must be open from `from_node` to `to_node`, so that the node can keep up.
    pub port: u16,
    pub from_node: String,
    pub to_node: String,
}

impl LogLag {
    fn new(cx: &Context, name: &NodeId, cause: LogLagCause, since: Duration) -> Self {
        let node = name.clone();
        let leader = cx.leadership.leader.as_ref().filter(|leader| *leader != name);
        if cause == LogLagCause::LeaderUnreachable
            && let Some(leader) = leader
        {
            let port = port_of(cx, leader);
            return Self { node, cause, since, port, from_node: name.to_string(), to_node: leader.to_string() };
        }
        let from_node = leader.map_or_else(|| "the other nodes".to_owned(), ToString::to_string);
        Self { node, cause, since, port: port_of(cx, name), from_node, to_node: name.to_string() }
    }

    /// Whether two lags are equal except for `since`.
    pub fn eq_ignoring_time(&self, other: &Self) -> bool {
        *self == Self { since: self.since, ..other.clone() }
    }

    /// Says what the node fails to do, without a guess at the cause. `now` is on the same monotonic clock as
    /// [`LogLag::since`].
    pub fn status_message(&self, now: Duration) -> String {
        format!("{} sends heartbeats, but {}", self.node, self.describe_cause_and_duration(now))
    }

    /// Describes this lag as the reason in a `Suspect` command.
    pub fn suspicion_reason(&self, now: Duration) -> String {
        let Self { port, from_node: from, to_node: to, .. } = self;
        format!(
            "it sends heartbeats, but {} ({to} is overloaded, or TCP port {port} from {from} to {to} is closed)",
            self.describe_cause_and_duration(now)
        )
    }

    fn describe_cause_and_duration(&self, now: Duration) -> String {
        let cause_text = match self.cause {
            LogLagCause::NoLeader | LogLagCause::Behind => "has not kept up with the cluster log for",
            LogLagCause::LeaderUnreachable => "has not reached the leader for",
        };
        format!("{cause_text} {}", format_rough_duration(now.saturating_sub(self.since).as_millis() as u64))
    }
}

/// Tracks which nodes keep up with the log, including this node.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogProgressTracker {
    snapshot: ProgressSnapshot,
    /// When `snapshot` was read, by this node's monotonic clock. The wall clock is not used, because it may jump.
    snapshot_read_at: Duration,
    leaderless_since: Option<Duration>,
    /// Like `leaderless_since`, but neither a stall nor a restart of the daemon resets it.
    leader_lost_at: Option<Duration>,
    /// The current leader. `undelivered_proposals` is reset when the leader or the term changes.
    leader: Option<NodeId>,
    term: u64,
    undelivered_proposals: Option<UndeliveredProposals>,
    /// Since when a majority of the voters says that it follows one leader.
    majority_has_leader_since: Option<Duration>,
    catch_up_goals: BTreeMap<NodeId, LogCatchUpGoal>,
    /// For each node: since when its heartbeats have arrived without interruption.
    heard_since: BTreeMap<NodeId, Duration>,
    is_too_far_behind: bool,
    stall_recovery: StallRecovery,
}

/// An unbroken series of proposals that reached no leader: when the first and the latest of them failed.
#[derive(Debug, Clone, Copy)]
struct UndeliveredProposals {
    first_at: Duration,
    last_at: Duration,
}

/// The log index that a lagging node must apply to count as caught up. A majority had applied this index when the lag
/// began.
#[derive(Debug, Clone, Copy)]
struct LogCatchUpGoal {
    index: u64,
    behind_since: Duration,
}

impl LogProgressTracker {
    /// Records whether a proposal reached the leader.
    pub fn on_proposal_answered(&mut self, result: &Result<Applied, ProposeError>, now: Duration) {
        match result {
            Ok(_) => self.undelivered_proposals = None,
            Err(ProposeError::NoLeader) => {
                let first_at = self.recent_undelivered_proposals(now).map_or(now, |undelivered| undelivered.first_at);
                self.undelivered_proposals = Some(UndeliveredProposals { first_at, last_at: now });
            }
            // The proposal reached the leader, or may have.
            Err(ProposeError::Unknown(_) | ProposeError::TooLarge { .. } | ProposeError::Unreadable(_)) => {}
        }
    }

    /// Forgets the undelivered proposals when the leader or the term changes, because the new leader may be reachable.
    pub fn on_leadership(&mut self, leadership: &Leadership) {
        if leadership.leader != self.leader || leadership.term != self.term {
            self.leader = leadership.leader.clone();
            self.term = leadership.term;
            self.undelivered_proposals = None;
        }
    }

    pub fn update_snapshot(&mut self, snapshot: ProgressSnapshot, now: Duration) {
        self.snapshot = snapshot;
        self.snapshot_read_at = now;
    }

    pub fn snapshot(&self) -> &ProgressSnapshot {
        &self.snapshot
    }

    /// Updates which nodes keep up with the log, and whether this node has lagged for so long that it counts as lost.
    pub fn update(&mut self, cx: &Context, out: &mut Output) {
        self.stall_recovery.update(cx);

        // A daemon that was stalled does not know what happened in the meantime, so all timers start again.
        let has_stalled = cx.has_recently_stalled();
        if has_stalled {
            self.leaderless_since = None;
            self.undelivered_proposals = None;
        }
        if self.has_leader(cx) {
            self.leaderless_since = None;
            self.leader_lost_at = None;
        } else {
            self.leader_lost_at.get_or_insert(cx.inherited_outage.leader_lost_at.unwrap_or(cx.now));
            self.leaderless_since.get_or_insert(cx.now);
        }
        let follower_count = cx.leadership.voters.iter().filter(|voter| self.follows_leader(cx, voter)).count();
        if !has_stalled && cx.is_majority(follower_count) {
            self.majority_has_leader_since.get_or_insert(cx.now);
        } else {
            self.majority_has_leader_since = None;
        }
        let previous_heard_since = std::mem::take(&mut self.heard_since);
        for name in cx.state.nodes.keys() {
            if !has_stalled && self.is_heard_or_self(cx, name) {
                self.heard_since.insert(name.clone(), previous_heard_since.get(name).copied().unwrap_or(cx.now));
            }
        }
        self.catch_up_goals = self.nodes_behind(cx);
        let is_too_far_behind = self.lag_beyond_limit(cx, cx.node()).is_some();
        if is_too_far_behind && !self.is_too_far_behind {
            out.log("this node no longer keeps up with the cluster log; acting as if quorum were lost");
        }
        self.is_too_far_behind = is_too_far_behind;
    }

    /// Whether this node has lagged behind the log for so long that the other nodes decide without it.
    pub fn is_too_far_behind(&self) -> bool {
        self.is_too_far_behind
    }

    /// This node's progress in the log, for its heartbeats. None until the feature level says that all nodes can decode
    /// it.
    pub fn own_progress(&self, cx: &Context) -> Option<LocalLogProgress> {
        if !cx.state.has(Feature::ProgressInHeartbeats) {
            return None;
        }
        let proposals_stalled_since = match self.recent_undelivered_proposals(cx.now) {
            Some(undelivered) if undelivered.last_at > undelivered.first_at => Some(undelivered.first_at),
            // A single failed proposal does not show that the leader is still unreachable.
            Some(_) | None => None,
        };
        Some(LocalLogProgress {
            applied_index: cx.state.index.0,
            leaderless_since: self.leaderless_since,
            proposals_stalled_since,
            is_leader: cx.leadership.is_self && self.leaderless_since.is_none(),
        })
    }

    /// Whether a peer's heartbeats say that it has applied the log entry at `index`. Also true if this node receives no
    /// heartbeats from the peer, because then nothing says otherwise.
    pub fn has_applied(&self, cx: &Context, peer: &NodeId, index: LogIndex) -> bool {
        let Some(peer_progress) = self.snapshot.peers.get(peer) else { return true };
        peer_progress.age > cx.suspect_after() || self.has_reported_index(peer, index)
    }

    /// Like [`Self::has_applied`], but false for a peer that is not heard.
    pub fn has_reported_index(&self, peer: &NodeId, index: LogIndex) -> bool {
        let progress = self.snapshot.peers.get(peer).and_then(|peer_progress| peer_progress.progress);
        progress.is_some_and(|progress| progress.applied_index >= index.0)
    }

    /// Whether this node has a leader and has applied all entries that a majority of the voters has. After a stall of
    /// this daemon, a majority must also have echoed a heartbeat that was sent after the stall.
    pub fn is_up_to_date(&self, cx: &Context) -> bool {
        self.stall_recovery.is_complete()
            && self.leaderless_since.is_none()
            && !self.catch_up_goals.contains_key(cx.node())
            && !cx.is_recovering()
    }

    /// Whether a node reports that it is in touch with a leader, or was until a moment ago.
    pub fn follows_leader(&self, cx: &Context, name: &NodeId) -> bool {
        let Some(progress) = self.progress_of(cx, name) else { return false };
        u128::from(progress.leaderless_ms.max(progress.proposals_stalled_ms)) <= MAX_ELECTION_TIME.as_millis()
    }

    /// The lag of a node that has lagged for so long that it counts as lost, although its heartbeats arrive. Always
    /// `None` if the other voters would have no quorum without that node.
    pub fn lag_beyond_limit(&self, cx: &Context, name: &NodeId) -> Option<LogLag> {
        let mut lags = self.lags(cx, name).into_iter();
        let (cause, since) = lags.find(|(cause, since)| self.has_lagged_too_long(cx, name, *cause, *since))?;
        let other_voters = cx.leadership.voters.iter().filter(|voter| *voter != name);
        let other_follower_count = other_voters.filter(|voter| self.follows_leader(cx, voter)).count();
        if !cx.is_majority(other_follower_count)
            || !self.hears_leader(cx, name)
            || planted(Planted::LaggingNodeCountsAsOnline)
        {
            return None;
        }
        Some(LogLag::new(cx, name, cause, since))
    }

    /// Whether this node has had no leader, or has led without a majority, for longer than an election takes.
    pub fn is_leaderless(&self, cx: &Context) -> bool {
        self.leaderless_since.is_some_and(|since| cx.elapsed(since) >= SHOW_LAG_AFTER)
    }

    pub fn leader_lost_at(&self) -> Option<Duration> {
        self.leader_lost_at
    }

    /// Since when the state of this node may be stale, because it has no quorum or no leader.
    pub fn stale_since(&self, cx: &Context) -> Option<Duration> {
        if !cx.is_isolated() && !self.is_leaderless(cx) {
            return None;
        }
        [cx.quorum_lost_at, self.leaderless_since].into_iter().flatten().min()
    }

    /// The nodes whose heartbeats arrive but that do not keep up with the log, for `hafen status`.
    pub fn lagging_nodes(&self, cx: &Context) -> Vec<LogLag> {
        let mut lagging_nodes = Vec::new();
        for (name, node) in &cx.state.nodes {
            // For a suspect node, the log already has the reason.
            if !matches!(node.membership, Membership::Online | Membership::Joining) {
                continue;
            }
            let mut lags = self.lags(cx, name).into_iter();
            if let Some((cause, since)) = lags.find(|(_, since)| cx.elapsed(*since) >= SHOW_LAG_AFTER) {
                lagging_nodes.push(LogLag::new(cx, name, cause, since));
            }
        }
        lagging_nodes
    }

    fn recent_undelivered_proposals(&self, now: Duration) -> Option<UndeliveredProposals> {
        self.undelivered_proposals
            .filter(|undelivered| now.saturating_sub(undelivered.last_at) <= PROPOSAL_RETRY_WINDOW)
    }

    /// Whether this node knows a leader. It counts as its own leader only while a majority answers it.
    fn has_leader(&self, cx: &Context) -> bool {
        let has_lost_majority =
            cx.leadership.is_self && self.snapshot.majority_ack_age.is_some_and(|age| age > MAJORITY_ACK_TIMEOUT);
        cx.leadership.leader.is_some() && !has_lost_majority
    }

    /// The nodes whose heartbeats arrive but that have applied less than a majority has. Each is returned with the log
    /// index that it must reach. That index stays the same until the node has reached it.
    fn nodes_behind(&self, cx: &Context) -> BTreeMap<NodeId, LogCatchUpGoal> {
        let mut catch_up_goals = BTreeMap::new();
        if self.majority_has_leader_since.is_none() {
            return catch_up_goals;
        }
        let applied_indexes = cx.leadership.voters.iter().map(|voter| self.applied_index(cx, voter));
        let Some(majority_index) = highest_reached_by_majority(applied_indexes) else { return catch_up_goals };
        for name in cx.state.nodes.keys().filter(|name| self.is_heard_or_self(cx, name)) {
            // If a node's heartbeats carry no log progress, assume that it has applied no entries.
            let applied_index = self.applied_index(cx, name).unwrap_or(0);
            if let Some(goal) = self.catch_up_goals.get(name)
                && applied_index < goal.index
            {
                catch_up_goals.insert(name.clone(), *goal);
            } else if applied_index < majority_index {
                catch_up_goals.insert(name.clone(), LogCatchUpGoal { index: majority_index, behind_since: cx.now });
            }
        }
        catch_up_goals
    }

    /// What the heartbeats say about a peer, if its current boot is heard.
    fn heard_peer(&self, cx: &Context, name: &NodeId) -> Option<&PeerProgress> {
        let node = cx.state.nodes.get(name)?;
        self.snapshot.peers.get(name).filter(|peer_progress| {
            peer_progress.boot == node.incarnation.boot && peer_progress.age <= cx.suspect_after()
        })
    }

    /// Whether the current boot of a node is heard, or the node is this one.
    fn is_heard_or_self(&self, cx: &Context, name: &NodeId) -> bool {
        if name == cx.node() { cx.own_node_state().is_some() } else { self.heard_peer(cx, name).is_some() }
    }

    /// The progress in the log that a node reports in its heartbeats. The node may be this one.
    fn progress_of(&self, cx: &Context, name: &NodeId) -> Option<ReportedLogProgress> {
        if name != cx.node() {
            return self.heard_peer(cx, name)?.progress;
        }
        Some(self.own_progress(cx)?.to_report(cx.now, cx.wall_ms))
    }

    fn applied_index(&self, cx: &Context, name: &NodeId) -> Option<u64> {
        Some(self.progress_of(cx, name)?.applied_index)
    }

    /// Each cause for which a node lags, with the time when that lag began. Empty while no majority follows a leader.
    fn lags(&self, cx: &Context, name: &NodeId) -> Vec<(LogLagCause, Duration)> {
        let mut lags = Vec::new();
        let Some(majority_has_leader_since) = self.majority_has_leader_since else { return lags };
        // When a node is heard again after a gap, the lag that it reports includes that gap. So count the lag only from
        // when the node is heard again.
        let Some(&heard_since) = self.heard_since.get(name) else { return lags };
        let earliest_lag_start = majority_has_leader_since.max(heard_since);
        let progress = self.progress_of(cx, name).unwrap_or_default();
        for (cause, duration_ms) in [
            (LogLagCause::NoLeader, progress.leaderless_ms),
            (LogLagCause::LeaderUnreachable, progress.proposals_stalled_ms),
        ] {
            if duration_ms > 0 {
                let since = cx.now.saturating_sub(Duration::from_millis(duration_ms.into()));
                lags.push((cause, since.max(earliest_lag_start)));
            }
        }
        if let Some(goal) = self.catch_up_goals.get(name) {
            lags.push((LogLagCause::Behind, goal.behind_since.max(earliest_lag_start)));
        }
        lags
    }

    /// Whether a lag has lasted so long that the node counts as lost. The time before the node last joined the cluster
    /// does not count.
    fn has_lagged_too_long(&self, cx: &Context, name: &NodeId, cause: LogLagCause, since: Duration) -> bool {
        let allowed_lag = match cause {
            LogLagCause::NoLeader | LogLagCause::LeaderUnreachable => MAX_TIME_WITHOUT_LEADER,
            LogLagCause::Behind => self.allowed_time_behind(cx, name),
        };
        cx.elapsed(since).min(cx.joins.time_since_join(name, cx.now)) >= allowed_lag.max(cx.suspect_after())
    }

    /// How long a node may lag behind the log. A daemon that has just started gets more time: it may have to read the
    /// whole log, or to finish operations that the previous daemon left running.
    fn allowed_time_behind(&self, cx: &Context, name: &NodeId) -> Duration {
        let joined_at = cx.state.nodes.get(name).map_or(0, |node| node.joined_at.0);
        let has_caught_up = self.applied_index(cx, name).is_some_and(|applied_index| applied_index >= joined_at);
        if has_caught_up { MAX_TIME_BEHIND_LOG } else { MAX_TIME_BEHIND_LOG.max(cx.join_grace()) }
    }

    /// Whether a node receives the leader's heartbeats. If not, perhaps only the link between these two has failed, and
    /// the other nodes still reach both.
    fn hears_leader(&self, cx: &Context, name: &NodeId) -> bool {
        if name == cx.node() {
            return cx.leadership.is_self || self.hears_a_leading_peer(cx);
        }
        !cx.leadership.is_self
            || cx.contacts.voter_reports_hearing_boot(name, cx.node(), &cx.incarnation().boot, cx.suspect_after())
                == Some(true)
    }

    fn hears_a_leading_peer(&self, cx: &Context) -> bool {
        let mut peers = self.snapshot.peers.iter();
        peers.any(|(name, peer_progress)| {
            peer_progress.progress.is_some_and(|progress| progress.is_leader) && self.is_heard_or_self(cx, name)
        })
    }
}

fn port_of(cx: &Context, node: &NodeId) -> u16 {
    cx.state.admitted.get(node).map_or(0, |admitted| admitted.port)
}

/// Formats a duration as a whole number of seconds, minutes, hours or days.
fn format_rough_duration(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        // Round to whole days, so that a duration just short of three days is not shown as two days.
        seconds => format!("{} days", (seconds + 43_200) / 86_400),
    }
}

#[cfg(test)]
mod tests;
