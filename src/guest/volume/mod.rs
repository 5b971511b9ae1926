//! Starts, stops and monitors the volume of a service. Its disk is kept like that of a guest: a file system takes the
//! place of the image, and a mount that of the process. A volume without a `path` runs while DRBD is primary.
//!
//! Invariant: a volume is stopped only when its device is free and DRBD is secondary. Nothing is unmounted lazily.

mod file_system;
mod host;

pub use file_system::{VolumeError, identify_file_system};
pub use host::{FileSystemHost, Signature, StopSignal, WriteTestResult};

use crate::disks::DiskUser;
use crate::{
    DiskError, DrbdDiskState, GUEST_STATE_CHANGE_TIMEOUT, GuestError, GuestResult, GuestVolume, OCF_DEGRADED,
    OCF_ERR_GENERIC, OCF_NOT_RUNNING, OCF_SUCCESS, RETRY_INTERVAL, RetryLoopOutcome, Work, action_result,
};
use hafen_model::spec::storage::{Volume, VolumeMount};
use hafen_model::{ActionKind, AgentRequest, DiskId, ExecStatus};
use hafen_state::{DiskReport, State, VolumeReport};
use std::time::Duration;

/// How long a start waits for DRBD and its peer. The rest of its timeout is for the replay of a journal.
const DISK_TIMEOUT: Duration = Duration::from_secs(60);
/// How long processes have between SIGTERM and SIGKILL. The service itself has stopped before.
const TERMINATE_GRACE_PERIOD: Duration = Duration::from_secs(3);
/// How long a stop waits for the device after that. Only fencing can free it then.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(20);

