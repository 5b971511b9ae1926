//! Decides when this voter stands for election. openraft's own election timer is switched off.
//!
//! The voter may stand while all three conditions hold:
//! - it has applied the entry that admitted its machine. Before that it replays old memberships, which may name a
//!   previous machine of the same name as the only voter;
//! - the other members have reported what this node acknowledged before (`admission`);
//! - the daemon allows it ([`RaftLog::allow_elections`](super::RaftLog::allow_elections)).
//!
//! The last condition only affects availability. The first two are needed for safety. Until the other members have
//! confirmed that its disk lost nothing, this node also sends no requests and does not lead. The reason is that
//! openraft 0.9 immediately makes a restarted leader the leader of the same term again. If its disk had lost the last
//! entries, it would reuse their indexes for new entries. A follower that still has the lost entries would then mistake
//! them for the new ones.
//!
//! The timeout is drawn again for every election, as Raft requires (section 5.2). openraft 0.9 draws it only once, so
//! two voters with similar timeouts would always stand at the same moment, and neither would ever win. It also polls
//! its timer several times a second, which would be a large part of the processor time of an idle node.
//!
//! Deliberately absent: pre-vote, which openraft 0.9 lacks. A voter that is cut off raises its term with each
//! candidacy, and causes one election when it returns.

mod confirmation;
pub(crate) mod heartbeats;
pub(crate) mod latency;

use super::instance::Raft;
use super::network::SNAPSHOT_TIMEOUT;
use super::raft::LogConfig;
use super::types::RaftNode;
use hafen_model::{LogIndex, NodeId};
use hafen_state::State;
use hafen_timer::Timer;
use heartbeats::timeout_extension;
use latency::LatencyTracker;
use openraft::ServerState;
use openraft::metrics::RaftServerMetrics;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How much later than this node another voter may have received the last request of the leader.
const LEASE_END_MARGIN: Duration = Duration::from_millis(30);

/// A voter that replaces a live leader stands this often. Its first candidacy makes the leader step down, and the other
/// voters refuse the next ones until that leader's lease has ended.
const TAKEOVER_CANDIDACY_COUNT: u32 = 6;

/// A candidate with an old log waits longer after each refusal, up to this many.
const MAX_FUTILE_CANDIDACY_COUNT: u32 = 8;

/// How much longer a voter waits for a leader that sends no entries, but still renews the leases. That covers the first
/// slow writes, after which the measured latency extends the timeout.
const MAX_WAIT_FOR_STALLED_LEADER: Duration = Duration::from_secs(4);

/// Controls when this voter stands for election. All clones of this value share one state.
#[derive(Clone)]
pub(super) struct ElectionControl {
    conditions: watch::Sender<ElectionConditions>,
}

#[derive(Clone, Copy)]
pub(super) struct ElectionConditions {
    pub(super) has_passed_startup_check: bool,
    has_joined: bool,
    is_allowed_by_daemon: bool,
    /// Whether a voter with a newer log has refused the last candidacy of this node.
    has_seen_newer_log: bool,
    /// The commit index in the last request of a leader.
    leader_commit_index: u64,
}

impl ElectionConditions {
    fn may_stand(&self) -> bool {
        self.has_passed_startup_check && self.has_joined && self.is_allowed_by_daemon
    }
}

impl ElectionControl {
    pub(super) fn new() -> Self {
        let conditions = ElectionConditions {
            has_passed_startup_check: false,
            has_joined: false,
            is_allowed_by_daemon: true,
            has_seen_newer_log: false,
            leader_commit_index: 0,
        };
        Self { conditions: watch::Sender::new(conditions) }
    }

    pub(super) fn has_passed_startup_check(&self) -> bool {
        self.conditions.borrow().has_passed_startup_check
    }

    pub(super) fn watch_conditions(&self) -> watch::Receiver<ElectionConditions> {
        self.conditions.subscribe()
    }

    pub(super) fn pass_startup_check(&self) {
        self.conditions.send_modify(|conditions| conditions.has_passed_startup_check = true);
    }

    pub(super) fn set_allowed(&self, allowed: bool) {
        self.conditions.send_modify(|conditions| conditions.is_allowed_by_daemon = allowed);
    }

    pub(super) fn record_newer_log(&self) {
        self.conditions.send_modify(|conditions| conditions.has_seen_newer_log = true);
    }

