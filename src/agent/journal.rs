//! A record on disk of the operations that run on this node. After a restart, the daemon reads it to find the programs
//! that are still running.
//!
//! Each action except monitors and probes has a file `DATA_DIR/journal/…` while it runs. The file has two lines: a line
//! of JSON that describes the operation, written before the program starts, and the program's own `/proc` line (process
//! id, start time). The child writes the second line itself before it executes the program.
//! [`OperationJournal::interrupted_operations`] returns the entries of earlier runs of the daemon.
//!
//! Invariants: no program runs whose process id is not in its file (a child whose daemon dies before that line is
//! complete dies with it). hafen ends a process only if its id *and* its start time match the file, on the same boot.
//!
//! The files are not synced to disk: the journal must outlive the daemon, not the machine. After a power cut nothing
//! runs, and the remaining files belong to an earlier boot.

use super::leftovers::LeftoverProcesses;
use super::process::pidfd_open;
use super::process_info::{ProcessInfo, descendants_of};
use hafen_model::{ActionKind, DeviceId, Epoch, InstanceId, NodeId};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Time between SIGTERM and SIGKILL for an operation that an earlier run of the daemon left running.
const SIGTERM_GRACE: Duration = Duration::from_secs(1);
/// How long a killed process may take to go away before it is reported as stuck.
const SIGKILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The operation that a journal entry describes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JournalledOperation {
    Action {
        instance: InstanceId,
        kind: ActionKind,
        epoch: Option<Epoch>,
    },
    /// A start or stop of a systemd unit. systemd does the work, so there is no child process.
    Unit {
        instance: InstanceId,
        kind: ActionKind,
        epoch: Option<Epoch>,
        unit: String,
        /// None in the entries of earlier releases.
        timeout: Option<Duration>,
    },
    Fence {
        device: DeviceId,
        target: NodeId,
        action: String,
    },
    /// The `onChange` command of a Files document, which runs after its files have changed.
    Reaction {
        set: hafen_model::FileSetId,
    },
}

/// An operation that was still in the journal when this daemon started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterruptedOperation {
    pub operation: JournalledOperation,
    process: Option<ProcessInfo>,
    path: PathBuf,
}

/// What happened to an operation that was running when the daemon died. Except for `NeverRan`, it is unknown whether
/// the operation had its effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InterruptedOperationOutcome {
    /// The daemon died before the program was executed.
    NeverRan,
    /// The program had ended by itself before this daemon looked for it.
    AlreadyExited,
    /// The program still ran, and this daemon ended it.
    Killed,
    /// The process was killed but does not go away: it sleeps in the kernel. No action may run on its instance.
    Stuck,
}

/// An operation is not started, because its journal entry cannot be written.
#[derive(Debug, thiserror::Error)]
#[error("failed to write hafen's operation journal: {0}")]
pub struct JournalWriteError(pub std::io::Error);

/// Whether an operation is recorded in the journal. A read-only operation is not, because a restarted daemon need not
/// kill it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JournalPolicy {
    Write,
    Skip,
}

impl JournalPolicy {
    pub fn for_action(kind: ActionKind) -> Self {
        if matches!(kind, ActionKind::Probe | ActionKind::Monitor) { Self::Skip } else { Self::Write }
    }
}

/// Records each running operation in a file, so that a restarted daemon can find and kill its process.
pub struct OperationJournal {
    dir: PathBuf,
    /// Takes the entries while the disk of `dir` is full. `dir` stays the first choice, because an earlier release looks
    /// only there after a downgrade.
    fallback_dir: Option<PathBuf>,
    boot_id: String,
    next_sequence_number: AtomicU64,
}

