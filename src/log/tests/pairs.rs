//! Tests of pausing Raft, and of one node of a pair that continues alone.

use super::{LogTestCluster, TEST_CONFIG, identity, marker_command, names, node, wait_until};
use crate::{LogConfig, LogError, SingleNodeRecovery};
use hafen_model::{LogIndex, Pair, Revision};
use hafen_state::deploy::target::spec_to_chunks;
use hafen_state::pair::{Alone, AloneProof, TieObstacle};
use hafen_state::port::Log as _;
use hafen_state::testing::{TestCluster, incarnation};
use hafen_state::{Command, FEATURE_LEVEL, Membership, NodeJoinInfo};
use std::time::Duration;

const SMALL_LOG: LogConfig = LogConfig { snapshot_after_entries: 20, entries_kept_after_snapshot: 2, ..TEST_CONFIG };

/// Two voters that have joined and follow a commit with `pair`. n1 leads.
async fn start_pair(config: LogConfig) -> LogTestCluster {
    let cluster = LogTestCluster::with_voters(&["n1", "n2"], config).await;
    let mut spec = TestCluster::new(&["n1", "n2"]).spec;
    spec.cluster.pair = Some(Pair::default());
    let (digest, chunks) = spec_to_chunks(&spec);
    let mut commands = vec![join_command("n1")];
    let Command::PutToken { id, mut token } = marker_command("n2").remove(0) else { unreachable!() };
    token.role = hafen_state::StoredTokenRole::Node;
    commands.push(Command::PutToken { id, token });
    commands.push(Command::Admit { token: id, node: "n2".into(), addresses: Vec::new(), port: 7443 });
    commands.push(join_command("n2"));
    commands.push(Command::SpecChunk { digest, number: 0, total: 1, bytes: chunks.concat() });
    commands.push(Command::SetTarget { revision: Revision::from("1"), parent: None, spec: digest, by: "ann".into() });
    let applied = cluster.node("n1").propose(commands).await.expect("commits");
    assert!(applied.answers.iter().all(Result::is_ok), "{applied:?}");
    cluster.wait_for_same_state(&["n1", "n2"]).await;
    cluster
}

fn join_command(name: &str) -> Command {
    let join_info = NodeJoinInfo {
        addresses: Vec::new(),
        port: 7443,
        version: "1".into(),
        feature_level: FEATURE_LEVEL,
        recipient: None,
    };
    Command::Join { node: name.into(), incarnation: incarnation(name), join_info }
}

fn alone(name: &str, peer: &str) -> Alone {
    let proof = AloneProof::Confirmed { by: "ann".into(), reason: "it is off".into() };
    Alone { node: name.into(), incarnation: incarnation(name), peer: peer.into(), proof, disk_win: None }
}

impl LogTestCluster {
    async fn continue_alone(&self, name: &str, peer: &str) {
        let paused_log = self.node(name).pause().await.expect("pauses");
        paused_log.continue_alone(alone(name, peer)).await.expect("continues");
        wait_until("the evidence", || self.state(name).nodes[peer].membership == Membership::Fenced).await;
    }

    async fn commit_markers(&self, name: &str, prefix: &str, count: usize) {
        for number in 0..count {
            self.node(name).propose(marker_command(&format!("{prefix}{number}"))).await.expect("commits");
        }
    }

