//! The handle of the log: start, stop, and the current leader.
//!
//! Raft runs on its own thread, so that no other part of the daemon can delay its heartbeats. One thread is enough: no
//! task there computes for long or blocks (the log file has its own thread, and snapshots are written on blocking
//! threads). A second thread would wake up for every message and find no work. The handle is cheap to clone and can be
//! used from any runtime. When the last clone is dropped, Raft stops abruptly; `shutdown` stops it in order and closes
//! the file.

use super::admission::RaftParticipationGate;
use super::elections::{self, ElectionControl};
use super::error::LogError;
use super::membership::{MembershipLock, finish_interrupted_voter_changes};
use super::network::{RaftConnector, RaftRequestCodec, Transport};
use super::reverted::DiskRollbackReport;
use super::store::{HaltSignal, RaftLogStore};
use super::types::{RaftNode, TypeConfig, raft_id};
use crate::admission_round::AwaitedMembers;
use crate::state_machine::{LogStateMachine, StatePublisher};
use hafen_model::planted::{Planted, planted};
use hafen_model::{LogIndex, NodeId};
use hafen_state::State;
use hafen_state::port::{Committed, Leadership};
use openraft::error::Fatal;
use openraft::{RaftMetrics, SnapshotPolicy};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, watch};

/// openraft requires a timeout for sending a snapshot and passes it to the network. `network` ignores it and sets its
/// own.
const UNUSED_SNAPSHOT_TIMEOUT_MS: u64 = 30_000;

pub(super) type Raft = openraft::Raft<TypeConfig>;
pub(super) type LogMetrics = RaftMetrics<u64, RaftNode>;

/// Timing and limits of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogConfig {
    /// How often a leader with nothing to replicate sends a heartbeat. Each one is a request over TLS to every member,
    /// which is most of the cost of an idle log. Keep it well below `election_max` + `election_min`.
    pub heartbeat_interval: Duration,
    /// Timeout of one append request, after which it is sent again. Raft checks its clock every 1.5 times this value.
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
    /// The settings for a local network. They tolerate fsyncs of about 10 ms.
    ///
    /// A lost leader has a successor after at most 1.4 s (620 + 620 + 150 ms). That is before `suspectAfter` of the
    /// default profile has passed, so the election does not delay a take-over. One heartbeat may be lost. The election
    /// timeouts are spread widely enough that two candidates seldom stand at once. If they do, one of them stands again
    /// half a second later (`elections`).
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
        openraft::Config {
            cluster_name: cluster.to_owned(),
            heartbeat_interval: saturating_ms(self.append_timeout),
            // [`send_heartbeats`] sends heartbeats at the interval of our configuration instead.
            enable_heartbeat: false,
            // `admission` enables elections after it has asked the other members.
            enable_elect: false,
            election_timeout_min: saturating_ms(self.election_min),
            election_timeout_max: saturating_ms(self.election_max),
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
    pub(super) raft: Raft,
    pub(super) transport: T,
    pub(super) request_codec: RaftRequestCodec,
    pub(super) identity: LogIdentity,
    pub(super) config: LogConfig,
    pub(super) publisher: StatePublisher,
    pub(super) view: watch::Sender<LogView>,
    pub(super) halt: HaltSignal,
    pub(super) store: RaftLogStore,
    pub(super) participation_gate: RaftParticipationGate,
    pub(super) membership_lock: MembershipLock,
    /// The nodes that reported that their disk lost data or was restored from a backup.
    pub(super) disk_rollback_reports: watch::Sender<BTreeMap<NodeId, DiskRollbackReport>>,
    _runtime: RaftRuntime,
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
        let request_codec = RaftRequestCodec::new(&identity);
        let (store, state_machine) = open_storage(&runtime, dir, &identity, &publisher, &halt).await?;
        let elections = ElectionControl::new();
        let own_id = raft_id(&identity.node);
        let joined_at = if planted(Planted::RaftCandidateBeforeJoin) { LogIndex(0) } else { config.joined_at };
        let participation_gate = RaftParticipationGate::new(
            &identity,
            joined_at,
            store.clone(),
            state_machine.last_applied(),
            elections.clone(),
        );
        let network = RaftConnector {
            transport: transport.clone(),
            request_codec,
            participation_gate: participation_gate.clone(),
            max_backoff: config.election_min / 2,
        };
        let raft_store = store.clone();
        let start_result = runtime
            .spawn(async move { Raft::new(own_id, openraft_config, network, raft_store, state_machine).await })
            .await;
        let raft = match start_result {
            Ok(Ok(raft)) => raft,
            Ok(Err(fatal)) => {
                store.close().await;
                return Err(halt.get().unwrap_or_else(|| LogError::Stopped(fatal.to_string())));
            }
            Err(error) => {
                store.close().await;
                return Err(halt.get().unwrap_or_else(|| LogError::Stopped(error.to_string())));
            }
        };
        if let Some(reason) = store.permanent_halt_reason() {
            halt.set(reason);
        }
        let view = watch::Sender::new(view_from_metrics(&raft.metrics().borrow(), false));
        let mut watcher = MetricsWatcher {
            metrics: raft.metrics(),
            elections,
            view: view.clone(),
            raft: raft.clone(),
            store: store.clone(),
            participation_gate: participation_gate.clone(),
            halt: halt.clone(),
            max_log_bytes: config.snapshot_after_bytes,
            snapshot_index_before_compaction: None,
        };
        let membership_lock = MembershipLock::default();
        runtime.spawn(async move { watcher.run().await });
        runtime.spawn(send_heartbeats(raft.clone(), config.heartbeat_interval));
        runtime.spawn(participation_gate.elections.clone().back_off_after_elections(
            raft.clone(),
            config,
            elections::random_fraction,
        ));
        runtime.spawn(participation_gate.elections.clone().allow_elections_after_join(raft.clone(), joined_at));
        runtime.spawn(finish_interrupted_voter_changes(
            raft.clone(),
            participation_gate.clone(),
            membership_lock.clone(),
            config.heartbeat_interval,
        ));
        runtime.spawn(participation_gate.clone().run_startup_disk_check(
            raft.clone(),
            transport.clone(),
            request_codec,
            config.silent_member_timeout,
        ));
        let inner = RaftLogInner {
            raft,
            transport,
            request_codec,
            identity,
            config,
            publisher,
            view,
            halt,
            store,
            participation_gate,
            membership_lock,
            disk_rollback_reports: watch::Sender::default(),
            _runtime: runtime,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Stops Raft and closes the file. Later calls on the handle fail.
    pub async fn shutdown(&self) {
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "raft did not shut down cleanly");
        }
        self.inner.store.close().await;
        self.inner.halt.set(&LogError::Closed);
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

    /// Sets whether this voter may stand for election; the default is yes. A voter that cannot reach a quorum cannot
    /// win, but every candidacy raises its term. When it returns, that higher term forces the cluster to hold an
    /// election (openraft 0.9 has no pre-vote). This setting only affects availability.
    pub fn allow_elections(&self, candidacy: Candidacy) {
        self.inner.participation_gate.elections.set_allowed(&self.inner.raft, matches!(candidacy, Candidacy::Allowed));
    }

    /// Asks a majority of the voters whether this node leads at this moment. False: it does not lead, or too few voters
    /// answered in time.
    ///
    /// A voter that confirms has seen no newer leader up to its answer. So a later leader can only have committed
    /// entries after this call began.
    pub async fn confirm_leadership(&self) -> bool {
        self.inner.participation_gate.may_participate() && self.inner.raft.get_read_log_id().await.is_ok()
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
) -> Result<(RaftLogStore, LogStateMachine), LogError> {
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
        Ok((store, state_machine))
    });
    open_task.await.unwrap_or_else(|error| Err(LogError::Stopped(error.to_string())))
}

