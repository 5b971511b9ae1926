//! The handle of the log: start, stop, and the current leader.
//!
//! Raft runs on its own thread, so that no other part of the daemon can delay its heartbeats. One thread is enough: no
//! task there computes for long or blocks (the log file has its own thread, and snapshots are written on blocking
//! threads). A second thread would wake up for every message and find no work. The handle is cheap to clone and can be
//! used from any runtime. When the last clone is dropped, Raft stops abruptly; `shutdown` stops it in order and closes
//! the file.

use super::admission::RaftParticipationGate;
use super::error::LogError;
use super::instance::RaftInstance;
use super::membership::MembershipLock;
use super::network::{RaftRequestCodec, Transport};
use super::reverted::DiskRollbackReport;
use super::snapshot::SnapshotFile;
use super::store::{HaltSignal, RaftLogStore};
use super::types::RaftNode;
use crate::SustainedLatencies;
use crate::admission::AwaitedMembers;
use crate::state_machine::{LogStateMachine, StatePublisher};
use hafen_model::planted::{Planted, planted};
use hafen_model::{LogIndex, NodeId};
use hafen_state::State;
use hafen_state::port::{Committed, Leadership};
use hafen_state::voters::AppliedVoters;
use openraft::SnapshotPolicy;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{broadcast, watch};

/// openraft requires a timeout for sending a snapshot and passes it to the network. `network` ignores it and sets its
/// own.
const UNUSED_SNAPSHOT_TIMEOUT_MS: u64 = 30_000;

/// Timing and limits of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogConfig {
    /// How often a leader sends a heartbeat. Keep it well below `election_max`.
    pub heartbeat_interval: Duration,
    /// An append request without an answer is sent again after this time.
    pub append_timeout: Duration,
    /// The minimum time that a voter without a leader waits before it stands for election. The wait begins when the
    /// lease of the old leader (`election_max`) has expired.
    pub election_min: Duration,
    pub election_max: Duration,
    /// A snapshot is taken after this many entries, or as soon as the log holds `snapshot_after_bytes`.
    pub snapshot_after_entries: u64,
    pub snapshot_after_bytes: u64,
    /// How many entries are kept after a snapshot, for followers that are a little behind.
    pub entries_kept_after_snapshot: u64,
    /// Timeout of a proposal.
    pub propose_timeout: Duration,
    /// How long a starting node waits for the remaining members after a majority has replied. An operator may have run
    /// `hafen recover` on one of them.
    pub silent_member_timeout: Duration,
    /// The index of the log entry that admitted this machine, or 0 for the first machine of the cluster. Earlier
    /// entries may list a previous machine with the same node name as a voter.
    pub joined_at: LogIndex,
}

impl LogConfig {
    /// The settings for a local network. Slow disks and links extend them (`elections::latency`).
    ///
    /// A lost leader has a successor after at most 1,240 ms (620 + 620 ms). That is before `suspectAfter` of the
    /// default profile has passed. A leader that reads "off" has one at most 650 ms after its last request. One
    /// heartbeat may be lost. The election timeouts are spread widely enough that two candidates seldom stand at once.
    /// If they do, one of them stands again half a second later (`elections`).
    pub const DEFAULT: Self = Self {
        heartbeat_interval: Duration::from_millis(400),
        append_timeout: Duration::from_millis(100),
        election_min: Duration::from_millis(300),
        election_max: Duration::from_millis(620),
        snapshot_after_entries: 5_000,
        snapshot_after_bytes: 8 << 20,
        entries_kept_after_snapshot: 1_000,
        propose_timeout: Duration::from_secs(10),
        // A network switch that boots together with the machines opens its ports within 6 s (three hello intervals of
        // rapid spanning tree). A request that was lost until then is sent again within 2 s. Keep this timeout short,
        // because no service starts while a node waits.
        silent_member_timeout: Duration::from_secs(10),
        joined_at: LogIndex(0),
    };
    /// Shorter timeouts, for lightly loaded machines with fast disks.
    pub const FAST: Self = Self {
        heartbeat_interval: Duration::from_millis(75),
        append_timeout: Duration::from_millis(50),
        election_min: Duration::from_millis(100),
        election_max: Duration::from_millis(150),
        ..Self::DEFAULT
    };

    fn to_openraft(self, cluster: &str) -> Result<openraft::Config, LogError> {
        // hafen has its own timers, in `elections` and `network`. Of openraft's times, only the largest
        // matters: it is the lease of a leader. The others are as long as openraft allows, because it wakes up once in
        // 1.5 heartbeat intervals.
        let leader_lease_ms = saturating_ms(self.election_max);
        openraft::Config {
            cluster_name: cluster.to_owned(),
            enable_heartbeat: false,
            enable_elect: false,
            heartbeat_interval: leader_lease_ms.saturating_sub(2),
            election_timeout_min: leader_lease_ms.saturating_sub(1),
            election_timeout_max: leader_lease_ms,
            install_snapshot_timeout: UNUSED_SNAPSHOT_TIMEOUT_MS,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_after_entries),
            max_in_snapshot_log_to_keep: self.entries_kept_after_snapshot,
            // openraft requires a value above that of the snapshot policy.
            replication_lag_threshold: self.snapshot_after_entries.saturating_mul(2),
            ..openraft::Config::default()
        }
        .validate()
        .map_err(|error| LogError::Config(error.to_string()))
    }
}

