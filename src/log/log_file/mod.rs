//! The redb database file of the log. It stores the entries, the vote, the id of the last purged entry, and the cluster
//! and node to which the log belongs.
//!
//! All calls block, so `store` runs them on a separate thread. Each write is one transaction, which is fsynced when the
//! call returns. Every record carries a checksum over its key and bytes. Opening the file checks redb's pages and reads
//! the whole log, so a flipped byte makes the opening fail and never shortens the log.
//!
//! Everything that is read at the start is durable when opening returns, because it is read from a copy in other disk
//! blocks, which is then synced and replaces the file (`copy`). The reason: after a failed fsync the kernel shows the
//! unwritten data as if it were written, even to the next process, and the next fsync reports success. A daemon that
//! restarts after such an error would rely on data that is not on the disk. If there is no room for a copy, the file is
//! dropped from the page cache instead, and so read from the disk as after a power cut.
//!
//! One kind of damage is not detected: a crash leaves the file without a clean shutdown and also damages the last
//! committed transaction. redb cannot tell that from an unfinished write, and returns to the previous transaction.

mod copy;
mod record;
pub(crate) mod reserve;

use crate::elections::latency::LatencyTracker;
use crate::error::LogError;
use crate::floors::{AckedLogPositions, AckedPositionTracker};
use crate::raft::LogIdentity;
use crate::types::{EncodeError, LogId, RaftEntry, Vote};
use copy::LogCopy;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use openraft::RaftLogId as _;
use record::{decode_record, encode_record};
use redb::{Database, Durability, ReadableDatabase as _, ReadableTable as _, TableDefinition};
use reserve::DiskReserve;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::ops::RangeInclusive;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

/// Name of the log file in the data directory.
pub(super) const LOG_FILE: &str = "log.redb";
/// Name of the temporary copy that replaces the log file at a start.
pub(super) const TEMP_LOG_COPY_FILE: &str = "log.redb.new";
const LOCK_FILE: &str = "log.lock";
/// How often to try to take the lock file. [`is_open`] holds the lock for a moment, so one failure does not prove that
/// another daemon has the log open.
const LOCK_TRIES: u32 = 5;
const LOCK_RETRY_PAUSE: Duration = Duration::from_millis(20);

/// redb's page cache. The log is at most some tens of MiB, and `store` serves most reads from memory.
const REDB_CACHE_BYTES: usize = 4 << 20;
const LOG_TABLE: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
const META_TABLE: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
const IDENTITY_KEY: &str = "identity";
const VOTE_KEY: &str = "vote";
const COMMITTED_KEY: &str = "committed";
const PURGED_KEY: &str = "purged";
const ACKED_POSITIONS_KEY: &str = "floors";
const DATA_LOSS_REASON_KEY: &str = "reverted";
const BOTH_ALONE_KEY: &str = "both-alone";
const EXCLUDED_BY_RECOVERY_KEY: &str = "left-behind";

/// The open log file. Only one process can open the log of a data directory.
pub(super) struct LogFile {
    db: Database,
    path: PathBuf,
    /// The last entry that is known to be committed. A starting node can apply its log up to there without a leader.
    /// The value is written with the next transaction.
    committed: Option<LogId>,
    is_commit_index_unsaved: bool,
    /// The minimum that each voter must have on its disk. Changes are written with the next transaction.
    floors: AckedPositionTracker,
    latencies: LatencyTracker,
    /// This comes after `db`, so that it is dropped when the file is closed.
    reserve: DiskReserve,
    /// Makes the disk slow.
    #[cfg(test)]
    pub(super) write_delay: Duration,
    /// Locks the data directory while the file is open.
    _lock: File,
}

/// The content of an existing log.
#[derive(Default)]
pub(super) struct LoadedLog {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    pub last: Option<LogId>,
    /// The encoded size of each entry.
    pub entry_sizes: BTreeMap<u64, u32>,
    /// Why this log may only be read, if an earlier start recorded a reason.
    pub permanent_halt_reason: Option<LogError>,
}

/// An entry in its stored form.
pub(super) struct EncodedEntry {
    pub index: u64,
    pub bytes: Vec<u8>,
}

impl EncodedEntry {
    pub(super) fn encode(entry: &RaftEntry) -> Result<Self, EncodeError> {
        let index = entry.get_log_id().index;
        Ok(Self { index, bytes: encode_record(&index.to_be_bytes(), entry)? })
    }