    pub(super) fn record_leader_commit(&self, index: u64) {
        // Nothing waits for this, so it wakes no task.
        self.conditions.send_if_modified(|conditions| {
            conditions.leader_commit_index = index;
            false
        });
    }

    fn lacks_committed_entries(&self, raft: &Raft) -> bool {
        raft.metrics().borrow().last_log_index.unwrap_or(0) < self.conditions.borrow().leader_commit_index
    }

    /// Waits until this node has applied the log entry at `joined_at`, which admitted it. Then allows it to stand for
    /// election.
    pub(super) async fn allow_elections_after_join(self, raft: Raft, joined_at: LogIndex) {
        let mut metrics = raft.metrics();
        if metrics.wait_for(|metrics| metrics.last_applied.map_or(0, |id| id.index) >= joined_at.0).await.is_ok() {
            self.conditions.send_modify(|conditions| conditions.has_joined = true);
        }
    }

    /// Stands for election whenever the timeout has passed without news from a leader or a candidate, until Raft ends.
    pub(super) async fn stand_after_timeouts(
        self,
        raft: Raft,
        config: LogConfig,
        state: watch::Receiver<Arc<State>>,
        latencies: LatencyTracker,
    ) {
        let mut conditions = self.watch_conditions();
        let mut server_metrics = raft.server_metrics();
        let mut timer = Timer::default();
        let mut allowed_since = Instant::now();
        let mut previous_vote = None;
        let mut random = 0.0;
        let mut futile_candidacy_count: u32 = 0;
        loop {
            let can_be_elected = |state: ServerState| matches!(state, ServerState::Follower | ServerState::Candidate);
            if server_metrics.wait_for(|metrics| can_be_elected(metrics.state)).await.is_err() {
                return;
            }
            if !conditions.borrow().may_stand() {
                // The sender is part of `self`, so the channel cannot close.
                let _ = conditions.wait_for(ElectionConditions::may_stand).await;
                allowed_since = Instant::now();
            }
            let Some(vote) = self.read_vote(&raft).await else { return };
            if previous_vote.replace(vote) != Some(vote) {
                random = random_fraction();
            }
            let mut deadline = election_deadline(config, vote, allowed_since, random);
            deadline += latency_extension(&latencies, vote, &state.borrow()).mul_f64(1.0 + random);
            if vote.voted_for == VotedFor::Leader {
                futile_candidacy_count = 0;
            } else if vote.has_seen_newer_log {
                // The voter with the newer log may be slow. It cannot win while this node keeps raising the term.
                deadline += config.election_max * 4 * futile_candidacy_count.min(MAX_FUTILE_CANDIDACY_COUNT);
            }
            let leader = leader_name(&server_metrics.borrow());
            if let Some(leader) = leader {
                deadline += timeout_extension(&state.borrow(), &leader);
            }
            if vote.voted_for == VotedFor::Leader
                && state.borrow().has_stateless_services()
                && let Some(requested_at) = latencies.term_requested_at()
            {
                deadline = deadline_after_term_request(config, deadline, requested_at, random);
            }
            if Instant::now() < deadline {
                tokio::select! {
                    // The vote or the voters have changed, and so has the timeout.
                    _ = server_metrics.changed() => {}
                    // Requests may have moved the deadline meanwhile.
                    () = timer.sleep_until(deadline) => {}
                }
                continue;
            }
            // This node cannot win. The leader sends nothing else while a snapshot is on its way, and a higher term would
            // make it step down and begin again.
            if !vote.is_sole_voter && deadline.elapsed() < SNAPSHOT_TIMEOUT && self.lacks_committed_entries(&raft) {
                tokio::time::sleep(config.election_min).await;
                continue;
            }
            if deadline.elapsed() > config.append_timeout && vote.voted_for == VotedFor::Leader && !vote.is_sole_voter {
                // This process was stalled, so the leader's requests may still wait to be read.
                tokio::time::sleep(config.heartbeat_interval).await;
            }
            if self.stand_if_unchanged(&raft, vote).await {
                futile_candidacy_count += u32::from(vote.has_seen_newer_log);
                // A sole voter has no timeout. It must not stand again while it still stores its vote.
                tokio::time::sleep(config.election_min).await;
            }
        }
    }

    /// Stands for election when the leader has been silent for its lease, during which voters refuse every candidate.
    pub(super) async fn stand_after_leader_lease(&self, raft: &Raft, config: LogConfig) {
        let Some(vote) = self.read_vote(raft).await else { return };
        let (VotedFor::Leader, Some(heard_at)) = (vote.voted_for, vote.renewed_at) else { return };
        tokio::time::sleep_until(heard_at + config.election_max + LEASE_END_MARGIN).await;
        self.stand_if_unchanged(raft, vote).await;
    }

