//! Stores what this node knows about each file set: its ledger (rendered versions and replaced files) and its
//! installation progress. Both are on disk and cached in memory. They hold secrets, so only root can read them.
//!
//! `DATA_DIR/files/SET.ledger` is the ledger. `SET.progress` is in the same directory for a Files document. For a
//! resource it is in `RUN_DIR/files`, which a reboot empties. `DATA_DIR/files/edits` has the copies of files that were
//! edited by hand; nothing removes them.

use super::disk::{FileInDir, MissingDirPolicy, none_if_missing};
use hafen_files::{Durability, FileEntry, FileLedger, FileSetRecords, InstallProgress};
use hafen_model::{Digest, FileSetId};
use nix::unistd::{Gid, Uid};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The subdirectory of the data directory that holds the records of file sets.
pub const FILE_SET_STORE_DIR: &str = "files";

pub struct FileSetStore {
    persistent_dir: PathBuf,
    runtime_dir: PathBuf,
    cache: Mutex<BTreeMap<FileSetId, FileSetRecords>>,
}

#[derive(Debug, thiserror::Error)]
#[error("failed to read `{}`: {cause}", path.display())]
pub struct ReadRecordsError {
    path: PathBuf,
    cause: io::Error,
}

/// A file that only the daemon's user may read.
pub(super) fn owner_only_file_entry(bytes: Vec<u8>) -> FileEntry {
    FileEntry { bytes, is_link: false, owner: Uid::effective().as_raw(), group: Gid::effective().as_raw(), mode: 0o600 }
}

impl FileSetStore {
    pub fn new(data_dir: &Path, run_dir: &Path) -> Self {
        Self {
            persistent_dir: data_dir.join(FILE_SET_STORE_DIR),
            runtime_dir: run_dir.join("files"),
            cache: Mutex::default(),
        }
    }

    /// Loads the records that are on disk into the cache, and returns the ids of their file sets.
    pub fn load(&self) -> Vec<FileSetId> {
        let Ok(entries) = fs::read_dir(&self.persistent_dir) else { return Vec::new() };
        let mut file_sets = Vec::new();
        for entry in entries.flatten() {
            if let Some(file_set) = entry.file_name().to_str().and_then(parse_ledger_file_name) {
                // Ignore a read error here: the first job for this file set reads the records again, and reports the
                // error.
                self.records(&file_set).ok();
                file_sets.push(file_set);
            }
        }
        file_sets
    }

    pub fn records(&self, file_set: &FileSetId) -> Result<FileSetRecords, ReadRecordsError> {
        if let Some(records) = self.lock_cache().get(file_set) {
            return Ok(records.clone());
        }
        let records = FileSetRecords {
            ledger: read_json_or_default(self.ledger_path(file_set))?,
            progress: read_json_or_default(self.progress_path(file_set))?,
        };
        Ok(self.lock_cache().entry(file_set.clone()).or_insert(records).clone())
    }

    /// Removes the secrets of all file sets on this node from a text.
    pub fn redact(&self, mut text: String) -> String {
        if !text.is_empty() {
            for records in self.lock_cache().values() {
                text = records.ledger.redact(text);
            }
        }
        text
    }

    pub(super) fn records_of_other_file_sets(&self, file_set: &FileSetId) -> Vec<Arc<FileLedger>> {
        self.lock_cache()
            .iter()
            .filter(|(other, _)| *other != file_set)
            .map(|(_, records)| Arc::clone(&records.ledger))
            .collect()
    }

    pub(super) fn save_ledger(&self, file_set: &FileSetId, ledger: Option<&FileLedger>) -> io::Result<()> {
        let ledger_path = self.ledger_path(file_set);
        let Some(ledger) = ledger else {
            none_if_missing(fs::remove_file(self.progress_path(file_set)))?;
            none_if_missing(fs::remove_file(ledger_path))?;
            self.lock_cache().remove(file_set);
            return Ok(());
        };
        write_owner_only_file(&ledger_path, serde_json::to_vec(ledger)?)?;
        self.lock_cache().entry(file_set.clone()).or_default().ledger = Arc::new(ledger.clone());
        Ok(())
    }

    pub(super) fn save_progress(&self, file_set: &FileSetId, progress: &InstallProgress) -> io::Result<()> {
        write_owner_only_file(&self.progress_path(file_set), serde_json::to_vec(progress)?)?;
        self.lock_cache().entry(file_set.clone()).or_default().progress = progress.clone();
        Ok(())
    }

    pub(super) fn back_up_edited_file(&self, path: &str, entry: &FileEntry) -> io::Result<PathBuf> {
        let name = format!("{}.{:.7}", path.rsplit('/').next().unwrap_or(path), Digest::of(&entry.bytes).short());
        let backup_path = self.persistent_dir.join("edits").join(name);
        write_owner_only_file(&backup_path, entry.bytes.clone())?;
        Ok(backup_path)
    }

    /// Creates an empty directory that serves as a temporary mount point, and returns its path.
    pub(super) fn scratch_dir(&self) -> io::Result<PathBuf> {
        create_private_dir(&self.runtime_dir.join("view"))
    }

    /// The path of a file set's ledger, which is its persistent record. It is in the data directory, because the ledger
    /// must survive a reboot.
    fn ledger_path(&self, file_set: &FileSetId) -> PathBuf {
        self.persistent_dir.join(file_name(file_set, "ledger"))
    }

    /// The path of the file that records which files are installed and loaded. For the file set of a resource it is in
    /// the run directory: a reboot stops the service, so it must also reset this record.
    fn progress_path(&self, file_set: &FileSetId) -> PathBuf {
        let dir = if file_set.resource().is_some() { &self.runtime_dir } else { &self.persistent_dir };
        dir.join(file_name(file_set, "progress"))
    }

    fn lock_cache(&self) -> MutexGuard<'_, BTreeMap<FileSetId, FileSetRecords>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn file_name(file_set: &FileSetId, extension: &str) -> String {
    format!("{}.{extension}", file_set.to_string().replace('/', "-"))
}

/// The id of the file set whose ledger has this file name. This is the inverse of [`file_name`].
fn parse_ledger_file_name(name: &str) -> Option<FileSetId> {
    name.strip_suffix(".ledger")?.replacen('-', "/", 1).try_into().ok()
}

fn read_json_or_default<T: serde::de::DeserializeOwned + Default>(path: PathBuf) -> Result<T, ReadRecordsError> {
    let parse_result = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    match none_if_missing(parse_result) {
        Ok(value) => Ok(value.unwrap_or_default()),
        Err(cause) => Err(ReadRecordsError { path, cause }),
    }
}

fn create_private_dir(dir: &Path) -> io::Result<PathBuf> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    fs::canonicalize(dir)
}

fn write_owner_only_file(path: &Path, bytes: Vec<u8>) -> io::Result<()> {
    let (dir, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    FileInDir::open(&create_private_dir(dir)?.join(name), MissingDirPolicy::Fail)?
        .write(&owner_only_file_entry(bytes), Durability::Synced)
}
