//! The default timeouts with slow disks and links. The faults last until the end of each test.

use super::*;
use hafen_model::{BootId, Incarnation};
use hafen_state::{FEATURE_LEVEL, NodeJoinInfo};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const COMMIT_TIMEOUT: Duration = Duration::from_secs(120);

/// A cluster at the newest feature level, its leader, and the followers.
async fn cluster_with_roles() -> (LogTestCluster, NodeId, Vec<&'static str>) {
    let cluster = LogTestCluster::with_voters(&NODES, LogConfig::DEFAULT).await;
    let incarnation = Incarnation { boot: BootId::default(), counter: 1 };
    let join_info = NodeJoinInfo {
        addresses: Vec::new(),
        port: 7443,
        version: "test".to_owned(),
        feature_level: FEATURE_LEVEL,
        recipient: None,
    };
    let commands =
        vec![Command::Join { node: "n1".into(), incarnation, join_info }, Command::RaiseLevel { level: FEATURE_LEVEL }];
    cluster.node("n1").propose(commands).await.expect("commits");
    assert_eq!(cluster.state("n1").feature_level, FEATURE_LEVEL);
    cluster.wait_for_same_state(&NODES).await;
    let leader = cluster.leader().await;
    let followers = NODES.into_iter().filter(|name| *name != leader.as_str()).collect();
    (cluster, leader, followers)
}

async fn propose_until_committed(log: &RaftLog<InMemoryTransport>) {
    let started_at = Instant::now();
    while let Err(error) = log.propose(marker_command("marker")).await {
        assert!(started_at.elapsed() < COMMIT_TIMEOUT, "{error}: {:?}", log.leadership());
    }
}

/// Stalls the disk of a node until the returned value is dropped.
fn stall_disk(log: &RaftLog<InMemoryTransport>) -> std::sync::mpsc::Sender<()> {
    let (sender, receiver) = std::sync::mpsc::channel();
    log.inner.store.queue_job(move |_| _ = receiver.recv());
    sender
}

async fn replace_leader_despite_slow_disks(slow_follower_count: usize) {
    let (cluster, leader, followers) = cluster_with_roles().await;
    for name in &followers[..slow_follower_count] {
        cluster.node(name).inner.store.queue_job(|file| file.write_delay = Duration::from_secs(1));
    }
    cluster.stop(leader.as_str()).await;
    propose_until_committed(&cluster.node(followers[0])).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_leader_is_replaced_if_writes_take_a_second_on_one_or_on_both_nodes() {
    tokio::join!(replace_leader_despite_slow_disks(1), replace_leader_despite_slow_disks(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_voter_with_the_longer_log_is_elected() {
    let (cluster, leader, followers) = cluster_with_roles().await;
    let slow_log = cluster.node(followers[0]);
    cluster.isolate(followers[1]);
    slow_log.inner.store.queue_job(|file| file.write_delay = Duration::from_secs(1));
    propose_until_committed(&slow_log).await;
    cluster.stop(leader.as_str()).await;
    cluster.reconnect_all();
    propose_until_committed(&slow_log).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_leader_is_replaced_with_a_round_trip_of_300_ms() {
    let (cluster, leader, followers) = cluster_with_roles().await;
    *cluster.network.link_delay.lock().expect("lock") = Duration::from_millis(150);
    cluster.stop(leader.as_str()).await;
    propose_until_committed(&cluster.node(followers[0])).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_stalled_disk_is_confirmed_until_the_others_can_elect_a_new_one() {
    let (cluster, leader, followers) = cluster_with_roles().await;
    let log = cluster.node(leader.as_str());
    let stall_of_leader = stall_disk(&log);
    let stalls_of_followers = Vec::from_iter(followers.iter().map(|name| stall_disk(&cluster.node(name))));
    // In this time the followers stand for election.
    let proposal = tokio::time::timeout(Duration::from_secs(2), log.propose(marker_command("stalled")));
    assert!(proposal.await.is_err());
    assert!(log.confirm_leadership().await);

    drop(stalls_of_followers);
    propose_until_committed(&cluster.node(followers[0])).await;
    assert!(log.leadership().is_self, "it cannot know better");
    assert!(!log.confirm_leadership().await);
    drop(stall_of_leader);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_reaches_all_replaces_a_leader_that_does_not() {
    let (cluster, leader, followers) = cluster_with_roles().await;
    cluster.network.cut_links.lock().expect("lock").insert(names(&[leader.as_str(), followers[0]]));
    wait_until("a candidacy", || cluster.view(followers[0]).leadership.leader.is_none()).await;
    cluster.node(followers[1]).replace_leader().await;
    for name in NODES {
        propose_until_committed(&cluster.node(name)).await;
    }
    cluster.stop_all().await;
}
