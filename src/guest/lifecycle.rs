//! Starts, stops and probes a guest.

use crate::{
    AttemptOutcome, GuestError, GuestResult, LibvirtRequest, POLL_INTERVAL, RETRY_INTERVAL, SETTLE_TIMEOUT, StartKind,
    Work,
};
use hafen_model::spec::guest::{DiskLocation, Guest};
use hafen_model::{ActionKind, AgentRequest, DiskId};
use std::time::Duration;

/// A guest ignores the power button while it boots, so the button is pressed again after this time.
const POWER_BUTTON_INTERVAL: Duration = Duration::from_secs(2);

pub(super) enum GuestProbeResult {
    Running,
    Stopped,
    /// The guest does not run, but a paused process must be stopped.
    LeftoverProcess,
    /// The guest does not run, but the local replica of this disk must be demoted.
    LeftoverPrimary(DiskId),
}

impl Work<'_> {
    /// Runs a probe or a monitor.
    pub(super) fn probe(&self, guest: &Guest, request: &AgentRequest) -> GuestResult<GuestProbeResult> {
        let has_claim = request.epoch.is_some();
        if !has_claim && !self.cluster.state().is_unmanaged_on(self.name, self.node) {
            self.host.libvirt(guest, LibvirtRequest::Undefine)?;
        }
        if self.host.has_process(guest)? {
            if !has_claim && self.is_leftover(guest)? {
                return Ok(GuestProbeResult::LeftoverProcess);
            }
            return Ok(GuestProbeResult::Running);
        }
        if request.kind == ActionKind::Probe {
            for volume in self.local_pairs() {
                if self.host.drbd_status(&volume)?.is_some_and(|status| status.is_primary) {
                    return Ok(GuestProbeResult::LeftoverPrimary(volume.id));
                }
            }
        }
        Ok(GuestProbeResult::Stopped)
    }

    /// Whether the guest's process is left over from a failed start or migration, and was never resumed. Its memory may
    /// no longer match the disks.
    fn is_leftover(&self, guest: &Guest) -> GuestResult<bool> {
        Ok(self.host.is_marked_unresumed()? && !self.is_known_to_run(guest))
    }

    /// Whether libvirt confirms that the guest is not paused.
    fn is_known_to_run(&self, guest: &Guest) -> bool {
        matches!(self.host.is_paused(guest), Ok(false))
    }

    pub(super) fn start(&self, guest: &Guest, timeout: Duration) -> GuestResult {
        // An earlier run of the daemon may have started the guest already, and then nothing is to be done. A process
        // that was never resumed may belong to an earlier claim, so it is killed.
        if self.host.has_process(guest)? {
            if !self.is_leftover(guest)? {
                return self.host.set_unresumed_mark(false);
            }
            self.kill_and_wait(guest)?;
        }
        self.host.forget_migration()?;
        self.host.prepare_host(guest, StartKind::Boot)?;
        for (id, disk) in &guest.disks {
            if matches!(disk.location, DiskLocation::Device(_)) {
                continue;
            }
            self.open_disk(id, disk, timeout)
                .map_err(|error| GuestError::OpenDisk { disk: id.clone(), cause: Box::new(error) })?;
        }
        self.host.set_unresumed_mark(true)?;
        self.host.libvirt(guest, LibvirtRequest::Create)?;
        self.resume(guest, SETTLE_TIMEOUT)
    }

    /// Resumes the paused process that a start or an incoming migration has created.
    pub(super) fn resume(&self, guest: &Guest, timeout: Duration) -> GuestResult {
        self.retry(timeout, RETRY_INTERVAL, || self.try_resume(guest))?;
        self.host.set_unresumed_mark(false)
    }

    fn try_resume(&self, guest: &Guest) -> GuestResult<AttemptOutcome> {
        if !self.host.has_process(guest)? {
            return Err(GuestError::ProcessGone);
        }
        // libvirt refuses to resume a guest that already runs. So the error counts only if the guest is not known to
        // run.
        if let Err(error) = self.host.libvirt(guest, LibvirtRequest::Resume)
            && !self.is_known_to_run(guest)
        {
            return Ok(AttemptOutcome::Retry(error));
        }
        Ok(AttemptOutcome::Done(()))
    }

    pub(super) fn stop(&self, guest: &Guest, timeout: Duration) -> GuestResult {
        if self.host.has_process(guest)? {
            // Leave time to kill the process, but give the guest at least half of the time-out.
            let time_for_shutdown = timeout.saturating_sub(SETTLE_TIMEOUT).max(timeout / 2);
            self.shut_down(guest, guest.shutdown_timeout.min(time_for_shutdown))?;
            self.kill_and_wait(guest)?;
        }
        self.demote_pairs()?;
        self.host.forget_migration()
    }

    /// Asks the guest to shut down, and waits for that. Returns early if the guest is paused or must stop at once.
    fn shut_down(&self, guest: &Guest, grace_period: Duration) -> GuestResult {
        let deadline = self.host.now() + grace_period;
        let mut next_button_press = Duration::ZERO;
        while self.host.now() < deadline && self.host.has_process(guest)? && !self.must_stop_at_once() {
            if self.host.now() >= next_button_press {
                match self.host.is_paused(guest) {
                    Ok(true) => break,
                    Ok(false) => {
                        self.host.libvirt(guest, LibvirtRequest::Shutdown).ok();
                    }
                    Err(_) if self.host.is_marked_unresumed()? => break,
                    // libvirt did not answer. Try again when the next button press is due.
                    Err(_) => {}
                }
                next_button_press = self.host.now() + POWER_BUTTON_INTERVAL;
            }
            self.host.sleep(RETRY_INTERVAL)?;
        }
        Ok(())
    }

    /// Whether the guest must be killed without a clean shutdown, because it also runs on another node or soon may.
    fn must_stop_at_once(&self) -> bool {
        let state = self.cluster.state();
        self.cluster.is_isolated()
            || state.claim_on(self.name, self.node).is_none()
            || state.claims_of(self.name).any(|(key, claim)| key.node != *self.node && claim.is_running())
    }

    /// Kills the process and waits until it is gone.
    pub(super) fn kill_and_wait(&self, guest: &Guest) -> GuestResult {
        self.host.kill(guest)?;
        // A process cannot exit while DRBD blocks its writes.
        self.abandon_suspended()?;
        self.wait_for_exit(guest, GuestError::ProcessDoesNotEnd)
    }

    /// Waits until the guest has no process on this host.
    pub(super) fn wait_for_exit(&self, guest: &Guest, timeout_error: GuestError) -> GuestResult {
        self.retry(SETTLE_TIMEOUT, POLL_INTERVAL, || {
            if self.host.has_process(guest)? {
                return Ok(AttemptOutcome::Retry(timeout_error.clone()));
            }
            Ok(AttemptOutcome::Done(()))
        })
    }
}
