//! openraft's log storage: the redb file on its own thread, and the newest entries in memory.
//!
//! All writes go through one queue to one thread, in the order of Raft's requests, so an fsync never blocks a thread of
//! the runtime. openraft 0.9 waits for each append before it continues; this module does not try to hide that delay.
//! Reads of recent entries come from memory; reads of older entries queue behind the writes.
//!
//! Entries are purged only after a durable snapshot contains them, and later writes wait behind the purge. This wait is
//! needed because Raft installs a snapshot from its leader in one task and purges the log from another.
//!
//! The first error stops the node: [`HaltSignal`] keeps it, every later write fails with it, and Raft shuts down.

use super::error::LogError;
use super::raft::LogIdentity;
use super::types::{LogId, RaftEntry, StorageError, TypeConfig, Vote};
use crate::elections::latency::LatencyTracker;
use crate::floors::{AckedPositionTracker, LogPosition};
use crate::log_file::{EncodedEntry, LoadedLog, LogFile, catch_redb_panic};
use hafen_state::Command;
use hafen_state::storage::snapshot::decode_entry;
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogIdOptionExt, LogState, OptionalSend, RaftLogId as _, RaftLogReader, StorageIOError};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use tokio::sync::{oneshot, watch};

/// How long the commit index waits for another write, with which it would be saved at no cost.
const COMMIT_INDEX_SAVE_DELAY: std::time::Duration = std::time::Duration::from_millis(500);

/// How many of the newest entries stay in memory, by number and by size. Followers that are up to date never need older
/// ones.
const MAX_CACHED_ENTRIES: usize = 1024;
const MAX_CACHED_ENTRY_BYTES: u64 = 2 << 20;
/// The maximum size of the entries in one append RPC. Small enough to be sent and fsynced within a heartbeat on a LAN.
pub(super) const MAX_APPEND_BYTES: u64 = 512 << 10;

type LogFileJob = Box<dyn FnOnce(&mut LogFile) + Send>;
type LastSnapshotEntryWatch = watch::Receiver<Option<LogId>>;

/// Why the node stopped, if it did. Keeps the first reason.
#[derive(Clone)]
pub(super) struct HaltSignal(watch::Sender<Option<LogError>>);

impl HaltSignal {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    pub(super) fn set(&self, error: &LogError) {
        self.0.send_if_modified(|reason| {
            if reason.is_some() {
                return false;
            }
            match error {
                LogError::Closed => tracing::info!("the replicated log is closed"),
                error => tracing::error!(%error, "the replicated log stopped"),
            }
            *reason = Some(error.clone());
            true
        });
    }

    pub(super) fn get(&self) -> Option<LogError> {
        self.0.borrow().clone()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Option<LogError>> {
        self.0.subscribe()
    }
}

/// The queue to the thread that owns the file. The thread closes the file when `close` is called or the last queue
/// handle is dropped.
#[derive(Clone)]
struct LogFileQueue {
    jobs: mpsc::Sender<Option<LogFileJob>>,
    halt: HaltSignal,
}

impl LogFileQueue {
    fn send(&self, file_job: impl FnOnce(&mut LogFile) + Send + 'static) -> Result<(), LogError> {
        self.jobs.send(Some(Box::new(file_job))).map_err(|_| self.halt.get().unwrap_or(LogError::Closed))
    }

    async fn call<T: Send + 'static>(
        &self,
        file_job: impl FnOnce(&mut LogFile) -> Result<T, LogError> + Send + 'static,
    ) -> Result<T, LogError> {
        let (result_sender, result_receiver) = oneshot::channel();
        let halt = self.halt.clone();
        self.send(move |log_file| {
            let result = run_unless_halted(&halt, || file_job(log_file));
            // An error means that the caller no longer waits. The work is done anyway.
            let _ = result_sender.send(result);
        })?;
        result_receiver.await.unwrap_or_else(|_| Err(LogError::Closed))
    }
}

/// Runs a job unless an earlier one failed: after a failed write, no later write may reach the disk.
fn run_unless_halted<T>(halt: &HaltSignal, file_job: impl FnOnce() -> Result<T, LogError>) -> Result<T, LogError> {
    if let Some(error) = halt.get() {
        return Err(error);
    }
    file_job().inspect_err(|error| halt.set(error))
}

/// Metadata of the log and its newest entries, held in memory so that most queries need not read the file.
#[derive(Default)]
struct LogCache {
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
    last: Option<LogId>,
    /// The encoded size of every entry in the log.
    entry_sizes: BTreeMap<u64, u32>,
    total_bytes: u64,
    /// The newest entries, without a gap, up to the last one.
    newest_entries: BTreeMap<u64, (RaftEntry, u32)>,
    cached_entry_bytes: u64,
}

