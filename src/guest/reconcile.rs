//! Compares a guest and its disks with the log between actions, and puts right what differs.

use crate::{DrbdDiskState, GuestResult, GuestVolume, LibvirtRequest, MigrationProgress, Work};
use hafen_model::spec::guest::Guest;
use hafen_state::{Claim, DiskReplicaState, DiskReport, State};
use std::time::Duration;

/// The pause while something is not as it should be.
const FAST_RECHECK: Duration = Duration::from_secs(1);
/// The pause while something can change without a word in the log: a pair, or a process that comes late.
const SLOW_RECHECK: Duration = Duration::from_secs(5);

impl Work<'_> {
    /// Returns the pause until the next round. None: only a change in the log needs one.
    pub fn reconcile(&self) -> Option<Duration> {
        let state = self.cluster.state();
        if state.is_unmanaged_on(self.name, self.node) {
            return None;
        }
        let guest_delay = state
            .effective_guest(self.name)
            .and_then(|guest| self.reconcile_guest(&state, guest).unwrap_or(Some(FAST_RECHECK)));
        let volumes =
            state.disks_of(self.name).map(|(id, record)| GuestVolume { id: id.clone(), record: record.clone() });
        volumes.filter_map(|volume| self.reconcile_disk(&state, &volume)).chain(guest_delay).min()
    }

    fn reconcile_guest(&self, state: &State, guest: &Guest) -> Result<Option<Duration>, String> {
        let Some(claim) = state.claim_on(self.name, self.node) else {
            if !self.host.is_marked_unresumed()? {
                return Ok(None);
            }
            if self.host.has_process(guest)? && self.host.is_paused(guest)? {
                self.kill_and_wait(guest)?;
            }
            return Ok(Some(SLOW_RECHECK));
        };
        if !claim.is_running() {
            return Ok(None);
        }
        // The log says that the guest is here, so a move that is known has failed.
        if let Some((_, last_migration)) = self.host.last_migration()? {
            // A transfer can outlive its `virsh`. If none runs, this fails.
            self.host.libvirt(guest, LibvirtRequest::AbortMove).ok();
            if last_migration == MigrationProgress::Running {
                return Ok(Some(FAST_RECHECK));
            }
            if self.host.is_paused(guest)? {
                self.host.libvirt(guest, LibvirtRequest::Resume)?;
            }
            self.host.forget_migration()?;
        }
        // Somebody has moved it here by hand, after an arrival had failed.
        if self.host.is_marked_unresumed()? && !self.host.is_paused(guest)? {
            self.host.set_unresumed_mark(false)?;
        }
        self.host.libvirt(guest, LibvirtRequest::Undefine).map(|()| None)
    }

    fn reconcile_disk(&self, state: &State, volume: &GuestVolume) -> Option<Duration> {
        let (id, record) = (&volume.id, &volume.record);
        let has_copy = record.place.peer_of(self.node).is_some() && (record.size.is_some() || record.adopted);
        let is_needed = record.orphaned_since_ms.is_none() || state.is_disk_in_use(id);
        let (mut copy_state, mut next_delay) = (DiskReplicaState::Down, None);
        let result = if record.destroy_pending_on.contains(self.node) {
            self.destroy(volume)
        } else if has_copy && is_needed {
            self.reconcile_replica(state, volume, (&mut copy_state, &mut next_delay))
        } else if has_copy {
            self.take_down(volume)
        } else {
            self.grow_online(state, volume)
        };
        let error = result.err().unwrap_or_default();
        let next_delay = if error.is_empty() { next_delay } else { next_delay.or(Some(SLOW_RECHECK)) };
        let boot = state.nodes.get(self.node).map(|node| &node.incarnation.boot);
        let has_changed = match record.copies.get(self.node).filter(|copy| Some(&copy.boot) == boot) {
            // A kept disk stays as it was last seen, so that it can be planned for when its document returns.
            Some(copy) => copy.error != error || is_needed && copy.state != copy_state,
            None => !error.is_empty() || has_copy && is_needed,
        };
        if has_changed && self.report_disk(id, DiskReport::Copy { state: copy_state, error }).is_err() {
            return Some(FAST_RECHECK);
        }
        next_delay
    }

    fn reconcile_replica(
        &self,
        state: &State,
        volume: &GuestVolume,
        (copy_state, next_delay): (&mut DiskReplicaState, &mut Option<Duration>),
    ) -> GuestResult {
        let (record, drbd_status) = (&volume.record, self.ensure_up(volume)?);
        *copy_state = match drbd_status.disk_state {
            DrbdDiskState::UpToDate => DiskReplicaState::Current,
            DrbdDiskState::Consistent | DrbdDiskState::Outdated => DiskReplicaState::Unsure,
            DrbdDiskState::Inconsistent => DiskReplicaState::Partial,
            DrbdDiskState::Diskless => DiskReplicaState::Down,
        };
        let is_settled = drbd_status.is_in_sync() && !drbd_status.allows_two_primaries && record.behind.is_empty();
        *next_delay = Some(if is_settled { SLOW_RECHECK } else { FAST_RECHECK });
        if state.claim_on(self.name, self.node).is_none() && drbd_status.is_primary {
            return self.demote(volume);
        }
        if state.is_migrating(self.name) {
            return Ok(());
        }
        // Both are tried, because either may be what the other waits for.
        let forbid_result = if drbd_status.allows_two_primaries { self.forbid_two_primaries(volume) } else { Ok(()) };
        self.report_sync_state(volume, drbd_status).and(forbid_result)?;
        // DRBD's metadata lies at the end of the volume, and only the guest's node moves it.
        let can_grow = drbd_status.is_in_sync() && state.is_disk_in_use(&volume.id);
        if let Some(size) = self.pending_size(volume).filter(|_| can_grow).or(record.size.filter(|_| !record.created)) {
            self.host.extend_volume(volume, size)?;
        }
        self.grow_online(state, volume)
    }

    fn grow_online(&self, state: &State, volume: &GuestVolume) -> GuestResult {
        let is_running =
            state.claim_on(self.name, self.node).is_some_and(Claim::is_running) && state.is_disk_in_use(&volume.id);
        match state.effective_guest(self.name).filter(|_| is_running) {
            Some(guest) => self.grow(volume, Some(guest)),
            None => Ok(()),
        }
    }
}
