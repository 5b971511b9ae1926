//! Raft's heartbeats in clusters whose daemons also exchange UDP heartbeats.

use super::{LogTestCluster, TEST_CONFIG, wait_until};
use crate::{Candidacy, LogConfig, UdpHeartbeats};
use hafen_model::NodeId;
use hafen_state::Feature;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const THREE_NODES: [&str; 3] = ["n1", "n2", "n3"];
/// Without UDP heartbeats, a follower would stand for election long before a leader stops skipping.
const CONFIG: LogConfig = LogConfig { max_skip_time: Duration::from_secs(2), ..TEST_CONFIG };

/// UDP heartbeats that arrive without a delay until they are blocked.
#[derive(Clone, Default)]
struct InMemoryUdp {
    is_blocked: Arc<AtomicBool>,
}

impl InMemoryUdp {
    fn time_since_heard(&self) -> Option<Duration> {
        if self.is_blocked.load(Ordering::SeqCst) { None } else { Some(Duration::ZERO) }
    }
}

impl UdpHeartbeats for InMemoryUdp {
    fn time_since_heard_from_leader(&self, _leader: &NodeId) -> Option<Duration> {
        self.time_since_heard()
    }

    fn time_since_heard_by_follower(&self, _follower: &NodeId) -> Option<Duration> {
        self.time_since_heard()
    }
}

async fn cluster_with_udp(config: LogConfig, feature_level: u32) -> (LogTestCluster, InMemoryUdp) {
    let cluster = LogTestCluster::with_voters(&THREE_NODES, config).await;
    cluster.wait_for_same_state(&THREE_NODES).await;
    let udp = InMemoryUdp::default();
    for name in THREE_NODES {
        let log = cluster.node(name);
        log.count_udp_heartbeats(udp.clone());
        log.inner.publisher.state.send_modify(|state| Arc::make_mut(state).feature_level = feature_level);
    }
    (cluster, udp)
}

/// Waits until no node has sent a request for `duration`.
async fn wait_for_pause(cluster: &LogTestCluster, duration: Duration) {
    let mut pause_start = Instant::now();
    wait_until("a pause between requests", || {
        if !std::mem::take(&mut *cluster.network.sent_requests.lock().expect("lock")).is_empty() {
            pause_start = Instant::now();
        }
        pause_start.elapsed() >= duration
    })
    .await;
}

async fn wait_for_request(cluster: &LogTestCluster) {
    cluster.network.sent_requests.lock().expect("lock").clear();
    wait_until("a request", || !cluster.network.sent_requests.lock().expect("lock").is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_leader_skips_heartbeats_and_stays_the_leader() {
    let (cluster, _udp) = cluster_with_udp(CONFIG, Feature::SkippedRaftHeartbeats.level()).await;
    let leader = cluster.leader().await;
    let term = cluster.view(leader.as_str()).leadership.term;
    wait_for_pause(&cluster, CONFIG.election_max * 3).await;
    wait_for_request(&cluster).await;
    for name in THREE_NODES {
        assert_eq!(cluster.view(name).leadership.term, term, "{name}");
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_requests_fail_is_replaced_although_its_udp_heartbeats_arrive() {
    let (cluster, _udp) = cluster_with_udp(CONFIG, Feature::SkippedRaftHeartbeats.level()).await;
    let leader = cluster.leader().await;
    cluster.isolate(leader.as_str());
    assert_ne!(cluster.leader().await, leader);
    cluster.stop_all().await;
}

/// The leader would skip for ever here, so the wait for its requests ends only if it does not skip.
#[tokio::test(flavor = "multi_thread")]
async fn no_heartbeat_is_skipped_without_udp_heartbeats_or_before_the_upgrade_is_finished() {
    let level = Feature::SkippedRaftHeartbeats.level();
    for (feature_level, is_blocked) in [(level, true), (level - 1, false)] {
        let config = LogConfig { max_skip_time: Duration::from_secs(3600), ..TEST_CONFIG };
        let (cluster, udp) = cluster_with_udp(config, feature_level).await;
        udp.is_blocked.store(is_blocked, Ordering::SeqCst);
        let leader = cluster.leader().await;
        for name in THREE_NODES {
            cluster.node(name).allow_elections(Candidacy::Forbidden);
        }
        for _ in 0..10 {
            wait_for_request(&cluster).await;
        }
        assert_eq!(cluster.leader().await, leader);
        cluster.stop_all().await;
    }
}
