//! Whole clusters in one process: real disks, real Raft, and a simulated network that tests can cut.

mod chaos;
mod cluster;
mod crash;
mod disk;
mod generations;
mod measure;
mod pairs;
mod recover;
mod replacements;
mod reverted;
mod timing;

use super::error::RaftRequestError;
use super::network::{RpcKind, Transport, TransportError};
use super::{LogConfig, LogIdentity, LogView, RaftLog, RaftNode};
use hafen_model::{LogIndex, NodeId};
use hafen_state::port::Log as _;
use hafen_state::{Command, State};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio_util::bytes::Bytes;

/// Timeout for everything that a test waits for. Long, because the machines that run tests are busy.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

const TEST_CONFIG: LogConfig = LogConfig {
    heartbeat_interval: Duration::from_millis(90),
    append_timeout: Duration::from_millis(60),
    election_min: Duration::from_millis(200),
    election_max: Duration::from_millis(400),
    propose_timeout: Duration::from_secs(5),
    silent_member_timeout: Duration::from_secs(1),
    ..LogConfig::DEFAULT
};

fn identity(name: &str) -> LogIdentity {
    LogIdentity { cluster: "c1".to_owned(), generation: 1, node: NodeId::from(name) }
}

fn node(name: &str) -> RaftNode {
    RaftNode { name: NodeId::from(name), addresses: vec!["192.0.2.1".parse().expect("address")], port: 7443 }
}

fn names(names: &[&str]) -> BTreeSet<NodeId> {
    names.iter().map(|name| NodeId::from(*name)).collect()
}

/// A command that stores a token with this text, so that a test can see in the state whether it was applied.
fn marker_command(text: &str) -> Vec<Command> {
    let digest = hafen_model::Digest::of(text.as_bytes());
    let [a, b, c, d, e, f, g, h, ..] = digest.0;
    let token = hafen_state::StoredToken {
        secret_hash: digest,
        role: hafen_state::StoredTokenRole::Viewer,
        expires_ms: u64::MAX,
        by: text.to_owned(),
        used_by: None,
    };
    vec![Command::PutToken { id: u64::from_be_bytes([a, b, c, d, e, f, g, h]), token }]
}