    fn has_marker(&self, name: &str, text: &str) -> bool {
        self.state(name).tokens.values().any(|token| token.by == text)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_node_acknowledges_nothing_and_resumes_without_repeating_a_state() {
    let cluster = start_pair(TEST_CONFIG).await;
    let n2 = cluster.node("n2");
    let mut batches = n2.subscribe_committed();
    let paused_log = n2.pause().await.expect("pauses");
    assert_eq!(paused_log.tail().check_may_break_tie(&"n2".into(), &incarnation("n2").boot), Ok(()));
    assert_eq!(n2.leadership().leader, None);
    let n1 = cluster.node("n1");
    let proposal = tokio::time::timeout(Duration::from_millis(500), n1.propose(marker_command("early"))).await;
    assert!(proposal.is_err(), "{proposal:?}");
    assert_eq!(*n2.watch_halt().borrow(), None);

    // The last entry of the setup may have arrived after the subscription.
    while batches.try_recv().is_ok() {}
    let mut last_index = n2.state().index;
    paused_log.resume().await.expect("resumes");
    wait_until("the entry", || cluster.has_marker("n2", "early")).await;
    while let Ok(batch) = batches.try_recv() {
        assert!(batch.state.index > last_index, "{} after {last_index}", batch.state.index);
        last_index = batch.state.index;
    }
    assert_eq!(n2.leadership().voters.len(), 2);
}

hafen_model::found_by!(
    planted_log_runs_during_the_proof,
    PairLogRunsDuringProof,
    a_paused_node_acknowledges_nothing_and_resumes_without_repeating_a_state
);

#[tokio::test(flavor = "multi_thread")]
async fn either_node_continues_alone_and_its_peer_returns_from_a_snapshot() {
    for (survivor, peer) in [("n1", "n2"), ("n2", "n1")] {
        let cluster = start_pair(SMALL_LOG).await;
        cluster.commit_markers(peer, "before", 3).await;
        cluster.stop(peer).await;
        cluster.continue_alone(survivor, peer).await;
        assert!(cluster.has_marker(survivor, "before2"), "an acknowledged entry is lost");
        cluster.commit_markers(survivor, "alone", 45).await;

        cluster.start(peer).await;
        cluster.wait_for_same_state(&["n1", "n2"]).await;
        cluster.node(survivor).set_voters(names(&["n1", "n2"])).await.expect("gives the vote back");
        cluster.commit_markers(peer, "after", 1).await;
        cluster.stop_all().await;
    }
}

/// The peer leads, and has entries at the indexes that the survivor uses for its own.
#[test]
fn the_uncommitted_entries_of_a_returning_peer_are_replaced() {
    // A fault is planted only in the thread of the test, so the test must not leave that thread.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("starts");
    runtime.block_on(async {
        let cluster = start_pair(TEST_CONFIG).await;
        cluster.node("n2").allow_elections(crate::Candidacy::Forbidden);
        cluster.isolate("n1");
        for text in ["lost0", "lost1"] {
            let n1 = cluster.node("n1");
            let proposal = tokio::time::timeout(Duration::from_millis(50), n1.propose(marker_command(text))).await;
            assert!(proposal.is_err(), "{proposal:?}");
        }
        cluster.stop("n1").await;
        let paused_log = cluster.node("n2").pause().await.expect("pauses");
        cluster.node("n2").allow_elections(crate::Candidacy::Allowed);
        paused_log.continue_alone(alone("n2", "n1")).await.expect("continues");
        cluster.commit_markers("n2", "kept", 1).await;

        cluster.reconnect_all();
        cluster.start("n1").await;
        wait_until("the entry of the survivor", || cluster.has_marker("n1", "kept0")).await;
        assert!(!cluster.has_marker("n1", "lost0"));
        cluster.wait_for_same_state(&["n1", "n2"]).await;
    });
}

hafen_model::found_by!(
    planted_alone_in_the_same_term,
    PairAloneInSameTerm,
    the_uncommitted_entries_of_a_returning_peer_are_replaced
);

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_returns_with_a_higher_term_follows_the_survivor() {
    let cluster = start_pair(TEST_CONFIG).await;
    cluster.isolate("n2");
    cluster.continue_alone("n1", "n2").await;
    let term = cluster.view("n1").leadership.term;
    wait_until("a higher term", || cluster.view("n2").leadership.term > term + 1).await;
    cluster.reconnect_all();
    wait_until("the peer to follow", || cluster.view("n2").leadership.leader == Some("n1".into())).await;
    cluster.commit_markers("n1", "after", 1).await;
    cluster.wait_for_same_state(&["n1", "n2"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_daemon_continues_alone_without_an_answer_of_its_peer() {
    let cluster = start_pair(TEST_CONFIG).await;
    cluster.stop_all().await;
    cluster.start("n2").await;
    cluster.continue_alone("n2", "n1").await;
    cluster.commit_markers("n2", "alone", 1).await;
    cluster.stop("n2").await;
    cluster.start("n2").await;
    cluster.commit_markers("n2", "restarted", 1).await;
}

/// Pauses a node again and again while it catches up, so that some pauses meet the installation of a snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_can_be_paused_while_it_installs_a_snapshot() {
    let cluster = start_pair(SMALL_LOG).await;
    cluster.node("n1").set_voters(names(&["n1"])).await.expect("takes the vote");
    let n2 = cluster.node("n2");
    let mut batches = n2.subscribe_committed();
    for round in 0..8 {
        let mut paused_log = n2.pause().await.expect("pauses");
        cluster.commit_markers("n1", &format!("r{round}-"), 30).await;
        let index = cluster.state("n1").index;
        let mut run_time = Duration::ZERO;
        while n2.state().index < index {
            assert!(run_time < Duration::from_secs(1), "it does not catch up");
            paused_log.resume().await.expect("resumes");
            tokio::time::sleep(run_time).await;
            run_time += Duration::from_micros(500);
            paused_log = n2.pause().await.expect("pauses");
        }
        assert_eq!(
            paused_log.tail().check_may_break_tie(&"n2".into(), &incarnation("n2").boot),
            Err(TieObstacle::NoVote)
        );
        paused_log.resume().await.expect("resumes");
    }
    cluster.wait_for_same_state(&["n1", "n2"]).await;
    assert_eq!(*n2.watch_halt().borrow(), None);
    let mut last_index = LogIndex(0);
    while let Ok(batch) = batches.try_recv() {
        assert!(batch.state.index > last_index, "{} after {last_index}", batch.state.index);
        last_index = batch.state.index;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_vote_is_handed_from_one_sole_voter_to_the_other() {
    let cluster = start_pair(TEST_CONFIG).await;
    for (from, to) in [("n1", "n2"), ("n2", "n1"), ("n1", "n2")] {
        // The last entry of the change may get no answer, because the new voter elects itself at once.
        let result = cluster.node(from).set_voters(names(&[to])).await;
        wait_until(&format!("a new leader after {result:?}"), || cluster.view(to).leadership.is_self).await;
        cluster.commit_markers(to, to, 1).await;
        cluster.wait_for_same_state(&["n1", "n2"]).await;
    }
    assert_eq!(*cluster.node("n1").watch_halt().borrow(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handover_that_loses_its_last_entry_ends_with_a_leader() {
    let cluster = start_pair(TEST_CONFIG).await;
    let n1 = cluster.node("n1");
    let joint_index = n1.leadership().last_log_index + 1;
    cluster.network.stall_indexes.lock().expect("lock").insert("n2".into(), joint_index);
    let handover = tokio::spawn(async move { n1.set_voters(names(&["n2"])).await });
    wait_until("the last entry", || cluster.view("n1").leadership.voters == ["n2".into()]).await;
    let term = cluster.view("n1").leadership.term;
    wait_until("a candidacy", || cluster.view("n2").leadership.term > term).await;
    cluster.network.stall_indexes.lock().expect("lock").clear();
    wait_until("a new leader", || cluster.view("n2").leadership.is_self).await;
    cluster.commit_markers("n2", "after", 1).await;
    cluster.wait_for_same_state(&["n1", "n2"]).await;
    handover.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_that_have_both_continued_alone_halt_until_an_operator_chooses() {
    let cluster = start_pair(TEST_CONFIG).await;
    cluster.isolate("n1");
    for (name, peer) in [("n1", "n2"), ("n2", "n1")] {
        cluster.continue_alone(name, peer).await;
        cluster.commit_markers(name, name, 1).await;
    }
    cluster.reconnect_all();
    for (name, peer) in [("n1", "n2"), ("n2", "n1")] {
        let halt = cluster.node(name).watch_halt();
        wait_until("a halt", || halt.borrow().is_some()).await;
        assert_eq!(*halt.borrow(), Some(LogError::BothAlone { peer: peer.into() }));
        assert!(!cluster.has_marker(name, &format!("{peer}0")));
    }
    cluster.stop_all().await;
    cluster.start("n1").await;
    assert_eq!(*cluster.node("n1").watch_halt().borrow(), Some(LogError::BothAlone { peer: "n2".into() }));
    cluster.stop("n1").await;

    let recovery = SingleNodeRecovery::prepare(&cluster.path("n1"), &identity("n1"), node("n1")).expect("prepares");
    let next_identity = recovery.commit().expect("recovers");
    let transport = super::InMemoryTransport { from: "n1".into(), network: cluster.network.clone() };
    let log = crate::RaftLog::start(TEST_CONFIG, &cluster.path("n1"), next_identity, transport).await.expect("starts");
    log.propose(marker_command("chosen")).await.expect("commits");
}

hafen_model::found_by!(
    planted_sole_voters_merge,
    PairSoleVotersMerge,
    two_nodes_that_have_both_continued_alone_halt_until_an_operator_chooses
);
