//! The state machine that openraft drives: it applies entries, publishes states, and writes and installs snapshots.
//!
//! The state is held only in memory; a start rebuilds it from the snapshot file and the committed log. It is published
//! once per applied batch. Its `index` is the index of the last applied entry of any kind, including Raft's own
//! entries, so every node has the same bytes at the same index.

use crate::error::LogError;
use crate::snapshot::{SNAPSHOT_FILE, SnapshotFile};
use crate::store::HaltSignal;
use crate::types::{
    CommandResults, LogId, LogProposal, RaftEntry, SerdeBytes, Snapshot, SnapshotMeta, StorageError, StoredMembership,
    TypeConfig,
};
use hafen_model::LogIndex;
use hafen_state::port::Committed;
use hafen_state::storage::snapshot as codec;
use hafen_state::{Event, Refusal, State};
use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, OptionalSend, RaftLogId as _, RaftSnapshotBuilder, StorageIOError};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::{broadcast, watch};

/// How many batches of events a slow reader may be behind before it loses the oldest. It can read the state at any
/// time.
const MAX_QUEUED_EVENT_BATCHES: usize = 1024;

/// The result of all applied entries.
#[derive(Clone, Default)]
pub(super) struct AppliedLog {
    pub(super) state: Arc<State>,
    pub(super) last: Option<LogId>,
    pub(super) membership: StoredMembership,
}

/// The channels that receive applied states and events. They outlive a state machine.
#[derive(Clone)]
pub(super) struct StatePublisher {
    pub(super) state: watch::Sender<Arc<State>>,
    pub(super) committed: broadcast::Sender<Committed>,
    applied: watch::Sender<AppliedLog>,
}

impl StatePublisher {
    pub(super) fn new() -> Self {
        Self {
            state: watch::Sender::default(),
            committed: broadcast::Sender::new(MAX_QUEUED_EVENT_BATCHES),
            applied: watch::Sender::default(),
        }
    }

    pub(super) fn applied(&self) -> AppliedLog {
        self.applied.borrow().clone()
    }

    fn publish(&self, applied: &AppliedLog, events: Vec<Event>) {
        self.applied.send_replace(applied.clone());
        self.state.send_replace(applied.state.clone());
        // An error means that there is no receiver. That is normal: during a start there is none yet.
        let _ = self.committed.send(Committed { state: applied.state.clone(), events: Arc::new(events) });
    }
}

/// The state machine that Raft owns.
pub(super) struct LogStateMachine {
    applied: AppliedLog,
    snapshot_file: Arc<SnapshotFile>,
    publisher: StatePublisher,
    halt: HaltSignal,
    /// Dropping this closes the channel of [`Self::watch_end`].
    end_sender: watch::Sender<()>,
}

impl LogStateMachine {
    /// Continues from the state that was published last.
    pub(super) fn new(snapshot_file: Arc<SnapshotFile>, publisher: StatePublisher, halt: HaltSignal) -> Self {
        Self { applied: publisher.applied(), snapshot_file, publisher, halt, end_sender: watch::Sender::default() }
    }

    /// Starts from the snapshot on disk, if there is one, and publishes it. Blocks while it reads the file.
    pub(super) fn open(dir: &Path, publisher: StatePublisher, halt: HaltSignal) -> Result<Self, LogError> {
        let (snapshot_file, snapshot) = SnapshotFile::open(dir)?;
        let mut state_machine = Self::new(Arc::new(snapshot_file), publisher, halt);
        if let Some((meta, bytes)) = snapshot {
            state_machine.restore(&meta, decode_state(&bytes)?);
        }
        Ok(state_machine)
    }

    pub(super) fn snapshot_file(&self) -> Arc<SnapshotFile> {
        self.snapshot_file.clone()
    }

    /// A channel that closes when this state machine is dropped.
    pub(super) fn watch_end(&self) -> watch::Receiver<()> {
        self.end_sender.subscribe()
    }

    pub(super) fn last_applied(&self) -> Option<LogId> {
        self.applied.last
    }

