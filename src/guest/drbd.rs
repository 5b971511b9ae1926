//! Disks on two nodes: what DRBD is told, and when. `state::disks` has the rules about copies that are behind.

use crate::{
    DiskReportError, DrbdDiskState, DrbdRequest, DrbdStatus, GuestClusterView, GuestResult, GuestVolume,
    RETRY_INTERVAL, SETTLE_TIMEOUT, VolumeStage, Work, ensure,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::guest::GuestDisk;
use hafen_model::{DiskId, NodeId};
use hafen_state::{DiskReplicaState, DiskReport, Refusal};
use std::time::Duration;

/// The answer to DRBD's handler, which runs when a primary has lost its peer. Writes wait for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FencePeerVerdict {
    /// The log says that the other copy is behind.
    ResumeWrites,
    /// The handler must ask again: DRBD itself asks only once.
    AskAgain,
    Refuse,
}

impl FencePeerVerdict {
    pub fn request(cluster: &dyn GuestClusterView, node: &NodeId, disk: &DiskId) -> Self {
        let state = cluster.state();
        let Some(peer) = state.disks.get(disk).and_then(|record| record.place.peer_of(node)) else {
            return Self::AskAgain;
        };
        if planted(Planted::BehindForgotten) {
            return Self::ResumeWrites;
        }
        match cluster.report_disk(disk, DiskReport::Behind(peer.clone())) {
            Ok(()) => Self::ResumeWrites,
            // The guest stands still here, and the move may yet succeed.
            Err(DiskReportError::NoAnswer | DiskReportError::Refused(Refusal::WrongPhase { .. })) => Self::AskAgain,
            Err(DiskReportError::Refused(_)) => Self::Refuse,
        }
    }
}

