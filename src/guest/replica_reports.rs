//! Tells the log what DRBD says about the two copies of a disk. This changes no data, so it goes on in a maintenance.
//!
//! Invariant: the last copy that has all writes is never marked as behind.

use crate::{DiskError, DrbdDiskState, DrbdEvent, DrbdRequest, DrbdStatus, GuestResult, GuestVolume, VolumeInfo, Work};
use hafen_model::planted::{Planted, planted};
use hafen_state::{DiskReplicaState, DiskReport, Feature};

impl Work<'_> {
    /// Reports that this node has the newest data of a disk that awaits a comparison, once DRBD has shown that.
    pub(super) fn report_comparison(&self, volume: &GuestVolume, status: DrbdStatus) -> GuestResult {
        let has_met_copy = status.peer.is_some_and(|peer| peer.disk_state != DrbdDiskState::Diskless);
        let has_newest_data = status.disk_state == DrbdDiskState::UpToDate && (has_met_copy || status.is_primary);
        if !volume.record.awaits_comparison || !has_newest_data {
            return Ok(());
        }
        self.report_disk(&volume.id, DiskReport::Compared { is_peer_current: status.is_peer_up_to_date() })
    }

    /// Reports which disk replica has missed writes or is in sync again. The caller must read `status` after `volume`,
    /// so that the status is not older than the disk's record.
    pub(super) fn report_drbd_sync_state(&self, volume: &GuestVolume, status: DrbdStatus) -> GuestResult {
        let GuestVolume { id, record: disk_record } = volume;
        let peer = self.peer(volume)?;
        self.report_comparison(volume, status)?;
        if let Some(outdated_mark) = disk_record.outdated_replicas.get(peer)
            && !outdated_mark.must_be_recreated
            && status.is_in_sync()
            && self.host.has_current_drbd_addresses(volume)?
        {
            return self.report_disk(id, DiskReport::CaughtUp { node: peer.clone(), noted_at: outdated_mark.noted_at });
        }
        if !status.is_primary || disk_record.outdated_replicas.contains_key(self.node) {
            return Ok(());
        }
        let is_peer_behind = disk_record.is_peer_replica_outdated(self.node);
        let state = self.cluster.state();
        if state.claim_on(self.name, self.node).is_none() {
            // Somebody has promoted this copy by hand. The next run reports the other one as behind.
            if state.has(Feature::WatchedDisks)
                && !status.is_in_sync()
                && !is_peer_behind
                && !disk_record.awaits_comparison
            {
                self.report_disk(id, DiskReport::NeedsComparison)?;
            }
            return Ok(());
        }
        // DRBD does not run the `fence-peer` handler when the local disk fails, so the failure is reported here.
        if status.disk_state == DrbdDiskState::Diskless {
            if is_peer_behind && !status.is_peer_up_to_date() && !planted(Planted::LastCopyMarkedBehind) {
                // A peer that is connected, and not current, has got no writes in place of this disk.
                if status.peer.is_some() {
                    self.host.forget_drbd_event(volume, DrbdEvent::DiskError)?;
                }
                return Ok(());
            }
            self.report_disk(id, DiskReport::Behind(self.node.clone()))
        } else if status.is_suspended && status.peer.is_none() {
            self.report_peer_replica_outdated(volume)?;
            self.host.drbd(volume, DrbdRequest::ResumeWrites)
        } else if !status.is_peer_up_to_date() && !is_peer_behind {
            self.report_peer_replica_outdated(volume)
        } else {
            Ok(())
        }
    }

    /// LVM rounds a volume up to its extents, and DRBD uses all of it. So it may have refused a new copy as too small.
    pub(super) fn report_size_for_new_peer(&self, volume: &GuestVolume, status: DrbdStatus) -> GuestResult {
        let peer_replica = volume.record.replicas.get(self.peer(volume)?);
        if status.is_standalone
            && peer_replica.is_some_and(|replica| replica.state == DiskReplicaState::Partial)
            && volume.record.created
            && volume.record.is_peer_replica_outdated(self.node)
            && self.size_to_grow_to(volume).is_none()
            && let Some(VolumeInfo { size, .. }) = self.host.find_volume(volume)?
            && Some(size) > volume.record.size
        {
            self.report_disk(&volume.id, DiskReport::Created(size))?;
        }
        Ok(())
    }

    /// A disk that fails cannot note that in DRBD's metadata. So when it is attached again, only the event shows that
    /// writes may have continued on the peer.
    pub(super) fn report_past_disk_error(&self, volume: &GuestVolume) -> GuestResult {
        if !self.host.has_drbd_event(volume, DrbdEvent::DiskError)? {
            return Ok(());
        }
        let may_be_older = match self.host.drbd_status(volume)?.map(|status| status.disk_state) {
            None | Some(DrbdDiskState::Diskless) => return Ok(()),
            Some(DrbdDiskState::Consistent | DrbdDiskState::Outdated) => true,
            Some(DrbdDiskState::UpToDate | DrbdDiskState::Inconsistent) => false,
        };
        if may_be_older
            && !volume.record.outdated_replicas.contains_key(self.node)
            && self.cluster.state().has(Feature::WatchedDisks)
        {
            self.report_disk(&volume.id, DiskReport::NeedsComparison)?;
        }
        self.host.forget_drbd_event(volume, DrbdEvent::DiskError)
    }

    /// Fails with the operator's next step for as long as DRBD refuses to connect.
    pub(super) fn report_split_brain(&self, volume: &GuestVolume, status: DrbdStatus) -> GuestResult {
        let has_event = self.host.has_drbd_event(volume, DrbdEvent::SplitBrain)?;
        let is_split = status.peer.is_none() && (has_event || volume.record.has_split_brain);
        if is_split != volume.record.has_split_brain && self.cluster.state().has(Feature::WatchedDisks) {
            self.report_disk(&volume.id, DiskReport::SplitBrain(is_split))?;
        }
        if has_event {
            self.host.forget_drbd_event(volume, DrbdEvent::SplitBrain)?;
        }
        if is_split && volume.record.has_split_brain {
            return Err(DiskError::SplitBrain(volume.id.clone()).into());
        }
        Ok(())
    }
}