pub(super) fn saturating_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The cluster and node to which a log belongs. This identity is written when the log is created, and compared at every
/// start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogIdentity {
    /// The id of the cluster, generated by `init`.
    pub cluster: String,
    /// How often `hafen recover` has continued the cluster on a single node. Nodes that disagree on this number refuse
    /// each other's requests.
    pub generation: u64,
    pub node: NodeId,
}

impl fmt::Display for LogIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} of cluster {} generation {}", self.node, self.cluster, self.generation)
    }
}

/// The leader and the members, from the view of this node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogView {
    pub leadership: Leadership,
    /// How long ago a quorum of voters last acknowledged this node as the leader. If it is long, another node may
    /// already lead. None on followers, and on a leader that no quorum has acknowledged yet.
    pub quorum_ack_age: Option<Duration>,
    /// Every member, voter or learner, with its addresses.
    pub members: BTreeMap<NodeId, RaftNode>,
}

/// Whether this voter may stand for election; see [`RaftLog::allow_elections`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Candidacy {
    Allowed,
    Forbidden,
}

/// The replicated log of this node.
pub struct RaftLog<T> {
    pub(super) inner: Arc<RaftLogInner<T>>,
}

pub(super) struct RaftLogInner<T> {
    /// None while the log is paused.
    pub(super) instance: Mutex<Option<RaftInstance>>,
    pub(super) openraft_config: Arc<openraft::Config>,
    pub(super) transport: T,
    pub(super) request_codec: RaftRequestCodec,
    pub(super) identity: LogIdentity,
    pub(super) config: LogConfig,
    pub(super) publisher: StatePublisher,
    pub(super) snapshot_file: Arc<SnapshotFile>,
    pub(super) view: watch::Sender<LogView>,
    pub(super) halt: HaltSignal,
    pub(super) store: RaftLogStore,
    pub(super) participation_gate: RaftParticipationGate,
    pub(super) membership_lock: MembershipLock,
    /// The nodes that reported that their disk lost data or was restored from a backup.
    pub(super) disk_rollback_reports: watch::Sender<BTreeMap<NodeId, DiskRollbackReport>>,
    pub(super) runtime: RaftRuntime,
}

impl<T> Clone for RaftLog<T> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

