//! The records of all sets on this node, in memory and on disk. They hold secrets, so only root reads them.
//!
//! `DATA_DIR/files/SET.ledger` is the ledger. `SET.progress` lies beside it, or for a service in `RUN_DIR/files`, which a
//! boot empties. `DATA_DIR/files/edits` has the copies of files that were edited by hand; nothing removes them.

use super::disk::{FileInDir, none_if_missing};
use hafen_files::{FileEntry, FileLedger, FileSetRecords, InstallProgress};
use hafen_model::{Digest, FileSetId};
use nix::unistd::{Gid, Uid};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The name of the store in the data directory.
pub const STORE_DIRECTORY: &str = "files";

pub struct FileSetStore {
    persistent_dir: PathBuf,
    runtime_dir: PathBuf,
    cache: Mutex<BTreeMap<FileSetId, FileSetRecords>>,
}

/// A file that only the daemon's user may read.
pub(super) fn private_file(bytes: Vec<u8>) -> FileEntry {
    FileEntry { bytes, is_link: false, owner: Uid::effective().as_raw(), group: Gid::effective().as_raw(), mode: 0o600 }
}

impl FileSetStore {
    pub fn new(data_dir: &Path, run_dir: &Path) -> Self {
        Self {
            persistent_dir: data_dir.join(STORE_DIRECTORY),
            runtime_dir: run_dir.join("files"),
            cache: Mutex::default(),
        }
    }

    /// Reads the records of earlier daemons, and returns their sets.
    pub fn load(&self) -> Vec<FileSetId> {
        let names = fs::read_dir(&self.persistent_dir)
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|file| file.file_name().into_string().ok());
        let file_sets: Vec<FileSetId> =
            names.filter_map(|name| name.strip_suffix(".ledger")?.replacen('-', "/", 1).try_into().ok()).collect();
        // The first job of a set reads its records again, and reports the error.
        file_sets.iter().for_each(|file_set| _ = self.records(file_set));
        file_sets
    }

    pub fn records(&self, file_set: &FileSetId) -> Result<FileSetRecords, String> {
        if let Some(records) = self.lock_cache().get(file_set) {
            return Ok(records.clone());
        }
        let (ledger_path, progress_path) = self.ledger_and_progress_paths(file_set);
        let records = FileSetRecords {
            ledger: read_json_or_default(&ledger_path)?,
            progress: read_json_or_default(&progress_path)?,
        };
        Ok(self.lock_cache().entry(file_set.clone()).or_insert(records).clone())
    }

    pub(super) fn other_ledgers(&self, file_set: &FileSetId) -> Vec<Arc<FileLedger>> {
        self.lock_cache()
            .iter()
            .filter(|(other, _)| *other != file_set)
            .map(|(_, records)| Arc::clone(&records.ledger))
            .collect()
    }

    pub(super) fn save_ledger(&self, file_set: &FileSetId, ledger: Option<&FileLedger>) -> io::Result<()> {
        let (ledger_path, progress_path) = self.ledger_and_progress_paths(file_set);
        let Some(ledger) = ledger else {
            none_if_missing(fs::remove_file(progress_path))?;
            none_if_missing(fs::remove_file(ledger_path))?;
            self.lock_cache().remove(file_set);
            return Ok(());
        };
        write_private(&ledger_path, serde_json::to_vec(ledger)?)?;
        self.lock_cache().entry(file_set.clone()).or_default().ledger = Arc::new(ledger.clone());
        Ok(())
    }

    pub(super) fn save_progress(&self, file_set: &FileSetId, progress: &InstallProgress) -> io::Result<()> {
        write_private(&self.ledger_and_progress_paths(file_set).1, serde_json::to_vec(progress)?)?;
        self.lock_cache().entry(file_set.clone()).or_default().progress = progress.clone();
        Ok(())
    }

    pub(super) fn back_up_edit(&self, path: &str, entry: &FileEntry) -> io::Result<PathBuf> {
        let name = format!("{}.{:.7}", path.rsplit('/').next().unwrap_or(path), Digest::of(&entry.bytes).short());
        let backup_path = self.persistent_dir.join("edits").join(name);
        write_private(&backup_path, entry.bytes.clone()).map(|()| backup_path)
    }

    /// An empty folder.
    pub(super) fn scratch_dir(&self) -> io::Result<PathBuf> {
        create_private_dir(&self.runtime_dir.join("view"))
    }

    /// Of the ledger and the progress.
    fn ledger_and_progress_paths(&self, file_set: &FileSetId) -> (PathBuf, PathBuf) {
        let name = file_set.to_string().replace('/', "-");
        let progress_dir = if file_set.resource().is_some() { &self.runtime_dir } else { &self.persistent_dir };
        (self.persistent_dir.join(format!("{name}.ledger")), progress_dir.join(format!("{name}.progress")))
    }

    fn lock_cache(&self) -> MutexGuard<'_, BTreeMap<FileSetId, FileSetRecords>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read_json_or_default<T: serde::de::DeserializeOwned + Default>(path: &Path) -> Result<T, String> {
    let parsed = none_if_missing(fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)));
    parsed.map(Option::unwrap_or_default).map_err(|error| format!("failed to read `{}`: {error}", path.display()))
}

fn create_private_dir(dir: &Path) -> io::Result<PathBuf> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    fs::canonicalize(dir)
}

fn write_private(path: &Path, bytes: Vec<u8>) -> io::Result<()> {
    let (dir, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    FileInDir::open(&create_private_dir(dir)?.join(name), false)?.write(&private_file(bytes), true)
}