    pub(super) fn size(&self) -> u32 {
        u32::try_from(self.bytes.len()).unwrap_or(u32::MAX)
    }
}

impl LogFile {
    /// Opens or creates the log of this identity, and reads all of it.
    pub(super) fn open(dir: &Path, identity: &LogIdentity) -> Result<(Self, LoadedLog), LogError> {
        let lock = lock(&dir.join(LOCK_FILE))?;
        if has_log_file(dir) {
            match Self::open_copy(dir, identity, &lock) {
                // The reserve is not given up for the copy, because the program that fills the disk would take it.
                Err(LogError::DiskFull { .. }) => {}
                result => return result,
            }
        }
        Self::open_in_place(dir, identity, &lock, |builder, path| builder.create(path))
    }

    /// Like `open`, but with a custom function that opens the file. For tests of failing disks.
    #[cfg(test)]
    pub(super) fn open_with(
        dir: &Path,
        identity: &LogIdentity,
        create: impl FnOnce(&redb::Builder, &Path) -> Result<Database, redb::DatabaseError>,
    ) -> Result<(Self, LoadedLog), LogError> {
        Self::open_in_place(dir, identity, &lock(&dir.join(LOCK_FILE))?, create)
    }

    fn open_copy(dir: &Path, identity: &LogIdentity, lock: &File) -> Result<(Self, LoadedLog), LogError> {
        let path = dir.join(LOG_FILE);
        let copy = LogCopy::create(dir)?;
        let (mut log_file, loaded_log) = catch_redb_panic(&path, || {
            let db = copy.open(&database_builder(true)).map_err(|error| open_error(&path, error))?;
            Self::load_database(db, dir, identity, lock)
        })??;
        copy.replace_log_file()?;
        // The reserved blocks were freed with the old file.
        log_file.reserve.restore();
        Ok((log_file, loaded_log))
    }

    fn open_in_place(
        dir: &Path,
        identity: &LogIdentity,
        lock: &File,
        create: impl FnOnce(&redb::Builder, &Path) -> Result<Database, redb::DatabaseError>,
    ) -> Result<(Self, LoadedLog), LogError> {
        let path = dir.join(LOG_FILE);
        let file_existed = has_log_file(dir);
        if file_existed {
            drop_from_page_cache(&path).map_err(|error| LogError::from_io(&path, &error))?;
        } else {
            private_open_options().open(&path).map_err(|error| LogError::from_io(&path, &error))?;
        }
        let opened_log = catch_redb_panic(&path, || {
            let db = create(&database_builder(file_existed), &path).map_err(|error| open_error(&path, error))?;
            Self::load_database(db, dir, identity, lock)
        })??;
        sync_dir(dir)?;
        Ok(opened_log)
    }

    fn load_database(
        db: Database,
        dir: &Path,
        identity: &LogIdentity,
        lock: &File,
    ) -> Result<(Self, LoadedLog), LogError> {
        let mut log_file = Self::from_database(db, dir.join(LOG_FILE), lock)?;
        let mut loaded_log = log_file.load()?;
        log_file.committed = loaded_log.committed;
        loaded_log.permanent_halt_reason = log_file.read_permanent_halt_reason()?;
        log_file.floors.load(log_file.read_meta::<AckedLogPositions>(ACKED_POSITIONS_KEY)?.unwrap_or_default());
        let snapshot_exists = dir.join(crate::snapshot::SNAPSHOT_FILE).exists();
        log_file.check_identity(identity, loaded_log.last.is_some() || loaded_log.vote.is_some() || snapshot_exists)?;
        Ok((log_file, loaded_log))
    }

    /// Wraps an open database, and creates its tables if it has none.
    fn from_database(db: Database, path: PathBuf, lock: &File) -> Result<Self, LogError> {
        let lock = lock.try_clone().map_err(|error| LogError::from_io(&path, &error))?;
        let mut log_file = Self {
            db,
            path: path.clone(),
            committed: None,
            is_commit_index_unsaved: false,
            floors: AckedPositionTracker::default(),
            latencies: LatencyTracker::default(),
            reserve: DiskReserve::new(path),
            #[cfg(test)]
            write_delay: Duration::ZERO,
            _lock: lock,
        };
        log_file.create_tables()?;
        Ok(log_file)
    }

