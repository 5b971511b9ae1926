//! Backs up a running guest. libvirt copies its disks as they were at one moment, while the guest goes on writing.
//!
//! The log says whether a backup may run, and the host's job follows it: a job that the log does not know, or has
//! declared aborted, is ended and its files are deleted.
//!
//! Invariants:
//! - a backup gets its final name only after libvirt has reported that its job has completed;
//! - older backups are deleted only after the log has recorded a newer one.

use crate::{GuestResult, Work};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::guest::backup::{INCOMPLETE_BACKUP_SUFFIX, is_backup_name};
use hafen_model::spec::guest::{Guest, SizeMib};
use hafen_state::{Backup, GuestReport, State};
use std::time::Duration;

/// The interval at which a running backup is polled, and a failed thaw is repeated.
const BACKUP_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The interval at which a guest with `backup` looks at the clock.
const SCHEDULE_POLL_INTERVAL: Duration = Duration::from_secs(20);

/// What a backup needs from its host. Paths are those that complete backups have.
pub trait BackupHost {
    /// The time in ms since 1970.
    fn wall_ms(&self) -> u64;
    fn has_agent(&self, guest: &Guest) -> GuestResult<bool>;
    /// After an error the guest may still be frozen, or freeze later.
    fn freeze(&self, guest: &Guest) -> GuestResult;
    /// Succeeds only if the guest is certainly not frozen.
    fn thaw(&self, guest: &Guest) -> GuestResult<ThawOutcome>;
    /// Creates the directory of an incomplete backup, and remembers it as this host's job. Fails if space is short.
    fn prepare_job(&self, guest: &Guest, path: &str) -> GuestResult;
    fn begin_job(&self, guest: &Guest, path: &str) -> GuestResult;
    /// Remembers that the guest was frozen when the job began.
    fn mark_job_as_frozen(&self) -> GuestResult;
    /// The path of this host's job, from [`Self::prepare_job`] until [`Self::end_job`].
    fn job_path(&self) -> GuestResult<Option<String>>;
    /// Aborts a job that is about to fill its storage.
    fn job_progress(&self, guest: &Guest, path: &str) -> GuestResult<BackupProgress>;
    /// Syncs a completed backup, and gives it its final name. This may be repeated.
    fn publish(&self, path: &str) -> GuestResult;
    /// Aborts the job if it still runs, deletes its files unless they were published, and forgets it.
    fn end_job(&self, guest: &Guest, path: &str) -> GuestResult;
    /// The names of the complete and incomplete backups that this cluster has made in a guest's directory.
    fn list(&self, directory: &str) -> GuestResult<Vec<String>>;
    fn delete(&self, path: &str) -> GuestResult;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ThawOutcome {
    Thawed,
    /// The thaw failed, but the guest is not frozen. Windows ends a freeze by itself after 10 s, and says so only now.
    FoundNotFrozen,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupProgress {
    Running,
    Completed { was_frozen: bool },
    Failed(BackupError),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    #[error("libvirt's job has failed; check the free space in the directory")]
    JobFailed,
    #[error("its directory has {free} free, but must have {needed}; delete older backups, or add space")]
    NotEnoughSpace { free: SizeMib, needed: SizeMib },
    #[error("it was interrupted, or its result was lost in a restart of hafen or libvirt")]
    OutcomeUnknown,
}

impl Work<'_> {
    /// Begins, watches or ends a backup. Returns the delay until the next run.
    pub(super) fn reconcile_backup(&self, state: &State, guest: &Guest) -> GuestResult<Option<Duration>> {
        let Some(host) = self.host.backups() else { return Ok(None) };
        let record = state.guest_record(self.name);
        let is_idle_here = state.is_guest_idle_on(self.name, self.node);
        let may_be_frozen = is_idle_here && record.is_some_and(|record| record.may_be_frozen);
        let is_still_frozen = may_be_frozen && self.thaw(host, guest).is_err();
        let running = record.and_then(|record| record.running_backup.as_ref());
        if let Some(running) = running.filter(|running| running.node == *self.node) {
            self.watch_backup(host, guest, &running.backup)?;
            return Ok(Some(BACKUP_POLL_INTERVAL));
        }
        if let Some(path) = host.job_path()? {
            let has_completed =
                record.and_then(|record| record.last_backup.as_ref()).is_some_and(|last| last.path == path);
            let deletion_result = if has_completed { self.delete_expired_backups(host, &path) } else { Ok(()) };
            // The next backup deletes what this one could not.
            host.end_job(guest, &path).and(deletion_result)?;
        }
        let has_policy = state.spec().and_then(|spec| spec.guests.all.get(self.name)?.backup.as_ref()).is_some();
        let may_begin = is_idle_here && !state.is_unmanaged_on(self.name, self.node);
        if may_begin && state.is_backup_due(self.name, host.wall_ms()) && !state.is_backup_limit_reached(self.node) {
            self.begin_backup(host, guest)?;
            return Ok(Some(BACKUP_POLL_INTERVAL));
        }
        if is_still_frozen {
            return Ok(Some(BACKUP_POLL_INTERVAL));
        }
        Ok((may_begin && has_policy).then_some(SCHEDULE_POLL_INTERVAL))
    }

    fn begin_backup(&self, host: &dyn BackupHost, guest: &Guest) -> GuestResult {
        // If libvirt does not answer, the job fails below, and so becomes visible.
        let will_freeze = host.has_agent(guest).unwrap_or(false);
        let started_ms = host.wall_ms();
        self.report_guest(GuestReport::BackupBegins { started_ms, will_freeze })?;
        let state = self.cluster.state();
        let Some(running) = state.guest_record(self.name).and_then(|record| record.running_backup.as_ref()) else {
            return Ok(());
        };
        if let Err(error) = self.begin_job(host, guest, &running.backup.path, will_freeze) {
            self.report_guest(GuestReport::BackupFailed { started_ms, error: error.to_string() })?;
        }
        Ok(())
    }

    fn begin_job(&self, host: &dyn BackupHost, guest: &Guest, path: &str, will_freeze: bool) -> GuestResult {
        let directory = parent_directory(path);
        // A node that was lost has left its incomplete backup behind.
        for name in host.list(directory)?.iter().filter(|name| name.ends_with(INCOMPLETE_BACKUP_SUFFIX)) {
            host.delete(&format!("{directory}/{name}"))?;
        }
        host.prepare_job(guest, path)?;
        // A guest that does not freeze is backed up anyway, as one without an agent is.
        let is_frozen = will_freeze && host.freeze(guest).is_ok();
        let result = host.begin_job(guest, path);
        // The next reconciliation thaws the guest until that succeeds.
        let thaw_outcome = if will_freeze { self.thaw(host, guest).ok() } else { None };
        result?;
        if is_frozen && thaw_outcome == Some(ThawOutcome::Thawed) {
            host.mark_job_as_frozen()?;
        }
        Ok(())
    }

    fn thaw(&self, host: &dyn BackupHost, guest: &Guest) -> GuestResult<ThawOutcome> {
        let outcome = host.thaw(guest)?;
        self.report_guest(GuestReport::Thawed)?;
        Ok(outcome)
    }

    fn watch_backup(&self, host: &dyn BackupHost, guest: &Guest, backup: &Backup) -> GuestResult {
        let Backup { path, started_ms, .. } = backup.clone();
        let progress = if host.job_path()?.as_ref() == Some(&path) {
            host.job_progress(guest, &path)?
        } else {
            BackupProgress::Failed(BackupError::OutcomeUnknown)
        };
        let was_frozen = match progress {
            BackupProgress::Running => return Ok(()),
            BackupProgress::Completed { was_frozen } => was_frozen,
            BackupProgress::Failed(_) if planted(Planted::FailedBackupPublished) => false,
            BackupProgress::Failed(error) => {
                return self.report_guest(GuestReport::BackupFailed { started_ms, error: error.to_string() });
            }
        };
        if let Err(error) = host.publish(&path) {
            return self.report_guest(GuestReport::BackupFailed { started_ms, error: error.to_string() });
        }
        self.report_guest(GuestReport::BackupCompleted { started_ms, was_frozen })
    }

    fn delete_expired_backups(&self, host: &dyn BackupHost, newest_path: &str) -> GuestResult {
        let state = self.cluster.state();
        let Some(spec) = state.spec() else { return Ok(()) };
        let Some(policy) = spec.guests.all.get(self.name).and_then(|guest| guest.backup.as_ref()) else {
            return Ok(());
        };
        let mut used_files = Vec::new();
        for guest in spec.guests.all.values().chain(state.started_guests.values()) {
            for (id, disk) in &guest.disks {
                used_files.push(disk.location.source_path(id));
                used_files.extend(disk.image.as_ref().map(|image| image.from.clone()));
            }
        }
        let names = host.list(parent_directory(newest_path))?;
        for path in expired_backups(newest_path, names, policy.keep, &used_files) {
            host.delete(&path)?;
        }
        Ok(())
    }

    /// Ends this host's job, if it has one. libvirt does not migrate a guest during a backup.
    pub(super) fn abort_backup(&self, guest: &Guest) -> GuestResult {
        let Some(host) = self.host.backups() else { return Ok(()) };
        match host.job_path()? {
            Some(path) => host.end_job(guest, &path),
            None => Ok(()),
        }
    }

    /// Thaws a guest that may be frozen, because it could not shut down. Does not wait for an agent that fails.
    pub(super) fn try_to_thaw(&self, guest: &Guest) {
        let may_be_frozen = self.cluster.state().guest_record(self.name).is_some_and(|record| record.may_be_frozen);
        if may_be_frozen && let Some(host) = self.host.backups() {
            host.thaw(guest).ok();
        }
    }
}

fn parent_directory(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(directory, _)| directory)
}

