//! A fake [`FileHost`] in memory, for the simulator and for tests. It can simulate a crash after any step, and a full
//! disk.

use super::install::parent_dirs;
use super::{
    DirectoryAttributes, Durability, FileEntry, FileError, FileHost, FileLedger, FileResult, FileSetRecords,
    InstallProgress, OwnerIds, PathChanges,
};
use hafen_model::{FileSetId, HealthCheck, HealthCheckMethod, SecretRefs};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The simulated check command fails for a file that contains this word.
pub const MARKER_THAT_FAILS_CHECK: &str = "misspelt";
/// A file that contains this word passes the simulated check, but makes the service or `onChange` command that reads it
/// fail.
pub const MARKER_THAT_FAILS_SERVICE: &str = "poisoned";

/// A simulated failure.
#[derive(Debug, thiserror::Error)]
enum SimulatedFileHostError {
    #[error("the daemon is dead")]
    DaemonDead,
    #[error("the disk is full")]
    DiskFull,
    #[error("nothing is staged")]
    NoTempFile,
    /// Holds the output of the command.
    #[error("{0}")]
    CommandFailed(String),
}

impl From<SimulatedFileHostError> for FileError {
    fn from(error: SimulatedFileHostError) -> Self {
        Self::host(error)
    }
}

/// A fake machine whose files are in memory. It runs no programs: the first word of a check or `onChange` command is a
/// path prefix, and the command reads all files below it.
#[derive(Debug, Clone, Default)]
pub struct InMemoryFileHost {
    pub files: BTreeMap<String, FileEntry>,
    /// The temporary files that are not yet renamed into place, by their final paths.
    pub temp_files: BTreeMap<String, FileEntry>,
    pub dirs: BTreeSet<String>,
    pub records: BTreeMap<FileSetId, FileSetRecords>,
    /// The copies of edited files.
    pub backups: Vec<FileEntry>,
    /// For each file set, the file content that its `onChange` command read in its last run.
    pub last_on_change_input: BTreeMap<FileSetId, String>,
    pub is_disk_full: bool,
    /// A countdown to a simulated crash of the daemon. Each write or command decrements it, and fails once it is 0.
    /// With None, the daemon never crashes.
    pub steps_until_crash: Option<u32>,
    unsynced_paths: BTreeSet<String>,
}

impl InMemoryFileHost {
    /// The concatenated content of all files whose paths have this prefix.
    pub fn read_files_with_prefix(&self, prefix: &str) -> String {
        let files = self.files.iter().filter(|(path, _)| path.starts_with(prefix));
        files.map(|(_, entry)| String::from_utf8_lossy(&entry.bytes)).collect()
    }

    /// Simulates a power loss: empties the files that were not synced, and forgets which files the services have
    /// loaded.
    pub fn lose_power(&mut self) {
        for path in std::mem::take(&mut self.unsynced_paths) {
            self.files.entry(path).and_modify(|entry| entry.bytes.clear());
        }
        for (_, records) in self.records.iter_mut().filter(|(set, _)| set.resource().is_some()) {
            records.progress = InstallProgress::default();
        }
    }

    /// Counts a step that changes something, and fails if the daemon has died.
    fn count_down_to_crash(&mut self) -> FileResult {
        self.steps_until_crash = self.steps_until_crash.map(|remaining_steps| remaining_steps.saturating_sub(1));
        if self.steps_until_crash == Some(0) {
            return Err(SimulatedFileHostError::DaemonDead.into());
        }
        Ok(())
    }

    fn require_disk_space(&self) -> FileResult {
        if self.is_disk_full {
            return Err(SimulatedFileHostError::DiskFull.into());
        }
        Ok(())
    }
}

impl FileHost for InMemoryFileHost {
    fn records(&self, set: &FileSetId) -> FileResult<FileSetRecords> {
        Ok(self.records.get(set).cloned().unwrap_or_default())
    }

    fn records_of_other_file_sets(&self, set: &FileSetId) -> Vec<Arc<FileLedger>> {
        self.records.iter().filter(|(other, _)| *other != set).map(|(_, records)| Arc::clone(&records.ledger)).collect()
    }

    fn save_ledger(&mut self, set: &FileSetId, ledger: Option<&FileLedger>) -> FileResult {
        self.count_down_to_crash()?;
        if let Some(ledger) = ledger {
            self.require_disk_space()?;
            self.records.entry(set.clone()).or_default().ledger = Arc::new(ledger.clone());
        } else {
            self.records.remove(set);
        }
        Ok(())
    }

    fn save_progress(&mut self, set: &FileSetId, progress: &InstallProgress) -> FileResult {
        self.count_down_to_crash()?;
        // For a service, the real host stores this record in a tmpfs, so a full disk does not affect it.
        if set.resource().is_none() {
            self.require_disk_space()?;
        }
        self.records.entry(set.clone()).or_default().progress = progress.clone();
        Ok(())
    }

