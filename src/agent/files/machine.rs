//! Implements [`FileHost`] with the real file system and programs of this node. Every method blocks, so callers use a
//! blocking thread.

use super::disk::{self, FileInDir, MissingDirPolicy, none_if_missing};
use super::{FileSetStore, namespace};
use crate::command::{self, CommandFailure, block_on};
use crate::journal::{JournalWriteError, JournalledOperation, OperationJournal};
use crate::mounts::ManagedMounts;
use crate::process::Program;
use crate::systemd::Systemd;
use crate::{secrets, selinux};
use hafen_files::{
    DirectoryAttributes, Durability, FileEntry, FileError, FileHost, FileLedger, FileResult, FileSetRecords,
    InstallProgress, OwnerIds, PathChanges,
};
use hafen_model::{ExecStatus, FileSetId, HealthCheck, SecretRefs};
use nix::unistd::{Gid, Group, Uid, User};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The time-out of a check command. It is short, because a push waits for the checks.
const CHECK_COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The time-out of the `onChange` command of a Files document. It equals the default time-out of a resource's
/// operations.
const ON_CHANGE_TIMEOUT: Duration = hafen_model::OperationSettings::DEFAULT_TIMEOUT;

#[derive(Clone)]
pub struct LocalFileHost {
    pub managed_mounts: Arc<Mutex<ManagedMounts>>,
    pub store: Arc<FileSetStore>,
    pub systemd: Arc<Systemd>,
    pub journal: Arc<OperationJournal>,
    pub key_file: PathBuf,
    /// The directory that stands for `/` in the paths of manifests.
    pub root: PathBuf,
}

/// Why an operation on the files of this node failed. A message includes its cause, because it is stored as one line.
#[derive(Debug, thiserror::Error)]
enum FileHostError {
    #[error("{path}: {cause}")]
    Io { path: String, cause: io::Error },
    #[error("{path}: the new file was deleted before hafen could install it")]
    TempFileRemoved { path: String },
    #[error("failed to write to hafen's data directory: {0}")]
    SaveFileSetRecord(io::Error),
    #[error("failed to record the progress of the config update: {0}")]
    SaveInstallProgress(io::Error),
    #[error("failed to back up the locally edited file {path}: {cause}")]
    BackUpEditedFile { path: String, cause: io::Error },
    #[error("failed to look up the {kind} `{name}`: {cause}")]
    LookUpAccount { kind: AccountKind, name: String, cause: nix::Error },
    #[error("{kind} `{name}` does not exist")]
    UnknownAccount { kind: AccountKind, name: String },
    #[error("failed to create a mount namespace for the config check: {0}")]
    CreateMountNamespace(io::Error),
}

impl From<FileHostError> for FileError {
    fn from(error: FileHostError) -> Self {
        Self::host(error)
    }
}

#[derive(Debug, Clone, Copy)]
enum AccountKind {
    User,
    Group,
}

impl std::fmt::Display for AccountKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::User => "user",
            Self::Group => "group",
        })
    }
}

impl LocalFileHost {
    /// Creates a mount namespace in which the files look as if `changes` were installed.
    fn create_mount_namespace(&self, changes: &PathChanges) -> io::Result<File> {
        namespace::create_mount_namespace(changes, &self.store.scratch_dir()?, &self.managed_mounts())
    }

