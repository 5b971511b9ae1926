//! Tests of machines that join under the name of a previous one, and of changes of members that are interrupted.

use super::super::network::{RpcKind, SnapshotRequest};
use super::super::types::{SerdeBytes, SnapshotMeta, Vote};
use super::super::{RaftRequestError, raft_id};
use super::{FaultRng, LogConfig, LogTestCluster, TEST_CONFIG, WAIT_TIMEOUT, marker_command, names, node, wait_until};
use crate::floors::AckedLogPositions;
use hafen_model::{LogIndex, NodeId};
use hafen_state::port::Log as _;
use openraft::ChangeMembers;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const THREE_NODES: [&str; 3] = ["n1", "n2", "n3"];
const FIVE_NODES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
/// openraft sends 300 entries in one request, so a new machine needs two requests to receive this many entries.
const SINGLE_VOTER_ENTRIES: usize = 320;

impl LogTestCluster {
    /// A cluster whose first node was the only voter for many entries.
    async fn grown_from_single_voter(members: &[&str]) -> Self {
        let cluster =
            Self::with_voters(&members[..1], LogConfig { propose_timeout: Duration::from_secs(1), ..TEST_CONFIG })
                .await;
        for _ in 0..SINGLE_VOTER_ENTRIES {
            cluster.commit("alone").await;
        }
        for name in &members[1..] {
            cluster.start(name).await;
            cluster.add_learner(name).await;
        }
        cluster.set_voters(members).await;
        cluster
    }

    /// Repeats a step on the current leader until it succeeds, as the daemon does.
    async fn retry_on_leader<T, E: std::fmt::Debug>(
        &self,
        step: impl AsyncFn(super::RaftLog<super::InMemoryTransport>) -> Result<T, E>,
    ) -> T {
        let started_at = Instant::now();
        loop {
            match step(self.node(self.leader().await.as_str())).await {
                Ok(result) => return result,
                Err(error) => assert!(started_at.elapsed() < WAIT_TIMEOUT, "{error:?}"),
            }
            tokio::time::sleep(TEST_CONFIG.heartbeat_interval).await;
        }
    }

    async fn commit(&self, text: &str) -> LogIndex {
        self.retry_on_leader(async |log| log.propose(marker_command(text)).await).await.index
    }

    async fn add_learner(&self, name: &str) {
        self.retry_on_leader(async |log| log.add_learner(node(name)).await).await;
    }

    async fn set_voters(&self, voters: &[&str]) {
        self.retry_on_leader(async |log| log.set_voters(names(voters)).await).await;
    }

    /// Destroys a machine and removes it from the members. The next start under its name is that of a new machine.
    async fn destroy(&self, name: &str) {
        self.stop(name).await;
        std::fs::remove_dir_all(self.path(name)).expect("removes");
        self.retry_on_leader(async |log| log.remove(&name.into()).await).await;
        let joined_at = self.commit(&format!("{name} joins")).await;
        self.join_indexes.lock().expect("lock").insert(name.into(), joined_at);
    }

    /// Starts a new machine that gets only the first part of the log, and waits until it has that part.
    async fn join_with_partial_log(&self, name: &str) {
        self.network.stall_indexes.lock().expect("lock").insert(name.into(), 1);
        self.start(name).await;
        self.add_learner(name).await;
        wait_until("the first entries", || self.view(name).leadership.last_log_index > 0).await;
    }

    fn end_stalls(&self) {
        self.network.stall_indexes.lock().expect("lock").clear();
    }

    fn assert_running(&self, members: &[&str]) {
        for name in members {
            assert_eq!(*self.node(name).watch_halt().borrow(), None, "{name}");
        }
    }

    /// Begins a change of the voters on the leader, and abandons it in Raft's joint configuration.
    async fn interrupt_change(&self, change: ChangeMembers<u64, super::RaftNode>) {
        let leader = self.node(self.leader().await.as_str());
        let raft = leader.running();
        let change = std::pin::pin!(raft.change_membership(change, true));
        // The first poll hands the change to Raft.
        let first_step = change.poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
        assert!(first_step.is_pending());
    }

