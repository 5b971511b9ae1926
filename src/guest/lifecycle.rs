//! Starts, stops and probes a guest.

use crate::{GuestResult, LibvirtRequest, POLL_INTERVAL, RETRY_INTERVAL, SETTLE_TIMEOUT, Work, ensure};
use hafen_model::ActionKind;
use hafen_model::spec::guest::{DiskLocation, Guest};
use std::time::Duration;

/// A guest that boots does not hear the power button, so it is pressed again after this time.
const POWER_BUTTON_INTERVAL: Duration = Duration::from_secs(2);

pub(super) enum GuestProbeResult {
    Running,
    Stopped,
    /// It does not run, but something of it must be stopped.
    Leftover(String),
}

impl Work<'_> {
    pub(super) fn probe(&self, guest: &Guest, kind: ActionKind, has_claim: bool) -> Result<GuestProbeResult, String> {
        if !has_claim && !self.cluster.state().is_unmanaged_on(self.name, self.node) {
            self.host.libvirt(guest, LibvirtRequest::Undefine)?;
        }
        if self.host.has_process(guest)? {
            return Ok(match !has_claim && self.is_leftover(guest)? {
                true => GuestProbeResult::Leftover("a process is left of a start or move that failed".into()),
                false => GuestProbeResult::Running,
            });
        }
        if kind == ActionKind::Probe {
            for volume in self.local_pairs() {
                if self.host.drbd_status(&volume)?.is_some_and(|drbd_status| drbd_status.is_primary) {
                    return Ok(GuestProbeResult::Leftover(format!("the copy of {} is primary", volume.id)));
                }
            }
        }
        Ok(GuestProbeResult::Stopped)
    }

    /// Whether the process here never went on. Its memory does not match the disks any more.
    fn is_leftover(&self, guest: &Guest) -> Result<bool, String> {
        Ok(self.host.is_marked_unresumed()? && self.host.is_paused(guest) != Ok(false))
    }

    pub(super) fn start(&self, guest: &Guest, timeout: Duration) -> GuestResult {
        // An earlier daemon may have got this far. What stands still may also be left of an earlier claim.
        if self.host.has_process(guest)? {
            if !self.is_leftover(guest)? {
                return self.host.set_unresumed_mark(false);
            }
            self.kill_and_wait(guest)?;
        }
        self.host.forget_migration()?;
        self.host.prepare_host(guest, false)?;
        for (id, disk) in guest.disks.iter().filter(|(_, disk)| !matches!(disk.location, DiskLocation::Device(_))) {
            self.open_disk(id, disk, timeout).map_err(|error| format!("the disk {id}: {error}"))?;
        }
        self.host.set_unresumed_mark(true)?;
        self.host.libvirt(guest, LibvirtRequest::Create)?;
        self.resume(guest, SETTLE_TIMEOUT)
    }

    /// Lets a process go on that was started or has arrived.
    pub(super) fn resume(&self, guest: &Guest, timeout: Duration) -> GuestResult {
        self.retry_until_ok((timeout, RETRY_INTERVAL), || {
            ensure(self.host.has_process(guest)?, || "its process is gone".into())?;
            let resumed = self.host.libvirt(guest, LibvirtRequest::Resume);
            Ok(resumed.or_else(|error| ensure(self.host.is_paused(guest) == Ok(false), || error)))
        })?;
        self.host.set_unresumed_mark(false)
    }

    pub(super) fn stop(&self, guest: &Guest, timeout: Duration) -> GuestResult {
        if self.host.has_process(guest)? {
            let grace_period = guest.shutdown_timeout.min(timeout.saturating_sub(SETTLE_TIMEOUT).max(timeout / 2));
            self.shut_down(guest, grace_period)?;
            self.kill_and_wait(guest)?;
        }
        self.demote_pairs()?;
        self.host.forget_migration()
    }

    /// Gives the guest time to shut down, if that is of any use.
    fn shut_down(&self, guest: &Guest, grace_period: Duration) -> GuestResult {
        let (deadline, mut next_button_press) = (self.host.now() + grace_period, Duration::ZERO);
        while self.host.now() < deadline && self.host.has_process(guest)? && !self.must_stop_at_once() {
            if self.host.now() >= next_button_press {
                // If libvirt does not answer, it may in two seconds.
                let is_paused = self.host.is_paused(guest);
                if is_paused == Ok(true) || is_paused.is_err() && self.host.is_marked_unresumed()? {
                    break;
                }
                if is_paused.is_ok() {
                    self.host.libvirt(guest, LibvirtRequest::Shutdown).ok();
                }
                next_button_press = self.host.now() + POWER_BUTTON_INTERVAL;
            }
            self.host.sleep(RETRY_INTERVAL)?;
        }
        Ok(())
    }

    /// Whether the guest runs on another node too, or soon may.
    fn must_stop_at_once(&self) -> bool {
        let state = self.cluster.state();
        self.cluster.is_isolated()
            || state.claim_on(self.name, self.node).is_none()
            || state.claims_of(self.name).any(|(key, claim)| key.node != *self.node && claim.is_running())
    }

    /// Kills the process and waits until it is gone.
    pub(super) fn kill_and_wait(&self, guest: &Guest) -> GuestResult {
        self.host.kill(guest)?;
        // A process cannot end while its writes wait.
        self.abandon_suspended()?;
        self.retry_until_ok((SETTLE_TIMEOUT, POLL_INTERVAL), || {
            Ok(ensure(!self.host.has_process(guest)?, || "its process does not end".into()))
        })
    }
}