    fn read_entry(&self, path: &str) -> FileResult<Option<FileEntry>> {
        Ok(self.files.get(path).cloned())
    }

    fn has_dir(&self, path: &str) -> FileResult<bool> {
        Ok(self.dirs.contains(path))
    }

    fn ensure_dir(&mut self, path: &str, _: DirectoryAttributes) -> FileResult {
        self.count_down_to_crash()?;
        self.dirs.extend(parent_dirs(path).chain([path]).map(str::to_owned));
        Ok(())
    }

    fn write_temp_file(&mut self, path: &str, entry: &FileEntry, _: Durability) -> FileResult {
        self.count_down_to_crash()?;
        self.require_disk_space()?;
        self.dirs.extend(parent_dirs(path).map(str::to_owned));
        self.temp_files.insert(path.to_owned(), entry.clone());
        Ok(())
    }

    fn rename_temp_file(&mut self, path: &str, durability: Durability) -> FileResult {
        self.count_down_to_crash()?;
        let entry = self.temp_files.remove(path).ok_or(SimulatedFileHostError::NoTempFile)?;
        self.files.insert(path.to_owned(), entry);
        match durability {
            Durability::Synced => self.unsynced_paths.remove(path),
            Durability::Unsynced => self.unsynced_paths.insert(path.to_owned()),
        };
        Ok(())
    }

    fn discard_temp_file(&mut self, path: &str) -> FileResult {
        self.count_down_to_crash()?;
        self.temp_files.remove(path);
        Ok(())
    }

    fn remove(&mut self, path: &str) -> FileResult {
        self.count_down_to_crash()?;
        self.files.remove(path);
        Ok(())
    }

    fn remove_empty_dir(&mut self, path: &str) -> FileResult {
        self.count_down_to_crash()?;
        let mut paths = self.files.keys().chain(self.temp_files.keys()).chain(&self.dirs);
        if !paths.any(|descendant| parent_dirs(descendant).any(|parent| parent == path)) {
            self.dirs.remove(path);
        }
        Ok(())
    }

    fn back_up(&mut self, _: &str, entry: &FileEntry) -> FileResult<String> {
        self.count_down_to_crash()?;
        self.require_disk_space()?;
        self.backups.push(entry.clone());
        Ok(format!("copy {}", self.backups.len()))
    }

    fn resolve_owner(&self, _: Option<&str>, _: Option<&str>) -> FileResult<OwnerIds> {
        Ok(OwnerIds { user: 0, group: 0 })
    }

    fn decrypt_secrets(&self, secrets: &SecretRefs) -> FileResult<BTreeMap<String, String>> {
        Ok(secrets.iter().map(|(name, secret)| (name.clone(), secret.comparison_key())).collect())
    }

    fn run_check(&mut self, command: &[String], pending_changes: &PathChanges) -> FileResult {
        self.count_down_to_crash()?;
        let mut host_with_changes = Self { files: self.files.clone(), ..Self::default() };
        host_with_changes
            .files
            .extend(pending_changes.iter().map(|(path, entry)| (path.clone(), entry.clone().unwrap_or_default())));
        let text = host_with_changes.read_files_with_prefix(&command[0]);
        match text.lines().find(|line| line.contains(MARKER_THAT_FAILS_CHECK)) {
            Some(line) => Err(SimulatedFileHostError::CommandFailed(line.to_owned()).into()),
            None => Ok(()),
        }
    }

    fn run_on_change(&mut self, set: &FileSetId, command: &[String]) -> FileResult {
        self.count_down_to_crash()?;
        let text = self.read_files_with_prefix(&command[0]);
        let should_fail = text.contains(MARKER_THAT_FAILS_SERVICE);
        self.last_on_change_input.insert(set.clone(), text);
        if should_fail {
            Err(SimulatedFileHostError::CommandFailed(MARKER_THAT_FAILS_SERVICE.to_owned()).into())
        } else {
            Ok(())
        }
    }

    fn health_failure(&mut self, check: &HealthCheck) -> Option<String> {
        let HealthCheckMethod::Command(command) = &check.method else { return None };
        let is_unhealthy = self.read_files_with_prefix(&command[0]).contains(MARKER_THAT_FAILS_SERVICE);
        is_unhealthy.then(|| MARKER_THAT_FAILS_SERVICE.to_owned())
    }

    fn reload_units(&mut self) -> FileResult {
        self.count_down_to_crash()
    }

    fn unit_invocation_id(&self, _: &str) -> FileResult<Option<String>> {
        Ok(None)
    }
}