impl Work<'_> {
    /// The guest's pairs that have a copy on this node.
    pub(super) fn local_pairs(&self) -> Vec<GuestVolume> {
        let state = self.cluster.state();
        let local_disks = state.disks_of(self.name).filter(|(_, record)| record.place.peer_of(self.node).is_some());
        local_disks.map(|(id, record)| GuestVolume { id: id.clone(), record: record.clone() }).collect()
    }

    fn peer<'v>(&self, volume: &'v GuestVolume) -> Result<&'v NodeId, String> {
        volume.record.place.peer_of(self.node).ok_or_else(|| format!("{} has no copy of it", self.node))
    }

    fn report_peer_behind(&self, volume: &GuestVolume) -> GuestResult {
        self.report_disk(&volume.id, DiskReport::Behind(self.peer(volume)?.clone()))
    }

    fn drbd_status(&self, volume: &GuestVolume) -> Result<DrbdStatus, String> {
        self.host.drbd_status(volume)?.ok_or_else(|| "DRBD does not have it".into())
    }

    /// Makes this node's copy the primary, and fills a new pair.
    pub(super) fn open_pair(&self, volume: &GuestVolume, disk: &GuestDisk, timeout: Duration) -> GuestResult {
        let id = &volume.id;
        if !volume.record.created {
            self.begin_disk_creation(id, disk)?;
        }
        self.retry_until_ok((timeout, RETRY_INTERVAL), || {
            let drbd_status = self.ensure_up(&self.volume(id)?)?;
            self.promote(&self.volume(id)?, drbd_status)
        })?;
        let volume = self.volume(id)?;
        let Some(size) = volume.record.size.filter(|_| !volume.record.created) else { return Ok(()) };
        // A peer with a volume that was made has said so before it connected, and then this is refused.
        self.report_disk(id, DiskReport::Fills { size, percent: 0 })?;
        self.host.extend_volume(&volume, size)?;
        self.host.drbd(&volume, DrbdRequest::Resize(size))?;
        self.fill_from_image(&volume, disk, size)
    }

    /// The inner error may pass.
    fn promote(&self, volume: &GuestVolume, drbd_status: DrbdStatus) -> Result<GuestResult, String> {
        let (record, peer) = (&volume.record, self.peer(volume)?);
        if drbd_status.is_primary {
            return Ok(Ok(()));
        }
        if !record.created {
            // The peer has looked at its own volume before it says so. DRBD may have it from an earlier cluster.
            let (peer_state, peer_error) = record
                .copies
                .get(peer)
                .map_or((DiskReplicaState::Down, ""), |peer_copy| (peer_copy.state, &peer_copy.error));
            if drbd_status.peer.is_none() || peer_state == DiskReplicaState::Down {
                return Ok(Err(format!("a new disk needs {peer} too, which is not ready. {peer_error}")));
            }
            self.report_disk(&volume.id, DiskReport::Fills { size: record.size.unwrap_or_default(), percent: 0 })?;
            self.report_peer_behind(volume)?;
            return Ok(self.host.drbd(volume, DrbdRequest::Promote { force: !drbd_status.is_peer_up_to_date() }));
        }
        let check_usable = |disk_state: DrbdDiskState| match disk_state {
            DrbdDiskState::UpToDate => Ok(()),
            DrbdDiskState::Consistent | DrbdDiskState::Outdated if record.is_peer_behind(self.node) => Ok(()),
            DrbdDiskState::Consistent | DrbdDiskState::Outdated => {
                Err(format!("the copy on {peer} may be newer, and does not connect"))
            }
            DrbdDiskState::Inconsistent | DrbdDiskState::Diskless => Err("this copy is not whole".to_owned()),
        };
        if let Err(error) = check_usable(drbd_status.disk_state) {
            return Ok(Err(error));
        }
        // This node has the only claim, so a peer that seems to be primary is off.
        let is_without_peer = drbd_status.peer.is_none_or(|(is_peer_primary, _)| is_peer_primary);
        if is_without_peer || !drbd_status.is_peer_up_to_date() {
            self.report_peer_behind(volume)?;
        }
        if !is_without_peer {
            return Ok(self.host.drbd(volume, DrbdRequest::Promote { force: false }));
        }
        self.host.drbd(volume, DrbdRequest::Disconnect)?;
        // A sync may have begun in between.
        let disk_state = self.drbd_status(volume)?.disk_state;
        Ok(check_usable(disk_state).and_then(|()| {
            self.host.drbd(volume, DrbdRequest::Promote { force: disk_state == DrbdDiskState::Outdated })
        }))
    }

    /// Brings this node's copy up, and lets it connect.
    pub(super) fn ensure_up(&self, volume: &GuestVolume) -> Result<DrbdStatus, String> {
        let record = &volume.record;
        if !record.created
            && let Some((VolumeStage::Ready, size)) = self.owned_volume_state(volume)?
        {
            self.report_disk(&volume.id, DiskReport::Made(size))?;
        }
        let wipe_note = record.behind.get(self.node).filter(|behind| behind.doubted).map(|behind| behind.noted_at);
        let drbd_status = match self.host.drbd_status(volume)? {
            Some(drbd_status)
                if drbd_status.is_primary
                    || wipe_note.is_none() && drbd_status.disk_state != DrbdDiskState::Diskless =>
            {
                drbd_status
            }
            _ => {
                self.take_down(volume)?;
                if let Some(note) = wipe_note {
                    self.report_disk(&volume.id, DiskReport::Wipes { noted_at: note })?;
                    if self.owned_volume_state(volume)?.is_some() {
                        self.host.set_stage(volume, VolumeStage::Allocated)?;
                    }
                    self.report_disk(&volume.id, DiskReport::Wiped { noted_at: note })?;
                }
                self.bring_up(volume)?;
                self.drbd_status(volume)?
            }
        };
        if drbd_status.is_standalone {
            let discard = record.behind.contains_key(self.node) && record.peer_behind_note(self.node).is_none();
            self.host.drbd(volume, DrbdRequest::Connect { discard: discard && !drbd_status.is_primary })?;
        }
        Ok(drbd_status)
    }

    fn bring_up(&self, volume: &GuestVolume) -> GuestResult {
        let (id, record, existing) = (&volume.id, &volume.record, self.owned_volume_state(volume)?);
        if record.created && existing.is_none_or(|(stage, _)| stage == VolumeStage::Allocated) {
            if !record.behind.contains_key(self.node) {
                self.report_disk(id, DiskReport::Behind(self.node.clone()))?;
            }
            let (state, peer) = (self.cluster.state(), self.peer(volume)?);
            let has_data = state.disks.get(id).is_some_and(|record| state.has_usable_replica(record, peer));
            ensure(has_data, || format!("this copy is missing; it is made anew when {peer} has the data"))?;
        }
        match existing {
            Some((VolumeStage::Formatted, _)) if record.created => self.host.set_stage(volume, VolumeStage::Ready)?,
            Some((VolumeStage::Ready | VolumeStage::Formatted, _)) => {}
            Some((VolumeStage::Allocated, _)) | None => {
                let size = record.size.ok_or("nobody has begun to make it")?;
                if existing.is_none() {
                    self.host.create_volume(volume, size)
                } else {
                    self.host.extend_volume(volume, size)
                }?;
                self.host.drbd(volume, DrbdRequest::Format)?;
                self.host.set_stage(volume, VolumeStage::Formatted)?;
            }
        }
        self.host.drbd(volume, DrbdRequest::Up)
    }

    pub(super) fn take_down(&self, volume: &GuestVolume) -> GuestResult {
        match volume.record.place.is_drbd_pair() && self.host.drbd_status(volume)?.is_some() {
            true => self.host.drbd(volume, DrbdRequest::Down),
            false => Ok(()),
        }
    }

    /// Tells the log which copy is behind or has caught up. `replica` must be newer than `volume`.
    pub(super) fn report_sync_state(&self, volume: &GuestVolume, drbd_status: DrbdStatus) -> GuestResult {
        let (id, record, peer) = (&volume.id, &volume.record, self.peer(volume)?);
        if let Some(behind) = record.behind.get(peer).filter(|behind| !behind.doubted && drbd_status.is_in_sync()) {
            return self.report_disk(id, DiskReport::CaughtUp { node: peer.clone(), noted_at: behind.noted_at });
        }
        if !drbd_status.is_primary || record.behind.contains_key(self.node) {
            return Ok(());
        }
        // DRBD calls no handler for a broken disk.
        if drbd_status.disk_state == DrbdDiskState::Diskless {
            self.report_disk(id, DiskReport::Behind(self.node.clone()))
        } else if drbd_status.is_suspended && drbd_status.peer.is_none() {
            self.report_peer_behind(volume).and_then(|()| self.host.drbd(volume, DrbdRequest::ResumeWrites))
        } else if !drbd_status.is_peer_up_to_date() && !record.is_peer_behind(self.node) {
            self.report_peer_behind(volume)
        } else {
            Ok(())
        }
    }

    pub(super) fn abandon_suspended(&self) -> GuestResult {
        for volume in self.local_pairs() {
            if self.host.drbd_status(&volume)?.is_some_and(|drbd_status| drbd_status.is_suspended) {
                self.host.drbd(&volume, DrbdRequest::Abandon)?;
            }
        }
        Ok(())
    }

    /// Demotes the copies of a guest whose process is gone.
    pub(super) fn demote_pairs(&self) -> GuestResult {
        self.local_pairs()
            .iter()
            .try_for_each(|volume| self.retry_until_ok((SETTLE_TIMEOUT, RETRY_INTERVAL), || Ok(self.demote(volume))))
    }

    pub(super) fn demote(&self, volume: &GuestVolume) -> GuestResult {
        let Some(drbd_status) = self.host.drbd_status(volume)?.filter(|drbd_status| drbd_status.is_primary) else {
            return Ok(());
        };
        if drbd_status.is_suspended {
            self.host.drbd(volume, DrbdRequest::Abandon)?;
        }
        self.host.drbd(volume, DrbdRequest::Demote)?;
        if drbd_status.allows_two_primaries {
            // The upkeep of both nodes repeats this until it works.
            self.forbid_two_primaries(volume).ok();
        }
        Ok(())
    }

    pub(super) fn forbid_two_primaries(&self, volume: &GuestVolume) -> GuestResult {
        if planted(Planted::TwoPrimariesLeft) {
            return Ok(());
        }
        self.host
            .drbd(volume, DrbdRequest::AllowTwo(false))
            .map_err(|error| format!("two primaries are still allowed: {error}"))
    }

    /// Takes this node's copies down before its host goes, so that the other node's writes do not wait for a time-out.
    pub fn take_down_pairs(&self) -> GuestResult {
        self.local_pairs().iter().try_for_each(|volume| self.take_down(volume))
    }
}
