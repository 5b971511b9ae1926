//! Simulates the backup jobs of libvirt, the guest's agent, and a shared directory of backups.

use super::SimHostError;
use super::libvirt::SimLibvirtRequest;
use super::tasks::GuestTaskReplay;
use crate::check::Invariant;
use crate::world::Sim;
use hafen_guest::{BackupError, BackupHost, BackupProgress, GuestResult, ThawOutcome};
use hafen_model::spec::guest::Guest;
use hafen_model::spec::guest::backup::INCOMPLETE_BACKUP_SUFFIX;
use std::collections::BTreeMap;

const JOB_DURATION_MS: u64 = 2_500;

/// What a host has noted about its backup. Its QEMU process has the job itself.
#[derive(Debug, Clone)]
pub(super) struct HostBackup {
    path: String,
    has_begun: bool,
    was_frozen: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct SharedBackups {
    /// For the path of each directory, whether its files have all data.
    pub directories: BTreeMap<String, bool>,
    pub is_guest_frozen: bool,
    /// Whether a freeze ends by itself before the job begins, as a slow one does on Windows.
    pub does_freeze_lapse: bool,
    /// Whether the next job fails, as on a full disk.
    pub fails_next_job: bool,
}

fn incomplete_path(path: &str) -> String {
    format!("{path}{INCOMPLETE_BACKUP_SUFFIX}")
}

impl Sim {
    pub(super) fn is_backup_job_running(&mut self, host: usize) -> bool {
        let ends_at_ms = self.hypervisor_mut(host).qemu_process.and_then(|qemu| qemu.backup_ends_at_ms);
        ends_at_ms.is_some_and(|ends_at_ms| self.now_ms < ends_at_ms)
    }

    fn set_backup_job_end(&mut self, host: usize, ends_at_ms: Option<u64>) {
        if let Some(qemu) = &mut self.hypervisor_mut(host).qemu_process {
            qemu.backup_ends_at_ms = ends_at_ms;
        }
    }

    fn backup_progress(&mut self, host: usize) -> BackupProgress {
        if self.is_backup_job_running(host) {
            return BackupProgress::Running;
        }
        let hypervisor = self.hypervisor_mut(host);
        let has_job_ended = hypervisor.qemu_process.is_some_and(|qemu| qemu.backup_ends_at_ms.is_some());
        let Some(backup) = hypervisor.backup.clone().filter(|backup| backup.has_begun && has_job_ended) else {
            return BackupProgress::Failed(BackupError::OutcomeUnknown);
        };
        if self.guests.backups.fails_next_job {
            return BackupProgress::Failed(BackupError::JobFailed);
        }
        self.guests
            .backups
            .directories
            .entry(incomplete_path(&backup.path))
            .and_modify(|has_all_data| *has_all_data = true);
        BackupProgress::Completed { was_frozen: backup.was_frozen }
    }

    fn publish_backup(&mut self, host: usize, path: &str) {
        let directories = &mut self.guests.backups.directories;
        let Some(has_all_data) = directories.remove(&incomplete_path(path)) else { return };
        directories.insert(path.to_owned(), has_all_data);
        if !has_all_data {
            self.report_violation(Invariant::Guests, format!("n{} publishes a half-written backup", host + 1));
        }
    }
}

impl GuestTaskReplay<'_> {
    fn set_frozen(&self, is_frozen: bool) -> GuestResult {
        self.call_libvirt(SimLibvirtRequest::Query)?;
        if !self.query(|sim| sim.guest_runs_on(self.host))? {
            return Err(SimHostError::NoDomain.into());
        }
        self.perform(|sim| sim.guests.backups.is_guest_frozen = is_frozen)
    }
}

impl BackupHost for GuestTaskReplay<'_> {
    fn wall_ms(&self) -> u64 {
        self.query(|sim| sim.now_ms).unwrap_or_default()
    }

    fn has_agent(&self, _: &Guest) -> GuestResult<bool> {
        Ok(true)
    }

    fn freeze(&self, _: &Guest) -> GuestResult {
        self.set_frozen(true)?;
        // A freeze takes a while, in which the daemon may be killed.
        self.sleep(300)
    }

    fn thaw(&self, _: &Guest) -> GuestResult<ThawOutcome> {
        self.set_frozen(false)?;
        let does_freeze_lapse = self.query(|sim| sim.guests.backups.does_freeze_lapse)?;
        Ok(if does_freeze_lapse { ThawOutcome::FoundNotFrozen } else { ThawOutcome::Thawed })
    }

    fn prepare_job(&self, _: &Guest, path: &str) -> GuestResult {
        self.perform(|sim| {
            sim.hypervisor_mut(self.host).backup =
                Some(HostBackup { path: path.to_owned(), has_begun: false, was_frozen: false });
            sim.guests.backups.directories.insert(incomplete_path(path), false);
        })
    }

    fn begin_job(&self, _: &Guest, path: &str) -> GuestResult {
        self.call_libvirt(SimLibvirtRequest::Query)?;
        self.perform(|sim| {
            sim.set_backup_job_end(self.host, Some(sim.now_ms + JOB_DURATION_MS));
            sim.hypervisor_mut(self.host).backup =
                Some(HostBackup { path: path.to_owned(), has_begun: true, was_frozen: false });
        })
    }

    fn mark_job_as_frozen(&self) -> GuestResult {
        self.perform(|sim| {
            if let Some(backup) = &mut sim.hypervisor_mut(self.host).backup {
                backup.was_frozen = true;
            }
        })
    }

    fn job_path(&self) -> GuestResult<Option<String>> {
        self.query(|sim| sim.hypervisor_mut(self.host).backup.as_ref().map(|backup| backup.path.clone()))
    }

    fn job_progress(&self, _: &Guest, _: &str) -> GuestResult<BackupProgress> {
        self.call_libvirt(SimLibvirtRequest::Query)?;
        self.perform(|sim| sim.backup_progress(self.host))
    }

    fn publish(&self, path: &str) -> GuestResult {
        self.perform(|sim| sim.publish_backup(self.host, path))
    }

    fn end_job(&self, _: &Guest, path: &str) -> GuestResult {
        self.perform(|sim| {
            sim.set_backup_job_end(self.host, None);
            sim.guests.backups.directories.remove(&incomplete_path(path));
            sim.hypervisor_mut(self.host).backup = None;
        })
    }

    fn list(&self, directory: &str) -> GuestResult<Vec<String>> {
        let prefix = format!("{directory}/");
        self.query(|sim| {
            let paths = sim.guests.backups.directories.keys();
            paths.filter_map(|path| path.strip_prefix(&prefix)).map(str::to_owned).collect()
        })
    }

    fn delete(&self, path: &str) -> GuestResult {
        self.perform(|sim| _ = sim.guests.backups.directories.remove(path))
    }
}
