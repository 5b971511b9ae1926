//! All work with files is made of these steps on a machine.

use super::{FileEntry, FileLedger, FileSetRecords, InstallProgress};
use hafen_model::{FileSetId, SecretRefs};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What is to lie at each path. None: nothing.
pub type PathChanges = BTreeMap<String, Option<FileEntry>>;

/// The error is a sentence for people.
pub(super) type FileResult<T = ()> = Result<T, String>;

/// A node. Each step happens whole or not at all.
pub trait FileHost {
    fn records(&self, set: &FileSetId) -> FileResult<FileSetRecords>;
    fn other_ledgers(&self, set: &FileSetId) -> Vec<Arc<FileLedger>>;
    /// Stores and syncs a ledger. None deletes all records of the set.
    fn save_ledger(&mut self, set: &FileSetId, ledger: Option<&FileLedger>) -> FileResult;
    fn save_progress(&mut self, set: &FileSetId, progress: &InstallProgress) -> FileResult;

    fn read_entry(&self, path: &str) -> FileResult<Option<FileEntry>>;
    /// The path with all links among its directories resolved, as far as they exist.
    fn real_path(&self, path: &str) -> String {
        path.to_owned()
    }
    fn has_dir(&self, path: &str) -> FileResult<bool>;
    /// Writes a file beside its path, and makes the folders for it.
    fn stage(&mut self, path: &str, entry: &FileEntry, sync: bool) -> FileResult;
    /// Puts the staged file in place.
    fn commit_staged(&mut self, path: &str, sync: bool) -> FileResult;
    /// Removes the staged file, if there is one.
    fn discard_staged(&mut self, path: &str) -> FileResult;
    fn remove(&mut self, path: &str) -> FileResult;
    /// Removes a folder, unless something lies in it.
    fn remove_empty_dir(&mut self, path: &str) -> FileResult;
    /// Keeps a copy of an edited file for good. Returns where.
    fn back_up(&mut self, path: &str, entry: &FileEntry) -> FileResult<String>;

    /// The numbers of a user and a group. None: the daemon's own.
    fn resolve_owner(&self, owner: Option<&str>, group: Option<&str>) -> FileResult<(u32, u32)>;
    fn decrypt_secrets(&self, secrets: &SecretRefs) -> FileResult<BTreeMap<String, String>>;
    /// Runs a command that alone sees these changes.
    fn run_check(&mut self, command: &[String], overlay: &PathChanges) -> FileResult;
    /// Runs the `onChange` of files that belong to no resource.
    fn run_on_change(&mut self, set: &FileSetId, command: &[String]) -> FileResult;
    fn reload_units(&mut self) -> FileResult;
    /// systemd's id of the present run of a unit. None: it does not run.
    fn unit_invocation_id(&self, unit: &str) -> FileResult<Option<String>>;
}
