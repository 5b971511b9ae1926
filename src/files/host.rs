//! The IO that installing files needs from a machine.

use super::{DirectoryAttributes, FileEntry, FileLedger, FileResult, FileSetRecords, InstallProgress};
use hafen_model::{FileSetId, HealthCheck, SecretRefs};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The new content of each changed path. None means that the file at the path is removed.
pub type PathChanges = BTreeMap<String, Option<FileEntry>>;

/// Whether a write is flushed to the disk with fsync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// The write survives a power loss.
    Synced,
    Unsynced,
}

/// The numeric ids of a file's user and group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnerIds {
    pub user: u32,
    pub group: u32,
}

/// The file system and programs of a node. Each step is atomic.
pub trait FileHost {
    fn records(&self, set: &FileSetId) -> FileResult<FileSetRecords>;
    fn records_of_other_file_sets(&self, set: &FileSetId) -> Vec<Arc<FileLedger>>;
    /// Stores the persistent record of a file set, with fsync. If `ledger` is None, deletes all records of the file
    /// set.
    fn save_ledger(&mut self, set: &FileSetId, ledger: Option<&FileLedger>) -> FileResult;
    fn save_progress(&mut self, set: &FileSetId, progress: &InstallProgress) -> FileResult;

    fn read_entry(&self, path: &str) -> FileResult<Option<FileEntry>>;
    /// The path with the symbolic links among its parent directories resolved. It is unchanged if the directory does
    /// not exist.
    fn real_path(&self, path: &str) -> String {
        path.to_owned()
    }
    fn has_dir(&self, path: &str) -> FileResult<bool>;
    /// Creates a directory and its parents if they are missing, and sets the attributes that differ.
    fn ensure_dir(&mut self, path: &str, attributes: DirectoryAttributes) -> FileResult;
    /// Writes `entry` to a temporary file next to `path`, and creates missing parent directories.
    fn write_temp_file(&mut self, path: &str, entry: &FileEntry, durability: Durability) -> FileResult;
    /// Renames the temporary file that [`Self::write_temp_file`] wrote to `path`.
    fn rename_temp_file(&mut self, path: &str, durability: Durability) -> FileResult;
    /// Removes the temporary file that [`Self::write_temp_file`] wrote for `path`, if there is one.
    fn discard_temp_file(&mut self, path: &str) -> FileResult;
    fn remove(&mut self, path: &str) -> FileResult;
    /// Removes a directory if it is empty.
    fn remove_empty_dir(&mut self, path: &str) -> FileResult;
    /// Stores a permanent backup of a file, and returns the path of the backup.
    fn back_up(&mut self, path: &str, entry: &FileEntry) -> FileResult<String>;

    /// Looks up the ids of a user and a group. The default for each is the daemon's own.
    fn resolve_owner(&self, owner: Option<&str>, group: Option<&str>) -> FileResult<OwnerIds>;
    fn decrypt_secrets(&self, secrets: &SecretRefs) -> FileResult<BTreeMap<String, String>>;
    /// Runs a check command that sees the file system with the changes in `pending_changes` applied. No other process
    /// sees them.
    fn run_check(&mut self, command: &[String], pending_changes: &PathChanges) -> FileResult;
    /// Runs the `onChange` command of a file set that belongs to no resource.
    fn run_on_change(&mut self, set: &FileSetId, command: &[String]) -> FileResult;
    /// Runs the health check of a service after an `onChange` command, and returns the reason if it does not pass.
    fn health_failure(&mut self, check: &HealthCheck) -> Option<String>;
    /// Runs the equivalent of `systemctl daemon-reload`.
    fn reload_units(&mut self) -> FileResult;
    /// systemd's `InvocationID` of a unit, which changes with every start. None if the unit does not run.
    fn unit_invocation_id(&self, unit: &str) -> FileResult<Option<String>>;
}
