//! Tests of machines that join under the name of a previous one, and of changes of members that are interrupted.

use super::super::known::Floors;
use super::super::network::{RpcKind, SnapshotRequest};
use super::super::types::{Body, SnapshotMeta, Vote};
use super::super::{HandleError, raft_id};
use super::{CONFIG, Cluster, Config, Dice, PATIENCE, command, eventually, names, node};
use hafen_model::{LogIndex, NodeId};
use hafen_state::port::Log as _;
use openraft::ChangeMembers;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const THREE: [&str; 3] = ["n1", "n2", "n3"];
const FIVE: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
/// openraft sends 300 entries in one request, so a new machine gets this many in two steps.
const ENTRIES_ALONE: usize = 320;

impl Cluster {
    /// A cluster whose first node was the only voter for many entries.
    async fn founded_alone(members: &[&str]) -> Self {
        let cluster = Self::of(&members[..1], Config { propose_timeout: Duration::from_secs(1), ..CONFIG }).await;
        for _ in 0..ENTRIES_ALONE {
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
    async fn on_leader<T, E: std::fmt::Debug>(
        &self,
        step: impl AsyncFn(super::RaftLog<super::Wire>) -> Result<T, E>,
    ) -> T {
        let start = Instant::now();
        loop {
            match step(self.node(self.leader().await.as_str())).await {
                Ok(result) => return result,
                Err(error) => assert!(start.elapsed() < PATIENCE, "{error:?}"),
            }
            tokio::time::sleep(CONFIG.heartbeat).await;
        }
    }

    async fn commit(&self, text: &str) -> LogIndex {
        self.on_leader(async |log| log.propose(command(text)).await).await.index
    }

    async fn add_learner(&self, name: &str) {
        self.on_leader(async |log| log.add_learner(node(name)).await).await;
    }

    async fn set_voters(&self, voters: &[&str]) {
        self.on_leader(async |log| log.set_voters(names(voters)).await).await;
    }

    /// Destroys a machine and removes it from the members. The next start under its name is that of a new machine.
    async fn destroy(&self, name: &str) {
        self.stop(name).await;
        std::fs::remove_dir_all(self.path(name)).expect("removes");
        self.on_leader(async |log| log.remove(&name.into()).await).await;
        let joined_at = self.commit(&format!("{name} joins")).await;
        self.joins.lock().expect("lock").insert(name.into(), joined_at);
    }

    /// Starts a new machine that gets only the first part of the log, and waits until it has that part.
    async fn join_slowly(&self, name: &str) {
        self.net.stalled.lock().expect("lock").insert(name.into(), 1);
        self.start(name).await;
        self.add_learner(name).await;
        eventually("the first entries", || self.standing(name).leadership.last_log > 0).await;
    }

    fn end_stalls(&self) {
        self.net.stalled.lock().expect("lock").clear();
    }

    fn assert_running(&self, members: &[&str]) {
        for name in members {
            assert_eq!(*self.node(name).halted().borrow(), None, "{name}");
        }
    }

    /// Begins to change the voters on the leader, and leaves out the second step.
    async fn interrupt_change(&self, change: ChangeMembers<u64, super::RaftNode>) {
        let leader = self.node(self.leader().await.as_str());
        let change = std::pin::pin!(leader.inner.raft.change_membership(change, true));
        // The first poll hands the change to Raft.
        let first_step = change.poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
        assert!(first_step.is_pending());
    }

    fn is_joint(&self, name: &str) -> bool {
        self.node(name).inner.raft.metrics().borrow().membership_config.membership().get_joint_config().len() > 1
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_first_node_does_not_stand_in_an_old_membership() {
    let cluster = Cluster::founded_alone(&THREE).await;
    cluster.destroy("n1").await;
    cluster.join_slowly("n1").await;
    for restarts in [false, true] {
        if restarts {
            cluster.stop("n1").await;
            cluster.start("n1").await;
        }
        tokio::time::sleep(CONFIG.election_max * 2).await;
        let view = cluster.standing("n1").leadership;
        assert_eq!(view.voters, [NodeId::from("n1")], "its log ends where it is the only voter");
        assert!(!view.is_self, "the new n1 has elected itself");
    }
    cluster.end_stalls();
    cluster.set_voters(&THREE).await;
    cluster.agree(&THREE).await;
    // Now it stands like any other voter.
    let leader = cluster.leader().await;
    let third = if leader.as_str() == "n2" { "n3" } else { "n2" };
    cluster.node(third).allow_elections(super::super::Stand::Forbidden);
    cluster.stop(leader.as_str()).await;
    assert_eq!(cluster.leader().await.as_str(), "n1");
    cluster.stop_all().await;
}

hafen_model::found_by!(
    planted_stands_before_join,
    StandsBeforeJoin,
    a_new_first_node_does_not_stand_in_an_old_membership
);

/// A machine with a release that does not wait for its own join still forks the log.
#[tokio::test(flavor = "multi_thread")]
async fn a_forked_leader_ends_no_healthy_node() {
    let cluster = Cluster::founded_alone(&THREE).await;
    cluster.destroy("n1").await;
    cluster.joins.lock().expect("lock").clear();
    cluster.join_slowly("n1").await;
    eventually("the fork", || cluster.standing("n1").leadership.is_self).await;
    let forked = cluster.node("n1");
    for name in ["n2", "n3"] {
        forked.add_learner(node(name)).await.expect("commits alone");
    }
    forked.propose(command("forked")).await.expect("commits alone");
    tokio::time::sleep(CONFIG.election_max * 2).await;
    cluster.assert_running(&["n2", "n3"]);
    cluster.stop("n1").await;
    cluster.commit("after").await;
    cluster.agree(&["n2", "n3"]).await;
    assert!(cluster.state("n2").tokens.values().all(|token| token.by != "forked"));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_proposals_and_snapshots_end_no_node() {
    let cluster = Cluster::of(&THREE, CONFIG).await;
    let leader = cluster.node(cluster.leader().await.as_str());
    let damaged = Body(vec![1, 0xff, 0xff].into());
    let proposal = leader.inner.framing.frame(&Floors::new(), &(damaged.clone(), 1_000_u64)).expect("encodes");
    leader.handle(RpcKind::Forward, proposal).await.expect("is answered");
    let meta = SnapshotMeta { last_log_id: Some(openraft::testing::log_id(50, 0, 500)), ..SnapshotMeta::default() };
    let request = SnapshotRequest { vote: Vote::new_committed(50, 7), meta, state: damaged };
    let snapshot = leader.inner.framing.frame(&Floors::new(), &request).expect("encodes");
    assert!(matches!(leader.handle(RpcKind::Snapshot, snapshot).await, Err(HandleError::Malformed(_))));
    cluster.commit("after").await;
    cluster.agree(&THREE).await;
    cluster.assert_running(&THREE);
    cluster.stop_all().await;
}

/// n5 is off while two machines are replaced. Their votes and its own would be a majority of the members that it knows.
#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_missed_replacements_neither_ends_nor_leads_the_new_machines() {
    let cluster = Cluster::of(&FIVE, CONFIG).await;
    cluster.commit("first").await;
    cluster.agree(&FIVE).await;
    cluster.stop("n5").await;
    for name in ["n2", "n1"] {
        // Three of four voters are needed, so the machine leaves before it is destroyed.
        cluster.on_leader(async |log| log.remove(&name.into()).await).await;
        cluster.destroy(name).await;
    }
    for name in ["n3", "n4"] {
        cluster.cut(name);
    }
    for name in ["n1", "n2", "n5"] {
        cluster.start(name).await;
    }
    let term = cluster.standing("n3").leadership.term;
    eventually("elections", || cluster.standing("n5").leadership.term > term + 1).await;
    assert!(!cluster.standing("n5").leadership.is_self);
    cluster.assert_running(&FIVE);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_finishes_a_joint_membership() {
    let cluster = Cluster::of(&THREE, CONFIG).await;
    cluster.interrupt_change(ChangeMembers::RemoveVoters([raft_id(&"n3".into())].into())).await;
    eventually("two voters", || cluster.standing("n2").leadership.voters.len() == 2).await;
    assert!(!cluster.is_joint("n2"));
    cluster.stop_all().await;
}

async fn random_step(cluster: &Cluster, members: &mut Vec<&'static str>, dice: &mut Dice) {
    let name = members[dice.roll(members.len())];
    match dice.roll(5) {
        0 if members.len() < FIVE.len() => {
            let new = FIVE[members.len()];
            members.push(new);
            cluster.start(new).await;
            cluster.add_learner(new).await;
        }
        0 | 1 => {
            let name = if dice.roll(2) == 0 { "n1" } else { name };
            cluster.destroy(name).await;
            cluster.join_slowly(name).await;
            if dice.roll(2) == 0 {
                cluster.stop(name).await;
                cluster.start(name).await;
            }
            tokio::time::sleep(CONFIG.election_max).await;
            cluster.end_stalls();
        }
        2 => {
            let leader = cluster.leader().await;
            if leader.as_str() != name {
                cluster.interrupt_change(ChangeMembers::RemoveVoters(BTreeSet::from([raft_id(&name.into())]))).await;
            }
            tokio::time::sleep(Duration::from_millis(dice.roll(20) as u64)).await;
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
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().expect("SEED is a number"));
    let (mut dice, mut members) = (Dice(seed), THREE.to_vec());
    let cluster = Cluster::founded_alone(&members).await;
    for step in 0..STEPS {
        random_step(&cluster, &mut members, &mut dice).await;
        cluster.commit(&format!("step {step}")).await;
        cluster.agree(&members).await;
        eventually("the end of all changes", || members.iter().all(|name| !cluster.is_joint(name))).await;
        cluster.set_voters(&members).await;
        cluster.agree(&members).await;
        cluster.assert_running(&members);
    }
    let steps = cluster.state("n1").tokens.values().filter(|token| token.by.starts_with("step")).count();
    assert_eq!(steps, STEPS, "an acknowledged entry is lost");
    cluster.stop_all().await;
}