/// The journal entry of a running operation. Dropping this value keeps the file: call [`OpenJournalEntry::finish`] to
/// remove it.
#[must_use]
pub struct OpenJournalEntry {
    path: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct JournalHeader {
    /// The kernel's boot id, which may differ from the boot id that the node reports. Process ids are valid only on the
    /// same kernel boot.
    #[serde(rename = "boot")]
    boot_id: String,
    #[serde(rename = "op")]
    operation: JournalledOperation,
}

impl OperationJournal {
    pub fn open(dir: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned();
        Ok(Self { dir, fallback_dir: None, boot_id, next_sequence_number: AtomicU64::new(0) })
    }

    pub fn with_fallback_dir(self, dir: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&dir)?;
        Ok(Self { fallback_dir: Some(dir), ..self })
    }

    /// The kernel's id of the present boot.
    pub fn boot_id(&self) -> &str {
        &self.boot_id
    }

    /// Like [`Self::begin`], but creates no entry and returns None for [`JournalPolicy::Skip`].
    pub fn begin_entry_if_required(
        &self,
        policy: JournalPolicy,
        operation: JournalledOperation,
    ) -> Result<Option<(OpenJournalEntry, File)>, JournalWriteError> {
        match policy {
            JournalPolicy::Write => self.begin(operation).map(Some).map_err(JournalWriteError),
            JournalPolicy::Skip => Ok(None),
        }
    }

    /// Creates the journal entry of an operation. Also returns the entry's file, to which the child process must append
    /// its `/proc/self/stat` line.
    pub fn begin(&self, operation: JournalledOperation) -> io::Result<(OpenJournalEntry, File)> {
        let header = serde_json::to_string(&JournalHeader { boot_id: self.boot_id.clone(), operation })
            .map_err(io::Error::other)?;
        match (self.create_entry(&self.dir, &header), &self.fallback_dir) {
            (Err(_), Some(fallback_dir)) => self.create_entry(fallback_dir, &header),
            (result, _) => result,
        }
    }