    pub(super) fn append(&mut self, encoded_entries: &[EncodedEntry]) -> Result<(), LogError> {
        self.write_transaction(|txn| {
            let mut log = txn.open_table(LOG_TABLE)?;
            for record in encoded_entries {
                log.insert(record.index, record.bytes.as_slice())?;
            }
            Ok(())
        })
    }

    pub(super) fn save_vote(&mut self, vote: &Vote) -> Result<(), LogError> {
        self.write_meta(VOTE_KEY, vote)
    }

    /// Appends entries and replaces the vote in one transaction, with which a node makes itself the only voter. If
    /// `purged` is set, also removes all entries up to that one. `hafen recover` passes the identity of the next
    /// generation. Returns the entries as they are stored.
    pub(super) fn append_with_vote(
        &mut self,
        vote: &Vote,
        entries: &[RaftEntry],
        purged: Option<LogId>,
        next_identity: Option<&LogIdentity>,
    ) -> Result<Vec<EncodedEntry>, LogError> {
        let encoded_entries: Result<Vec<EncodedEntry>, EncodeError> =
            entries.iter().map(EncodedEntry::encode).collect();
        let encoded_entries = encoded_entries
            .map_err(|error| LogError::Io { path: self.path.clone(), text: format!("cannot encode: {error}") })?;
        let mut records = vec![(VOTE_KEY, self.encode_meta(VOTE_KEY, vote)?)];
        if let Some(identity) = next_identity {
            records.push((IDENTITY_KEY, self.encode_meta(IDENTITY_KEY, identity)?));
        }
        if let Some(last_purged) = &purged {
            records.push((PURGED_KEY, self.encode_meta(PURGED_KEY, last_purged)?));
        }
        self.write_transaction(|txn| {
            let mut log = txn.open_table(LOG_TABLE)?;
            if let Some(last_purged) = purged {
                log.retain_in(..=last_purged.index, |_, _| false)?;
            }
            for entry in &encoded_entries {
                log.insert(entry.index, entry.bytes.as_slice())?;
            }
            let mut meta = txn.open_table(META_TABLE)?;
            for (key, bytes) in &records {
                meta.insert(*key, bytes.as_slice())?;
            }
            // A node that has continued alone beside its peer gets here only if an operator has chosen its log.
            meta.remove(BOTH_ALONE_KEY)?;
            Ok(())
        })?;
        Ok(encoded_entries)
    }

    /// Writes a transaction without a change, which returns only if the disk works.
    pub(super) fn sync(&mut self) -> Result<(), LogError> {
        self.write_transaction(|_| Ok(()))
    }

    /// Remembers how far the log is committed. The value is written with the next transaction. No acknowledgement to
    /// the leader depends on it.
    pub(super) fn set_committed(&mut self, committed: Option<LogId>) {
        self.is_commit_index_unsaved |= self.committed != committed;
        self.committed = committed;
    }

    pub(super) fn is_commit_index_unsaved(&self) -> bool {
        self.is_commit_index_unsaved
    }

    pub(super) fn floors(&self) -> &AckedPositionTracker {
        &self.floors
    }

