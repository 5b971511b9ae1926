//! Tests of disks that lost acknowledged data: restored from a copy, emptied, or without their last writes.

use super::super::network::RpcKind;
use super::super::{Candidacy, LogError, MembershipError, raft_id};
use super::{LogTestCluster, TEST_CONFIG, marker_command, names, node, wait_until};
use crate::floors::LogPosition;
use hafen_state::port::{Log as _, ProposeError};
use std::path::{Path, PathBuf};

const THREE_NODES: [&str; 3] = ["n1", "n2", "n3"];

fn copy_dir(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    std::fs::create_dir_all(to).expect("makes a folder");
    for entry in std::fs::read_dir(from).expect("reads") {
        let entry = entry.expect("reads");
        std::fs::copy(entry.path(), to.join(entry.file_name())).expect("copies");
    }
}

/// A copy of a node's data directory.
struct Backup {
    dir: PathBuf,
    position: LogPosition,
}

/// Stops a node, copies its data directory, and starts it again.
async fn back_up_node(cluster: &LogTestCluster, name: &str) -> Backup {
    let log = cluster.node(name);
    cluster.stop(name).await;
    let backup = Backup { dir: cluster.path("copy"), position: log.inner.store.position() };
    drop(log);
    copy_dir(&cluster.path(name), &backup.dir);
    cluster.start(name).await;
    backup
}

/// Waits until `witness` knows that `voter` has more on its disk than `position`. Equal states do not show that: a
/// follower can apply an entry before its acknowledgement reaches the leader.
async fn wait_for_floor_above(cluster: &LogTestCluster, witness: &str, voter: &str, position: &LogPosition) {
    let floors = cluster.node(witness).inner.participation_gate.floors.clone();
    let voter_id = raft_id(&voter.into());
    wait_until("a newer floor", || floors.get(voter_id).is_some_and(|floor| floor.is_ahead_of(position))).await;
}

/// Starts three voters and commits an entry. Returns the cluster, the leader and a follower.
async fn three_voters() -> (LogTestCluster, String, String) {
    let cluster = LogTestCluster::with_voters(&THREE_NODES, TEST_CONFIG).await;
    cluster.node("n1").propose(marker_command("first")).await.expect("commits");
    cluster.wait_for_same_state(&THREE_NODES).await;
    let leader = cluster.leader().await.to_string();
    let follower = THREE_NODES.into_iter().find(|name| *name != leader).expect("three").to_owned();
    (cluster, leader, follower)
}