    /// Stands for election although there is a leader, and again before any other voter would.
    pub(super) async fn replace_leader(&self, raft: &Raft, config: LogConfig, latencies: &LatencyTracker) {
        for _ in 0..TAKEOVER_CANDIDACY_COUNT {
            let is_leader = raft.server_metrics().borrow().state == ServerState::Leader;
            let may_stand = self.conditions.borrow().may_stand();
            if is_leader || !may_stand || raft.trigger().elect().await.is_err() {
                return;
            }
            tokio::time::sleep(config.election_min * 2 / 3 + latencies.election_timeout_extension()).await;
        }
    }

    /// Returns whether this node has stood for election.
    async fn stand_if_unchanged(&self, raft: &Raft, vote: VoteStatus) -> bool {
        if self.read_vote(raft).await != Some(vote) || !self.conditions.borrow().may_stand() {
            return false;
        }
        self.conditions.send_modify(|conditions| conditions.has_seen_newer_log = false);
        raft.trigger().elect().await.is_ok()
    }

    /// None if Raft has stopped.
    async fn read_vote(&self, raft: &Raft) -> Option<VoteStatus> {
        let own_id = raft.server_metrics().borrow().id;
        let has_seen_newer_log = self.conditions.borrow().has_seen_newer_log;
        let status = raft.with_raft_state(move |state| {
            let vote = state.vote_ref();
            let voted_for = if vote.is_committed() {
                VotedFor::Leader
            } else if vote.leader_id().voted_for() == Some(own_id) {
                VotedFor::Itself
            } else {
                VotedFor::OtherCandidate
            };
            let is_sole_voter = state.membership_state.effective().voter_ids().eq([own_id]);
            VoteStatus { voted_for, renewed_at: state.vote_last_modified(), is_sole_voter, has_seen_newer_log }
        });
        status.await.ok()
    }
}

/// By how much an election may be delayed without ending the watchdog leases. Stateless addresses do not count: on a
/// slow disk they outlast no election, so it is better to wait for a slow leader.
pub(super) fn affordable_extension(state: &State) -> Duration {
    state.shortest_watchdog_lease().map_or(Duration::MAX, |lease| lease / 4)
}

fn latency_extension(latencies: &LatencyTracker, vote: VoteStatus, state: &State) -> Duration {
    match vote.voted_for {
        _ if vote.is_sole_voter => Duration::ZERO,
        VotedFor::Leader => latencies.leader_timeout_extension().min(affordable_extension(state)),
        VotedFor::Itself | VotedFor::OtherCandidate => latencies.election_timeout_extension(),
    }
}

fn leader_name(metrics: &RaftServerMetrics<u64, RaftNode>) -> Option<NodeId> {
    let leader = metrics.membership_config.membership().get_node(&metrics.current_leader?)?;
    Some(leader.name.clone())
}

/// What the election timeout depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct VoteStatus {
    voted_for: VotedFor,
    /// When this node last voted, or heard its leader. None if it has never done so.
    renewed_at: Option<Instant>,
    is_sole_voter: bool,
    has_seen_newer_log: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum VotedFor {
    Leader,
    Itself,
    OtherCandidate,
}

/// When a voter stands for election, unless its vote is renewed before. `random` is in 0..1.
fn election_deadline(config: LogConfig, vote: VoteStatus, allowed_since: Instant, random: f64) -> Instant {
    if vote.is_sole_voter {
        return allowed_since;
    }
    let LogConfig { election_min, election_max, .. } = config;
    let base_timeout = election_min + election_max.saturating_sub(election_min).mul_f64(random);
    let mut timeout = match vote.voted_for {
        VotedFor::Leader => election_max + base_timeout,
        VotedFor::OtherCandidate => base_timeout,
        // Two candidates may have stood at once. In this wider range, one of them probably wins before the other
        // stands again, even if their disks are slow.
        VotedFor::Itself => election_min + (election_max * 2).mul_f64(random),
    };
    if vote.has_seen_newer_log && vote.voted_for != VotedFor::Leader {
        // The voter with the newer log may need the vote of this node, so it must get its turn first.
        timeout += election_max * 2;
    }
    // A node that has just started first gives a running leader the time to reach it.
    let earliest = allowed_since + base_timeout;
    vote.renewed_at.map_or(earliest, |renewed_at| earliest.max(renewed_at + timeout))
}