    fn is_joint(&self, name: &str) -> bool {
        self.node(name).running().metrics().borrow().membership_config.membership().get_joint_config().len() > 1
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_of_the_first_node_does_not_stand_for_election_in_an_old_membership() {
    let cluster = LogTestCluster::grown_from_single_voter(&THREE_NODES).await;
    cluster.destroy("n1").await;
    cluster.join_with_partial_log("n1").await;
    for is_restarted in [false, true] {
        if is_restarted {
            cluster.stop("n1").await;
            cluster.start("n1").await;
        }
        tokio::time::sleep(TEST_CONFIG.election_max * 2).await;
        let view = cluster.view("n1").leadership;
        assert_eq!(view.voters, [NodeId::from("n1")], "its log ends where it is the only voter");
        assert!(!view.is_self, "the new n1 has elected itself");
    }
    cluster.end_stalls();
    cluster.set_voters(&THREE_NODES).await;
    cluster.wait_for_same_state(&THREE_NODES).await;
    // The new n1 has caught up, so it now stands for election like any other voter.
    let leader = cluster.leader().await;
    let third_voter = if leader.as_str() == "n2" { "n3" } else { "n2" };
    cluster.node(third_voter).allow_elections(super::super::Candidacy::Forbidden);
    cluster.stop(leader.as_str()).await;
    assert_eq!(cluster.leader().await.as_str(), "n1");
    cluster.stop_all().await;
}

hafen_model::found_by!(
    planted_stands_before_join,
    RaftCandidateBeforeJoin,
    a_replacement_of_the_first_node_does_not_stand_for_election_in_an_old_membership
);

/// A replacement machine with an older hafen version does not wait for the entry that admitted it. It elects itself in
/// an old membership, and so forks the log.
#[tokio::test(flavor = "multi_thread")]
async fn a_forked_leader_halts_no_healthy_node() {
    let cluster = LogTestCluster::grown_from_single_voter(&THREE_NODES).await;
    cluster.destroy("n1").await;
    cluster.join_indexes.lock().expect("lock").clear();
    cluster.join_with_partial_log("n1").await;
    wait_until("the fork", || cluster.view("n1").leadership.is_self).await;
    let forked_leader = cluster.node("n1");
    for name in ["n2", "n3"] {
        forked_leader.add_learner(node(name)).await.expect("commits alone");
    }
    forked_leader.propose(marker_command("forked")).await.expect("commits alone");
    tokio::time::sleep(TEST_CONFIG.election_max * 2).await;
    cluster.assert_running(&["n2", "n3"]);
    cluster.stop("n1").await;
    cluster.commit("after").await;
    cluster.wait_for_same_state(&["n2", "n3"]).await;
    assert!(cluster.state("n2").tokens.values().all(|token| token.by != "forked"));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_proposals_and_snapshots_halt_no_node() {
    let cluster = LogTestCluster::with_voters(&THREE_NODES, TEST_CONFIG).await;
    let leader = cluster.node(cluster.leader().await.as_str());
    let damaged_bytes = SerdeBytes(vec![1, 0xff, 0xff].into());
    let proposal = leader
        .inner
        .request_codec
        .frame(&AckedLogPositions::new(), &(damaged_bytes.clone(), 1_000_u64))
        .expect("encodes");
    leader.handle(RpcKind::Forward, proposal).await.expect("is answered");
    let meta = SnapshotMeta { last_log_id: Some(openraft::testing::log_id(50, 0, 500)), ..SnapshotMeta::default() };
    let request = SnapshotRequest { vote: Vote::new_committed(50, 7), meta, state: damaged_bytes };
    let snapshot = leader.inner.request_codec.frame(&AckedLogPositions::new(), &request).expect("encodes");
    assert!(matches!(leader.handle(RpcKind::Snapshot, snapshot).await, Err(RaftRequestError::Malformed(_))));
    cluster.commit("after").await;
    cluster.wait_for_same_state(&THREE_NODES).await;
    cluster.assert_running(&THREE_NODES);
    cluster.stop_all().await;
}

/// n5 is off while two machines are replaced. In the outdated membership that n5 knows, the votes of the two new
/// machines and its own would be a majority.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_missed_replacements_neither_halts_nor_leads_the_new_machines() {
    let cluster = LogTestCluster::with_voters(&FIVE_NODES, TEST_CONFIG).await;
    cluster.commit("first").await;
    cluster.wait_for_same_state(&FIVE_NODES).await;
    cluster.stop("n5").await;
    for name in ["n2", "n1"] {
        // Three of four voters are needed, so the machine leaves before it is destroyed.
        cluster.retry_on_leader(async |log| log.remove(&name.into()).await).await;
        cluster.destroy(name).await;
    }
    for name in ["n3", "n4"] {
        cluster.isolate(name);
    }
    for name in ["n1", "n2", "n5"] {
        cluster.start(name).await;
    }
    let term = cluster.view("n3").leadership.term;
    wait_until("elections", || cluster.view("n5").leadership.term > term + 1).await;
    assert!(!cluster.view("n5").leadership.is_self);
    cluster.assert_running(&FIVE_NODES);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_finishes_a_joint_membership() {
    let cluster = LogTestCluster::with_voters(&THREE_NODES, TEST_CONFIG).await;
    cluster.interrupt_change(ChangeMembers::RemoveVoters([raft_id(&"n3".into())].into())).await;
    wait_until("two voters", || cluster.view("n2").leadership.voters.len() == 2).await;
    assert!(!cluster.is_joint("n2"));
    cluster.stop_all().await;
}

async fn random_step(cluster: &LogTestCluster, members: &mut Vec<&'static str>, rng: &mut FaultRng) {
    let name = members[rng.roll(members.len())];
    match rng.roll(5) {
        0 if members.len() < FIVE_NODES.len() => {
            let new_member = FIVE_NODES[members.len()];
            members.push(new_member);
            cluster.start(new_member).await;
            cluster.add_learner(new_member).await;
        }
        0 | 1 => {
            let name = if rng.roll(2) == 0 { "n1" } else { name };
            cluster.destroy(name).await;
            cluster.join_with_partial_log(name).await;
            if rng.roll(2) == 0 {
                cluster.stop(name).await;
                cluster.start(name).await;
            }
            tokio::time::sleep(TEST_CONFIG.election_max).await;
            cluster.end_stalls();
        }
        2 => {
            let leader = cluster.leader().await;
            if leader.as_str() != name {
                cluster.interrupt_change(ChangeMembers::RemoveVoters(BTreeSet::from([raft_id(&name.into())]))).await;
            }
            tokio::time::sleep(Duration::from_millis(rng.roll(20) as u64)).await;
            cluster.stop(leader.as_str()).await;
            cluster.start(leader.as_str()).await;
        }
        _ => {
            cluster.stop(name).await;
            cluster.commit("without one").await;
            cluster.start(name).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn random_joins_replacements_and_crashes_keep_one_log() {
    const STEPS: usize = 10;
    let mut rng = FaultRng(super::seed());
    let mut members = THREE_NODES.to_vec();
    let cluster = LogTestCluster::grown_from_single_voter(&members).await;
    for step in 0..STEPS {
        random_step(&cluster, &mut members, &mut rng).await;
        cluster.commit(&format!("step {step}")).await;
        cluster.wait_for_same_state(&members).await;
        wait_until("the end of all changes", || members.iter().all(|name| !cluster.is_joint(name))).await;
        cluster.set_voters(&members).await;
        cluster.wait_for_same_state(&members).await;
        cluster.assert_running(&members);
    }
    let committed_step_count = cluster.state("n1").tokens.values().filter(|token| token.by.starts_with("step")).count();
    assert_eq!(committed_step_count, STEPS, "an acknowledged entry is lost");
    cluster.stop_all().await;
}