impl LogCache {
    fn push(&mut self, entry: RaftEntry, size: u32) {
        let id = *entry.get_log_id();
        self.entry_sizes.insert(id.index, size);
        self.total_bytes += u64::from(size);
        self.newest_entries.insert(id.index, (entry, size));
        self.cached_entry_bytes += u64::from(size);
        self.last = Some(id);
        while self.newest_entries.len() > MAX_CACHED_ENTRIES
            || (self.cached_entry_bytes > MAX_CACHED_ENTRY_BYTES && self.newest_entries.len() > 1)
        {
            let Some((_, (_, size))) = self.newest_entries.pop_first() else { break };
            self.cached_entry_bytes = self.cached_entry_bytes.saturating_sub(u64::from(size));
        }
    }

    /// Returns whether an entry that is newly committed may set or clear an operator's override.
    fn advance_commit_index(&mut self, committed: Option<LogId>) -> bool {
        let first_index = self.committed.next_index();
        self.committed = committed;
        let mut indexes = first_index..committed.next_index();
        indexes.any(|index| self.newest_entries.get(&index).is_none_or(|(entry, _)| changes_override(entry)))
    }

    /// Keeps only the entries whose index passes `keep`.
    fn retain(&mut self, keep: impl Fn(u64) -> bool) {
        self.entry_sizes.retain(|index, _| keep(*index));
        self.newest_entries.retain(|index, _| keep(*index));
        self.recount_bytes();
    }

    fn recount_bytes(&mut self) {
        self.total_bytes = self.entry_sizes.values().map(|size| u64::from(*size)).sum();
        self.cached_entry_bytes = self.newest_entries.values().map(|(_, size)| u64::from(*size)).sum();
    }

    /// The part of a range that is in the log.
    fn clamp_to_log(&self, range: &impl RangeBounds<u64>) -> Option<RangeInclusive<u64>> {
        let (&first, _) = self.entry_sizes.first_key_value()?;
        let (&last, _) = self.entry_sizes.last_key_value()?;
        let start_index = match range.start_bound() {
            Bound::Included(start_index) => *start_index,
            Bound::Excluded(start_index) => start_index.checked_add(1)?,
            Bound::Unbounded => first,
        };
        let end_index = match range.end_bound() {
            Bound::Included(end_index) => *end_index,
            Bound::Excluded(end_index) => end_index.checked_sub(1)?,
            Bound::Unbounded => last,
        };
        let clamped_range = start_index.max(first)..=end_index.min(last);
        if clamped_range.is_empty() { None } else { Some(clamped_range) }
    }

    /// The beginning of a range that fits into one append request. It has at least one entry.
    fn limit_to_one_request(&self, range: RangeInclusive<u64>) -> RangeInclusive<u64> {
        let first_index = *range.start();
        let mut last_index = first_index;
        let mut request_bytes = 0;
        for (index, size) in self.entry_sizes.range(range) {
            request_bytes += u64::from(*size);
            if request_bytes > MAX_APPEND_BYTES {
                break;
            }
            last_index = *index;
        }
        first_index..=last_index
    }
}

fn changes_override(entry: &RaftEntry) -> bool {
    let EntryPayload::Normal(proposal) = &entry.payload else { return false };
    // The state machine reports an entry that cannot be decoded.
    let Ok(entry) = decode_entry(&proposal.entry.0) else { return false };
    entry.commands.iter().any(|command| matches!(command, Command::SetOverride { .. } | Command::ClearOverride { .. }))
}

/// The log storage that Raft writes to. All clones of this value share one file and one cache.
#[derive(Clone)]
pub(super) struct RaftLogStore {
    queue: LogFileQueue,
    cache: Arc<Mutex<LogCache>>,
    floors: AckedPositionTracker,
    latencies: LatencyTracker,
    path: Arc<PathBuf>,
    /// Why this log may only be read, if an earlier start recorded a reason.
    permanent_halt_reason: Option<LogError>,
    /// The last entry that a durable snapshot contains. The channel closes when the writer of snapshots is dropped.
    snapshot_end: LastSnapshotEntryWatch,
    /// This channel closes when the file is closed.
    closed: watch::Receiver<()>,
}

