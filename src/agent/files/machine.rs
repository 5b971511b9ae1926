//! This node as a [`FileHost`]. Every step blocks, so it runs on a thread of its own.

use super::disk::{self, FileInDir, none_if_missing};
use super::{FileSetStore, namespace};
use crate::journal::{JournalledOp, OperationJournal};
use crate::ocf::SEARCH_PATH;
use crate::process::{self, OutputCapture, Program};
use crate::secrets;
use crate::systemd::Systemd;
use hafen_files::{FileEntry, FileHost, FileLedger, FileSetRecords, InstallProgress, PathChanges};
use hafen_model::{ExecStatus, FileSetId, SecretRefs};
use nix::unistd::{Gid, Group, Uid, User};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A push waits for the checks.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// For the `onChange` of a Files document: as long as the operations of a resource by default.
const ON_CHANGE_TIMEOUT: Duration = hafen_model::OperationSettings::DEFAULT_TIMEOUT;
/// How many of the last lines of a command are told. Programs name the mistake first, and then say that they failed.
const MAX_ERROR_LINES: usize = 3;

#[derive(Clone)]
pub struct LocalMachine {
    pub store: Arc<FileSetStore>,
    pub systemd: Arc<Systemd>,
    pub journal: Arc<OperationJournal>,
    pub key_file: PathBuf,
}

/// A command of a manifest, ready to run.
pub fn program_from_command(command: &[String], timeout: Duration) -> Program {
    let env = [("PATH", SEARCH_PATH), ("LC_ALL", "C.UTF-8"), ("HOME", "/root")];
    Program {
        path: command.first().cloned().unwrap_or_default().into(),
        args: command.iter().skip(1).cloned().collect(),
        env: env.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        stdin: None,
        timeout,
        capture: OutputCapture::StdoutAndStderr,
        cgroup: None,
        journal_file: None,
        mount_namespace: None,
    }
}

/// Why a program failed, in one line.
pub fn failure_message(status: ExecStatus, output: &str) -> String {
    let lines: Vec<&str> = output.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    match status {
        ExecStatus::TimedOut => "it did not end in time".to_owned(),
        ExecStatus::Exited(code) if lines.is_empty() => format!("it exited with {code}"),
        _ => lines[lines.len().saturating_sub(MAX_ERROR_LINES)..].join("; "),
    }
}

/// Waits for work on the daemon's runtime.
pub fn block_on<T: Send + 'static>(
    future: impl Future<Output = Result<T, String>> + Send + 'static,
) -> Result<T, String> {
    let runtime = tokio::runtime::Handle::current();
    match runtime.block_on(runtime.spawn(future)) {
        Ok(result) => result,
        // The daemon ends. An error would be stored as a failure of the files.
        Err(error) => std::panic::resume_unwind(Box::new(error)),
    }
}

fn run_blocking(program: Program) -> Result<(), String> {
    block_on(async {
        let finished = process::run(program).await;
        finished.survivors.iter().for_each(|process| process.kill(nix::sys::signal::Signal::SIGKILL));
        if finished.status == ExecStatus::Exited(0) {
            Ok(())
        } else {
            Err(failure_message(finished.status, &finished.output))
        }
    })
}

/// None: the file or its folder is not there.
fn with_file<T>(path: &str, operation: impl FnOnce(&FileInDir) -> io::Result<T>) -> Result<Option<T>, String> {
    none_if_missing(FileInDir::open(Path::new(path), false).and_then(|file| operation(&file)))
        .map_err(|error| format!("{path}: {error}"))
}

fn resolve_id(kind: &str, name: &str, lookup: impl FnOnce(&str) -> nix::Result<Option<u32>>) -> Result<u32, String> {
    name.parse().or_else(|_| {
        let id = lookup(name).map_err(|error| format!("failed to look up the {kind} `{name}`: {error}"))?;
        id.ok_or_else(|| format!("there is no {kind} `{name}`"))
    })
}

impl FileHost for LocalMachine {
    fn records(&self, file_set: &FileSetId) -> Result<FileSetRecords, String> {
        self.store.records(file_set)
    }

    fn other_ledgers(&self, file_set: &FileSetId) -> Vec<Arc<FileLedger>> {
        self.store.other_ledgers(file_set)
    }

    fn save_ledger(&mut self, file_set: &FileSetId, ledger: Option<&FileLedger>) -> Result<(), String> {
        self.store
            .save_ledger(file_set, ledger)
            .map_err(|error| format!("failed to write to hafen's data folder: {error}"))
    }

    fn save_progress(&mut self, file_set: &FileSetId, progress: &InstallProgress) -> Result<(), String> {
        self.store.save_progress(file_set, progress).map_err(|error| format!("failed to note their progress: {error}"))
    }

