//! Decides when this voter may stand for election. openraft has one switch for that, and only this module sets it.
//!
//! The voter may stand while all four conditions hold:
//! - it has applied the entry that admitted its machine. Before that it replays old memberships, which may name a
//!   previous machine of the same name as the only voter;
//! - the other members have reported what this node acknowledged before (`admission`);
//! - the daemon allows it ([`RaftLog::allow_elections`](super::RaftLog::allow_elections));
//! - the node is not in the pause after its last candidacy.
//!
//! The random pause after a candidacy replaces the random election timeout of Raft (section 5.2), which must be drawn
//! again for every election. openraft 0.9 draws the timeout only once, at the start, and checks it at fixed intervals.
//! Two voters with similar timeouts would always stand at the same moment, and each would vote for itself. The cluster
//! would then have no leader for as long as both run.
//!
//! The last two conditions only affect availability. The first two are needed for safety. Until the other members have
//! confirmed that its disk lost nothing, this node also sends no requests and does not lead. The reason is that
//! openraft 0.9 immediately makes a restarted leader the leader of the same term again. If its disk had lost the last
//! entries, it would reuse their indexes for new entries. A follower that still has the lost entries would then mistake
//! them for the new ones.

use super::instance::Raft;
use super::raft::LogConfig;
use hafen_model::LogIndex;
use openraft::ServerState;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// How much later than this node another voter may have received the last request of the leader.
const LEASE_END_MARGIN: Duration = Duration::from_millis(30);

/// Controls when this voter may stand for election; the module comment has the conditions. All clones of this value
/// share one state.
#[derive(Clone)]
pub(super) struct ElectionControl {
    startup_check_passed: watch::Sender<bool>,
    conditions: Arc<Mutex<ElectionConditions>>,
}

struct ElectionConditions {
    /// The newest Raft instance, whose switch follows these conditions.
    raft: Option<Raft>,
    has_joined: bool,
    is_allowed_by_daemon: bool,
    is_backing_off: bool,
}

impl ElectionControl {
    pub(super) fn new() -> Self {
        let conditions = Arc::new(Mutex::new(ElectionConditions {
            raft: None,
            has_joined: false,
            is_allowed_by_daemon: true,
            is_backing_off: false,
        }));
        Self { startup_check_passed: watch::Sender::new(false), conditions }
    }

    /// Applies the conditions to a new Raft instance. The task that would end the pause of the previous one is gone.
    pub(super) fn control(&self, raft: Raft) {
        self.update(|conditions| {
            conditions.raft = Some(raft);
            conditions.is_backing_off = false;
        });
    }

    pub(super) fn has_passed_startup_check(&self) -> bool {
        *self.startup_check_passed.borrow()
    }

    /// A channel that becomes true once the startup check of this node's disk has passed. It never changes back.
    pub(super) fn watch_startup_check_passed(&self) -> watch::Receiver<bool> {
        self.startup_check_passed.subscribe()
    }

    pub(super) fn pass_startup_check(&self) {
        self.startup_check_passed.send_replace(true);
        self.update(|_| {});
    }

    pub(super) fn set_allowed(&self, allowed: bool) {
        self.update(|conditions| conditions.is_allowed_by_daemon = allowed);
    }

    /// Changes a condition and sets openraft's switch under one lock. Otherwise two changes at once could leave the
    /// switch in the older state.
    fn update(&self, change: impl FnOnce(&mut ElectionConditions)) {
        let mut conditions = self.conditions.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut conditions);
        let Some(raft) = &conditions.raft else { return };
        raft.runtime_config().elect(self.may_stand(&conditions));
    }

    fn may_stand(&self, conditions: &ElectionConditions) -> bool {
        self.has_passed_startup_check()
            && conditions.has_joined
            && conditions.is_allowed_by_daemon
            && !conditions.is_backing_off
    }

    /// Stands for election when the leader has been silent for its lease, during which voters refuse every candidate.
    pub(super) async fn stand_after_leader_lease(&self, raft: &Raft, config: LogConfig) {
        let Some(heard_at) = last_leader_contact(raft).await else { return };
        tokio::time::sleep_until(heard_at + config.election_max + LEASE_END_MARGIN).await;
        if last_leader_contact(raft).await == Some(heard_at)
            && self.may_stand(&self.conditions.lock().unwrap_or_else(PoisonError::into_inner))
        {
            // This fails only if Raft has stopped.
            let _ = raft.trigger().elect().await;
        }
    }

    /// Waits until this node has applied the log entry at `joined_at`, which admitted it. Then allows it to stand for
    /// election.
    pub(super) async fn allow_elections_after_join(self, raft: Raft, joined_at: LogIndex) {
        let mut metrics = raft.metrics();
        if metrics.wait_for(|metrics| metrics.last_applied.map_or(0, |id| id.index) >= joined_at.0).await.is_ok() {
            self.update(|conditions| conditions.has_joined = true);
        }
    }

    /// Starts a pause after every election in which this node stands, until the log is closed. `random` returns a
    /// number that is uniform in 0..1.
    pub(super) async fn back_off_after_elections(self, raft: Raft, config: LogConfig, random: impl Fn() -> f64) {
        let mut metrics = raft.metrics();
        let mut last_candidate_term = 0;
        loop {
            let candidacy = metrics
                .wait_for(|metrics| {
                    metrics.state == ServerState::Candidate && metrics.current_term > last_candidate_term
                })
                .await;
            let Ok(term) = candidacy.map(|metrics| metrics.current_term) else { return };
            last_candidate_term = term;
            self.update(|conditions| conditions.is_backing_off = true);
            tokio::time::sleep(election_backoff(config, random())).await;
            self.update(|conditions| conditions.is_backing_off = false);
        }
    }
}

/// When this node last heard the leader that it follows. None during an election, or if Raft has stopped.
async fn last_leader_contact(raft: &Raft) -> Option<tokio::time::Instant> {
    let vote = raft.with_raft_state(|state| (state.vote_ref().is_committed(), state.vote_last_modified()));
    let (has_leader, modified_at) = vote.await.ok()?;
    if has_leader { modified_at } else { None }
}

/// How long a voter that stood for election pauses before it may stand again. `random` is in 0..1.
///
/// If two voters stood at the same moment, the one with the shorter pause wins the next election. Its vote request must
/// arrive before the other's pause ends. So the range of pauses is several times as wide as the interval at which
/// openraft checks its timers.
fn election_backoff(config: LogConfig, random: f64) -> Duration {
    config.election_min + (config.election_max * 2).mul_f64(random.clamp(0.0, 1.0))
}

/// A random number, uniform in 0..1, from the generator of the operating system. 0.5 if that fails.
pub(super) fn random_fraction() -> f64 {
    let mut bytes = [0; 4];
    match ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut bytes) {
        Ok(()) => f64::from(u32::from_be_bytes(bytes)) / f64::from(u32::MAX),
        Err(_) => 0.5,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoffs_spread_over_several_ticks_and_stay_below_two_seconds() {
        let config = LogConfig::DEFAULT;
        let shortest = election_backoff(config, 0.0);
        let longest = election_backoff(config, 1.0);
        let timer_interval = config.append_timeout * 3 / 2;
        assert!(shortest >= config.election_min);
        assert!(longest - shortest >= timer_interval * 8, "few draw the same look: {shortest:?} to {longest:?}");
        assert!(longest <= Duration::from_secs(2), "{longest:?}");
        assert_eq!((election_backoff(config, -1.0), election_backoff(config, 7.0)), (shortest, longest));
    }
}
