//! Tests of voters that start again after the cluster continued on another voter alone.

use super::super::{AwaitedMembers, LogError, RaftLog, RpcKind, SingleNodeRecovery};
use super::{InMemoryTransport, LogTestCluster, TEST_CONFIG, identity, marker_command, node, wait_until};
use hafen_model::NodeId;
use hafen_state::port::Log as _;
use std::time::Duration;

const THREE_NODES: [&str; 3] = ["n1", "n2", "n3"];

/// Stops all nodes and recovers the cluster on n3 alone, without starting n3.
async fn recovered_cluster(config: super::LogConfig) -> (LogTestCluster, super::LogIdentity) {
    let cluster = LogTestCluster::with_voters(&THREE_NODES, config).await;
    cluster.node("n1").propose(marker_command("first")).await.expect("commits");
    cluster.wait_for_same_state(&THREE_NODES).await;
    cluster.stop_all().await;
    let recovery = SingleNodeRecovery::prepare(&cluster.path("n3"), &identity("n3"), node("n3")).expect("can go on");
    let next_identity = recovery.commit().expect("goes on");
    (cluster, next_identity)
}

async fn start_recovered(cluster: &LogTestCluster, next_identity: &super::LogIdentity) -> RaftLog<InMemoryTransport> {
    let transport = InMemoryTransport { from: NodeId::from("n3"), network: cluster.network.clone() };
    let log =
        RaftLog::start(cluster.config, &cluster.path("n3"), next_identity.clone(), transport).await.expect("starts");
    cluster.network.nodes.lock().expect("lock").insert("n3".into(), log.clone());
    log
}

async fn assert_left_behind(cluster: &LogTestCluster, name: &str) {
    let halt_receiver = cluster.node(name).watch_halt();
    wait_until("that it learns of it", || halt_receiver.borrow().is_some()).await;
    let reason = halt_receiver.borrow().clone();
    assert!(matches!(reason, Some(LogError::LeftBehind { generation: 2, .. })), "{reason:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_majority_that_returns_learns_of_a_newer_generation_before_it_elects_anybody() {
    let (cluster, next_identity) = recovered_cluster(TEST_CONFIG).await;
    let survivor_log = start_recovered(&cluster, &next_identity).await;
    survivor_log.propose(marker_command("alone")).await.expect("commits alone");
    cluster.network.sent_requests.lock().expect("lock").clear();
    for name in ["n1", "n2"] {
        cluster.start(name).await;
    }
    for name in ["n1", "n2"] {
        assert_left_behind(&cluster, name).await;
        assert!(!cluster.state(name).tokens.is_empty(), "its state can be read");
    }
    let has_requested_votes = cluster
        .network
        .sent_requests
        .lock()
        .expect("lock")
        .iter()
        .any(|(from, kind)| *kind == RpcKind::Vote && from.as_str() != "n3");
    assert!(!has_requested_votes, "nobody stood");
    // After a restart, the nodes still know that they were left behind, even if they cannot reach the recovered node.
    cluster.stop("n1").await;
    cluster.stop("n2").await;
    cluster.isolate("n3");
    cluster.start("n1").await;
    assert_left_behind(&cluster, "n1").await;
    assert!(
        matches!(
            SingleNodeRecovery::prepare(&cluster.path("n2"), &identity("n2"), node("n2")).err(),
            Some(LogError::LeftBehind { .. })
        ),
        "and it cannot go on alone"
    );
    survivor_log.propose(marker_command("still alone")).await.expect("the survivor is not disturbed");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_member_is_named_and_awaited_for_a_limited_time() {
    let (cluster, next_identity) =
        recovered_cluster(super::LogConfig { silent_member_timeout: Duration::from_secs(2), ..TEST_CONFIG }).await;
    for name in ["n1", "n2"] {
        cluster.start(name).await;
    }
    let awaited_receiver = cluster.node("n1").watch_awaited_members();
    let waiting_for_n3 = AwaitedMembers::Silent(vec!["n3".into()], Duration::from_secs(2));
    wait_until("that n3 is waited for", || *awaited_receiver.borrow() == waiting_for_n3).await;
    assert_eq!(cluster.view("n1").leadership.leader, None);
    cluster.leader().await;
    assert_eq!(*awaited_receiver.borrow(), AwaitedMembers::Nobody);
    // The nodes also stop when they learn of the new generation only after they have elected a leader.
    start_recovered(&cluster, &next_identity).await;
    for name in ["n1", "n2"] {
        assert_left_behind(&cluster, name).await;
        wait_until("that it no longer leads", || !cluster.node(name).leadership().is_self).await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_daemon_that_restarts_beside_a_living_quorum_waits_for_nobody() {
    let cluster = LogTestCluster::with_voters(
        &THREE_NODES,
        super::LogConfig { silent_member_timeout: Duration::from_secs(3600), ..TEST_CONFIG },
    )
    .await;
    cluster.node("n1").propose(marker_command("first")).await.expect("commits");
    cluster.wait_for_same_state(&THREE_NODES).await;
    let leader = cluster.leader().await;
    let followers: Vec<&str> = THREE_NODES.into_iter().filter(|name| *name != leader.as_str()).collect();
    cluster.stop(followers[0]).await;
    cluster.stop(followers[1]).await;
    cluster.start(followers[1]).await;
    cluster.node(followers[1]).propose(marker_command("second")).await.expect("commits with two of three");
    assert_eq!(*cluster.node(followers[1]).watch_awaited_members().borrow(), AwaitedMembers::Nobody);
    cluster.stop_all().await;
}