    fn local_path(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    fn create_parent_dirs(&self, path: &str) -> FileResult<FileInDir> {
        let local_path = self.local_path(path);
        let new_dirs: Vec<&Path> = local_path.ancestors().skip(1).take_while(|dir| !dir.exists()).collect();
        let file = with_path_context(path, FileInDir::open(&local_path, MissingDirPolicy::Create))?;
        new_dirs.into_iter().for_each(selinux::restore_label);
        Ok(file)
    }

    /// Runs an operation on a file, and returns its result. Returns None if the file or its directory does not exist.
    fn with_file_if_exists<T>(
        &self,
        path: &str,
        operation: impl FnOnce(&FileInDir) -> io::Result<T>,
    ) -> FileResult<Option<T>> {
        let result = FileInDir::open(&self.local_path(path), MissingDirPolicy::Fail).and_then(|file| operation(&file));
        with_path_context(path, none_if_missing(result))
    }

    pub fn managed_mounts(&self) -> ManagedMounts {
        self.managed_mounts.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl FileHost for LocalFileHost {
    fn records(&self, file_set: &FileSetId) -> FileResult<FileSetRecords> {
        self.store.records(file_set).map_err(FileError::host)
    }

    fn records_of_other_file_sets(&self, file_set: &FileSetId) -> Vec<Arc<FileLedger>> {
        self.store.records_of_other_file_sets(file_set)
    }

    fn save_ledger(&mut self, file_set: &FileSetId, ledger: Option<&FileLedger>) -> FileResult {
        Ok(self.store.save_ledger(file_set, ledger).map_err(FileHostError::SaveFileSetRecord)?)
    }

    fn save_progress(&mut self, file_set: &FileSetId, progress: &InstallProgress) -> FileResult {
        Ok(self.store.save_progress(file_set, progress).map_err(FileHostError::SaveInstallProgress)?)
    }

    fn read_entry(&self, path: &str) -> FileResult<Option<FileEntry>> {
        self.with_file_if_exists(path, FileInDir::read)
    }

    fn real_path(&self, path: &str) -> String {
        let Some((directory, name)) = path.rsplit_once('/') else { return path.to_owned() };
        match std::fs::canonicalize(self.local_path(directory)) {
            Ok(real_dir) => real_dir.join(name).display().to_string(),
            Err(_) => path.to_owned(),
        }
    }

    fn has_dir(&self, path: &str) -> FileResult<bool> {
        let dir =
            with_path_context(path, none_if_missing(disk::open_dir(&self.local_path(path), MissingDirPolicy::Fail)))?;
        Ok(dir.is_some())
    }

    fn ensure_dir(&mut self, path: &str, attributes: DirectoryAttributes) -> FileResult {
        let dir = self.create_parent_dirs(path)?;
        let is_new = !self.local_path(path).exists();
        with_path_context(path, dir.ensure_is_dir(attributes))?;
        if is_new {
            selinux::restore_label(&self.local_path(path));
        }
        Ok(())
    }

    fn write_temp_file(&mut self, path: &str, entry: &FileEntry, durability: Durability) -> FileResult {
        let file = self.create_parent_dirs(path)?;
        with_path_context(path, file.write_temp_file(entry, durability))
    }

    fn rename_temp_file(&mut self, path: &str, durability: Durability) -> FileResult {
        if self.with_file_if_exists(path, |file| file.rename_temp_file_into_place(durability))?.is_none() {
            return Err(FileHostError::TempFileRemoved { path: path.to_owned() }.into());
        }
        selinux::restore_label(&self.local_path(path));
        Ok(())
    }

    fn discard_temp_file(&mut self, path: &str) -> FileResult {
        self.with_file_if_exists(path, FileInDir::discard_temp_file).map(drop)
    }

    fn remove(&mut self, path: &str) -> FileResult {
        self.with_file_if_exists(path, FileInDir::remove).map(drop)
    }

    fn remove_empty_dir(&mut self, path: &str) -> FileResult {
        self.with_file_if_exists(path, FileInDir::remove_dir_if_empty).map(drop)
    }

    fn back_up(&mut self, path: &str, entry: &FileEntry) -> FileResult<String> {
        let backup_path = self
            .store
            .back_up_edited_file(path, entry)
            .map_err(|cause| FileHostError::BackUpEditedFile { path: path.to_owned(), cause })?;
        Ok(backup_path.display().to_string())
    }

    fn resolve_owner(&self, owner: Option<&str>, group: Option<&str>) -> FileResult<OwnerIds> {
        let user = match owner {
            Some(name) => resolve_user_or_group_id(AccountKind::User, name)?,
            None => Uid::effective().as_raw(),
        };
        let group = match group {
            Some(name) => resolve_user_or_group_id(AccountKind::Group, name)?,
            None => Gid::effective().as_raw(),
        };
        Ok(OwnerIds { user, group })
    }

    fn decrypt_secrets(&self, secrets: &SecretRefs) -> FileResult<BTreeMap<String, String>> {
        let decrypted_secrets = secrets::decrypt_all(secrets, &self.key_file).map_err(FileError::host)?;
        Ok(decrypted_secrets.into_iter().map(|(name, text)| (name, text.to_string())).collect())
    }

    fn run_check(&mut self, command: &[String], changes: &PathChanges) -> FileResult {
        let mut program = command::program(command, CHECK_COMMAND_TIMEOUT);
        if !changes.is_empty() {
            program.mount_namespace =
                Some(self.create_mount_namespace(changes).map_err(FileHostError::CreateMountNamespace)?);
        }
        run_blocking(program)
    }

    fn run_on_change(&mut self, file_set: &FileSetId, command: &[String]) -> FileResult {
        let operation = JournalledOperation::Reaction { set: file_set.clone() };
        let (journal_entry, journal_file) =
            self.journal.begin(operation).map_err(|cause| FileError::host(JournalWriteError(cause)))?;
        let result =
            run_blocking(Program { journal_file: Some(journal_file), ..command::program(command, ON_CHANGE_TIMEOUT) });
        journal_entry.finish();
        result
    }

    fn health_failure(&mut self, check: &HealthCheck) -> Option<String> {
        let check = check.clone();
        let reason = block_on(async move { crate::health::failure_after_reload(&check).await })?;
        Some(self.store.redact(reason))
    }

    fn reload_units(&mut self) -> FileResult {
        let systemd = Arc::clone(&self.systemd);
        block_on(async move { systemd.reload_units().await }).map_err(FileError::host)
    }

    fn unit_invocation_id(&self, unit: &str) -> FileResult<Option<String>> {
        let systemd = Arc::clone(&self.systemd);
        let unit = unit.to_owned();
        block_on(async move { systemd.invocation_id(&unit).await }).map_err(FileError::host)
    }
}

fn run_blocking(program: Program) -> FileResult {
    let program_result = block_on(command::run(program));
    if program_result.status != ExecStatus::Exited(0) {
        return Err(FileError::host(CommandFailure::new(program_result.status, program_result.output.expose())));
    }
    Ok(())
}

fn with_path_context<T>(path: &str, result: io::Result<T>) -> FileResult<T> {
    result.map_err(|cause| FileHostError::Io { path: path.to_owned(), cause }.into())
}

/// The id of a user or group, which is given by its name or as a number.
fn resolve_user_or_group_id(kind: AccountKind, name: &str) -> Result<u32, FileHostError> {
    if let Ok(id) = name.parse() {
        return Ok(id);
    }
    match look_up_user_or_group(kind, name) {
        Ok(Some(id)) => Ok(id),
        Ok(None) => Err(FileHostError::UnknownAccount { kind, name: name.to_owned() }),
        Err(cause) => Err(FileHostError::LookUpAccount { kind, name: name.to_owned(), cause }),
    }
}

fn look_up_user_or_group(kind: AccountKind, name: &str) -> nix::Result<Option<u32>> {
    Ok(match kind {
        AccountKind::User => User::from_name(name)?.map(|user| user.uid.as_raw()),
        AccountKind::Group => Group::from_name(name)?.map(|group| group.gid.as_raw()),
    })
}