    /// Fails if the snapshot lacks entries that were purged from the log: they exist nowhere else.
    pub(super) fn check_snapshot_covers_purged(&self, dir: &Path, purged: Option<LogId>) -> Result<(), LogError> {
        match purged {
            Some(purged) if self.applied.last < Some(purged) => Err(LogError::corrupt(
                &dir.join(SNAPSHOT_FILE),
                format!("the snapshot is missing or too old; it must contain the entries up to {}", purged.index),
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Watches the last log entry that a durable snapshot contains. The channel closes when no snapshot can be
    /// written any more.
    pub(super) fn watch_snapshot_end(&self) -> watch::Receiver<Option<LogId>> {
        self.snapshot_file.watch_last_included()
    }

    fn restore(&mut self, meta: &SnapshotMeta, state: State) {
        self.applied.state = Arc::new(state);
        self.applied.last = meta.last_log_id;
        self.applied.membership = meta.last_membership.clone();
        self.publisher.publish(&self.applied, Vec::new());
    }

    fn apply_entry(&mut self, entry: RaftEntry, events: &mut Vec<Event>) -> Result<CommandResults, LogError> {
        let id = *entry.get_log_id();
        let command_results = match entry.payload {
            EntryPayload::Blank => Vec::new(),
            EntryPayload::Membership(membership) => {
                self.applied.membership = StoredMembership::new(Some(id), membership);
                Vec::new()
            }
            EntryPayload::Normal(proposal) => self.apply_proposal(id, &proposal, events)?,
        };
        Arc::make_mut(&mut self.applied.state).index = LogIndex(id.index);
        self.applied.last = Some(id);
        Ok(command_results)
    }

    fn apply_proposal(
        &mut self,
        id: LogId,
        proposal: &LogProposal,
        events: &mut Vec<Event>,
    ) -> Result<CommandResults, LogError> {
        let entry = codec::decode_entry(&proposal.entry.0)
            .map_err(|error| LogError::UndecodableEntry { index: id.index, why: error.to_string() })?;
        if !proposal.is_valid_in_term(id.leader_id.term) {
            return Ok(entry.commands.iter().map(|_| Err(Refusal::NotLeader)).collect());
        }
        let (command_results, new_events) = Arc::make_mut(&mut self.applied.state).apply(LogIndex(id.index), &entry);
        events.extend(new_events);
        Ok(command_results)
    }
}

fn decode_state(bytes: &[u8]) -> Result<State, LogError> {
    codec::decode(bytes).map_err(|error| LogError::UndecodableSnapshot { why: error.to_string() })
}

/// Runs work that blocks on the disk on a separate thread, so that it delays no other task.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, LogError> + Send + 'static,
) -> Result<T, LogError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => Err(LogError::Stopped(error.to_string())),
    }
}

impl RaftStateMachine<TypeConfig> for LogStateMachine {
    type SnapshotBuilder = LogSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        Ok((self.applied.last, self.applied.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<CommandResults>, StorageError>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut events = Vec::new();
        let mut command_results = Vec::new();
        for entry in entries {
            let id = *entry.get_log_id();
            match self.apply_entry(entry, &mut events) {
                Ok(entry_results) => command_results.push(entry_results),
                Err(error) => {
                    self.halt.set(&error);
                    return Err(StorageIOError::apply(id, &error).into());
                }
            }
        }
        self.publisher.publish(&self.applied, events);
        Ok(command_results)
    }

    async fn get_snapshot_builder(&mut self) -> LogSnapshotBuilder {
        LogSnapshotBuilder {
            state: self.applied.state.clone(),
            meta: SnapshotMeta {
                last_log_id: self.applied.last,
                last_membership: self.applied.membership.clone(),
                snapshot_id: match self.applied.last {
                    Some(id) => format!("{}-{}", id.leader_id.term, id.index),
                    None => "empty".to_owned(),
                },
            },
            snapshot_file: self.snapshot_file.clone(),
            halt: self.halt.clone(),
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<SerdeBytes>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Box<SerdeBytes>) -> Result<(), StorageError> {
        let snapshot_file = self.snapshot_file.clone();
        let owned_meta = meta.clone();
        let install_result = run_blocking(move || {
            // Decode first: a snapshot that this version cannot read must not replace one that it can read.
            let state = decode_state(&snapshot.0)?;
            snapshot_file.write(&owned_meta, &snapshot.0)?;
            Ok(state)
        })
        .await;
        match install_result {
            Ok(state) => {
                tracing::info!(index = state.index.0, "installed a snapshot from the leader");
                self.restore(meta, state);
                Ok(())
            }
            Err(error) => {
                self.halt.set(&error);
                Err(StorageIOError::write_snapshot(Some(meta.signature()), &error).into())
            }
        }
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, StorageError> {
        let snapshot_file = self.snapshot_file.clone();
        match run_blocking(move || snapshot_file.read()).await {
            Ok(snapshot) => Ok(snapshot.map(|(meta, body)| Snapshot { meta, snapshot: Box::new(body) })),
            Err(error) => {
                self.halt.set(&error);
                Err(StorageIOError::read_snapshot(None, &error).into())
            }
        }
    }
}

/// Writes a snapshot of one state while the state machine continues to apply entries.
pub(super) struct LogSnapshotBuilder {
    state: Arc<State>,
    meta: SnapshotMeta,
    snapshot_file: Arc<SnapshotFile>,
    halt: HaltSignal,
}

impl RaftSnapshotBuilder<TypeConfig> for LogSnapshotBuilder {
    async fn build_snapshot(&mut self) -> Result<Snapshot, StorageError> {
        let state = self.state.clone();
        let meta = self.meta.clone();
        let snapshot_file = self.snapshot_file.clone();
        let build_result = run_blocking(move || {
            let bytes = codec::encode(&state);
            snapshot_file.write(&meta, &bytes)?;
            Ok(Snapshot { meta, snapshot: Box::new(SerdeBytes(bytes.into())) })
        })
        .await;
        build_result.map_err(|error| {
            self.halt.set(&error);
            StorageIOError::write_snapshot(Some(self.meta.signature()), &error).into()
        })
    }
}
