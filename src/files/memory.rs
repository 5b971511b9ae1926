//! A machine in memory, for the simulator and for tests. It can die after any step, and its disk can be full.

use super::install::parent_dirs;
use super::machine::FileResult;
use super::{FileEntry, FileHost, FileLedger, FileSetRecords, InstallProgress, PathChanges};
use hafen_model::{FileSetId, SecretRefs};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A file with this word fails its check.
pub const FAILS_CHECK_MARKER: &str = "misspelt";
/// A file with this word passes its check, but whoever reads it fails.
pub const FAILS_READER_MARKER: &str = "poisoned";

/// Commands are paths here: the check and the reaction read the files whose paths begin like that.
#[derive(Debug, Clone, Default)]
pub struct InMemoryFileHost {
    pub files: BTreeMap<String, FileEntry>,
    pub staged: BTreeMap<String, FileEntry>,
    pub dirs: BTreeSet<String>,
    pub records: BTreeMap<FileSetId, FileSetRecords>,
    /// The copies of edited files.
    pub backups: Vec<FileEntry>,
    /// What the reaction of each set read last.
    pub last_on_change_input: BTreeMap<FileSetId, String>,
    pub is_full: bool,
    /// The daemon dies after so many changing steps. At 0 it is dead, and all of them fail.
    pub steps_left: Option<u32>,
    unsynced_paths: BTreeSet<String>,
}

impl InMemoryFileHost {
    /// The texts of all files whose paths begin like this.
    pub fn read_by_prefix(&self, prefix: &str) -> String {
        let files = self.files.iter().filter(|(path, _)| path.starts_with(prefix));
        files.map(|(_, entry)| String::from_utf8_lossy(&entry.bytes)).collect()
    }

    pub fn lose_power(&mut self) {
        for path in std::mem::take(&mut self.unsynced_paths) {
            self.files.entry(path).and_modify(|entry| entry.bytes.clear());
        }
        for (_, records) in self.records.iter_mut().filter(|(set, _)| set.resource().is_some()) {
            records.progress = InstallProgress::default();
        }
    }

    fn consume_step(&mut self, needs_disk_space: bool) -> FileResult {
        self.steps_left = self.steps_left.map(|left| left.saturating_sub(1));
        match self.steps_left {
            Some(0) => Err("the daemon is dead".into()),
            _ if needs_disk_space && self.is_full => Err("the disk is full".into()),
            _ => Ok(()),
        }
    }
}

impl FileHost for InMemoryFileHost {
    fn records(&self, set: &FileSetId) -> FileResult<FileSetRecords> {
        Ok(self.records.get(set).cloned().unwrap_or_default())
    }

    fn other_ledgers(&self, set: &FileSetId) -> Vec<Arc<FileLedger>> {
        self.records.iter().filter(|(other, _)| *other != set).map(|(_, records)| Arc::clone(&records.ledger)).collect()
    }

    fn save_ledger(&mut self, set: &FileSetId, ledger: Option<&FileLedger>) -> FileResult {
        self.consume_step(ledger.is_some())?;
        match ledger {
            Some(ledger) => self.records.entry(set.clone()).or_default().ledger = Arc::new(ledger.clone()),
            None => _ = self.records.remove(set),
        }
        Ok(())
    }

    fn save_progress(&mut self, set: &FileSetId, progress: &InstallProgress) -> FileResult {
        self.consume_step(set.resource().is_none())?;
        self.records.entry(set.clone()).or_default().progress = progress.clone();
        Ok(())
    }

    fn read_entry(&self, path: &str) -> FileResult<Option<FileEntry>> {
        Ok(self.files.get(path).cloned())
    }

    fn has_dir(&self, path: &str) -> FileResult<bool> {
        Ok(self.dirs.contains(path))
    }

    fn stage(&mut self, path: &str, entry: &FileEntry, _: bool) -> FileResult {
        self.consume_step(true)?;
        self.dirs.extend(parent_dirs(path).map(str::to_owned));
        self.staged.insert(path.to_owned(), entry.clone());
        Ok(())
    }

    fn commit_staged(&mut self, path: &str, sync: bool) -> FileResult {
        self.consume_step(false)?;
        self.files.insert(path.to_owned(), self.staged.remove(path).ok_or("nothing is staged")?);
        _ = if sync { self.unsynced_paths.remove(path) } else { self.unsynced_paths.insert(path.to_owned()) };
        Ok(())
    }

    fn discard_staged(&mut self, path: &str) -> FileResult {
        self.consume_step(false).map(|()| _ = self.staged.remove(path))
    }

    fn remove(&mut self, path: &str) -> FileResult {
        self.consume_step(false).map(|()| _ = self.files.remove(path))
    }

    fn remove_empty_dir(&mut self, path: &str) -> FileResult {
        self.consume_step(false)?;
        let mut paths = self.files.keys().chain(self.staged.keys()).chain(&self.dirs);
        if !paths.any(|descendant| parent_dirs(descendant).any(|parent| parent == path)) {
            self.dirs.remove(path);
        }
        Ok(())
    }

    fn back_up(&mut self, _: &str, entry: &FileEntry) -> FileResult<String> {
        self.consume_step(true)?;
        self.backups.push(entry.clone());
        Ok(format!("copy {}", self.backups.len()))
    }

    fn resolve_owner(&self, _: Option<&str>, _: Option<&str>) -> FileResult<(u32, u32)> {
        Ok((0, 0))
    }

    fn decrypt_secrets(&self, secrets: &SecretRefs) -> FileResult<BTreeMap<String, String>> {
        Ok(secrets.iter().map(|(name, secret)| (name.clone(), secret.comparison_key())).collect())
    }

    fn run_check(&mut self, command: &[String], overlay: &PathChanges) -> FileResult {
        self.consume_step(false)?;
        let mut overlaid = Self { files: self.files.clone(), ..Self::default() };
        overlaid.files.extend(overlay.iter().map(|(path, entry)| (path.clone(), entry.clone().unwrap_or_default())));
        let text = overlaid.read_by_prefix(&command[0]);
        text.lines().find(|line| line.contains(FAILS_CHECK_MARKER)).map_or(Ok(()), |line| Err(line.to_owned()))
    }

    fn run_on_change(&mut self, set: &FileSetId, command: &[String]) -> FileResult {
        self.consume_step(false)?;
        let text = self.read_by_prefix(&command[0]);
        let should_fail = text.contains(FAILS_READER_MARKER);
        self.last_on_change_input.insert(set.clone(), text);
        if should_fail { Err(FAILS_READER_MARKER.into()) } else { Ok(()) }
    }

    fn reload_units(&mut self) -> FileResult {
        self.consume_step(false)
    }

    fn unit_invocation_id(&self, _: &str) -> FileResult<Option<String>> {
        Ok(None)
    }
}