/// A leader that asks for the term lives, and only waits for a disk. An election would wait for the same disks, and
/// would cost all stateless addresses meanwhile.
fn deadline_after_term_request(config: LogConfig, deadline: Instant, requested_at: Instant, random: f64) -> Instant {
    let timeout = config.election_max + config.election_min.mul_f64(random);
    (requested_at + timeout).clamp(deadline, deadline + MAX_WAIT_FOR_STALLED_LEADER)
}

/// A random number, uniform in 0..1, from the generator of the operating system. 0.5 if that fails.
fn random_fraction() -> f64 {
    let mut bytes = [0; 4];
    match ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes) {
        Ok(()) => f64::from(u32::from_be_bytes(bytes)) / f64::from(u32::MAX),
        Err(_) => 0.5,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG_AGO: Duration = Duration::from_secs(60);

    /// The shortest and the longest wait in ms, for a vote that is renewed `renewed_after` the node may stand.
    fn wait_range_ms(voted_for: VotedFor, has_seen_newer_log: bool, renewed_after: Duration) -> [u128; 2] {
        let allowed_since = Instant::now();
        let renewed_at = allowed_since + renewed_after;
        let vote = VoteStatus { voted_for, renewed_at: Some(renewed_at), is_sole_voter: false, has_seen_newer_log };
        [0.0, 1.0]
            .map(|random| (election_deadline(LogConfig::DEFAULT, vote, allowed_since, random) - renewed_at).as_millis())
    }

    #[test]
    fn a_follower_waits_for_the_lease_and_a_candidate_in_a_wide_range() {
        assert_eq!(wait_range_ms(VotedFor::Leader, false, LONG_AGO), [920, 1240]);
        assert_eq!(wait_range_ms(VotedFor::OtherCandidate, false, LONG_AGO), [300, 620]);
        assert_eq!(wait_range_ms(VotedFor::Itself, false, LONG_AGO), [300, 1540]);
    }

    #[test]
    fn stateless_services_do_not_shorten_the_wait_for_a_slow_leader() {
        let mut state = State::default();
        let lease = hafen_state::NodeLease { claims: [hafen_model::Epoch(1)].into(), ..Default::default() };
        state.leases.insert("n1".into(), lease);
        assert!(state.has_stateless_services());
        assert_eq!(affordable_extension(&state), Duration::MAX);
    }

    #[test]
    fn term_requests_delay_the_replacement_of_a_stalled_leader_but_not_of_a_dead_one() {
        let heard_at = Instant::now();
        let deadline = heard_at + Duration::from_millis(920);
        let wait_ms = |requested_after_ms| {
            let requested_at = heard_at + Duration::from_millis(requested_after_ms);
            (deadline_after_term_request(LogConfig::DEFAULT, deadline, requested_at, 0.0) - heard_at).as_millis()
        };
        assert_eq!([0, 250, 2_000, 60_000].map(wait_ms), [920, 920, 2_620, 4_920]);
    }

    #[test]
    fn a_candidate_with_an_old_log_stands_after_all_others_until_there_is_a_leader() {
        let [shortest_with_old_log, _] = wait_range_ms(VotedFor::Itself, true, LONG_AGO);
        let [_, longest_with_new_log] = wait_range_ms(VotedFor::Itself, false, LONG_AGO);
        assert!(shortest_with_old_log >= longest_with_new_log);
        assert_eq!(wait_range_ms(VotedFor::Leader, true, LONG_AGO), [920, 1240]);
    }

    #[test]
    fn a_node_that_may_stand_again_waits_for_a_leader_unless_it_is_the_sole_voter() {
        let config = LogConfig::DEFAULT;
        let renewed_at = Instant::now();
        let allowed_since = renewed_at + LONG_AGO;
        let vote = VoteStatus {
            voted_for: VotedFor::Leader,
            renewed_at: Some(renewed_at),
            is_sole_voter: false,
            has_seen_newer_log: false,
        };
        assert_eq!(election_deadline(config, vote, allowed_since, 0.0), allowed_since + config.election_min);
        let sole_vote = VoteStatus { is_sole_voter: true, ..vote };
        assert_eq!(election_deadline(config, sole_vote, allowed_since, 1.0), allowed_since);
    }
}