    fn read_entry(&self, path: &str) -> Result<Option<FileEntry>, String> {
        with_file(path, FileInDir::read)
    }

    fn real_path(&self, path: &str) -> String {
        let Some((directory, name)) = path.rsplit_once('/') else { return path.to_owned() };
        match std::fs::canonicalize(directory) {
            Ok(real_dir) => real_dir.join(name).display().to_string(),
            Err(_) => path.to_owned(),
        }
    }

    fn has_dir(&self, path: &str) -> Result<bool, String> {
        none_if_missing(disk::open_dir(Path::new(path), false))
            .map(|dir| dir.is_some())
            .map_err(|error| format!("{path}: {error}"))
    }

    fn stage(&mut self, path: &str, entry: &FileEntry, fsync: bool) -> Result<(), String> {
        FileInDir::open(Path::new(path), true)
            .and_then(|file| file.stage(entry, fsync))
            .map_err(|error| format!("{path}: {error}"))
    }

    fn commit_staged(&mut self, path: &str, fsync: bool) -> Result<(), String> {
        with_file(path, |file| file.rename_staged(fsync))?
            .ok_or_else(|| format!("{path}: somebody removed the new file"))?;
        // A new file has the SELinux label of its folder, which may not be its own.
        if Path::new("/sys/fs/selinux/enforce").exists()
            && let Err(why) =
                run_blocking(program_from_command(&["restorecon".to_owned(), path.to_owned()], CHECK_TIMEOUT))
        {
            tracing::warn!(path, why, "the file keeps the SELinux label of its folder");
        }
        Ok(())
    }

    fn discard_staged(&mut self, path: &str) -> Result<(), String> {
        with_file(path, FileInDir::discard_staged).map(drop)
    }

    fn remove(&mut self, path: &str) -> Result<(), String> {
        with_file(path, FileInDir::remove).map(drop)
    }

    fn remove_empty_dir(&mut self, path: &str) -> Result<(), String> {
        with_file(path, FileInDir::remove_dir_if_empty).map(drop)
    }

    fn back_up(&mut self, path: &str, entry: &FileEntry) -> Result<String, String> {
        let backup_path = self
            .store
            .back_up_edit(path, entry)
            .map_err(|error| format!("failed to keep the edit of {path}: {error}"))?;
        Ok(backup_path.display().to_string())
    }

    fn resolve_owner(&self, owner: Option<&str>, group: Option<&str>) -> Result<(u32, u32), String> {
        let resolve_user = |name| {
            resolve_id("user", name, |name| Ok(User::from_name(name)?.map(|resolve_user| resolve_user.uid.as_raw())))
        };
        let resolve_group =
            |name| resolve_id("group", name, |name| Ok(Group::from_name(name)?.map(|group| group.gid.as_raw())));
        Ok((
            owner.map_or(Ok(Uid::effective().as_raw()), resolve_user)?,
            group.map_or(Ok(Gid::effective().as_raw()), resolve_group)?,
        ))
    }

    fn decrypt_secrets(&self, secrets: &SecretRefs) -> Result<BTreeMap<String, String>, String> {
        Ok(secrets::decrypt_all(secrets, &self.key_file)?
            .into_iter()
            .map(|(name, text)| (name, text.to_string()))
            .collect())
    }

    fn run_check(&mut self, command: &[String], changes: &PathChanges) -> Result<(), String> {
        let namespace =
            (!changes.is_empty()).then(|| namespace::create_namespace(changes, &self.store.scratch_dir()?)).transpose();
        let namespace = namespace.map_err(|error| format!("it needs a mount namespace of its own: {error}"))?;
        run_blocking(Program { mount_namespace: namespace, ..program_from_command(command, CHECK_TIMEOUT) })
    }

    fn run_on_change(&mut self, file_set: &FileSetId, command: &[String]) -> Result<(), String> {
        let begin_result = self.journal.begin(JournalledOp::Reaction { set: file_set.clone() });
        let (entry, journal_file) = begin_result.map_err(|error| format!("failed to write the journal: {error}"))?;
        let result = run_blocking(Program {
            journal_file: Some(journal_file),
            ..program_from_command(command, ON_CHANGE_TIMEOUT)
        });
        entry.finish();
        result
    }

    fn reload_units(&mut self) -> Result<(), String> {
        let systemd = Arc::clone(&self.systemd);
        block_on(async move { systemd.reload_units().await })
    }

    fn unit_invocation_id(&self, unit: &str) -> Result<Option<String>, String> {
        let (systemd, unit) = (Arc::clone(&self.systemd), unit.to_owned());
        block_on(async move { systemd.invocation_id(&unit).await })
    }
}
