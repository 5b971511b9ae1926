//! Tests of voters that start again after the cluster continued on another voter alone.

use super::super::{Alone, Awaited, LogError, RaftLog, RpcKind};
use super::{CONFIG, Cluster, Wire, command, eventually, identity, names, node};
use hafen_model::NodeId;
use hafen_state::port::Log as _;
use std::time::Duration;

const THREE: [&str; 3] = ["n1", "n2", "n3"];

/// Stops all nodes and recovers the cluster on n3 alone, without starting n3.
async fn recovered(config: super::Config) -> (Cluster, super::Identity) {
    let cluster = Cluster::of(&THREE, config).await;
    cluster.node("n1").propose(command("first")).await.expect("commits");
    cluster.agree(&THREE).await;
    cluster.stop_all().await;
    let alone = Alone::prepare(&cluster.path("n3"), &identity("n3"), node("n3")).expect("can go on");
    let next = alone.go_on().expect("goes on");
    (cluster, next)
}

async fn start_recovered(cluster: &Cluster, next: &super::Identity) -> RaftLog<Wire> {
    let wire = Wire { from: NodeId::from("n3"), net: cluster.net.clone() };
    let log = RaftLog::start(cluster.config, &cluster.path("n3"), next.clone(), wire).await.expect("starts");
    cluster.net.nodes.lock().expect("lock").insert("n3".into(), log.clone());
    log
}

async fn is_left_behind(cluster: &Cluster, name: &str) {
    let halted = cluster.node(name).halted();
    eventually("that it learns of it", || halted.borrow().is_some()).await;
    let reason = halted.borrow().clone();
    assert!(matches!(reason, Some(LogError::LeftBehind { generation: 2, .. })), "{reason:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_majority_that_returns_learns_of_a_newer_generation_before_it_elects_anybody() {
    let (cluster, next) = recovered(CONFIG).await;
    let survivor = start_recovered(&cluster, &next).await;
    survivor.propose(command("alone")).await.expect("commits alone");
    cluster.net.sent.lock().expect("lock").clear();
    for name in ["n1", "n2"] {
        cluster.start(name).await;
    }
    for name in ["n1", "n2"] {
        is_left_behind(&cluster, name).await;
        assert!(!cluster.state(name).tokens.is_empty(), "its state can be read");
    }
    let votes = cluster
        .net
        .sent
        .lock()
        .expect("lock")
        .iter()
        .any(|(from, kind)| *kind == RpcKind::Vote && from.as_str() != "n3");
    assert!(!votes, "nobody stood");
    // The nodes still know it after a restart, and report it to other nodes that cannot reach the survivor.
    cluster.stop("n1").await;
    cluster.stop("n2").await;
    cluster.cut("n3");
    cluster.start("n1").await;
    is_left_behind(&cluster, "n1").await;
    assert!(
        matches!(
            Alone::prepare(&cluster.path("n2"), &identity("n2"), node("n2")).err(),
            Some(LogError::LeftBehind { .. })
        ),
        "and it cannot go on alone"
    );
    survivor.propose(command("still alone")).await.expect("the survivor is not disturbed");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_does_not_answer_is_named_and_waited_for_and_not_for_ever() {
    let (cluster, next) = recovered(super::Config { returning: Duration::from_secs(2), ..CONFIG }).await;
    for name in ["n1", "n2"] {
        cluster.start(name).await;
    }
    let awaited = cluster.node("n1").awaited();
    let silent = Awaited::Silent(vec!["n3".into()], Duration::from_secs(2));
    eventually("that n3 is waited for", || *awaited.borrow() == silent).await;
    assert_eq!(cluster.standing("n1").leadership.leader, None);
    cluster.leader().await;
    assert_eq!(*awaited.borrow(), Awaited::Nobody);
    // The nodes also stop when they learn of the new generation only after they have elected a leader.
    start_recovered(&cluster, &next).await;
    for name in ["n1", "n2"] {
        is_left_behind(&cluster, name).await;
        assert!(!cluster.node(name).leadership().is_self);
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_daemon_that_restarts_beside_a_living_quorum_waits_for_nobody() {
    let cluster = Cluster::of(&THREE, super::Config { returning: Duration::from_secs(3600), ..CONFIG }).await;
    cluster.node("n1").propose(command("first")).await.expect("commits");
    cluster.agree(&THREE).await;
    let leader = cluster.leader().await;
    let others: Vec<&str> = THREE.into_iter().filter(|name| *name != leader.as_str()).collect();
    cluster.stop(others[0]).await;
    cluster.stop(others[1]).await;
    cluster.start(others[1]).await;
    cluster.node(others[1]).propose(command("second")).await.expect("commits with two of three");
    assert_eq!(names(&[leader.as_str(), others[1]]).len(), 2);
    cluster.stop_all().await;
}