/// Sends the heartbeats of a leader at `interval`. openraft itself would send one each time it checks its clock.
async fn send_heartbeats(raft: Raft, interval: Duration) {
    let mut metrics = raft.metrics();
    loop {
        if metrics.wait_for(|metrics| metrics.current_leader == Some(metrics.id)).await.is_err() {
            return;
        }
        // Sleep first: the leader has just sent a heartbeat, or has just announced its election.
        tokio::time::sleep(interval).await;
        if raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}

/// Converts Raft's metrics into [`LogView`], and limits the size of the log.
struct MetricsWatcher {
    metrics: watch::Receiver<LogMetrics>,
    elections: ElectionControl,
    view: watch::Sender<LogView>,
    raft: Raft,
    store: RaftLogStore,
    participation_gate: RaftParticipationGate,
    halt: HaltSignal,
    max_log_bytes: u64,
    /// Set while a snapshot that was requested because of the log's size is pending. The value is the index of the
    /// previous snapshot, so a higher index shows that the new one is done.
    snapshot_index_before_compaction: Option<u64>,
}

impl MetricsWatcher {
    /// Follows Raft's metrics until Raft ends for any reason, and then marks the log as halted. Raft gives no reason if
    /// it panics. Without the halt, the node would look healthy although it has no log, and the other nodes would wait
    /// for it.
    async fn run(&mut self) {
        self.follow_metrics().await;
        // If Raft was shut down normally, the halt reason is set already, and this call does not replace it.
        self.halt.set(&LogError::Stopped("raft ended without giving a reason".to_owned()));
        // The daemon may run on for a while. In that time it must not believe that it leads or that it has a leader.
        self.view.send_modify(|view| {
            view.leadership.leader = None;
            view.leadership.is_self = false;
        });
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, "raft did not shut down cleanly");
        }
    }

    async fn follow_metrics(&mut self) {
        let mut startup_check_receiver = self.elections.watch_startup_check_passed();
        let mut halt_receiver = self.halt.subscribe();
        loop {
            let changed = tokio::select! {
                changed = self.metrics.changed() => changed,
                changed = startup_check_receiver.changed() => changed,
                _ = halt_receiver.wait_for(Option::is_some) => return,
            };
            if changed.is_err() {
                return;
            }
            let metrics = self.metrics.borrow_and_update().clone();
            let view = view_from_metrics(&metrics, *startup_check_receiver.borrow_and_update());
            let voters: std::collections::BTreeSet<u64> = metrics.membership_config.membership().voter_ids().collect();
            // Raft reports no voters until it has read its log. Ignore that empty set.
            if !voters.is_empty() {
                self.participation_gate.floors.set_voters(voters);
            }
            if let Some(age) = view.quorum_ack_age
                && view.leadership.voters.len() > 1
            {
                self.participation_gate.record_quorum_contact(age);
            }
            self.view.send_if_modified(|previous_view| {
                // `quorum_ack_age` changes with every heartbeat. Store the new value, but wake the subscribers only if
                // the leadership or the members have changed.
                let has_changed = previous_view.leadership != view.leadership || previous_view.members != view.members;
                *previous_view = view;
                has_changed
            });
            if let Err(fatal) = &metrics.running_state {
                self.halt.set(&match fatal {
                    Fatal::Stopped => LogError::Closed,
                    Fatal::Panicked | Fatal::StorageError(_) => LogError::Stopped(fatal.to_string()),
                });
                return;
            }
            // An error means that Raft has ended. The next pass of the loop notices that, so the error is ignored here.
            let _ = self.limit_log_size(&metrics).await;
        }
    }

    /// Limits the log's size in bytes; openraft only counts entries. If a few large entries fill the log, this requests
    /// a snapshot, and then a purge of all entries in it.
    async fn limit_log_size(&mut self, metrics: &LogMetrics) -> Result<(), Fatal<u64>> {
        if self.store.log_bytes() <= self.max_log_bytes {
            self.snapshot_index_before_compaction = None;
            return Ok(());
        }
        let snapshot_index = metrics.snapshot.map_or(0, |id| id.index);
        let applied_index = metrics.last_applied.map_or(0, |id| id.index);
        let purged_index = metrics.purged.map_or(0, |id| id.index);
        if snapshot_index > purged_index
            && self.snapshot_index_before_compaction.is_some_and(|previous_snapshot| snapshot_index > previous_snapshot)
        {
            self.snapshot_index_before_compaction = None;
            return self.raft.trigger().purge_log(snapshot_index).await;
        }
        if self.snapshot_index_before_compaction.is_none() && applied_index > snapshot_index {
            self.snapshot_index_before_compaction = Some(snapshot_index);
            return self.raft.trigger().snapshot().await;
        }
        Ok(())
    }
}

