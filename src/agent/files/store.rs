//! The records of all sets on this node, in memory and on disk. They hold secrets, so only root reads them.
//!
//! `DATA_DIR/files/SET.ledger` is the ledger. `SET.progress` lies beside it, or for a service in `RUN_DIR/files`, which a
//! boot empties. `DATA_DIR/files/edits` has the copies of files that were edited by hand; nothing removes them.

use super::disk::{Spot, if_there};
use hafen_files::{Entry, Ledger, Progress, Records};
use hafen_model::{Digest, SetId};
use nix::unistd::{Gid, Uid};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The name of the store in the data directory.
pub const STORE_DIRECTORY: &str = "files";

pub struct Store {
    lasting: PathBuf,
    passing: PathBuf,
    known: Mutex<BTreeMap<SetId, Records>>,
}

/// A file that only the daemon's user may read.
pub(super) fn private(bytes: Vec<u8>) -> Entry {
    Entry { bytes, is_link: false, owner: Uid::effective().as_raw(), group: Gid::effective().as_raw(), mode: 0o600 }
}

impl Store {
    pub fn new(data_dir: &Path, run_dir: &Path) -> Self {
        Self { lasting: data_dir.join(STORE_DIRECTORY), passing: run_dir.join("files"), known: Mutex::default() }
    }

    /// Reads the records of earlier daemons, and returns their sets.
    pub fn load(&self) -> Vec<SetId> {
        let names = fs::read_dir(&self.lasting)
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|file| file.file_name().into_string().ok());
        let sets: Vec<SetId> =
            names.filter_map(|name| name.strip_suffix(".ledger")?.replacen('-', "/", 1).try_into().ok()).collect();
        // The first job of a set reads its records again, and reports the error.
        sets.iter().for_each(|set| _ = self.records(set));
        sets
    }

    pub fn records(&self, set: &SetId) -> Result<Records, String> {
        if let Some(records) = self.known().get(set) {
            return Ok(records.clone());
        }
        let (ledger, progress) = self.paths(set);
        let records = Records { ledger: read(&ledger)?, progress: read(&progress)? };
        Ok(self.known().entry(set.clone()).or_insert(records).clone())
    }

    pub(super) fn other_ledgers(&self, set: &SetId) -> Vec<Arc<Ledger>> {
        self.known().iter().filter(|(other, _)| *other != set).map(|(_, records)| Arc::clone(&records.ledger)).collect()
    }

    pub(super) fn save(&self, set: &SetId, ledger: Option<&Ledger>) -> io::Result<()> {
        let (path, progress) = self.paths(set);
        let Some(ledger) = ledger else {
            if_there(fs::remove_file(progress))?;
            if_there(fs::remove_file(path))?;
            self.known().remove(set);
            return Ok(());
        };
        write(&path, serde_json::to_vec(ledger)?)?;
        self.known().entry(set.clone()).or_default().ledger = Arc::new(ledger.clone());
        Ok(())
    }

    pub(super) fn note(&self, set: &SetId, progress: &Progress) -> io::Result<()> {
        write(&self.paths(set).1, serde_json::to_vec(progress)?)?;
        self.known().entry(set.clone()).or_default().progress = progress.clone();
        Ok(())
    }

    pub(super) fn keep(&self, path: &str, entry: &Entry) -> io::Result<PathBuf> {
        let name = format!("{}.{:.7}", path.rsplit('/').next().unwrap_or(path), Digest::of(&entry.bytes).short());
        let copy = self.lasting.join("edits").join(name);
        write(&copy, entry.bytes.clone()).map(|()| copy)
    }

    /// An empty folder.
    pub(super) fn scratch(&self) -> io::Result<PathBuf> {
        made(&self.passing.join("view"))
    }

    /// Of the ledger and the progress.
    fn paths(&self, set: &SetId) -> (PathBuf, PathBuf) {
        let name = set.to_string().replace('/', "-");
        let progress = if set.resource().is_some() { &self.passing } else { &self.lasting };
        (self.lasting.join(format!("{name}.ledger")), progress.join(format!("{name}.progress")))
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<SetId, Records>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read<T: serde::de::DeserializeOwned + Default>(path: &Path) -> Result<T, String> {
    let read = if_there(fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)));
    read.map(Option::unwrap_or_default).map_err(|error| format!("failed to read `{}`: {error}", path.display()))
}

fn made(folder: &Path) -> io::Result<PathBuf> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    fs::canonicalize(folder)
}

fn write(path: &Path, bytes: Vec<u8>) -> io::Result<()> {
    let (folder, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    Spot::at(&made(folder)?.join(name), false)?.write(&private(bytes), true)
}
