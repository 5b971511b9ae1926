//! Starts, stops and probes a guest.

use crate::disks::DiskUser;
use crate::{
    GUEST_STATE_CHANGE_TIMEOUT, GuestError, GuestResult, GuestStartKind, LibvirtRequest, POLL_INTERVAL, RETRY_INTERVAL,
    RetryLoopOutcome, Work,
};
use hafen_model::spec::guest::{DiskLocation, Guest};
use hafen_model::{ActionKind, AgentRequest, DiskId};
use std::time::Duration;

/// A guest ignores the power button while it boots, so the button is pressed again after this time.
const SHUTDOWN_REQUEST_INTERVAL: Duration = Duration::from_secs(2);
const LOCKED_DISK_RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(super) enum GuestProbeResult {
    Running,
    Stopped,
    /// The guest does not run, but a paused process must be stopped.
    LeftoverPausedProcess,
    /// The guest does not run, but the local replica of this disk must be demoted.
    DiskStillDrbdPrimary(DiskId),
}

impl Work<'_> {
    /// Runs a probe or a monitor.
    pub(super) fn probe(&self, guest: &Guest, request: &AgentRequest) -> GuestResult<GuestProbeResult> {
        let has_claim = request.epoch.is_some();
        if !has_claim && !self.cluster.state().is_unmanaged_on(self.name, self.node) {
            self.host.libvirt(guest, LibvirtRequest::Undefine)?;
        }
        if self.host.has_process(guest)? {
            if !has_claim && self.has_never_resumed_process(guest)? {
                return Ok(GuestProbeResult::LeftoverPausedProcess);
            }
            return Ok(GuestProbeResult::Running);
        }
        if request.kind == ActionKind::Probe {
            for volume in self.local_drbd_disks() {
                if self.host.drbd_status(&volume)?.is_some_and(|status| status.is_primary) {
                    return Ok(GuestProbeResult::DiskStillDrbdPrimary(volume.id));
                }
            }
        }
        Ok(GuestProbeResult::Stopped)
    }

    /// Whether the guest's process is left over from a failed start or migration, and was never resumed. Its memory may
    /// no longer match the disks.
    fn has_never_resumed_process(&self, guest: &Guest) -> GuestResult<bool> {
        Ok(self.host.has_never_resumed_marker()? && !self.libvirt_confirms_running(guest))
    }

    /// Whether libvirt confirms that the guest is not paused.
    fn libvirt_confirms_running(&self, guest: &Guest) -> bool {
        matches!(self.host.is_paused(guest), Ok(false))
    }

    pub(super) fn start(&self, guest: &Guest, timeout: Duration) -> GuestResult {
        // An earlier run of the daemon may have started the guest already, and then nothing is to be done. A process
        // that was never resumed may belong to an earlier claim, so it is killed.
        if self.host.has_process(guest)? {
            if !self.has_never_resumed_process(guest)? {
                return self.host.set_never_resumed_marker(false);
            }
            self.kill_and_wait(guest)?;
        }
        self.host.forget_migration()?;
        self.host.prepare_host(guest, GuestStartKind::Boot)?;
        for (id, disk) in &guest.disks {
            if matches!(disk.location, DiskLocation::Device(_)) {
                continue;
            }
            self.prepare_disk_for_start(id, disk, timeout)
                .map_err(|error| GuestError::PrepareDiskFailed { disk: id.clone(), cause: Box::new(error) })?;
            // Ignore an error: the guest can start with the old size. The next reconciliation tries to grow the disk
            // again, and reports the error.
            self.grow(&self.volume(id)?, DiskUser::None).ok();
        }
        self.host.set_never_resumed_marker(true)?;
        self.retry(timeout, LOCKED_DISK_RETRY_INTERVAL, || self.try_create(guest))?;
        self.resume(guest, GUEST_STATE_CHANGE_TIMEOUT)
    }

    /// NFS keeps the locks of a host that has lost its power, for 90 s with version 4. Failing at once would use up
    /// the attempts of all nodes in that time.
    fn try_create(&self, guest: &Guest) -> GuestResult<RetryLoopOutcome> {
        let was_locked = self.host.locked_disk(guest).is_some();
        let Err(error) = self.host.libvirt(guest, LibvirtRequest::Create) else {
            return Ok(RetryLoopOutcome::Done(()));
        };
        if self.host.has_process(guest)? || self.may_run_elsewhere() {
            return Err(error);
        }
        match self.host.locked_disk(guest) {
            Some(path) => Ok(RetryLoopOutcome::Retry(GuestError::DiskLocked { path })),
            // The lock may have ended just after QEMU has met it.
            None if was_locked => Ok(RetryLoopOutcome::Retry(error)),
            None => Err(error),
        }
    }

    /// Resumes the paused process that a start or an incoming migration has created.
    pub(super) fn resume(&self, guest: &Guest, timeout: Duration) -> GuestResult {
        self.retry(timeout, RETRY_INTERVAL, || self.try_resume(guest))?;
        self.host.set_never_resumed_marker(false)
    }

    fn try_resume(&self, guest: &Guest) -> GuestResult<RetryLoopOutcome> {
        if !self.host.has_process(guest)? {
            return Err(GuestError::ProcessGone);
        }
        // libvirt refuses to resume a guest that already runs. So the error counts only if the guest is not known to
        // run.
        if let Err(error) = self.host.libvirt(guest, LibvirtRequest::Resume)
            && !self.libvirt_confirms_running(guest)
        {
            return Ok(RetryLoopOutcome::Retry(error));
        }
        Ok(RetryLoopOutcome::Done(()))
    }

    pub(super) fn stop(&self, guest: &Guest, timeout: Duration) -> GuestResult {
        if self.host.has_process(guest)? {
            // Leave time to kill the process, but give the guest at least half of the time-out.
            let time_for_shutdown = timeout.saturating_sub(GUEST_STATE_CHANGE_TIMEOUT).max(timeout / 2);
            if !self.must_skip_clean_shutdown() {
                self.try_to_thaw(guest);
            }
            self.shut_down(guest, guest.shutdown_timeout.min(time_for_shutdown))?;
            self.kill_and_wait(guest)?;
            if !self.must_skip_clean_shutdown() {
                self.host.wait_for_libvirt_to_release(guest);
            }
        }
        self.demote_drbd_disks()?;
        self.host.forget_migration()
    }

    /// Asks the guest to shut down, and waits for that. Returns early if the guest is paused or must stop at once.
    fn shut_down(&self, guest: &Guest, grace_period: Duration) -> GuestResult {
        let deadline = self.host.now() + grace_period;
        let mut next_button_press = Duration::ZERO;
        while self.host.now() < deadline && self.host.has_process(guest)? && !self.must_skip_clean_shutdown() {
            if self.host.now() >= next_button_press {
                match self.host.is_paused(guest) {
                    Ok(true) => break,
                    Ok(false) => {
                        self.host.libvirt(guest, LibvirtRequest::Shutdown).ok();
                    }
                    Err(_) if self.host.has_never_resumed_marker()? => break,
                    // libvirt did not answer. Try again when the next button press is due.
                    Err(_) => {}
                }
                next_button_press = self.host.now() + SHUTDOWN_REQUEST_INTERVAL;
            }
            self.host.sleep(RETRY_INTERVAL)?;
        }
        Ok(())
    }

    fn must_skip_clean_shutdown(&self) -> bool {
        self.may_run_elsewhere() || self.cluster.state().must_power_off_guest(self.name)
    }

    /// Whether the guest also runs on another node, or soon may.
    fn may_run_elsewhere(&self) -> bool {
        let state = self.cluster.state();
        self.cluster.is_isolated()
            || state.claim_on(self.name, self.node).is_none()
            || state.claims_of(self.name).any(|(key, claim)| key.node != *self.node && claim.is_running())
    }

    /// Kills the process and waits until it is gone.
    pub(super) fn kill_and_wait(&self, guest: &Guest) -> GuestResult {
        self.host.kill(guest)?;
        // A process cannot exit while DRBD blocks its writes.
        self.fail_suspended_drbd_writes()?;
        self.wait_for_exit(guest, GuestError::ProcessDoesNotEnd)
    }

    /// Waits until the guest has no process on this host.
    pub(super) fn wait_for_exit(&self, guest: &Guest, timeout_error: GuestError) -> GuestResult {
        self.retry(GUEST_STATE_CHANGE_TIMEOUT, POLL_INTERVAL, || {
            if self.host.has_process(guest)? {
                return Ok(RetryLoopOutcome::Retry(timeout_error.clone()));
            }
            Ok(RetryLoopOutcome::Done(()))
        })
    }
}