/// Starts the node, and waits until it has found out that its disk lost data. Returns the description of the loss.
async fn assert_halts_as_reverted(cluster: &LogTestCluster, name: &str) -> String {
    cluster.start(name).await;
    let halt_receiver = cluster.node(name).watch_halt();
    wait_until("its halt", || halt_receiver.borrow().is_some()).await;
    let reason = halt_receiver.borrow().clone();
    let Some(LogError::Reverted { what, .. }) = &reason else { panic!("{reason:?}") };
    cluster.stop(name).await;
    let restarted_log = cluster.try_start(name).await.expect("can be read");
    assert_eq!(*restarted_log.watch_halt().borrow(), reason, "and does nothing else");
    restarted_log.shutdown().await;
    what.clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_with_a_restored_disk_halts_and_never_votes() {
    let (cluster, leader, follower) = three_voters().await;
    let backup = back_up_node(&cluster, &follower).await;
    // Only the leader knows that the follower has this entry, from the follower's answers.
    cluster.node(&leader).propose(marker_command("second")).await.expect("commits");
    wait_for_floor_above(&cluster, &leader, &follower, &backup.position).await;
    cluster.stop(&follower).await;
    copy_dir(&backup.dir, &cluster.path(&follower));
    assert_halts_as_reverted(&cluster, &follower).await;
    cluster.node(&leader).propose(marker_command("third")).await.expect("the other two go on");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_leader_with_a_restored_disk_halts_too() {
    let (cluster, leader, follower) = three_voters().await;
    let backup = back_up_node(&cluster, &leader).await;
    cluster.node(&follower).propose(marker_command("second")).await.expect("commits");
    wait_for_floor_above(&cluster, &follower, &leader, &backup.position).await;
    cluster.stop(&leader).await;
    copy_dir(&backup.dir, &cluster.path(&leader));
    assert_halts_as_reverted(&cluster, &leader).await;
    cluster.node(&follower).propose(marker_command("third")).await.expect("the other two go on");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn floors_survive_a_restart_of_the_other_voters() {
    let (cluster, leader, follower) = three_voters().await;
    let backup = back_up_node(&cluster, &follower).await;
    cluster.node(&leader).propose(marker_command("second")).await.expect("commits");
    // One other node that knows what the follower acknowledged is enough to detect the loss. To show that, the previous
    // leader stays off.
    let third_voter = THREE_NODES.into_iter().find(|name| *name != follower && *name != leader).expect("three");
    wait_for_floor_above(&cluster, third_voter, &follower, &backup.position).await;
    cluster.stop_all().await;
    copy_dir(&backup.dir, &cluster.path(&follower));
    cluster.start(third_voter).await;
    assert_halts_as_reverted(&cluster, &follower).await;
    assert!(!cluster.view(third_voter).leadership.is_self, "nobody voted for it");
    cluster.start(&leader).await;
    cluster.node(third_voter).propose(marker_command("third")).await.expect("the other two go on");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_with_an_emptied_disk_halts_when_a_peer_contacts_it() {
    let (cluster, leader, follower) = three_voters().await;
    let empty_disk = LogPosition { term: 0, last: None };
    wait_for_floor_above(&cluster, &leader, &follower, &empty_disk).await;
    cluster.stop(&follower).await;
    std::fs::remove_dir_all(cluster.path(&follower)).expect("removes");
    let description = assert_halts_as_reverted(&cluster, &follower).await;
    assert!(description.contains(&empty_disk.to_string()), "{description}");
    cluster.node(&leader).propose(marker_command("second")).await.expect("the other two go on");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_voter_may_rejoin_with_an_empty_disk() {
    let (cluster, leader, follower) = three_voters().await;
    let leader_log = cluster.node(&leader);
    leader_log.remove(&follower.as_str().into()).await.expect("removes");
    cluster.stop(&follower).await;
    std::fs::remove_dir_all(cluster.path(&follower)).expect("removes");
    cluster.start(&follower).await;
    leader_log.add_learner(node(&follower)).await.expect("adds");
    leader_log.set_voters(names(&THREE_NODES)).await.expect("gives it its vote");
    cluster.wait_for_same_state(&THREE_NODES).await;
    assert_eq!(*cluster.node(&follower).watch_halt().borrow(), None);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_start_without_the_third() {
    let (cluster, _, _) = three_voters().await;
    cluster.stop_all().await;
    for name in ["n1", "n2"] {
        cluster.start(name).await;
    }
    cluster.node("n2").propose(marker_command("second")).await.expect("commits with two of three");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_starts_without_its_peers_does_not_stand_for_election() {
    let (cluster, _, _) = three_voters().await;
    let term = cluster.view("n1").leadership.term;
    cluster.stop_all().await;
    cluster.start("n1").await;
    wait_until("its old term", || cluster.view("n1").leadership.term == term).await;
    tokio::time::sleep(TEST_CONFIG.election_max * 4).await;
    assert_eq!(cluster.view("n1").leadership.term, term, "its term would only rise");
    cluster.stop_all().await;
}

/// Stops all nodes, the leader last. So no other node is elected, and the leader leads again in the same term after a
/// restart.
async fn stop_all_leader_last(cluster: &LogTestCluster, leader: &str) {
    for name in THREE_NODES.into_iter().filter(|name| *name != leader) {
        cluster.stop(name).await;
    }
    cluster.stop(leader).await;
}

/// If the loss went unnoticed, the leader would write new entries with the same term and index as the lost ones. Raft
/// compares only these two numbers, so it would take different entries for equal.
#[tokio::test(flavor = "multi_thread")]
async fn followers_detect_a_leader_of_the_same_term_that_lost_its_last_entries() {
    let (cluster, leader, follower) = three_voters().await;
    stop_all_leader_last(&cluster, &leader).await;
    let backup_dir = cluster.path("copy");
    copy_dir(&cluster.path(&leader), &backup_dir);
    for name in THREE_NODES {
        cluster.start(name).await;
        if name != leader {
            cluster.node(name).allow_elections(Candidacy::Forbidden);
        }
    }
    assert_eq!(cluster.leader().await.as_str(), leader, "leads again, without an election");
    // The next entry counts as committed, because both followers store it. But the leader never learns that, since
    // their answers are lost.
    *cluster.network.drops_append_responses.lock().expect("lock") = true;
    let last_index_before = cluster.view(&follower).leadership.last_log_index;
    let leader_log = cluster.node(&leader);
    let proposal_task = tokio::spawn(async move { leader_log.propose(marker_command("the tail")).await });
    let last_index_of = |name| cluster.view(name).leadership.last_log_index;
    wait_until("the tail at the others", || {
        THREE_NODES.into_iter().all(|name| last_index_of(name) > last_index_before)
    })
    .await;
    stop_all_leader_last(&cluster, &leader).await;
    proposal_task.abort();
    *cluster.network.drops_append_responses.lock().expect("lock") = false;
    copy_dir(&backup_dir, &cluster.path(&leader));
    for name in THREE_NODES.into_iter().filter(|name| *name != leader) {
        cluster.start(name).await;
    }
    assert_halts_as_reverted(&cluster, &leader).await;
    cluster.node(&follower).propose(marker_command("after")).await.expect("the other two go on");
    assert!(cluster.state(&follower).tokens.values().any(|token| token.by == "the tail"), "and with the tail");
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_leader_neither_leads_nor_replicates_before_admission() {
    let (cluster, leader, follower) = three_voters().await;
    stop_all_leader_last(&cluster, &leader).await;
    cluster.network.sent_requests.lock().expect("lock").clear();
    cluster.start(&leader).await;
    let log = cluster.node(&leader);
    let metrics = log.running().metrics();
    wait_until("its old place", || metrics.borrow().current_leader == Some(metrics.borrow().id)).await;
    let term = metrics.borrow().current_term;
    let last_index = metrics.borrow().last_log_index;
    tokio::time::sleep(TEST_CONFIG.election_max * 2).await;
    assert_eq!(log.leadership().leader, None);
    assert_eq!(log.propose_as_leader(term, marker_command("x")).await, Err(ProposeError::NoLeader));
    assert_eq!(log.remove(&follower.as_str().into()).await, Err(MembershipError::NotLeader { leader: None }));
    assert!(!log.confirm_leadership().await);
    assert_eq!(metrics.borrow().last_log_index, last_index);
    let sent_requests = cluster.network.sent_requests.lock().expect("lock").clone();
    assert_eq!(sent_requests, [(leader.as_str().into(), RpcKind::AckedPositionQuery)].into(), "it only asks");
    for name in THREE_NODES.into_iter().filter(|name| *name != leader) {
        cluster.start(name).await;
    }
    log.propose(marker_command("second")).await.expect("commits with the others");
    cluster.wait_for_same_state(&THREE_NODES).await;
    cluster.stop_all().await;
}