impl RaftLogStore {
    /// Opens the log of this identity and starts its thread. Blocks while it reads the log.
    pub(super) fn open(dir: &Path, identity: &LogIdentity, halt: &HaltSignal) -> Result<Self, LogError> {
        let (log_file, loaded) = LogFile::open(dir, identity)?;
        Self::from_file(log_file, loaded, halt).map_err(|error| LogError::from_io(dir, &error))
    }

    pub(super) fn from_file(log_file: LogFile, loaded: LoadedLog, halt: &HaltSignal) -> std::io::Result<Self> {
        let (jobs, job_receiver) = mpsc::channel::<Option<LogFileJob>>();
        let (closed_sender, closed) = watch::channel(());
        let thread_halt = halt.clone();
        let floors = log_file.floors().clone();
        let latencies = log_file.latencies().clone();
        let path = Arc::new(log_file.path().to_path_buf());
        std::thread::Builder::new()
            .name("raft-store".to_owned())
            .spawn(move || run_store_thread(log_file, &job_receiver, &thread_halt, closed_sender))?;
        let LoadedLog { vote, committed, purged, last, entry_sizes, permanent_halt_reason } = loaded;
        let mut cache = LogCache { vote, committed, purged, last, entry_sizes, ..LogCache::default() };
        cache.recount_bytes();
        // Start with a closed channel, so that no entry can be purged until `with_snapshot_end` sets the real one.
        let (_, snapshot_end) = watch::channel(None);
        let queue = LogFileQueue { jobs, halt: halt.clone() };
        let cache = Arc::new(Mutex::new(cache));
        Ok(Self { queue, cache, floors, latencies, path, permanent_halt_reason, snapshot_end, closed })
    }

    /// Sets the channel that reports the last entry in a durable snapshot. Entries up to that one may be purged.
    pub(super) fn with_snapshot_end(self, snapshot_end: LastSnapshotEntryWatch) -> Self {
        Self { snapshot_end, ..self }
    }

    pub(super) fn last_purged(&self) -> Option<LogId> {
        self.lock_log_cache().purged
    }

    pub(super) fn last_committed(&self) -> Option<LogId> {
        self.lock_log_cache().committed
    }

    /// Encoded size of all entries that are not purged.
    pub(super) fn log_bytes(&self) -> u64 {
        self.lock_log_cache().total_bytes
    }

    /// The tracker of what each voter must have on its disk. Its changes are written with the next transaction.
    pub(super) fn floors(&self) -> AckedPositionTracker {
        self.floors.clone()
    }

    pub(super) fn latencies(&self) -> &LatencyTracker {
        &self.latencies
    }

    /// Runs a job on the thread of the file, before all later writes.
    #[cfg(test)]
    pub(super) fn queue_job(&self, job: impl FnOnce(&mut LogFile) + Send + 'static) {
        self.queue.send(job).expect("the file is open");
    }

    /// Why this log must not be used again, if an earlier start recorded a reason.
    pub(super) fn permanent_halt_reason(&self) -> Option<&LogError> {
        self.permanent_halt_reason.as_ref()
    }