    fn create_entry(&self, dir: &Path, header: &str) -> io::Result<(OpenJournalEntry, File)> {
        loop {
            let sequence_number = self.next_sequence_number.fetch_add(1, Ordering::Relaxed);
            let path = dir.join(format!("{}-{sequence_number}.json", std::process::id()));
            match OpenOptions::new().append(true).create_new(true).open(&path) {
                Ok(mut file) => {
                    writeln!(file, "{header}").inspect_err(|_| remove_entry_file(&path))?;
                    return Ok((OpenJournalEntry { path }, file));
                }
                // An earlier run of the daemon had the same process id and left this file, which happens mostly in
                // containers. Keep the file, and try the next sequence number.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// The operations that earlier runs of the daemon have begun in this boot. Call it before the first [`Self::begin`].
    pub fn interrupted_operations(&self) -> Vec<InterruptedOperation> {
        let mut paths = Vec::new();
        for dir in self.fallback_dir.iter().chain([&self.dir]) {
            match fs::read_dir(dir) {
                Ok(entries) => paths.extend(entries.flatten().map(|entry| entry.path())),
                Err(error) => {
                    tracing::error!(directory = %dir.display(), %error, "failed to read hafen's operation journal");
                }
            }
        }
        paths.sort();
        paths.into_iter().filter_map(|path| self.read_entry(path)).collect()
    }

    fn read_entry(&self, path: PathBuf) -> Option<InterruptedOperation> {
        let text = fs::read_to_string(&path).unwrap_or_default();
        let mut lines = text.lines();
        let header: Option<JournalHeader> = lines.next().and_then(|line| serde_json::from_str(line).ok());
        let Some(header) = header.filter(|header| header.boot_id == self.boot_id) else {
            // The entry is from another boot, or a crash of the machine cut it off. Its program cannot be running.
            remove_entry_file(&path);
            return None;
        };
        Some(InterruptedOperation {
            operation: header.operation,
            process: lines.next().and_then(ProcessInfo::parse),
            path,
        })
    }
}

impl InterruptedOperation {
    /// Ends the program of this operation, and waits for its end. Processes that an operation on an instance left behind
    /// are noted in `leftovers`. The entry is removed unless the program is stuck.
    pub async fn terminate(self, leftovers: &LeftoverProcesses) -> InterruptedOperationOutcome {
        let outcome = match self.process {
            Some(process) => {
                // List the descendants before the process is killed. While the process lives, it adopts their orphans
                // (PR_SET_CHILD_SUBREAPER). Once it is dead, they get another parent, and nothing shows where they came
                // from.
                let descendants = if process.is_alive() { descendants_of(&[process.pid]) } else { Vec::new() };
                let outcome = terminate_group(process).await;
                if let JournalledOperation::Action { instance, kind, .. } = &self.operation
                    && *kind != ActionKind::Notify
                {
                    leftovers.record(instance, &descendants);
                }
                outcome
            }
            None => InterruptedOperationOutcome::NeverRan,
        };
        if outcome == InterruptedOperationOutcome::Stuck {
            tracing::error!(op = ?self.operation, "cannot kill an operation interrupted by a daemon restart");
        } else {
            tracing::warn!(op = ?self.operation, ?outcome, "ended an operation interrupted by a daemon restart");
            self.finish();
        }
        outcome
    }

    /// Removes the entry: the operation has ended.
    pub fn finish(self) {
        remove_entry_file(&self.path);
    }
}

impl OpenJournalEntry {
    /// Removes the entry: the operation has ended.
    pub fn finish(self) {
        remove_entry_file(&self.path);
    }

    /// Removes the entry when the operation has ended. If the operation's process was killed but has not exited yet,
    /// the entry is removed only after that exit.
    pub fn remove_after_process_exit(self, unkillable_child: Option<tokio::process::Child>) {
        match unkillable_child {
            None => self.finish(),
            Some(mut child) => {
                tracing::error!(pid = child.id(), "a killed agent has not exited: it is blocked in the kernel");
                tokio::spawn(async move {
                    let _ = child.wait().await;
                    self.finish();
                });
            }
        }
    }
}

/// Terminates the process group that this process leads. If the group leader has already exited, nothing is killed: the
/// rest of the group is the service that it started, and must keep running.
async fn terminate_group(process: ProcessInfo) -> InterruptedOperationOutcome {
    // Open the descriptor before the check: it keeps referring to this process even if the id is reused.
    let Ok(pidfd) = pidfd_open(process.pid) else { return InterruptedOperationOutcome::AlreadyExited };
    if !process.is_alive() || process.pid <= 1 {
        return InterruptedOperationOutcome::AlreadyExited;
    }
    let process_group_id = Pid::from_raw(process.pid);
    for (signal, timeout) in [(Signal::SIGTERM, SIGTERM_GRACE), (Signal::SIGKILL, SIGKILL_TIMEOUT)] {
        let _ = killpg(process_group_id, signal);
        if tokio::time::timeout(timeout, pidfd.readable()).await.is_ok() {
            // Kill the rest of the group, which may have ignored SIGTERM. The kernel does not reuse the group's id
            // while a member lives.
            let _ = killpg(process_group_id, Signal::SIGKILL);
            return InterruptedOperationOutcome::Killed;
        }
    }
    InterruptedOperationOutcome::Stuck
}

fn remove_entry_file(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        tracing::warn!(path = %path.display(), %error, "failed to remove an operation journal entry");
    }
}

#[cfg(test)]
mod tests {
    use super::super::process::{OutputCapture, Program, run};
    use super::*;
    use std::collections::BTreeMap;

    fn start_operation() -> JournalledOperation {
        JournalledOperation::Action {
            instance: InstanceId::numbered("db", 1),
            kind: ActionKind::Start,
            epoch: Some(Epoch(7)),
        }
    }

    async fn terminate_all(
        journal: &OperationJournal,
        leftovers: &LeftoverProcesses,
    ) -> Vec<InterruptedOperationOutcome> {
        let mut outcomes = Vec::new();
        for interrupted in journal.interrupted_operations() {
            assert_eq!(interrupted.operation, start_operation());
            outcomes.push(interrupted.terminate(leftovers).await);
        }
        outcomes
    }

    #[test]
    fn the_entry_of_a_unit_by_an_earlier_release_is_read() {
        let entry = r#"{"Unit":{"instance":"web","kind":"Start","epoch":7,"unit":"web.service"}}"#;
        assert!(matches!(serde_json::from_str(entry).unwrap(), JournalledOperation::Unit { timeout: None, .. }));
    }

    fn program(script: &str, journal_file: File) -> Program {
        Program {
            path: "/bin/sh".into(),
            args: vec!["-c".into(), script.into()],
            env: BTreeMap::from([("PATH".into(), "/usr/bin:/bin".into())]),
            stdin: None,
            timeout: Duration::from_secs(30),
            capture: OutputCapture::StdoutAndStderr,
            cgroup: None,
            mount_namespace: None,
            journal_file: Some(journal_file),
        }
    }

    #[tokio::test]
    async fn an_operation_left_running_is_ended_and_reported() {
        let dir = tempfile::tempdir().unwrap();
        let leftovers_dir = tempfile::tempdir().unwrap();
        let leftovers =
            LeftoverProcesses::open(leftovers_dir.path().into(), "b1".into(), leftovers_dir.path()).unwrap();
        let journal = OperationJournal::open(dir.path().into()).unwrap();
        let (entry, file) = journal.begin(start_operation()).unwrap();
        // Nothing reads the result of this task, just as if the daemon that started the program had died.
        let path = entry.path.clone();
        let orphaned_run = tokio::spawn(run(program("sleep 60", file)));
        while fs::read_to_string(&path).unwrap().lines().count() < 2 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let next_journal = OperationJournal::open(dir.path().into()).unwrap();
        assert_eq!(terminate_all(&next_journal, &leftovers).await, [InterruptedOperationOutcome::Killed]);
        assert_eq!(orphaned_run.await.unwrap().status, hafen_model::ExecStatus::Failed);
        assert_eq!(terminate_all(&next_journal, &leftovers).await, []);
    }

    #[tokio::test]
    async fn a_recycled_process_id_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let leftovers_dir = tempfile::tempdir().unwrap();
        let leftovers =
            LeftoverProcesses::open(leftovers_dir.path().into(), "b1".into(), leftovers_dir.path()).unwrap();
        let journal = OperationJournal::open(dir.path().into()).unwrap();
        let mut unrelated_process = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let pid = unrelated_process.id();
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        let process = ProcessInfo::parse(&stat).unwrap();
        let (_, mut file) = journal.begin(start_operation()).unwrap();
        file.write_all(stat.replace(&format!(" {} ", process.start_time_ticks), " 1 ").as_bytes()).unwrap();
        assert_eq!(terminate_all(&journal, &leftovers).await, [InterruptedOperationOutcome::AlreadyExited]);
        assert!(unrelated_process.try_wait().unwrap().is_none(), "it still runs");
        unrelated_process.kill().unwrap();
        unrelated_process.wait().unwrap();
    }

    #[tokio::test]
    async fn an_entry_without_a_process_never_ran_and_one_of_another_boot_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let leftovers_dir = tempfile::tempdir().unwrap();
        let leftovers =
            LeftoverProcesses::open(leftovers_dir.path().into(), "b1".into(), leftovers_dir.path()).unwrap();
        let journal = OperationJournal::open(dir.path().into()).unwrap();
        let (_, _) = journal.begin(start_operation()).unwrap();
        assert_eq!(terminate_all(&journal, &leftovers).await, [InterruptedOperationOutcome::NeverRan]);
        let (entry, _) = journal.begin(start_operation()).unwrap();
        let text = fs::read_to_string(&entry.path).unwrap().replace(&journal.boot_id, "another");
        fs::write(&entry.path, text).unwrap();
        assert_eq!(terminate_all(&journal, &leftovers).await, []);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
