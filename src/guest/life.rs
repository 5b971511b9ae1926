//! Starts, stops and probes a guest.

use super::{Done, GLANCE, Libvirt, RETRY, SETTLE, Work, require};
use hafen_model::ActionKind;
use hafen_model::spec::guest::{Guest, Place};
use std::time::Duration;

/// A guest that boots does not hear the power button, so it is pressed again after this time.
const PRESS_AGAIN: Duration = Duration::from_secs(2);

pub(super) enum Seen {
    Running,
    Stopped,
    /// It does not run, but something of it must be stopped.
    Remains(String),
}

impl Work<'_> {
    pub(super) fn look(&self, guest: &Guest, kind: ActionKind, claimed: bool) -> Result<Seen, String> {
        if !claimed && !self.cluster.state().is_hands_off(self.name, self.node) {
            self.host.libvirt(guest, Libvirt::Undefine)?;
        }
        if self.host.runs(guest)? {
            return Ok(match !claimed && self.is_leftover(guest)? {
                true => Seen::Remains("a process is left of a start or move that failed".into()),
                false => Seen::Running,
            });
        }
        if kind == ActionKind::Probe {
            for volume in self.pairs_here() {
                if self.host.replica(&volume)?.is_some_and(|replica| replica.primary) {
                    return Ok(Seen::Remains(format!("the copy of {} is primary", volume.id)));
                }
            }
        }
        Ok(Seen::Stopped)
    }

    /// Whether the process here never went on. Its memory does not match the disks any more.
    fn is_leftover(&self, guest: &Guest) -> Result<bool, String> {
        Ok(self.host.is_marked()? && self.host.stands_still(guest) != Ok(false))
    }

    pub(super) fn start(&self, guest: &Guest, timeout: Duration) -> Done {
        // An earlier daemon may have got this far. What stands still may also be left of an earlier claim.
        if self.host.runs(guest)? {
            if !self.is_leftover(guest)? {
                return self.host.mark(false);
            }
            self.end(guest)?;
        }
        self.host.forget_move()?;
        self.host.make_room(guest, false)?;
        for (id, disk) in guest.disks.iter().filter(|(_, disk)| !matches!(disk.place, Place::Device(_))) {
            self.open(id, disk, timeout).map_err(|why| format!("the disk {id}: {why}"))?;
        }
        self.host.mark(true)?;
        self.host.libvirt(guest, Libvirt::Create)?;
        self.go_on(guest, SETTLE)
    }

    /// Lets a process go on that was started or has arrived.
    pub(super) fn go_on(&self, guest: &Guest, limit: Duration) -> Done {
        self.until((limit, RETRY), || {
            require(self.host.runs(guest)?, || "its process is gone".into())?;
            let resumed = self.host.libvirt(guest, Libvirt::Resume);
            Ok(resumed.or_else(|why| require(self.host.stands_still(guest) == Ok(false), || why)))
        })?;
        self.host.mark(false)
    }

    pub(super) fn stop(&self, guest: &Guest, timeout: Duration) -> Done {
        if self.host.runs(guest)? {
            let patience = guest.shutdown_timeout.min(timeout.saturating_sub(SETTLE).max(timeout / 2));
            self.shut_down(guest, patience)?;
            self.end(guest)?;
        }
        self.close_pairs()?;
        self.host.forget_move()
    }

    /// Gives the guest time to shut down, if that is of any use.
    fn shut_down(&self, guest: &Guest, patience: Duration) -> Done {
        let (end, mut press) = (self.host.now() + patience, Duration::ZERO);
        while self.host.now() < end && self.host.runs(guest)? && !self.must_hurry() {
            if self.host.now() >= press {
                // If libvirt does not answer, it may in two seconds.
                let stands_still = self.host.stands_still(guest);
                if stands_still == Ok(true) || stands_still.is_err() && self.host.is_marked()? {
                    break;
                }
                if stands_still.is_ok() {
                    self.host.libvirt(guest, Libvirt::Shutdown).ok();
                }
                press = self.host.now() + PRESS_AGAIN;
            }
            self.host.pause(RETRY)?;
        }
        Ok(())
    }

    /// Whether the guest runs on another node too, or soon may.
    fn must_hurry(&self) -> bool {
        let state = self.cluster.state();
        self.cluster.is_isolated()
            || state.claim_on(self.name, self.node).is_none()
            || state.claims_of(self.name).any(|(key, claim)| key.node != *self.node && claim.is_running())
    }

    /// Kills the process and waits until it is gone.
    pub(super) fn end(&self, guest: &Guest) -> Done {
        self.host.kill(guest)?;
        // A process cannot end while its writes wait.
        self.abandon_suspended()?;
        self.until((SETTLE, GLANCE), || Ok(require(!self.host.runs(guest)?, || "its process does not end".into())))
    }
}