/// Derives the leader and the members from Raft's metrics. This node does not count as leader until the startup check
/// of its disk has passed, even if openraft made it leader again after its restart.
pub(super) fn view_from_metrics(metrics: &LogMetrics, has_passed_startup_check: bool) -> LogView {
    let membership = metrics.membership_config.membership();
    let current_leader = metrics.current_leader.filter(|leader| has_passed_startup_check || *leader != metrics.id);
    let leader = current_leader.and_then(|id| membership.get_node(&id)).map(|node| node.name.clone());
    let is_self = current_leader == Some(metrics.id);
    LogView {
        leadership: Leadership {
            leader,
            term: metrics.current_term,
            is_self,
            voters: sorted_names(membership, membership.voter_ids()),
            learners: sorted_names(membership, membership.learner_ids()),
            last_log_index: metrics.last_log_index.unwrap_or(0),
            applied_index: metrics.last_applied.map_or(0, |id| id.index),
        },
        quorum_ack_age: if is_self { metrics.millis_since_quorum_ack.map(Duration::from_millis) } else { None },
        members: membership.nodes().map(|(_, node)| (node.name.clone(), node.clone())).collect(),
    }
}

/// The names of the members with these Raft ids.
fn sorted_names(membership: &openraft::Membership<u64, RaftNode>, ids: impl Iterator<Item = u64>) -> Vec<NodeId> {
    let mut names: Vec<NodeId> = ids.filter_map(|id| membership.get_node(&id)).map(|node| node.name.clone()).collect();
    names.sort();
    names
}

/// A tokio runtime on its own thread. It can be dropped in any context: the thread then ends by itself.
struct RaftRuntime {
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