impl Work<'_> {
    pub(crate) fn run_volume_action(&self, request: &AgentRequest, disk: &DiskId) -> (ExecStatus, String) {
        let mount = request.definition.resource.volume_mount();
        let observation = match request.kind {
            ActionKind::Start => return action_result(self.start_volume(disk, mount.as_ref(), request.timeout)),
            ActionKind::Stop => return action_result(self.stop_volume(disk, mount.as_ref(), request.timeout)),
            ActionKind::Reload => return action_result(self.reload_volume(mount.as_ref())),
            ActionKind::Probe | ActionKind::Monitor => self.probe_volume(request, disk, mount.as_ref()),
            other => return action_result(Err(GuestError::UnsupportedAction(other))),
        };
        observation.unwrap_or_else(|error| (ExecStatus::NotRun, error.to_string()))
    }

    fn file_systems(&self) -> GuestResult<&dyn FileSystemHost> {
        self.host.file_systems().ok_or(GuestError::UnsupportedByHost)
    }

    /// The settings in the target, unless that has removed the volume or given it another disk.
    pub(crate) fn target_volume(&self, disk: &DiskId) -> GuestResult<(Volume, Option<VolumeMount>)> {
        if let Some(spec) = self.cluster.state().spec()
            && let Some(settings) = spec.volumes.get(self.name).filter(|settings| settings.disk_id() == Some(disk))
            && let Some(resource) = spec.resources.get(self.name)
        {
            return Ok((settings.clone(), resource.volume_mount()));
        }
        Err(VolumeError::ChangedDuringStart.into())
    }

    fn start_volume(&self, id: &DiskId, mount: Option<&VolumeMount>, timeout: Duration) -> GuestResult {
        let host = self.file_systems()?;
        let (settings, _) = self.target_volume(id)?;
        if settings.is_allocated()
            && let Some((_, disk)) = &settings.disk
        {
            self.prepare_disk_for_start(id, disk, timeout.min(DISK_TIMEOUT))?;
        }
        let Some(mount) = mount else { return Ok(()) };
        let volume = self.volume(id)?;
        host.set_mapped(&volume, true)?;
        if volume.record.is_format_requested() {
            self.format_device(&volume, mount)?;
        }
        self.verify_file_system(&self.volume(id)?, mount)?;
        // Until the disk counted as created, a commit could remove the volume and start the service without it.
        self.target_volume(id)?;
        host.mount(mount, timeout)?;
        self.reload_volume(Some(mount))?;
        if settings.is_allocated() {
            // A power cut may have undone the last growth. The service can run without it, so an error is ignored.
            host.grow(mount).ok();
        }
        Ok(())
    }

    fn reload_volume(&self, mount: Option<&VolumeMount>) -> GuestResult {
        match mount {
            Some(mount) if !mount.is_read_only => self.file_systems()?.set_permissions(mount),
            Some(_) | None => Ok(()),
        }
    }

    fn stop_volume(&self, id: &DiskId, mount: Option<&VolumeMount>, timeout: Duration) -> GuestResult {
        let host = self.file_systems()?;
        self.unblock_stop()?;
        if let Some(mount) = mount {
            let began = self.host.now();
            self.retry(timeout.min(TERMINATE_GRACE_PERIOD + RELEASE_TIMEOUT), RETRY_INTERVAL, || {
                let Err(error) = host.unmount(mount, timeout) else { return Ok(RetryLoopOutcome::Done(())) };
                host.signal_users(mount, self.stop_signal(began))?;
                Ok(RetryLoopOutcome::Retry(error))
            })?;
        }
        let Ok(volume) = self.volume(id) else { return Ok(()) };
        let began = self.host.now();
        self.retry(GUEST_STATE_CHANGE_TIMEOUT, RETRY_INTERVAL, || {
            let is_replicated = volume.record.location.peer_of(self.node).is_some();
            let result = if is_replicated { self.demote_drbd_disk(&volume) } else { host.set_mapped(&volume, false) };
            // udev and multipathd open a device for a moment after its last writer has closed it.
            if result.is_err()
                && self.host.now() >= began + TERMINATE_GRACE_PERIOD
                && let Some(users) = host.signal_device_users(&volume, self.stop_signal(began + TERMINATE_GRACE_PERIOD))
            {
                return Ok(RetryLoopOutcome::Retry(DiskError::DeviceOpen(users).into()));
            }
            Ok(RetryLoopOutcome::retry_on_error(result))
        })
    }

    fn stop_signal(&self, first_signal_at: Duration) -> StopSignal {
        if self.host.now() < first_signal_at + TERMINATE_GRACE_PERIOD {
            StopSignal::Terminate
        } else {
            StopSignal::Kill
        }
    }

    /// Fails the writes that DRBD blocks, because a process that waits for one survives SIGKILL. Call it while a user
    /// of the volume is stopping; it needs no lock.
    pub fn unblock_stop(&self) -> GuestResult {
        // With a quorum, writes resume as soon as the log knows that the peer is behind.
        let deadline = self.host.now() + GUEST_STATE_CHANGE_TIMEOUT;
        while self.are_writes_blocked()? {
            if self.cluster.is_isolated() || self.host.now() >= deadline {
                return self.fail_suspended_drbd_writes();
            }
            self.host.sleep(RETRY_INTERVAL)?;
        }
        Ok(())
    }

    fn are_writes_blocked(&self) -> GuestResult<bool> {
        for volume in self.local_drbd_disks() {
            if self.host.drbd_status(&volume)?.is_some_and(|status| status.is_suspended) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn probe_volume(
        &self,
        request: &AgentRequest,
        id: &DiskId,
        mount: Option<&VolumeMount>,
    ) -> GuestResult<(ExecStatus, String)> {
        if let Some(mount) = mount
            && self.file_systems()?.is_mounted(mount)?
        {
            if self.file_systems()?.is_covered(mount)? {
                return Ok((OCF_ERR_GENERIC, format!("another file system is mounted over {}", mount.directory)));
            }
            if request.kind == ActionKind::Probe || mount.is_read_only {
                return Ok((OCF_SUCCESS, String::new()));
            }
            return self.test_write(mount, request.timeout);
        }
        if let Ok(volume) = self.volume(id)
            && volume.record.location.peer_of(self.node).is_some()
            && let Some(status) = self.host.drbd_status(&volume)?.filter(|status| status.is_primary)
        {
            let has_data = status.disk_state == DrbdDiskState::UpToDate || status.is_peer_up_to_date();
            return Ok(match mount {
                Some(mount) => (OCF_ERR_GENERIC, format!("{} is not mounted, but DRBD is primary", mount.directory)),
                None if has_data && volume.record.created => (OCF_SUCCESS, String::new()),
                None => (OCF_ERR_GENERIC, "DRBD is primary without a complete copy of the disk".to_owned()),
            });
        }
        Ok((OCF_NOT_RUNNING, "the volume is not mounted".to_owned()))
    }

    fn test_write(&self, mount: &VolumeMount, timeout: Duration) -> GuestResult<(ExecStatus, String)> {
        let directory = &mount.directory;
        Ok(match self.file_systems()?.test_write(mount, timeout)? {
            WriteTestResult::Passed => (OCF_SUCCESS, String::new()),
            // Neither a restart nor a move would help in these two cases.
            WriteTestResult::Full => (OCF_DEGRADED, format!("{directory} is full")),
            WriteTestResult::TimedOut if self.are_writes_blocked()? => {
                (OCF_DEGRADED, "DRBD has lost its peer, and waits for the cluster".to_owned())
            }
            WriteTestResult::TimedOut => (ExecStatus::TimedOut, format!("a write to {directory} does not finish")),
            WriteTestResult::Rejected(error) => (OCF_ERR_GENERIC, format!("{directory} rejects writes: {error}")),
        })
    }

    /// Grows a volume that runs on this node, and reports on its file system.
    pub(crate) fn reconcile_running_volume(&self, state: &State, volume: &GuestVolume) -> GuestResult {
        let definition =
            state.claim_on(self.name, self.node).and_then(|claim| state.definitions.get(&claim.definition));
        let Some(mount) = definition.and_then(|definition| definition.resource.volume_mount()) else {
            return self.grow(volume, DiskUser::None);
        };
        let host = self.file_systems()?;
        if !host.is_mounted(&mount)? {
            return Ok(());
        }
        // A probe has found it mounted.
        if volume.record.file_system().is_none() {
            self.verify_file_system(volume, &mount)?;
        }
        // Without a quorum, the report would hold the lock that the stop needs.
        if self.cluster.is_isolated() {
            return Ok(());
        }
        let usage = host.usage(&mount)?;
        let reported_usage = volume.record.volume.as_ref().and_then(|record| record.usage);
        if reported_usage.is_none_or(|reported| usage.differs_from(reported)) {
            // The figure is only displayed, and the next run repeats it.
            self.cluster.report_disk(&volume.id, DiskReport::Volume(VolumeReport::Usage(usage))).ok();
        }
        if host.has_recorded_errors(&mount)? {
            return Err(VolumeError::Damaged.into());
        }
        self.grow(volume, DiskUser::FileSystem(host, &mount))
    }
}
