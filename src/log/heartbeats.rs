//! Raft's heartbeats, which are append requests without entries. openraft's own timer for them is switched off.
//!
//! Each heartbeat is a request over TLS to every member, which is most of the cost of an idle log. The daemon's
//! [`UdpHeartbeats`] are much cheaper, and also tell the followers that their leader lives. So both sides count them
//! for up to [`LogConfig::max_skip_time`] after a request:
//! - the leader skips a heartbeat if every other member has answered within that time, and hears its UDP heartbeats;
//! - a follower counts its election timeout from the last UDP heartbeat of its leader within that time.
//!
//! A skipped heartbeat acknowledges nothing, so this only affects availability. If only the requests of a leader fail,
//! its successor is elected up to `max_skip_time` later.

use super::instance::Raft;
use super::raft::LogConfig;
use hafen_model::NodeId;
use hafen_state::{Feature, State};
use hafen_timer::Timer;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// What the daemon's own heartbeats say about the other members.
pub trait UdpHeartbeats: Send + 'static {
    /// How long ago this node heard `leader`. None unless that heartbeat says that its sender leads.
    fn time_since_heard_from_leader(&self, leader: &NodeId) -> Option<Duration>;

    /// How long ago `follower` heard this node. None unless this node says that it leads, and the follower says that it
    /// has a leader and is up to date.
    fn time_since_heard_by_follower(&self, follower: &NodeId) -> Option<Duration>;
}

/// Decides which heartbeats are skipped. All clones of this value share one state.
#[derive(Clone, Default)]
pub(super) struct HeartbeatControl {
    sources: Arc<Mutex<ContactSources>>,
}

#[derive(Default)]
struct ContactSources {
    udp_heartbeats: Option<Box<dyn UdpHeartbeats>>,
    /// For each member, when this node sent the last append request that the member accepted.
    accepted_appends: BTreeMap<NodeId, Instant>,
}

impl HeartbeatControl {
    pub(super) fn set_udp_heartbeats(&self, udp_heartbeats: Box<dyn UdpHeartbeats>) {
        self.lock().udp_heartbeats = Some(udp_heartbeats);
    }

    pub(super) fn record_accepted_append(&self, follower: &NodeId, sent_at: Instant) {
        self.lock().accepted_appends.insert(follower.clone(), sent_at);
    }

    /// Sends heartbeats whenever this node leads, until Raft ends.
    pub(super) async fn send_heartbeats(self, raft: Raft, config: LogConfig, state: watch::Receiver<Arc<State>>) {
        let mut metrics = raft.server_metrics();
        let mut timer = Timer::default();
        loop {
            if metrics.wait_for(|metrics| metrics.current_leader == Some(metrics.id)).await.is_err() {
                return;
            }
            // Sleep first: the leader has just sent a heartbeat, or has just announced its election.
            timer.sleep_until(Instant::now() + config.heartbeat_interval).await;
            let do_voters_allow_skipping = state.borrow().has(Feature::SkippedRaftHeartbeats);
            if do_voters_allow_skipping && self.can_all_followers_wait(&raft, config) {
                continue;
            }
            if raft.trigger().heartbeat().await.is_err() {
                return;
            }
        }
    }

    fn can_all_followers_wait(&self, raft: &Raft, config: LogConfig) -> bool {
        let metrics = raft.server_metrics().borrow().clone();
        let sources = self.lock();
        let Some(udp_heartbeats) = &sources.udp_heartbeats else { return false };
        for (id, member) in metrics.membership_config.nodes() {
            if *id == metrics.id {
                continue;
            }
            let Some(sent_at) = sources.accepted_appends.get(&member.name) else { return false };
            let Some(time_since_heard) = udp_heartbeats.time_since_heard_by_follower(&member.name) else {
                return false;
            };
            if !can_follower_wait(config, sent_at.elapsed(), time_since_heard) {
                return false;
            }
        }
        true
    }

    /// How much longer this follower waits before it stands for election, because it has heard UDP heartbeats of its
    /// leader after the request that it received at `request_at`.
    pub(super) fn timeout_extension(&self, config: LogConfig, leader: &NodeId, request_at: Instant) -> Duration {
        let sources = self.lock();
        let Some(udp_heartbeats) = &sources.udp_heartbeats else { return Duration::ZERO };
        match udp_heartbeats.time_since_heard_from_leader(leader) {
            Some(time_since_heard) => timeout_extension(config, request_at.elapsed(), time_since_heard),
            None => Duration::ZERO,
        }
    }

    fn lock(&self) -> MutexGuard<'_, ContactSources> {
        // No update panics halfway, so the value is consistent even after a panic elsewhere.
        self.sources.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a follower will still wait for its leader when the next heartbeat is due. After it has heard the leader,
/// it waits for at least `election_min` + `election_max`. The second term alone is longer than a heartbeat interval.
fn can_follower_wait(config: LogConfig, time_since_request: Duration, time_since_heard: Duration) -> bool {
    time_since_request <= config.max_skip_time && time_since_heard <= config.election_min
}

fn timeout_extension(config: LogConfig, time_since_request: Duration, time_since_heard: Duration) -> Duration {
    time_since_request.saturating_sub(time_since_heard).min(config.max_skip_time)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: LogConfig = LogConfig::DEFAULT;

    /// When the leader sends its next heartbeat, counted from the last request. `first_tick` is its first occasion.
    fn next_heartbeat(first_tick: Duration, last_udp_heartbeat: Duration) -> Duration {
        let mut tick = first_tick;
        while can_follower_wait(CONFIG, tick, tick.saturating_sub(last_udp_heartbeat)) {
            tick += CONFIG.heartbeat_interval;
        }
        tick
    }

    #[test]
    fn an_idle_leader_sends_every_third_heartbeat() {
        assert_eq!(next_heartbeat(CONFIG.heartbeat_interval, Duration::MAX), CONFIG.heartbeat_interval * 3);
    }

    #[test]
    fn a_heartbeat_arrives_before_the_timeout_whenever_the_udp_heartbeats_end() {
        let now = Duration::from_secs(10);
        for first_tick in (0..=400).step_by(10).map(Duration::from_millis) {
            for last_udp_heartbeat in (0..2_000).step_by(10).map(Duration::from_millis) {
                let extension = timeout_extension(CONFIG, now, now - last_udp_heartbeat);
                let shortest_timeout = CONFIG.election_max + CONFIG.election_min + extension;
                let arrival = next_heartbeat(first_tick, last_udp_heartbeat) + CONFIG.append_timeout;
                assert!(arrival < shortest_timeout, "{first_tick:?}, {last_udp_heartbeat:?}");
                if last_udp_heartbeat >= CONFIG.max_skip_time {
                    assert!(arrival + CONFIG.heartbeat_interval <= shortest_timeout, "one heartbeat may be lost");
                }
            }
        }
    }
}