/// The paths of the backups beyond the newest `keep`. One from which a guest is restored or runs is kept too.
fn expired_backups(newest_path: &str, mut names: Vec<String>, keep: usize, used_files: &[String]) -> Vec<String> {
    names.retain(|name| is_backup_name(name));
    names.sort();
    let directory = parent_directory(newest_path);
    let mut paths: Vec<String> = names.iter().map(|name| format!("{directory}/{name}")).collect();
    // After a clock was set back, the newest backup does not have the last name.
    paths.retain(|path| path != newest_path);
    paths.truncate(paths.len().saturating_sub(keep.saturating_sub(1)));
    // Only the backup's own name is compared, because a link or a second mount gives its directory other paths.
    let used_names: Vec<&str> = used_files.iter().flat_map(|file| file.split('/')).collect();
    paths.retain(|path| !path.rsplit('/').next().is_some_and(|name| used_names.contains(&name)));
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_complete_backups_that_no_guest_uses_expire() {
        let name = |day: u32| format!("202701{day:02}T000000Z");
        let path = |day: u32| format!("/b/shop/{}", name(day));
        let names = || [name(4), name(1), name(3), name(2), name(5) + ".part", "notes".into()].to_vec();
        assert_eq!(expired_backups(&path(4), names(), 2, &[]), [path(1), path(2)]);
        assert_eq!(expired_backups(&path(4), names(), 4, &[]), [""; 0]);
        for used_file in [path(2) + "/root.qcow2", format!("/link//{}/./root.qcow2", name(2))] {
            assert_eq!(expired_backups(&path(4), names(), 1, &[used_file]), [path(1), path(3)]);
        }
        assert_eq!(expired_backups(&path(1), names(), 1, &[]), [path(2), path(3), path(4)]);
    }
}
