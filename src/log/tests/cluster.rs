//! Several nodes: elections, forwarding, restarts, partitions, snapshots, members.

use super::super::snapshot::SNAPSHOT_FILE;
use super::super::{Candidacy, LogConfig, LogError, LogIdentity, MembershipError, RaftLog, SingleNodeRecovery};
use super::{InMemoryTransport, LogTestCluster, TEST_CONFIG, identity, marker_command, names, node, wait_until};
use hafen_model::NodeId;
use hafen_state::port::{Log as _, ProposeError};
use hafen_state::{Command, State};
use std::collections::BTreeSet;
use std::time::Duration;

const THREE_NODES: [&str; 3] = ["n1", "n2", "n3"];

fn committed_texts(state: &State) -> BTreeSet<String> {
    state.tokens.values().map(|token| token.by.clone()).collect()
}

async fn find_follower(cluster: &LogTestCluster) -> &'static str {
    let leader = cluster.leader().await;
    THREE_NODES.into_iter().find(|name| *name != leader.as_str()).expect("three nodes")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proposal_on_a_follower_returns_when_it_is_applied_there() {
    let cluster = LogTestCluster::with_voters(&THREE_NODES, TEST_CONFIG).await;
    let follower = cluster.node(find_follower(&cluster).await);
    for round in 0..20 {
        let applied = follower.propose(marker_command(&format!("r{round}"))).await.expect("commits");
        assert_eq!(applied.answers.len(), 1);
        assert!(follower.state().index >= applied.index);
    }
    cluster.wait_for_same_state(&THREE_NODES).await;
    let mut committed_receiver = follower.subscribe_committed();
    let applied = follower.propose(marker_command("seen")).await.expect("commits");
    let batch = committed_receiver.recv().await.expect("is published");
    assert!(batch.state.index <= applied.index);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_the_leader_is_gone_another_one_takes_proposals() {
    let cluster = LogTestCluster::with_voters(&THREE_NODES, TEST_CONFIG).await;
    let leader = cluster.leader().await;
    let applied_before = cluster.node(leader.as_str()).propose(marker_command("before")).await.expect("commits");
    let term = cluster.view(leader.as_str()).leadership.term;
    cluster.isolate(leader.as_str());
    let other_node = THREE_NODES.into_iter().find(|name| *name != leader.as_str()).expect("three nodes");
    let applied_after = cluster.node(other_node).propose(marker_command("after")).await.expect("commits on the others");
    assert!(applied_after.index > applied_before.index);
    assert!(cluster.view(other_node).leadership.term > term);
    assert!(committed_texts(&cluster.state(other_node)).len() <= 2);
    // The old leader still believes that it leads, but it must not answer any proposal with Ok.
    let isolated_result = cluster.node(leader.as_str()).propose(marker_command("alone")).await;
    assert!(matches!(isolated_result, Err(ProposeError::Unknown(_) | ProposeError::NoLeader)), "{isolated_result:?}");
    cluster.reconnect_all();
    cluster.node(leader.as_str()).propose(marker_command("healed")).await.expect("commits again");
    cluster.wait_for_same_state(&THREE_NODES).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_of_one_and_of_all_keeps_everything() {
    let cluster = LogTestCluster::with_voters(&THREE_NODES, TEST_CONFIG).await;
    cluster.node("n1").propose(marker_command("one")).await.expect("commits");
    cluster.stop("n2").await;
    cluster.node("n1").propose(marker_command("two")).await.expect("commits with two of three");
    cluster.start("n2").await;
    let last_applied = cluster.node("n2").propose(marker_command("three")).await.expect("commits on the restarted one");
    cluster.wait_for_same_state(&THREE_NODES).await;
    let state_before = cluster.state("n1");
    cluster.stop_all().await;
    for name in THREE_NODES {
        cluster.start(name).await;
    }
    cluster.leader().await;
    for name in THREE_NODES {
        wait_until("the old state", || cluster.state(name).index >= last_applied.index).await;
        assert_eq!(committed_texts(&cluster.state(name)), committed_texts(&state_before));
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_minority_commits_nothing() {
    let config = super::LogConfig { propose_timeout: Duration::from_secs(1), ..TEST_CONFIG };
    let cluster = LogTestCluster::with_voters(&THREE_NODES, config).await;
    let leader = cluster.leader().await;
    let index_before = cluster.state(leader.as_str()).index;
    for name in THREE_NODES.into_iter().filter(|name| *name != leader.as_str()) {
        cluster.isolate(name);
    }
    for name in THREE_NODES {
        let result = cluster.node(name).propose(marker_command("nobody")).await;
        assert!(matches!(result, Err(ProposeError::Unknown(_) | ProposeError::NoLeader)), "{name}: {result:?}");
    }
    assert!(
        THREE_NODES.iter().all(|name| committed_texts(&cluster.state(name)).is_empty()),
        "nothing applied after {index_before}"
    );
    cluster.reconnect_all();
    wait_until("a commit", || cluster.view(leader.as_str()).leadership.leader.is_some()).await;
    while cluster.node(leader.as_str()).propose(marker_command("all")).await.is_err() {}
    cluster.wait_for_same_state(&THREE_NODES).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_away_catches_up_by_snapshot_and_the_log_stays_small() {
    let config = super::LogConfig { snapshot_after_entries: 50, entries_kept_after_snapshot: 10, ..TEST_CONFIG };
    let cluster = LogTestCluster::with_voters(&THREE_NODES, config).await;
    let absent_follower = find_follower(&cluster).await;
    cluster.stop(absent_follower).await;
    let leader = cluster.node(cluster.leader().await.as_str());
    for round in 0..150 {
        leader.propose(marker_command(&format!("r{round}"))).await.expect("commits");
    }
    let metrics = leader.running().metrics();
    let purged_index = || metrics.borrow().purged.map_or(0, |id| id.index);
    wait_until("a purge", || purged_index() > 80).await;
    let last_index = metrics.borrow().last_log_index.expect("has a log");
    assert!(last_index - purged_index() <= 50 + 10 + 50, "{} entries are kept", last_index - purged_index());
    cluster.start(absent_follower).await;
    cluster.wait_for_same_state(&THREE_NODES).await;
    let caught_up_log = cluster.node(absent_follower);
    assert!(caught_up_log.running().metrics().borrow().snapshot.is_some(), "by snapshot");
    let last_applied = caught_up_log.propose(marker_command("back")).await.expect("commits");
    // The state that the node received in a snapshot must survive a restart.
    cluster.stop(absent_follower).await;
    drop(caught_up_log);
    cluster.start(absent_follower).await;
    wait_until("the old state", || cluster.state(absent_follower).index >= last_applied.index).await;
    cluster.wait_for_same_state(&THREE_NODES).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_takes_longer_than_an_election_timeout_arrives() {
    let config = super::LogConfig { snapshot_after_entries: 20, entries_kept_after_snapshot: 0, ..TEST_CONFIG };
    let cluster = LogTestCluster::with_voters(&THREE_NODES, config).await;
    let absent_follower = find_follower(&cluster).await;
    cluster.stop(absent_follower).await;
    let leader = cluster.node(cluster.leader().await.as_str());
    for round in 0..60 {
        leader.propose(marker_command(&format!("r{round}"))).await.expect("commits");
    }
    wait_until("a purge", || leader.running().metrics().borrow().purged.is_some_and(|id| id.index > 30)).await;
    *cluster.network.snapshot_delay.lock().expect("lock") = config.election_max * 6;
    cluster.start(absent_follower).await;
    cluster.wait_for_same_state(&THREE_NODES).await;
    cluster.stop_all().await;
}

/// Raft purges the entries that a leader's snapshot contains as soon as the snapshot arrives, before it is known
/// whether the snapshot can be written.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_cannot_be_written_stops_the_node_without_data_loss() {
    let config = super::LogConfig { snapshot_after_entries: 50, entries_kept_after_snapshot: 10, ..TEST_CONFIG };
    let cluster = LogTestCluster::with_voters(&THREE_NODES, config).await;
    let absent_follower = find_follower(&cluster).await;
    cluster.stop(absent_follower).await;
    let leader = cluster.node(cluster.leader().await.as_str());
    for round in 0..150 {
        leader.propose(marker_command(&format!("r{round}"))).await.expect("commits");
    }
    let metrics = leader.running().metrics();
    wait_until("a purge", || metrics.borrow().purged.is_some_and(|id| id.index > 80)).await;
    // A directory with the name of the temporary file makes writing the snapshot fail.
    let blocking_dir = hafen_fs::temporary_path(&cluster.path(absent_follower).join(SNAPSHOT_FILE));
    std::fs::remove_file(&blocking_dir).expect("removes the reserve");
    std::fs::create_dir(&blocking_dir).expect("makes a folder");
    cluster.start(absent_follower).await;
    let halt_receiver = cluster.node(absent_follower).watch_halt();
    wait_until("its halt", || halt_receiver.borrow().is_some()).await;
    let reason = halt_receiver.borrow().clone();
    assert!(matches!(reason, Some(LogError::Io { .. })), "{reason:?}");
    cluster.stop(absent_follower).await;
    std::fs::remove_dir(&blocking_dir).expect("removes");
    cluster.start(absent_follower).await;
    cluster.wait_for_same_state(&THREE_NODES).await;
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_of_large_entries_is_bounded_by_its_bytes() {
    let config = super::LogConfig { snapshot_after_bytes: 200_000, ..TEST_CONFIG };
    let cluster = LogTestCluster::with_voters(&["n1"], config).await;
    let n1 = cluster.node("n1");
    let large_commands = || vec![Command::RemoveNode { node: NodeId::new("x".repeat(50_000)) }];
    for _ in 0..30 {
        n1.propose(large_commands()).await.expect("commits");
    }
    let metrics = n1.running().metrics();
    wait_until("a purge", || metrics.borrow().purged.is_some_and(|id| id.index > 20)).await;
    let oversized_commands = vec![Command::RemoveNode { node: NodeId::new("x".repeat(300_000)) }];
    assert!(matches!(n1.propose(oversized_commands).await, Err(ProposeError::TooLarge { .. })));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_gets_entries_and_never_votes() {
    let cluster = LogTestCluster::with_voters(&["n1"], TEST_CONFIG).await;
    cluster.start("n2").await;
    let n1 = cluster.node("n1");
    n1.add_learner(node("n2")).await.expect("adds");
    n1.propose(marker_command("x")).await.expect("commits with one voter");
    cluster.wait_for_same_state(&["n1", "n2"]).await;
    assert_eq!(cluster.view("n1").leadership.voters, vec![NodeId::from("n1")]);
    assert_eq!(cluster.view("n1").leadership.learners, vec![NodeId::from("n2")]);
    cluster.node("n2").propose(marker_command("from the learner")).await.expect("is forwarded");
    let term = cluster.view("n2").leadership.term;
    cluster.stop("n1").await;
    tokio::time::sleep(TEST_CONFIG.election_max * 4).await;
    let learner_view = cluster.view("n2").leadership;
    assert!(!learner_view.is_self && learner_view.term == term, "{learner_view:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_leader_of_the_given_term_accepts_propose_as_leader() {
    let cluster = LogTestCluster::with_voters(&THREE_NODES, TEST_CONFIG).await;
    let leader = cluster.node(cluster.leader().await.as_str());
    let term = leader.leadership().term;
    leader.propose_as_leader(term, marker_command("mine")).await.expect("commits");
    assert_eq!(leader.propose_as_leader(term + 1, marker_command("x")).await, Err(ProposeError::NoLeader));
    let other_node = cluster.node(find_follower(&cluster).await);
    assert_eq!(other_node.propose_as_leader(term, marker_command("x")).await, Err(ProposeError::NoLeader));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_can_be_added_changed_and_removed() {
    let cluster = LogTestCluster::with_voters(&THREE_NODES, TEST_CONFIG).await;
    let leader_name = cluster.leader().await;
    let leader = cluster.node(leader_name.as_str());
    let other_node = find_follower(&cluster).await;
    wait_until("its leader", || cluster.view(other_node).leadership.leader.as_ref() == Some(&leader_name)).await;
    let result_on_follower = cluster.node(other_node).remove(&leader_name).await;
    assert_eq!(result_on_follower, Err(MembershipError::NotLeader { leader: Some(leader_name.clone()) }));
    assert_eq!(
        leader.initialize_single_node_cluster(node(leader_name.as_str())).await,
        Err(MembershipError::AlreadyInitialised)
    );
    let unknown_voter_result = leader.set_voters(names(&["n1", "n9"])).await;
    assert_eq!(unknown_voter_result, Err(MembershipError::UnknownMember { name: NodeId::from("n9") }));
    assert_eq!(leader.set_voters(names(&[])).await, Err(MembershipError::NoVoters));
    let mut node_with_new_port = node(other_node);
    node_with_new_port.port = 7555;
    leader.set_addresses(node_with_new_port.clone()).await.expect("changes");
    leader.set_addresses(node_with_new_port.clone()).await.expect("changes nothing");
    wait_until("the new port", || {
        cluster.view("n1").members.get(&node_with_new_port.name) == Some(&node_with_new_port)
    })
    .await;
    let remaining_voters: Vec<&str> = THREE_NODES.into_iter().filter(|name| *name != other_node).collect();
    leader.set_voters(names(&remaining_voters)).await.expect("takes its vote");
    wait_until("a learner", || leader.leadership().learners == vec![NodeId::from(other_node)]).await;
    leader.remove(&NodeId::from(other_node)).await.expect("removes");
    leader.remove(&NodeId::from(other_node)).await.expect("removes nothing");
    wait_until("its absence", || !cluster.view(leader_name.as_str()).members.contains_key(other_node)).await;
    leader.propose(marker_command("still")).await.expect("commits");
    let quorum_ack_age = leader.watch_view().borrow().quorum_ack_age;
    assert!(quorum_ack_age.is_some_and(|quorum_ack_age| quorum_ack_age < super::WAIT_TIMEOUT), "{quorum_ack_age:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_leader_stays_the_leader() {
    let cluster = LogTestCluster::with_voters(&THREE_NODES, TEST_CONFIG).await;
    let leader = cluster.leader().await;
    let leadership_before = cluster.view(leader.as_str()).leadership;
    tokio::time::sleep((TEST_CONFIG.election_max + TEST_CONFIG.election_min) * 4).await;
    let leadership_after = cluster.view(leader.as_str()).leadership;
    assert_eq!(
        (leadership_after.leader, leadership_after.term),
        (leadership_before.leader, leadership_before.term),
        "its heartbeats are heard"
    );
    cluster.stop_all().await;
}

#[test]
fn default_timeouts_elect_a_leader_before_a_suspicion_and_tolerate_a_lost_heartbeat() {
    let LogConfig { heartbeat_interval, append_timeout, election_min, election_max, .. } = LogConfig::DEFAULT;
    assert!(election_max * 2 + append_timeout < hafen_model::FailureDetection::DEFAULT.suspect_after);
    assert!(heartbeat_interval * 2 + append_timeout <= election_max + election_min);
}

/// Both voters have the same election timeout, and vote requests are slow. So each stands for election before it hears
/// of the other's candidacy.
#[tokio::test(flavor = "multi_thread")]
async fn simultaneous_candidates_eventually_elect_a_leader() {
    let config =
        LogConfig { election_min: Duration::from_millis(200), election_max: Duration::from_millis(201), ..TEST_CONFIG };
    let cluster = LogTestCluster::with_voters(&THREE_NODES, config).await;
    let leader = cluster.leader().await;
    *cluster.network.vote_delay.lock().expect("lock") = config.append_timeout * 2;
    cluster.isolate(leader.as_str());
    let next_leader = cluster.leader().await;
    assert!(next_leader != leader && cluster.view(next_leader.as_str()).leadership.is_self);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_voter_that_may_not_stand_causes_no_election_when_it_returns() {
    let cluster = LogTestCluster::with_voters(&THREE_NODES, TEST_CONFIG).await;
    let leader = cluster.leader().await;
    let absent_follower = find_follower(&cluster).await;
    let term = cluster.view(leader.as_str()).leadership.term;
    cluster.node(absent_follower).allow_elections(Candidacy::Forbidden);
    cluster.isolate(absent_follower);
    tokio::time::sleep(TEST_CONFIG.election_max * 4).await;
    cluster.reconnect_all();
    cluster.node(absent_follower).propose(marker_command("back")).await.expect("commits");
    assert_eq!(cluster.view(absent_follower).leadership.term, term);
    assert_eq!(cluster.leader().await, leader);
    cluster.node(absent_follower).allow_elections(Candidacy::Allowed);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_node_keeps_all_entries_and_refuses_the_older_generation() {
    let cluster = LogTestCluster::with_voters(&THREE_NODES, TEST_CONFIG).await;
    cluster.node("n2").propose(marker_command("kept")).await.expect("commits");
    cluster.wait_for_same_state(&THREE_NODES).await;
    let texts_before = committed_texts(&cluster.state("n2"));
    cluster.stop("n2").await;
    let recovery = SingleNodeRecovery::prepare(&cluster.path("n2"), &identity("n2"), node("n2")).expect("can go on");
    let recovered_identity = recovery.commit().expect("recovers");
    assert_eq!(recovered_identity, LogIdentity { generation: 2, ..identity("n2") });
    assert!(matches!(cluster.try_start("n2").await.err(), Some(LogError::IdentityMismatch { .. })));
    // The other two nodes still run and can reach the recovered node.
    let transport = InMemoryTransport { from: NodeId::from("n2"), network: cluster.network.clone() };
    let survivor_log =
        RaftLog::start(TEST_CONFIG, &cluster.path("n2"), recovered_identity, transport).await.expect("starts");
    cluster.network.nodes.lock().expect("lock").insert(NodeId::from("n2"), survivor_log.clone());
    survivor_log.propose(marker_command("alone")).await.expect("commits alone");
    // Both learn of the new generation: the leader when it sends an append to n2, the other one when it stands for
    // election.
    for name in ["n1", "n3"] {
        let halt_receiver = cluster.node(name).watch_halt();
        wait_until("that it learns of it", || halt_receiver.borrow().is_some()).await;
        assert!(
            matches!(&*halt_receiver.borrow(), Some(LogError::LeftBehind { generation: 2, .. })),
            "{:?}",
            halt_receiver.borrow()
        );
        cluster.node(name).propose(marker_command("the others")).await.expect_err("decides nothing any more");
    }
    assert!(committed_texts(&survivor_log.state()).is_superset(&texts_before));
    let leadership = survivor_log.leadership();
    assert!(leadership.is_self && leadership.voters == vec![NodeId::from("n2")], "{leadership:?}");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_raft_halts_the_log_and_a_shutdown_closes_it() {
    let cluster = LogTestCluster::with_voters(&["n1"], TEST_CONFIG).await;
    let n1 = cluster.node("n1");
    let halt_receiver = n1.watch_halt();
    n1.running().with_raft_state::<_, ()>(|_| panic!("on purpose")).await.expect_err("has no answer");
    wait_until("its halt", || halt_receiver.borrow().is_some()).await;
    assert!(matches!(&*halt_receiver.borrow(), Some(LogError::Stopped(_))), "{:?}", halt_receiver.borrow());
    n1.propose(marker_command("x")).await.expect_err("has stopped");
    cluster.stop("n1").await;
    drop(n1);
    cluster.start("n1").await;
    let halt_receiver = cluster.node("n1").watch_halt();
    cluster.node("n1").propose(marker_command("y")).await.expect("starts again");
    cluster.stop("n1").await;
    assert_eq!(*halt_receiver.borrow(), Some(LogError::Closed));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_early_election_replaces_a_lost_leader_but_not_one_that_is_heard() {
    // The ordinary timeout ends almost two seconds after the lease.
    let election_max = Duration::from_secs(2);
    let config = LogConfig { election_min: election_max - Duration::from_millis(1), election_max, ..TEST_CONFIG };
    let cluster = LogTestCluster::with_voters(&THREE_NODES, config).await;
    cluster.node("n1").propose(marker_command("first")).await.expect("commits");
    cluster.wait_for_same_state(&THREE_NODES).await;
    let follower = cluster.node("n2");
    let term = follower.leadership().term;
    follower.stand_for_election_early().await;
    follower.propose(marker_command("second")).await.expect("commits");
    cluster.wait_for_same_state(&THREE_NODES).await;
    assert_eq!(follower.leadership().term, term);

    cluster.stop("n1").await;
    // The first call may still see the last request of the leader arrive.
    for _ in 0..2 {
        follower.stand_for_election_early().await;
    }
    let raft = follower.running();
    let new_term = raft.with_raft_state(|state| state.vote_ref().leader_id().term).await.expect("it runs");
    assert!(new_term > term);
}
