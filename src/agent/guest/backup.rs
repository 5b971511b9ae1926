//! Implements [`BackupHost`] with libvirt's `backup-begin`.
//!
//! The directory of backups is often on NFS. It is touched only by programs, because those can be given up when its
//! server hangs, while a thread would hold the guest's lock for ever.

use super::drives::{Drive, capacity_in_bytes, list_drives};
use super::libvirt::VIRSH;
use super::{
    HostError, HostResult, LocalGuestHost, free_space, guest_agent, processes, read_if_exists, remove_if_exists,
    run_for_stdout, run_read_only_command,
};
use crate::command::CommandFailure;
use hafen_guest::{BackupError, BackupHost, BackupProgress, GuestHost, GuestResult, ThawOutcome};
use hafen_model::spec::guest::Guest;
use hafen_model::spec::guest::backup::{INCOMPLETE_BACKUP_SUFFIX, free_space_needed};
use quick_xml::escape::escape;
use std::time::{Duration, SystemTime};

/// The state file with the path of this host's backup.
const JOB_FILE: &str = "backup";
/// This state file exists once libvirt has begun the job. Before that, libvirt's last result is that of another job.
const BEGUN_FILE: &str = "backup.begun";
/// The content of [`BEGUN_FILE`] if the guest was frozen when the job began.
const FROZEN_TEXT: &str = "frozen";
const JOB_XML_FILE: &str = "backup.xml";

const ABORT_TIMEOUT: Duration = Duration::from_secs(20);
const ABORT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The values of libvirt's `virDomainJobType` and `virDomainJobOperation` that matter here.
const JOB_TYPE_COMPLETED: &str = "3";
const JOB_TYPE_FAILED: &str = "4";
const JOB_OPERATION_BACKUP: &str = "9";

/// The output of `virsh domjobinfo --rawstats`, which has lines such as `operation=9`.
struct JobStatistics(String);

impl JobStatistics {
    fn of_running_job(guest: &Guest) -> HostResult<Self> {
        run_read_only_command(&[&VIRSH[..], &["domjobinfo", "--rawstats", &guest.uuid]].concat()).map(Self)
    }

    fn of_last_job(guest: &Guest) -> HostResult<Self> {
        let args = ["domjobinfo", "--rawstats", "--completed", "--keep-completed", "--anystats", &guest.uuid];
        run_read_only_command(&[&VIRSH[..], &args].concat()).map(Self)
    }

    fn field(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix([':', '='])?.trim()))
    }

    fn is_backup(&self) -> bool {
        self.field("operation") == Some(JOB_OPERATION_BACKUP)
    }

    /// libvirt leaves this out until it knows the size of the job.
    fn bytes_to_copy(&self) -> Option<u64> {
        self.field("disk_remaining")?.parse().ok()
    }

    fn outcome(&self) -> Result<(), BackupError> {
        if !self.is_backup() {
            return Err(BackupError::OutcomeUnknown);
        }
        match self.field("Job type") {
            Some(JOB_TYPE_COMPLETED) => Ok(()),
            Some(JOB_TYPE_FAILED) => {
                tracing::warn!(error = self.field("errmsg"), "libvirt's backup job has failed");
                Err(BackupError::JobFailed)
            }
            Some(_) | None => Err(BackupError::OutcomeUnknown),
        }
    }
}

fn incomplete_path(path: &str) -> String {
    format!("{path}{INCOMPLETE_BACKUP_SUFFIX}")
}

/// The parent directory and the last name of an absolute path.
fn split_off_name(path: &str) -> (&str, &str) {
    match path.rsplit_once('/') {
        Some(("", name)) => ("/", name),
        Some(parts) => parts,
        None => ("/", path),
    }
}