    pub(super) fn latencies(&self) -> &LatencyTracker {
        &self.latencies
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Records that this log must not be used again, and why.
    pub(super) fn halt_permanently(&mut self, reason: &LogError) -> Result<(), LogError> {
        match reason {
            LogError::LeftBehind { generation, .. } => self.write_meta(EXCLUDED_BY_RECOVERY_KEY, generation),
            LogError::Reverted { what, .. } => self.write_meta(DATA_LOSS_REASON_KEY, what),
            LogError::BothAlone { peer } => self.write_meta(BOTH_ALONE_KEY, peer),
            other => self.write_meta(DATA_LOSS_REASON_KEY, &other.to_string()),
        }
    }

    /// The reason that [`Self::halt_permanently`] recorded.
    fn read_permanent_halt_reason(&self) -> Result<Option<LogError>, LogError> {
        if let Some(reason) = self.read_meta::<String>(DATA_LOSS_REASON_KEY)? {
            return Ok(Some(LogError::Reverted { path: self.path.clone(), what: reason }));
        }
        if let Some(peer) = self.read_meta(BOTH_ALONE_KEY)? {
            return Ok(Some(LogError::BothAlone { peer }));
        }
        let generation = self.read_meta::<u64>(EXCLUDED_BY_RECOVERY_KEY)?;
        Ok(generation.map(|generation| LogError::LeftBehind { path: self.path.clone(), generation }))
    }

    /// Removes the entries from this index on.
    pub(super) fn truncate(&mut self, from_index: u64) -> Result<(), LogError> {
        self.write_transaction(|txn| {
            txn.open_table(LOG_TABLE)?.retain_in(from_index.., |_, _| false)?;
            Ok(())
        })
    }

    /// Removes the entries up to `last_purged`, and stores that id, so that the missing entries are not taken for a
    /// gap.
    pub(super) fn purge(&mut self, last_purged: LogId) -> Result<(), LogError> {
        let bytes = self.encode_meta(PURGED_KEY, &last_purged)?;
        self.write_transaction(|txn| {
            txn.open_table(LOG_TABLE)?.retain_in(..=last_purged.index, |_, _| false)?;
            txn.open_table(META_TABLE)?.insert(PURGED_KEY, bytes.as_slice())?;
            Ok(())
        })
    }

    pub(super) fn read(&self, range: RangeInclusive<u64>) -> Result<Vec<RaftEntry>, LogError> {
        let mut entries = Vec::new();
        self.for_each_entry(range, |entry, _| entries.push(entry))?;
        Ok(entries)
    }

    /// Writes the commit index and the log positions that the voters have acknowledged, if they have unsaved changes.
    /// Called when the log is idle or closed.
    pub(super) fn flush(&mut self) -> Result<(), LogError> {
        if self.is_commit_index_unsaved || self.floors.unsaved_positions().is_some() { self.sync() } else { Ok(()) }
    }

    fn create_tables(&mut self) -> Result<(), LogError> {
        self.write_transaction(|txn| {
            txn.open_table(LOG_TABLE)?;
            txn.open_table(META_TABLE)?;
            Ok(())
        })
    }

    /// Reads the whole log, and checks that it has no gap.
    fn load(&self) -> Result<LoadedLog, LogError> {
        let mut loaded_log = LoadedLog {
            vote: self.read_meta(VOTE_KEY)?,
            committed: self.read_meta(COMMITTED_KEY)?,
            purged: self.read_meta(PURGED_KEY)?,
            ..LoadedLog::default()
        };
        let mut first_gap = None;
        let first_index = loaded_log.purged.map_or(0, |purged: LogId| purged.index + 1);
        let mut expected_index = first_index;
        self.for_each_entry(0..=u64::MAX, |entry, size| {
            let id = *entry.get_log_id();
            if id.index != expected_index && first_gap.is_none() {
                first_gap = Some((expected_index, id.index));
            }
            expected_index = id.index.saturating_add(1);
            loaded_log.entry_sizes.insert(id.index, size);
            loaded_log.last = Some(id);
        })?;
        if let Some((missing_index, actual_index)) = first_gap {
            return Err(self.corrupt_error(format!("expected entry {missing_index}, found entry {actual_index}")));
        }
        loaded_log.last = loaded_log.last.or(loaded_log.purged);
        // The stored commit index is only a hint. If it pointed past the end of the log, openraft would refuse to
        // start.
        loaded_log.committed = loaded_log.committed.min(loaded_log.last);
        Ok(loaded_log)
    }

    /// The identity that the log in `dir` belongs to; None if there is no log, or if it has no identity yet. Holds the
    /// lock during the call.
    pub(super) fn read_identity(dir: &Path) -> Result<Option<LogIdentity>, LogError> {
        let path = dir.join(LOG_FILE);
        if !has_log_file(dir) {
            return Ok(None);
        }
        let lock = lock(&dir.join(LOCK_FILE))?;
        let read = |open: &dyn Fn(&redb::Builder) -> Result<Database, redb::DatabaseError>| {
            catch_redb_panic(&path, || {
                let db = open(&database_builder(false)).map_err(|error| open_error(&path, error))?;
                Self::from_database(db, path.clone(), &lock)?.read_meta::<LogIdentity>(IDENTITY_KEY)
            })?
        };
        // redb writes to a file whenever it opens or closes it. After a failed fsync, those writes could build on data
        // that is only in the page cache. So read a copy, as a normal start does.
        match LogCopy::create(dir).and_then(|copy| read(&|builder| copy.open(builder))) {
            Err(LogError::DiskFull { .. }) => {}
            result => return result,
        }
        drop_from_page_cache(&path).map_err(|error| LogError::from_io(&path, &error))?;
        read(&|builder| builder.create(&path))
    }

    /// Fails if the log belongs to another node, cluster or generation than `expected`. Stores `expected` in a new log.
    fn check_identity(&mut self, expected: &LogIdentity, has_content: bool) -> Result<(), LogError> {
        match self.read_meta::<LogIdentity>(IDENTITY_KEY)? {
            Some(stored_identity) if stored_identity == *expected => Ok(()),
            Some(stored_identity) => Err(self.identity_mismatch_error(expected, &stored_identity)),
            None if has_content => {
                Err(self.corrupt_error("it has no identity, or the log was deleted without its snapshot"))
            }
            None => self.write_meta(IDENTITY_KEY, expected),
        }
    }

    /// Stores one value of the `meta` table durably.
    fn write_meta<T: Serialize>(&mut self, key: &str, value: &T) -> Result<(), LogError> {
        let bytes = self.encode_meta(key, value)?;
        self.write_transaction(|txn| {
            txn.open_table(META_TABLE)?.insert(key, bytes.as_slice())?;
            Ok(())
        })
    }

    /// Commits `change` in one fsynced transaction, together with unsaved changes of the commit index and of the log
    /// positions that the voters have acknowledged.
    fn write_transaction(
        &mut self,
        change: impl FnOnce(&redb::WriteTransaction) -> Result<(), redb::Error>,
    ) -> Result<(), LogError> {
        let mut pending_meta = Vec::new();
        if self.is_commit_index_unsaved
            && let Some(id) = &self.committed
        {
            pending_meta.push((COMMITTED_KEY, self.encode_meta(COMMITTED_KEY, id)?));
        }
        let floors = self.floors.unsaved_positions();
        if let Some(floors) = &floors {
            pending_meta.push((ACKED_POSITIONS_KEY, self.encode_meta(ACKED_POSITIONS_KEY, floors)?));
        }
        let started_at = Instant::now();
        #[cfg(test)]
        std::thread::sleep(self.write_delay);
        commit_durably(&self.db, change, &pending_meta).map_err(|error| self.redb_error(error))?;
        self.latencies.record_write(started_at);
        self.reserve.renew();
        self.is_commit_index_unsaved = false;
        if let Some(floors) = floors {
            self.floors.mark_saved(&floors);
        }
        Ok(())
    }

    /// Calls `visit` with each entry in the range and its encoded size.
    fn for_each_entry(
        &self,
        range: RangeInclusive<u64>,
        mut visit: impl FnMut(RaftEntry, u32),
    ) -> Result<(), LogError> {
        let txn = self.db.begin_read().map_err(|error| self.redb_error(error))?;
        let log = txn.open_table(LOG_TABLE).map_err(|error| self.redb_error(error))?;
        for item in log.range(range).map_err(|error| self.redb_error(error))? {
            let (key, value) = item.map_err(|error| self.redb_error(error))?;
            let index = key.value();
            let bytes = value.value();
            let entry: RaftEntry = decode_record(&index.to_be_bytes(), bytes)
                .map_err(|reason| self.corrupt_error(format!("entry {index}: {reason}")))?;
            if entry.get_log_id().index != index {
                return Err(self.corrupt_error(format!("entry {index} has the wrong index")));
            }
            visit(entry, u32::try_from(bytes.len()).unwrap_or(u32::MAX));
        }
        Ok(())
    }

    fn read_meta<T: for<'de> Deserialize<'de>>(&self, key: &str) -> Result<Option<T>, LogError> {
        let txn = self.db.begin_read().map_err(|error| self.redb_error(error))?;
        let table = txn.open_table(META_TABLE).map_err(|error| self.redb_error(error))?;
        match table.get(key).map_err(|error| self.redb_error(error))? {
            None => Ok(None),
            Some(value) => match decode_record(key.as_bytes(), value.value()) {
                Ok(decoded_value) => Ok(Some(decoded_value)),
                Err(reason) => Err(self.corrupt_error(format!("record `{key}`: {reason}"))),
            },
        }
    }

    fn encode_meta<T: Serialize>(&self, key: &str, value: &T) -> Result<Vec<u8>, LogError> {
        encode_record(key.as_bytes(), value)
            .map_err(|error| LogError::Io { path: self.path.clone(), text: format!("cannot encode `{key}`: {error}") })
    }

    fn redb_error(&self, error: impl Into<redb::Error>) -> LogError {
        LogError::from_redb(&self.path, error.into())
    }

    pub(super) fn identity_mismatch_error(&self, expected: &LogIdentity, stored: &LogIdentity) -> LogError {
        LogError::IdentityMismatch { path: self.path.clone(), found: stored.to_string(), wanted: expected.to_string() }
    }

    fn corrupt_error(&self, reason: impl Into<String>) -> LogError {
        LogError::corrupt(&self.path, reason)
    }
}

/// Commits a change and these records of the `meta` table in one fsynced transaction.
fn commit_durably(
    db: &Database,
    change: impl FnOnce(&redb::WriteTransaction) -> Result<(), redb::Error>,
    meta: &[(&str, Vec<u8>)],
) -> Result<(), redb::Error> {
    let mut txn = db.begin_write()?;
    txn.set_durability(Durability::Immediate)?;
    change(&txn)?;
    for (key, bytes) in meta {
        txn.open_table(META_TABLE)?.insert(*key, bytes.as_slice())?;
    }
    txn.commit()?;
    Ok(())
}

/// Runs work on the log file at `path`. A damaged file can trigger a panic inside redb, which becomes an error here.
pub(super) fn catch_redb_panic<T>(path: &Path, work: impl FnOnce() -> T) -> Result<T, LogError> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(work))
        .map_err(|_| LogError::corrupt(path, "its internal structure is invalid"))
}

