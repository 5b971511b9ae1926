//! Tests of continuing with one node alone: its log and its snapshot must fit together.

use super::super::snapshot::SNAPSHOT_FILE;
use super::super::types::{SerdeBytes, SnapshotMeta};
use super::super::{LogError, RaftLog, SingleNodeRecovery, read_recovery_generation, store};
use super::disk::fill_log;
use super::{InMemoryTransport, LogTestCluster, TEST_CONFIG, identity, marker_command, node, wait_until};
use crate::state_machine;
use hafen_model::NodeId;
use hafen_state::State;
use hafen_state::port::Log as _;
use hafen_state::storage::snapshot as codec;
use openraft::storage::RaftStateMachine as _;
use openraft::testing::log_id;
use std::sync::Arc;

#[tokio::test(flavor = "multi_thread")]
async fn recovery_fails_without_the_snapshot_of_the_purged_entries() {
    let config = super::LogConfig { snapshot_after_entries: 50, entries_kept_after_snapshot: 10, ..TEST_CONFIG };
    let cluster = LogTestCluster::with_voters(&["n1"], config).await;
    let n1 = cluster.node("n1");
    for round in 0..120 {
        n1.propose(marker_command(&format!("r{round}"))).await.expect("commits");
    }
    let metrics = n1.running().metrics();
    wait_until("a purge", || metrics.borrow().purged.is_some()).await;
    cluster.stop("n1").await;
    drop(n1);
    let path = cluster.path("n1").join(SNAPSHOT_FILE);
    let moved_path = cluster.path("n1").join("aside");
    std::fs::rename(&path, &moved_path).expect("renames");
    let recovery_error = SingleNodeRecovery::prepare(&cluster.path("n1"), &identity("n1"), node("n1")).err();
    assert!(matches!(recovery_error, Some(LogError::Corrupt { .. })), "{recovery_error:?}");
    assert_eq!(recovery_error, cluster.try_start("n1").await.err(), "as a start would say");
    // The failed start may hold the lock of the log for a moment, so retry.
    wait_until("its generation, unchanged", || read_recovery_generation(&cluster.path("n1")) == Ok(Some(1))).await;
    std::fs::rename(&moved_path, &path).expect("renames");
    let recovery = SingleNodeRecovery::prepare(&cluster.path("n1"), &identity("n1"), node("n1")).expect("can go on");
    assert_eq!(recovery.commit().expect("goes on").generation, 2);
}

/// Simulates a node that died after it had installed a snapshot from its leader and before it purged its log.
#[tokio::test(flavor = "multi_thread")]
async fn recovery_continues_from_a_snapshot_that_is_ahead_of_the_log() {
    let dir = tempfile::tempdir().expect("temp dir");
    fill_log(dir.path(), 5).await;
    let publisher = state_machine::StatePublisher::new();
    let mut log_state_machine =
        state_machine::LogStateMachine::open(dir.path(), publisher, store::HaltSignal::new()).expect("opens");
    let meta = SnapshotMeta { last_log_id: Some(log_id(3, 0, 9)), ..SnapshotMeta::default() };
    let body = SerdeBytes(codec::encode(&State::default()).into());
    log_state_machine.install_snapshot(&meta, Box::new(body)).await.expect("installs");
    drop(log_state_machine);
    let recovery = SingleNodeRecovery::prepare(dir.path(), &identity("n1"), node("n1")).expect("can go on");
    let recovered_identity = recovery.commit().expect("goes on");
    for text in ["first", "after another start"] {
        let transport = InMemoryTransport { from: NodeId::from("n1"), network: Arc::default() };
        let log = RaftLog::start(TEST_CONFIG, dir.path(), recovered_identity.clone(), transport).await.expect("starts");
        let applied = log.propose(marker_command(text)).await.expect("commits alone");
        assert!(applied.index.0 > 10, "{applied:?}");
        assert_eq!(log.leadership().voters, vec![NodeId::from("n1")]);
        log.shutdown().await;
    }
}