pub(super) fn is_directory(path: &str) -> HostResult<bool> {
    match run_read_only_command(&["test", "-d", path]) {
        Ok(_) => Ok(true),
        Err(HostError::ProgramFailed { failure: CommandFailure::ExitCode(1), .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Storage that does not answer passes, because the job may still complete.
fn check_free_space(directory: &str, bytes_to_copy: u64) -> Result<(), BackupError> {
    let needed = free_space_needed(bytes_to_copy);
    match free_space::of_directory(directory) {
        Some(free) if free < needed => Err(BackupError::NotEnoughSpace { free, needed }),
        Some(_) | None => Ok(()),
    }
}

/// The description of a job that writes each writable disk to a qcow2 file in `directory`.
fn job_xml(guest: &Guest, drives: &[Drive], directory: &str) -> HostResult<String> {
    let mut disks = String::new();
    for drive in drives.iter().filter(|drive| drive.is_writable) {
        let name = match &drive.serial {
            Some(serial) if !guest.has_custom_domain => serial,
            Some(_) | None => &drive.target,
        };
        disks += &format!(
            "<disk name='{}' type='file'><target file='{}'/><driver type='qcow2'/></disk>",
            escape(&drive.target),
            escape(format!("{directory}/{name}.qcow2")),
        );
    }
    if disks.is_empty() {
        return Err(HostError::NothingToBackUp);
    }
    Ok(format!("<domainbackup mode='push'><disks>{disks}</disks></domainbackup>"))
}

impl LocalGuestHost {
    /// The name of an empty file in each backup. A cluster deletes only the backups that it has made.
    fn backup_marker_name(&self) -> String {
        format!(".hafen-{}", self.cluster_id)
    }

    fn is_backup_running(&self, guest: &Guest) -> HostResult<bool> {
        Ok(!processes::qemu_processes_with_uuid(&guest.uuid)?.is_empty()
            && JobStatistics::of_running_job(guest)?.is_backup())
    }

    fn abort_running_backup(&self, guest: &Guest) -> GuestResult {
        if !self.is_backup_running(guest)? {
            return Ok(());
        }
        // This fails if the job has just ended.
        self.virsh(&["domjobabort", &guest.uuid]).ok();
        let deadline = self.now() + ABORT_TIMEOUT;
        while self.is_backup_running(guest)? {
            if self.now() >= deadline {
                return Err(HostError::BackupDoesNotEnd.into());
            }
            self.sleep(ABORT_POLL_INTERVAL)?;
        }
        Ok(())
    }

    fn delete_backup(&self, path: &str) -> HostResult {
        if !is_directory(path)? {
            return Ok(());
        }
        // Rename it first and delete its marker last, so that an interrupted deletion leaves an incomplete backup.
        let (guest_dir, name) = split_off_name(path);
        let mut name = name.to_owned();
        if !name.ends_with(INCOMPLETE_BACKUP_SUFFIX) {
            self.run_in(guest_dir, &["mv", "--no-target-directory", "--", &name, &incomplete_path(&name)])?;
            name = incomplete_path(&name);
        }
        self.run_in(&format!("{guest_dir}/{name}"), &["find", ".", "-maxdepth", "1", "-name", "*.qcow2", "-delete"])?;
        self.run_in(guest_dir, &["rm", "--recursive", "--force", "--one-file-system", "--", &name])
    }
}

impl BackupHost for LocalGuestHost {
    fn wall_ms(&self) -> u64 {
        SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64)
    }

    fn has_agent(&self, guest: &Guest) -> GuestResult<bool> {
        Ok(guest_agent::is_connected(guest)?)
    }

    fn freeze(&self, guest: &Guest) -> GuestResult {
        Ok(guest_agent::freeze(guest)?)
    }

    fn thaw(&self, guest: &Guest) -> GuestResult<ThawOutcome> {
        Ok(guest_agent::thaw(guest)?)
    }

    fn prepare_job(&self, guest: &Guest, path: &str) -> GuestResult {
        let (guest_dir, name) = split_off_name(path);
        let (backups_dir, guest_dir_name) = split_off_name(guest_dir);
        // If hafen created this directory, backups would fill the root file system while their storage is not mounted.
        if !is_directory(backups_dir)? {
            return Err(HostError::DirectoryMissing(backups_dir.to_owned()).into());
        }
        let mut bytes_to_copy = 0;
        for drive in list_drives(guest)?.iter().filter(|drive| drive.is_writable) {
            bytes_to_copy += capacity_in_bytes(guest, drive)?;
        }
        remove_if_exists(self.state_file(BEGUN_FILE))?;
        self.write_state_file(JOB_FILE, path)?;
        // QEMU must be able to enter both directories. libvirt lets nobody else read the files.
        self.run_in(backups_dir, &["mkdir", "--parents", "--mode", "711", "--", guest_dir_name])?;
        check_free_space(guest_dir, bytes_to_copy).map_err(HostError::Backup)?;
        self.run_in(guest_dir, &["mkdir", "--mode", "711", "--", &incomplete_path(name)])?;
        // Unlike `touch`, this follows no link.
        let marker = format!("of={}", self.backup_marker_name());
        Ok(self.run_in(&incomplete_path(path), &["dd", "if=/dev/null", &marker, "conv=excl", "status=none"])?)
    }

    fn begin_job(&self, guest: &Guest, path: &str) -> GuestResult {
        self.write_state_file(JOB_XML_FILE, &job_xml(guest, &list_drives(guest)?, &incomplete_path(path))?)?;
        self.virsh(&["backup-begin", &guest.uuid, &self.state_file(JOB_XML_FILE).to_string_lossy()])?;
        Ok(self.write_state_file(BEGUN_FILE, "")?)
    }

    fn mark_job_as_frozen(&self) -> GuestResult {
        Ok(self.write_state_file(BEGUN_FILE, FROZEN_TEXT)?)
    }

    fn job_path(&self) -> GuestResult<Option<String>> {
        Ok(read_if_exists(self.state_file(JOB_FILE))?)
    }

    fn job_progress(&self, guest: &Guest, path: &str) -> GuestResult<BackupProgress> {
        let Some(begun_text) = read_if_exists(self.state_file(BEGUN_FILE))? else {
            return Ok(BackupProgress::Failed(BackupError::OutcomeUnknown));
        };
        let running_job = JobStatistics::of_running_job(guest)?;
        if running_job.is_backup() {
            if let Some(bytes_to_copy) = running_job.bytes_to_copy()
                && let Err(error) = check_free_space(&incomplete_path(path), bytes_to_copy)
            {
                self.abort_running_backup(guest)?;
                return Ok(BackupProgress::Failed(error));
            }
            return Ok(BackupProgress::Running);
        }
        Ok(match JobStatistics::of_last_job(guest)?.outcome() {
            Ok(()) => BackupProgress::Completed { was_frozen: begun_text == FROZEN_TEXT },
            Err(error) => BackupProgress::Failed(error),
        })
    }

    fn publish(&self, path: &str) -> GuestResult {
        let directory = incomplete_path(path);
        if is_directory(&directory)? || !is_directory(path)? {
            self.run_in(&directory, &["find", ".", "-not", "-type", "l", "-exec", "sync", "{}", "+"])?;
            let (guest_dir, name) = split_off_name(path);
            self.run_in(guest_dir, &["mv", "--no-target-directory", "--", &incomplete_path(name), name])?;
        }
        Ok(self.run_with_journal_entry(&["sync", &format!("{path}/..")])?)
    }

    fn end_job(&self, guest: &Guest, path: &str) -> GuestResult {
        self.abort_running_backup(guest)?;
        // Storage that fails must not keep the guest from moving. The next backup deletes what is left.
        self.delete(&incomplete_path(path)).ok();
        remove_if_exists(self.state_file(BEGUN_FILE))?;
        Ok(remove_if_exists(self.state_file(JOB_FILE))?)
    }

    fn list(&self, directory: &str) -> GuestResult<Vec<String>> {
        if !is_directory(directory)? {
            return Ok(Vec::new());
        }
        let marker = self.backup_marker_name();
        let paths = run_for_stdout(&[
            "find",
            "-H",
            directory,
            "-mindepth",
            "2",
            "-maxdepth",
            "2",
            "-name",
            &marker,
            "-not",
            "-path",
            "*[[:cntrl:]]*",
            "-printf",
            "%P\\n",
        ])?;
        Ok(paths.lines().filter_map(|path| Some(path.split_once('/')?.0.to_owned())).collect())
    }

    fn delete(&self, path: &str) -> GuestResult {
        let result = self.delete_backup(path);
        if let Err(error) = &result {
            tracing::warn!(guest = self.guest_name(), path, %error, "cannot delete a backup");
        }
        Ok(result?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_completed_backup_job_is_a_success() {
        for (text, outcome) in [
            ("Job type: 3\n\noperation=9\nsuccess=yes\n", Ok(())),
            ("Job type: 4\n\noperation=9\n", Err(BackupError::JobFailed)),
            ("Job type: 5\n\noperation=9\n", Err(BackupError::OutcomeUnknown)),
            ("Job type: 3\n\noperation=4\n", Err(BackupError::OutcomeUnknown)),
            ("Job type: 0\n", Err(BackupError::OutcomeUnknown)),
        ] {
            assert_eq!(JobStatistics(text.into()).outcome(), outcome, "{text}");
        }
    }
}