    /// Why this node stopped, if it did.
    pub(super) fn halt_reason(&self) -> Option<LogError> {
        self.queue.halt.get()
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The term and the last entry of this voter; never less than what it has acknowledged.
    pub(super) fn position(&self) -> LogPosition {
        let cache = self.lock_log_cache();
        LogPosition { term: cache.vote.map_or(0, |vote| vote.leader_id().term), last: cache.last }
    }

    /// Stops this node for good, and records on its disk that this log must not be used again.
    pub(super) async fn halt_permanently(&self, error: LogError) {
        let halt = self.queue.halt.clone();
        let job_halt = halt.clone();
        let reason = error.clone();
        let file_job = move |log_file: &mut LogFile| {
            // Stop even if the record cannot be written. After a restart, the other nodes report the reason again.
            if let Err(error) = log_file.halt_permanently(&reason) {
                tracing::error!(%error, "failed to mark this log as unusable");
            }
            // Set the halt reason in the same queued job that writes it to disk. If two callers stop the log at once,
            // the second job is skipped, so the reported reason is the one on disk.
            job_halt.set(&reason);
            Ok(())
        };
        let _ = self.queue.call(file_job).await;
        halt.set(&error);
    }

    /// Returns when all queued writes and one further write are on the disk.
    pub(super) async fn sync(&self) -> Result<(), LogError> {
        self.queue.call(LogFile::sync).await
    }

    /// The entries after this one, or all entries.
    pub(super) async fn entries_after(&self, entry: Option<LogId>) -> Result<Vec<RaftEntry>, LogError> {
        let first_index = entry.map_or(0, |id| id.index + 1);
        self.queue.call(move |log_file| log_file.read(first_index..=u64::MAX)).await
    }

    /// Stores a vote and appends entries in one transaction, after it has removed the entries up to `purged`. Raft must
    /// not be running.
    pub(super) async fn append_with_vote(
        &self,
        vote: Vote,
        entries: Vec<RaftEntry>,
        purged: Option<LogId>,
    ) -> Result<(), LogError> {
        let encoded_entries = self
            .queue
            .call({
                let entries = entries.clone();
                move |log_file| log_file.append_with_vote(&vote, &entries, purged, None)
            })
            .await?;
        let mut cache = self.lock_log_cache();
        cache.vote = Some(vote);
        if let Some(last_purged) = purged {
            cache.retain(|index| index > last_purged.index);
            cache.purged = purged;
        }
        for (entry, encoded_entry) in entries.into_iter().zip(encoded_entries) {
            cache.push(entry, encoded_entry.size());
        }
        Ok(())
    }

    /// Closes the file after all jobs in the queue are done. Later calls fail.
    pub(super) async fn close(&self) {
        // An error means that the file is closed, or about to be.
        let _ = self.queue.send(|log_file| {
            if let Err(error) = log_file.flush() {
                tracing::warn!(%error, "failed to flush the log while closing it");
            }
        });
        let _ = self.queue.jobs.send(None);
        let mut closed = self.closed.clone();
        while closed.changed().await.is_ok() {}
    }

    fn lock_log_cache(&self) -> MutexGuard<'_, LogCache> {
        // The few updates of the cache do not panic halfway. If one did, the node is about to stop anyway.
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    #[expect(clippy::result_large_err, reason = "the error type is openraft's")]
    async fn read(&self, range: Option<RangeInclusive<u64>>) -> Result<Vec<RaftEntry>, StorageError> {
        let Some(range) = range else { return Ok(Vec::new()) };
        {
            let cache = self.lock_log_cache();
            if cache.newest_entries.first_key_value().is_some_and(|(first, _)| first <= range.start()) {
                return Ok(cache.newest_entries.range(range).map(|(_, (entry, _))| entry.clone()).collect());
            }
        }
        self.queue
            .call(move |log_file| log_file.read(range))
            .await
            .map_err(|error| StorageIOError::read_logs(&error).into())
    }
}

/// Waits until a durable snapshot contains all entries up to `last_purged`. This blocks only the thread of the store:
/// Raft continues, and can receive the snapshot from its leader. No writer of a snapshot waits for this thread, so
/// there is no deadlock.
fn wait_for_snapshot(
    snapshot_end: &mut LastSnapshotEntryWatch,
    halt: &HaltSignal,
    last_purged: LogId,
) -> Result<(), LogError> {
    let is_covered = |snapshot_end: &Option<LogId>| *snapshot_end >= Some(last_purged);
    if is_covered(&snapshot_end.borrow()) {
        return Ok(());
    }
    let mut halt_receiver = halt.subscribe();
    let purge_error =
        |reason: &str| LogError::Stopped(format!("entries up to {} were not purged: {reason}", last_purged.index));
    let runtime =
        tokio::runtime::Builder::new_current_thread().build().map_err(|error| purge_error(&error.to_string()))?;
    runtime.block_on(async {
        tokio::select! {
            result = snapshot_end.wait_for(is_covered) => match result {
                Ok(_) => Ok(()),
                Err(_) => Err(purge_error("their snapshot was never written")),
            },
            // A snapshot that cannot be written halts the node, so this wait always ends.
            reason = halt_receiver.wait_for(Option::is_some) => {
                Err(reason.ok().and_then(|reason| reason.clone()).unwrap_or(LogError::Closed))
            }
        }
    })
}

/// The thread of the store. `_closed` is dropped last: when that channel closes, the file can be opened again.
fn run_store_thread(
    mut log_file: LogFile,
    queue: &mpsc::Receiver<Option<LogFileJob>>,
    halt: &HaltSignal,
    _closed: watch::Sender<()>,
) {
    let path = log_file.path().to_path_buf();
    while let Some(file_job) = next_job(queue, &log_file, halt) {
        if let Err(error) = catch_redb_panic(&path, || file_job(&mut log_file)) {
            halt.set(&error);
            break;
        }
    }
    drop(log_file);
}

/// Waits for the next job. None: the file is to be closed. An idle store saves its commit index, because a daemon that
/// is killed and restarts without a quorum must know its newest claims.
fn next_job(queue: &mpsc::Receiver<Option<LogFileJob>>, log_file: &LogFile, halt: &HaltSignal) -> Option<LogFileJob> {
    if !log_file.is_commit_index_unsaved() || halt.get().is_some() {
        return queue.recv().ok()?;
    }
    match queue.recv_timeout(COMMIT_INDEX_SAVE_DELAY) {
        Ok(job) => job,
        Err(mpsc::RecvTimeoutError::Disconnected) => None,
        Err(mpsc::RecvTimeoutError::Timeout) => {
            let halt = halt.clone();
            Some(Box::new(move |log_file| {
                if let Err(error) = log_file.flush() {
                    halt.set(&error);
                }
            }))
        }
    }
}

impl RaftLogReader<TypeConfig> for RaftLogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftEntry>, StorageError> {
        let range = self.lock_log_cache().clamp_to_log(&range);
        self.read(range).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<RaftEntry>, StorageError> {
        let range = {
            let cache = self.lock_log_cache();
            cache.clamp_to_log(&(start..end)).map(|range| cache.limit_to_one_request(range))
        };
        self.read(range).await
    }
}

impl RaftLogStorage<TypeConfig> for RaftLogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError> {
        let cache = self.lock_log_cache();
        Ok(LogState { last_purged_log_id: cache.purged, last_log_id: cache.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        let vote = *vote;
        self.queue
            .call(move |log_file| log_file.save_vote(&vote))
            .await
            .map_err(|error| StorageIOError::write_vote(&error))?;
        self.lock_log_cache().vote = Some(vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        Ok(self.lock_log_cache().vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        let commits_override = self.lock_log_cache().advance_commit_index(committed);
        // openraft applies the entries after this call. So a node that shows a maintenance knows it after a crash too.
        if commits_override {
            let save = move |log_file: &mut LogFile| {
                log_file.set_committed(committed);
                log_file.flush()
            };
            return self.queue.call(save).await.map_err(|error| StorageIOError::write(&error).into());
        }
        self.queue
            .send(move |log_file| log_file.set_committed(committed))
            .map_err(|error| StorageIOError::write(&error))?;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        Ok(self.lock_log_cache().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<TypeConfig>) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut encoded_entries = Vec::new();
        {
            let mut cache = self.lock_log_cache();
            for entry in entries {
                if let EntryPayload::Normal(proposal) = &entry.payload {
                    proposal.mark_appended();
                }
                let encoded_entry = EncodedEntry::encode(&entry)
                    .map_err(|error| StorageIOError::write_log_entry(*entry.get_log_id(), &error))?;
                cache.push(entry, encoded_entry.size());
                encoded_entries.push(encoded_entry);
            }
        }
        let halt = self.queue.halt.clone();
        let file_job = move |log_file: &mut LogFile| {
            let result = run_unless_halted(&halt, || log_file.append(&encoded_entries));
            callback.log_io_completed(result.map_err(std::io::Error::other));
        };
        self.queue.send(file_job).map_err(|error| StorageIOError::write_logs(&error).into())
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        self.lock_log_cache().retain(|index| index < log_id.index);
        let new_last_id = match log_id.index.checked_sub(1) {
            Some(index) => self.try_get_log_entries(index..=index).await?.first().map(|entry| *entry.get_log_id()),
            None => None,
        };
        {
            let mut cache = self.lock_log_cache();
            cache.last = new_last_id.or(cache.purged);
        }
        let from_index = log_id.index;
        self.queue
            .call(move |log_file| log_file.truncate(from_index))
            .await
            .map_err(|error| StorageIOError::write_logs(&error))?;
        Ok(())
    }

    /// Returns before the entries are removed. If the node stops before that, the next start finds the entries and
    /// purges them.
    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        {
            let mut cache = self.lock_log_cache();
            cache.retain(|index| index > log_id.index);
            cache.purged = cache.purged.max(Some(log_id));
            if cache.entry_sizes.is_empty() {
                cache.last = cache.purged;
            }
        }
        let mut snapshot_end = self.snapshot_end.clone();
        let halt = self.queue.halt.clone();
        let file_job = move |log_file: &mut LogFile| {
            // The error can be ignored here: `HaltSignal` stores it, and every later write fails with it.
            let _ = run_unless_halted(&halt, || {
                wait_for_snapshot(&mut snapshot_end, &halt, log_id)?;
                log_file.purge(log_id)
            });
        };
        self.queue.send(file_job).map_err(|error| StorageIOError::write_logs(&error).into())
    }
}
