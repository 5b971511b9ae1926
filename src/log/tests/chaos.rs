//! Random network cuts, restarts and power losses under load. Afterwards the answers to the clients are compared with
//! the log.
//!
//! A proposal answered `Ok` must be in the log exactly once, one answered `NoLeader` must not be in it, and one
//! answered `Unknown` may be in it, but only once.

use super::super::types::RaftEntry;
use super::{FaultRng, InMemoryTransport, LogConfig, LogTestCluster, marker_command, wait_until};
use crate::RaftLog;
use crate::log_file::LOG_FILE;
use hafen_state::Command;
use hafen_state::port::{Log as _, ProposeError};
use hafen_state::storage::snapshot as codec;
use openraft::{EntryPayload, RaftLogReader as _};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const NODE_NAMES: [&str; 3] = ["n1", "n2", "n3"];
const CLIENT_COUNT: u64 = 4;
const FAULT_COUNT: usize = 14;

#[derive(Debug)]
enum ProposalOutcome {
    Committed(u64),
    NotCommitted,
    Unknown,
}

async fn run_client(
    cluster: Arc<LogTestCluster>,
    client_number: u64,
    should_stop: Arc<AtomicBool>,
) -> Vec<(String, ProposalOutcome)> {
    let mut outcomes = Vec::new();
    for round in 0.. {
        if should_stop.load(Ordering::SeqCst) {
            break;
        }
        let name = NODE_NAMES[(client_number + round) as usize % NODE_NAMES.len()];
        let node = cluster.network.nodes.lock().expect("lock").get(name).cloned();
        let Some(node): Option<RaftLog<InMemoryTransport>> = node else {
            tokio::time::sleep(Duration::from_millis(5)).await;
            continue;
        };
        let text = format!("c{client_number}r{round}");
        let outcome = match node.propose(marker_command(&text)).await {
            Ok(applied) => ProposalOutcome::Committed(applied.index.0),
            Err(ProposeError::NoLeader) => ProposalOutcome::NotCommitted,
            Err(ProposeError::Unknown(_)) => ProposalOutcome::Unknown,
            Err(ProposeError::TooLarge { .. } | ProposeError::Unreadable(_)) => unreachable!("it is small and simple"),
        };
        outcomes.push((text, outcome));
    }
    outcomes
}

/// Simulates a power loss: replaces the node's log file by a copy that was taken while the file was in use.
async fn lose_power(cluster: &LogTestCluster, name: &str) {
    cluster.isolate(name);
    let path = cluster.path(name).join(LOG_FILE);
    // A power loss is instantaneous, a copy is not. So use only a copy during which the file did not change.
    let mut file_bytes = std::fs::read(&path).expect("reads");
    loop {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let reread_bytes = std::fs::read(&path).expect("reads");
        if reread_bytes == file_bytes {
            break;
        }
        file_bytes = reread_bytes;
    }
    cluster.stop(name).await;
    std::fs::write(&path, file_bytes).expect("writes");
    cluster.start(name).await;
}

async fn inject_fault(cluster: &LogTestCluster, rng: &mut FaultRng) {
    let name = NODE_NAMES[rng.roll(NODE_NAMES.len())];
    match rng.roll(4) {
        0 => cluster.isolate(name),
        1 => {
            let leader = cluster.leader().await;
            cluster.isolate(leader.as_str());
        }
        2 => {
            cluster.stop(name).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
            cluster.start(name).await;
        }
        _ => lose_power(cluster, name).await,
    }
    tokio::time::sleep(Duration::from_millis(100 + 100 * rng.roll(8) as u64)).await;
    cluster.reconnect_all();
    tokio::time::sleep(Duration::from_millis(50 * rng.roll(8) as u64)).await;
}

/// The indexes of the log entries that contain each text.
async fn indexes_by_text(log: &RaftLog<InMemoryTransport>) -> BTreeMap<String, Vec<u64>> {
    let entries: Vec<RaftEntry> = log.inner.store.clone().try_get_log_entries(..).await.expect("reads");
    let mut indexes: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for entry in entries {
        let EntryPayload::Normal(proposal) = entry.payload else { continue };
        for command in codec::decode_entry(&proposal.entry.0).expect("decodes").commands {
            if let Command::PutToken { token, .. } = command {
                indexes.entry(token.by).or_default().push(entry.log_id.index);
            }
        }
    }
    indexes
}

#[tokio::test(flavor = "multi_thread")]
async fn proposal_results_match_the_log_under_random_faults() {
    let config =
        LogConfig { snapshot_after_entries: 1_000_000, propose_timeout: Duration::from_secs(1), ..super::TEST_CONFIG };
    let cluster = Arc::new(LogTestCluster::with_voters(&NODE_NAMES, config).await);
    let should_stop = Arc::new(AtomicBool::new(false));
    let clients: Vec<_> = (0..CLIENT_COUNT)
        .map(|client_number| tokio::spawn(run_client(cluster.clone(), client_number, should_stop.clone())))
        .collect();
    let mut rng = FaultRng(super::seed());
    for _ in 0..FAULT_COUNT {
        inject_fault(&cluster, &mut rng).await;
    }
    should_stop.store(true, Ordering::SeqCst);
    let mut outcomes = Vec::new();
    for client in clients {
        outcomes.extend(client.await.expect("ends"));
    }
    let leader = cluster.leader().await;
    wait_until("the end", || {
        let log = cluster.node(leader.as_str());
        log.leadership().applied_index == log.leadership().last_log_index
    })
    .await;
    cluster.node(leader.as_str()).propose(marker_command("the end")).await.expect("commits");
    cluster.wait_for_same_state(&NODE_NAMES).await;
    let indexes_per_node = [
        indexes_by_text(&cluster.node("n1")).await,
        indexes_by_text(&cluster.node("n2")).await,
        indexes_by_text(&cluster.node("n3")).await,
    ];
    assert!(
        indexes_per_node[0] == indexes_per_node[1] && indexes_per_node[1] == indexes_per_node[2],
        "the logs differ"
    );
    let mut outcome_counts = [0; 3];
    for (text, outcome) in &outcomes {
        let indexes = indexes_per_node[0].get(text).map_or(&[][..], Vec::as_slice);
        match outcome {
            ProposalOutcome::Committed(index) => assert_eq!(indexes, [*index], "{text} was answered Ok"),
            ProposalOutcome::NotCommitted => {
                assert!(indexes.is_empty(), "{text} was answered NoLeader and is at {indexes:?}")
            }
            ProposalOutcome::Unknown => assert!(indexes.len() <= 1, "{text} is there twice: {indexes:?}"),
        }
        outcome_counts[match outcome {
            ProposalOutcome::Committed(_) => 0,
            ProposalOutcome::NotCommitted => 1,
            ProposalOutcome::Unknown => 2,
        }] += 1;
    }
    println!("ok {}, never {}, unknown {}", outcome_counts[0], outcome_counts[1], outcome_counts[2]);
    assert!(outcome_counts[0] > 50, "hardly anything was committed: {outcome_counts:?}");
    cluster.stop_all().await;
}