impl<T: Transport> RaftLog<T> {
    /// Opens or creates the log in `dir` and starts Raft on its own threads. A new log belongs to no cluster until it
    /// is initialised or a leader adds this node. A log that must not be used again halts immediately, but can still be
    /// read.
    pub async fn start(config: LogConfig, dir: &Path, identity: LogIdentity, transport: T) -> Result<Self, LogError> {
        let openraft_config = Arc::new(config.to_openraft(&identity.cluster)?);
        let runtime = RaftRuntime::start().map_err(|error| LogError::from_io(dir, &error))?;
        let halt = HaltSignal::new();
        let publisher = StatePublisher::new();
        let (store, snapshot_file) = open_storage(&runtime, dir, &identity, &publisher, &halt).await?;
        let joined_at = if planted(Planted::RaftCandidateBeforeJoin) { LogIndex(0) } else { config.joined_at };
        let participation_gate = RaftParticipationGate::new(&identity, joined_at, store.clone(), &publisher);
        let inner = RaftLogInner {
            instance: Mutex::new(None),
            openraft_config,
            transport,
            request_codec: RaftRequestCodec::new(&identity),
            identity,
            config: LogConfig { joined_at, ..config },
            publisher,
            snapshot_file,
            view: watch::Sender::default(),
            halt,
            store,
            participation_gate,
            membership_lock: MembershipLock::default(),
            disk_rollback_reports: watch::Sender::default(),
            runtime,
        };
        if let Err(error) = inner.start_instance().await {
            inner.store.close().await;
            return Err(error);
        }
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Stops Raft and closes the file. Later calls on the handle fail.
    pub async fn shutdown(&self) {
        if let Ok(raft) = self.inner.raft()
            && let Err(error) = raft.shutdown().await
        {
            tracing::warn!(%error, "raft did not shut down cleanly");
        }
        self.inner.store.close().await;
        self.inner.halt.set(&LogError::Closed);
    }

    /// The voters of the newest applied state. They are at least as new as any state that was read before.
    pub fn applied_voters(&self) -> AppliedVoters {
        let stored = self.inner.publisher.applied().membership;
        let membership = stored.membership();
        let mut sets = Vec::new();
        for ids in membership.get_joint_config() {
            sets.push(ids.iter().filter_map(|id| Some(membership.get_node(id)?.name.clone())).collect());
        }
        AppliedVoters { sets, changed_at: LogIndex(stored.log_id().map_or(0, |id| id.index)) }
    }

    /// The newest applied state, and every later one.
    pub fn watch_state(&self) -> watch::Receiver<Arc<State>> {
        self.inner.publisher.state.subscribe()
    }

    /// Subscribes to the state and the events after each batch of applied log entries. A reader that is too slow loses
    /// the oldest batches.
    pub fn subscribe_committed(&self) -> broadcast::Receiver<Committed> {
        self.inner.publisher.committed.subscribe()
    }

    /// The current leader and members, and every change of them.
    pub fn watch_view(&self) -> watch::Receiver<LogView> {
        self.inner.view.subscribe()
    }

    /// Watches why the log has stopped for good. The value is set once, for example after a full disk, a damaged file,
    /// or an entry of a newer version.
    pub fn watch_halt(&self) -> watch::Receiver<Option<LogError>> {
        self.inner.halt.subscribe()
    }

    /// The members whose replies this starting node waits for before it takes part in Raft.
    pub fn watch_awaited_members(&self) -> watch::Receiver<AwaitedMembers> {
        self.inner.participation_gate.awaited_members.subscribe()
    }

    /// Sets whether this voter may stand for election; the default is yes. This only affects availability.
    pub fn allow_elections(&self, candidacy: Candidacy) {
        self.inner.participation_gate.elections.set_allowed(matches!(candidacy, Candidacy::Allowed));
    }

    /// Stands for election when the lease of the leader ends, without the random wait that normally follows. Does
    /// nothing if the leader is heard meanwhile. Like every timeout of Raft, this only affects availability.
    pub async fn stand_for_election_early(&self) {
        let Ok(raft) = self.inner.raft() else { return };
        self.inner.participation_gate.elections.stand_after_leader_lease(&raft, self.inner.config).await;
    }

    /// Tries to become the leader in place of a live one. This only affects availability too.
    pub async fn replace_leader(&self) {
        let inner = &self.inner;
        let Ok(raft) = inner.raft() else { return };
        let affordable_extension = crate::elections::affordable_extension(&inner.publisher.state.borrow());
        if inner.store.latencies().election_timeout_extension() <= affordable_extension {
            inner.participation_gate.elections.replace_leader(&raft, inner.config, inner.store.latencies()).await;
        }
    }

    pub fn sustained_latencies(&self) -> SustainedLatencies {
        let mut latencies = self.inner.store.latencies().sustained();
        let view = self.inner.view.borrow();
        latencies.round_trips.retain(|peer, _| view.leadership.is_self && view.members.contains_key(peer));
        latencies
    }

    pub fn identity(&self) -> &LogIdentity {
        &self.inner.identity
    }
}

/// Reads snapshot and log from disk, and checks that no entry is missing between them.
async fn open_storage(
    runtime: &RaftRuntime,
    dir: &Path,
    identity: &LogIdentity,
    publisher: &StatePublisher,
    halt: &HaltSignal,
) -> Result<(RaftLogStore, Arc<SnapshotFile>), LogError> {
    let dir = dir.to_path_buf();
    let identity = identity.clone();
    let publisher = publisher.clone();
    let halt = halt.clone();
    let open_task = runtime.spawn_blocking(move || {
        std::fs::create_dir_all(&dir).map_err(|error| LogError::from_io(&dir, &error))?;
        let store = RaftLogStore::open(&dir, &identity, &halt)?;
        let state_machine = LogStateMachine::open(&dir, publisher, halt)?;
        let store = store.with_snapshot_end(state_machine.watch_snapshot_end());
        state_machine.check_snapshot_covers_purged(dir.as_path(), store.last_purged())?;
        Ok((store, state_machine.snapshot_file()))
    });
    open_task.await.unwrap_or_else(|error| Err(LogError::Stopped(error.to_string())))
}

/// A tokio runtime on its own thread. It can be dropped in any context: the thread then ends by itself.
pub(super) struct RaftRuntime {
    handle: tokio::runtime::Handle,
    /// The thread ends when this is dropped.
    _shutdown_sender: tokio::sync::oneshot::Sender<()>,
}

impl RaftRuntime {
    fn start() -> std::io::Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_current_thread().thread_name("raft-blocking").enable_all().build()?;
        let handle = runtime.handle().clone();
        let (shutdown_sender, shutdown_receiver) = tokio::sync::oneshot::channel();
        std::thread::Builder::new().name("raft".into()).spawn(move || {
            let _ = runtime.block_on(shutdown_receiver);
            runtime.shutdown_background();
        })?;
        Ok(Self { handle, _shutdown_sender: shutdown_sender })
    }
}

impl std::ops::Deref for RaftRuntime {
    type Target = tokio::runtime::Handle;
    fn deref(&self) -> &Self::Target {
        &self.handle
    }
}