/// Makes changes to a directory (a new file, a rename) durable.
pub(super) fn sync_dir(dir: &Path) -> Result<(), LogError> {
    File::open(dir).and_then(|handle| handle.sync_all()).map_err(|error| LogError::from_io(dir, &error))
}

fn has_log_file(dir: &Path) -> bool {
    dir.join(LOG_FILE).metadata().is_ok_and(|meta| meta.len() > 0)
}

fn database_builder(checks_integrity: bool) -> redb::Builder {
    let mut builder = Database::builder();
    builder.set_cache_size(REDB_CACHE_BYTES).set_check_integrity_on_open(checks_integrity);
    builder
}

/// The kernel drops only clean pages, so the file is synced first. Pages whose write has failed count as clean.
fn drop_from_page_cache(path: &Path) -> std::io::Result<()> {
    let file = File::open(path)?;
    file.sync_all()?;
    Ok(posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?)
}

/// Whether a process has the log of this data directory open.
pub fn is_open(dir: &Path) -> bool {
    let path = dir.join(LOCK_FILE);
    path.exists() && matches!(try_lock(&path), Err(LogError::Locked { .. }))
}

fn lock(path: &Path) -> Result<File, LogError> {
    for _ in 1..LOCK_TRIES {
        match try_lock(path) {
            Err(LogError::Locked { .. }) => std::thread::sleep(LOCK_RETRY_PAUSE),
            other => return other,
        }
    }
    try_lock(path)
}

/// Opens a file for writing. If it is new, only its owner may read it, whatever the umask.
pub(super) fn private_open_options() -> std::fs::OpenOptions {
    let mut options = File::options();
    options.write(true).create(true).truncate(false).mode(0o600);
    options
}

fn try_lock(path: &Path) -> Result<File, LogError> {
    let file = private_open_options().open(path).map_err(|error| LogError::from_io(path, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(std::fs::TryLockError::WouldBlock) => Err(LogError::Locked { path: path.to_path_buf() }),
        Err(std::fs::TryLockError::Error(error)) => Err(LogError::from_io(path, &error)),
    }
}

/// Converts redb's error. The file exists only because redb wrote it, so a file that redb does not recognise is
/// damaged.
fn open_error(path: &Path, error: redb::DatabaseError) -> LogError {
    match redb::Error::from(error) {
        redb::Error::Io(io) if io.kind() == std::io::ErrorKind::InvalidData => LogError::corrupt(path, io.to_string()),
        redb::Error::RepairAborted => LogError::corrupt(path, "it cannot be repaired"),
        other => LogError::from_redb(path, other),
    }
}

#[cfg(test)]
mod tests;