async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let started_at = Instant::now();
    while !condition() {
        assert!(started_at.elapsed() < WAIT_TIMEOUT, "{description} did not happen");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Chooses the next fault. The seed only varies the test: the scheduling of threads is random, so no run can be
/// repeated exactly.
struct FaultRng(u64);

impl FaultRng {
    fn roll(&mut self, sides: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % sides
    }
}

/// Connects the nodes of one test.
#[derive(Default)]
struct InMemoryNetwork {
    nodes: Mutex<BTreeMap<NodeId, RaftLog<InMemoryTransport>>>,
    /// Nodes that are cut off from all others.
    isolated: Mutex<BTreeSet<NodeId>>,
    /// Pairs of nodes that cannot reach each other.
    cut_links: Mutex<BTreeSet<BTreeSet<NodeId>>>,
    /// The delay of every request, and of every answer.
    link_delay: Mutex<Duration>,
    /// The delay of a vote request.
    vote_delay: Mutex<Duration>,
    snapshot_delay: Mutex<Duration>,
    /// Append requests arrive, but their answers are lost.
    drops_append_responses: Mutex<bool>,
    /// Nodes that receive no further entries once their log reaches this index.
    stall_indexes: Mutex<BTreeMap<NodeId, u64>>,
    /// The sender and the kind of every attempted request.
    sent_requests: Mutex<BTreeSet<(NodeId, RpcKind)>>,
}

#[derive(Clone)]
struct InMemoryTransport {
    from: NodeId,
    network: Arc<InMemoryNetwork>,
}

impl InMemoryTransport {
    fn can_reach(&self, peer: &NodeId) -> bool {
        let isolated_nodes = self.network.isolated.lock().expect("lock");
        let is_cut = self.network.cut_links.lock().expect("lock").contains(&[self.from.clone(), peer.clone()].into());
        !is_cut && !isolated_nodes.contains(&self.from) && !isolated_nodes.contains(peer)
    }
}

impl Transport for InMemoryTransport {
    async fn send(
        &self,
        peer: &NodeId,
        kind: RpcKind,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, TransportError> {
        self.network.sent_requests.lock().expect("lock").insert((self.from.clone(), kind));
        let node = self.network.nodes.lock().expect("lock").get(peer).cloned();
        let node = match node {
            Some(node) if self.can_reach(peer) => node,
            Some(_) | None => return Err(TransportError::NotSent("cut".to_owned())),
        };
        let stall_index = self.network.stall_indexes.lock().expect("lock").get(peer).copied();
        let last_index = node.inner.store.position().last.map_or(0, |id| id.index);
        if kind == RpcKind::Append && stall_index.is_some_and(|index| last_index >= index) {
            return Err(TransportError::NotSent("stalled".to_owned()));
        }
        let delay = match kind {
            RpcKind::Snapshot => *self.network.snapshot_delay.lock().expect("lock"),
            RpcKind::Vote => *self.network.vote_delay.lock().expect("lock"),
            RpcKind::Append | RpcKind::Forward | RpcKind::AckedPositionQuery | RpcKind::Term | RpcKind::Reverted => {
                Duration::ZERO
            }
        };
        let link_delay = *self.network.link_delay.lock().expect("lock");
        let response = tokio::time::timeout(timeout, async {
            tokio::time::sleep(delay + link_delay).await;
            let response = node.handle(kind, body).await;
            if !link_delay.is_zero() {
                tokio::time::sleep(link_delay).await;
            }
            response
        })
        .await;
        if kind == RpcKind::Append && *self.network.drops_append_responses.lock().expect("lock") {
            return Err(TransportError::Unknown("its answer is lost".to_owned()));
        }
        match response {
            Ok(Ok(response)) if self.can_reach(peer) => Ok(response),
            Ok(Ok(_)) => Err(TransportError::Unknown("cut meanwhile".to_owned())),
            // Behave like the routes of the daemon: a node of a later generation than the first reports its generation
            // to a foreign sender.
            Ok(Err(RaftRequestError::ForeignCluster)) if node.identity().generation > 1 => {
                Err(TransportError::LeftBehind { generation: node.identity().generation })
            }
            Ok(Err(RaftRequestError::LeftBehind { generation })) => Err(TransportError::LeftBehind { generation }),
            Ok(Err(RaftRequestError::BothAlone)) => Err(TransportError::PeerIsSoleVoter),
            Ok(Err(error)) => Err(TransportError::Unknown(error.to_string())),
            Err(_) => Err(TransportError::Unknown("timed out".to_owned())),
        }
    }
}

impl RaftLog<InMemoryTransport> {
    fn running(&self) -> crate::instance::Raft {
        self.inner.raft().expect("is not paused")
    }
}

/// The nodes of one test, each with its own data directory.
struct LogTestCluster {
    dir: tempfile::TempDir,
    network: Arc<InMemoryNetwork>,
    config: LogConfig,
    /// The index of the join of each machine that has replaced another one.
    join_indexes: Mutex<BTreeMap<NodeId, LogIndex>>,
}

impl LogTestCluster {
    /// Initialises the first member, adds the others as learners, and then makes all of them voters.
    async fn with_voters(members: &[&str], config: LogConfig) -> Self {
        let cluster = Self {
            dir: tempfile::tempdir().expect("temp dir"),
            network: Arc::default(),
            config,
            join_indexes: Mutex::default(),
        };
        let Some((first, others)) = members.split_first() else { return cluster };
        cluster.start(first).await;
        cluster.node(first).initialize_single_node_cluster(node(first)).await.expect("initialises");
        for other in others {
            cluster.start(other).await;
            cluster.node(first).add_learner(node(other)).await.expect("adds a learner");
        }
        cluster.node(first).set_voters(names(members)).await.expect("sets voters");
        cluster
    }

    async fn start(&self, name: &str) {
        let log = self.try_start(name).await.expect("starts");
        self.network.nodes.lock().expect("lock").insert(NodeId::from(name), log);
    }

    async fn try_start(&self, name: &str) -> Result<RaftLog<InMemoryTransport>, super::LogError> {
        let transport = InMemoryTransport { from: NodeId::from(name), network: self.network.clone() };
        let joined_at = self.join_indexes.lock().expect("lock").get(name).copied().unwrap_or(LogIndex(0));
        RaftLog::start(LogConfig { joined_at, ..self.config }, &self.path(name), identity(name), transport).await
    }

    async fn stop(&self, name: &str) {
        let log = self.network.nodes.lock().expect("lock").remove(&NodeId::from(name));
        if let Some(log) = log {
            log.shutdown().await;
        }
    }

    async fn stop_all(&self) {
        let running_nodes: Vec<NodeId> = self.network.nodes.lock().expect("lock").keys().cloned().collect();
        for name in running_nodes {
            self.stop(name.as_str()).await;
        }
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.dir.path().join(name)
    }

    fn node(&self, name: &str) -> RaftLog<InMemoryTransport> {
        self.network.nodes.lock().expect("lock").get(&NodeId::from(name)).cloned().expect("is started")
    }

    fn isolate(&self, name: &str) {
        self.network.isolated.lock().expect("lock").insert(NodeId::from(name));
    }

    fn reconnect_all(&self) {
        self.network.isolated.lock().expect("lock").clear();
    }

    fn state(&self, name: &str) -> Arc<State> {
        self.node(name).state()
    }

    fn view(&self, name: &str) -> LogView {
        self.node(name).watch_view().borrow().clone()
    }

    /// Waits for a leader among the nodes that are not cut off. If several nodes believe that they lead, returns the
    /// one with the highest term.
    async fn leader(&self) -> NodeId {
        let mut leader = None;
        wait_until("a leader", || {
            let nodes = self.network.nodes.lock().expect("lock").clone();
            let isolated_nodes = self.network.isolated.lock().expect("lock").clone();
            leader = nodes
                .iter()
                .filter(|(name, _)| !isolated_nodes.contains(*name))
                .map(|(name, log)| (log.leadership(), name.clone()))
                .filter(|(leadership, _)| leadership.is_self)
                .max_by_key(|(leadership, _)| leadership.term);
            leader.is_some()
        })
        .await;
        leader.expect("was found").1
    }

    /// Waits until all these members have the same state.
    async fn wait_for_same_state(&self, members: &[&str]) {
        wait_until("agreement", || {
            let states: Vec<_> = members.iter().map(|name| self.state(name)).collect();
            states.windows(2).all(|pair| pair[0] == pair[1])
        })
        .await;
    }
}

/// The same in every run, unless `SEED` is set.
fn seed() -> u64 {
    std::env::var("SEED").map_or(1, |seed| seed.parse().expect("SEED is a number"))
}
