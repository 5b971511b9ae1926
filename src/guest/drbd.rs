//! Disks that DRBD replicates between two nodes: which requests hafen sends to DRBD, and when. Such a disk is called a
//! pair. `state::data::disks` has the rules for a disk replica that is behind, which means that it has missed writes.

use crate::disks::ClusterOwnedVolume;
use crate::{
    DiskError, DiskReportError, DrbdDiskState, DrbdRequest, DrbdStatus, GUEST_STATE_CHANGE_TIMEOUT, GuestClusterView,
    GuestError, GuestResult, GuestVolume, RETRY_INTERVAL, RetryLoopOutcome, VolumeCreationStage, Work,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::guest::{DiskLocation, GuestDisk};
use hafen_model::{DiskId, LogIndex, NodeId};
use hafen_state::{DiskReplicaState, DiskReport, Feature, Refusal};
use std::net::SocketAddr;
use std::time::Duration;

/// hafen's answer to DRBD's `fence-peer` handler. DRBD runs the handler when a primary has lost its peer, and blocks
/// writes until the handler exits. It does so only while the primary's own disk is consistent, so the caller never
/// lacks writes that the peer has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrbdFencePeerVerdict {
    /// Writes may continue, because the Raft log has recorded that the peer's disk replica is outdated.
    ResumeWrites,
    /// There is no decision yet. The handler script must ask again, because DRBD runs it only once.
    AskAgain,
    Refuse,
}

impl DrbdFencePeerVerdict {
    /// Proposes to record in the Raft log that the peer's replica of a disk is outdated, and returns the verdict for
    /// the handler.
    pub fn request(cluster: &dyn GuestClusterView, node: &NodeId, disk: &DiskId) -> Self {
        let state = cluster.state();
        let Some(peer) = state.disks.get(disk).and_then(|disk_record| disk_record.location.peer_of(node)) else {
            return Self::AskAgain;
        };
        if planted(Planted::OutdatedDiskNotRecorded) {
            return Self::ResumeWrites;
        }
        match cluster.report_disk(disk, DiskReport::Behind(peer.clone())) {
            Ok(()) => Self::ResumeWrites,
            // `WrongPhase` means that the guest is paused here during a migration. The migration may still succeed, so
            // ask again.
            Err(DiskReportError::NoAnswer | DiskReportError::Refused(Refusal::WrongPhase { .. })) => Self::AskAgain,
            Err(DiskReportError::Refused(_)) => Self::Refuse,
        }
    }
}

impl Work<'_> {
    /// The guest's DRBD disks that have a disk replica on this node.
    pub(super) fn local_drbd_disks(&self) -> Vec<GuestVolume> {
        let state = self.cluster.state();
        let local_disks =
            state.disks_of(self.name).filter(|(_, disk_record)| disk_record.location.peer_of(self.node).is_some());
        local_disks.map(|(id, disk_record)| GuestVolume { id: id.clone(), record: disk_record.clone() }).collect()
    }

    /// The other node of a DRBD disk.
    pub(super) fn peer<'v>(&self, volume: &'v GuestVolume) -> Result<&'v NodeId, DiskError> {
        volume.record.location.peer_of(self.node).ok_or_else(|| DiskError::NoReplicaOnNode(self.node.clone()))
    }

    pub(super) fn report_peer_replica_outdated(&self, volume: &GuestVolume) -> GuestResult {
        self.report_disk(&volume.id, DiskReport::Behind(self.peer(volume)?.clone()))
    }

    /// The DRBD status of a disk. Fails if its DRBD resource is not up on this node.
    fn require_drbd_status(&self, volume: &GuestVolume) -> GuestResult<DrbdStatus> {
        Ok(self.host.drbd_status(volume)?.ok_or(DiskError::DrbdResourceNotUp)?)
    }

    /// Makes this node the DRBD primary of a disk. If the disk is new, also writes its image.
    pub(super) fn prepare_drbd_disk(&self, volume: &GuestVolume, disk: &GuestDisk, timeout: Duration) -> GuestResult {
        let id = &volume.id;
        // Look first, because a creation withdraws the permission to adopt what is there.
        if !volume.record.created
            && self.find_cluster_owned_volume(volume)?.is_none_or(|found| found.stage != VolumeCreationStage::Ready)
        {
            self.begin_disk_creation(id, disk)?;
        }
        if volume.record.needs_drbd_metadata {
            self.add_drbd_metadata(volume)?;
        }
        self.retry(timeout, RETRY_INTERVAL, || {
            // The commit that has added the volume may be undone while its peer is not ready.
            if volume.record.volume.is_some() {
                self.target_volume(id)?;
            }
            let status = self.ensure_drbd_resource_up(&self.volume(id)?)?;
            self.try_promote_drbd_disk(&self.volume(id)?, status)
        })?;
        let volume = self.volume(id)?;
        if volume.record.created {
            return Ok(());
        }
        let Some(size) = volume.record.size else { return Ok(()) };
        // Before overwriting the disk, report to the cluster that writing the image begins. The cluster refuses this
        // report if the peer already has a complete volume, because the peer reports such a volume before it connects.
        // The refusal protects the peer's data.
        self.report_disk(id, DiskReport::Creating { size, percent: 0 })?;
        self.host.extend_volume(&volume, size)?;
        self.host.drbd(&volume, DrbdRequest::Resize(size))?;
        self.fill_new_disk(&volume, disk, size)
    }

    /// Puts DRBD below a disk that has got a second node. Each attempt extends the volume first, so that the metadata
    /// at its end overwrites no data.
    fn add_drbd_metadata(&self, volume: &GuestVolume) -> GuestResult {
        self.take_down_drbd_resource(volume)?;
        let mut unreplicated = volume.clone();
        if let DiskLocation::Volume { nodes, .. } = &mut unreplicated.record.location {
            nodes.retain(|node| node == self.node);
        }
        let Some(ClusterOwnedVolume { size, .. }) = self.find_cluster_owned_volume(&unreplicated)? else {
            return Err(DiskError::Missing(unreplicated.record.location).into());
        };
        if Some(size) > volume.record.size {
            self.report_disk(&volume.id, DiskReport::Created(size))?;
        }
        self.host.extend_volume(volume, size)?;
        for request in [DrbdRequest::Format, DrbdRequest::Up, DrbdRequest::Promote { force: true }] {
            self.host.drbd(volume, request)?;
        }
        self.report_disk(&volume.id, DiskReport::DrbdMetadataAdded)
    }

    fn try_promote_drbd_disk(&self, volume: &GuestVolume, status: DrbdStatus) -> GuestResult<RetryLoopOutcome> {
        let peer = self.peer(volume)?;
        if status.is_primary {
            Ok(RetryLoopOutcome::Done(()))
        } else if volume.record.created {
            self.report_comparison(volume, status)?;
            self.try_promote_existing_drbd_disk(volume, peer, status)
        } else {
            self.try_promote_new_drbd_disk(volume, peer, status)
        }
    }

    /// Tries to make this node the DRBD primary of a disk that has no data yet. Both nodes must be ready for that.
    fn try_promote_new_drbd_disk(
        &self,
        volume: &GuestVolume,
        peer: &NodeId,
        status: DrbdStatus,
    ) -> GuestResult<RetryLoopOutcome> {
        let disk_record = &volume.record;
        // A DRBD connection is not enough, because the peer may still have a volume of an earlier cluster attached. So
        // also wait for the peer's report, which it sends only after it has checked its volume.
        let peer_replica = disk_record.replicas.get(peer);
        let is_peer_up = peer_replica.is_some_and(|replica| replica.state != DiskReplicaState::Down);
        if !is_peer_up || status.peer.is_none() {
            let error = match self.cluster.state().spec().and_then(|spec| spec.host_address(peer)) {
                Some(address) if is_peer_up => DiskError::PeerUnreachable {
                    peer: peer.clone(),
                    address: SocketAddr::new(address, disk_record.port),
                },
                Some(_) | None => {
                    let peer_error = peer_replica.map(|replica| replica.error.clone()).unwrap_or_default();
                    DiskError::PeerNotReady { peer: peer.clone(), peer_error }
                }
            };
            return Ok(RetryLoopOutcome::Retry(error.into()));
        }
        self.report_disk(&volume.id, DiskReport::Creating { size: disk_record.size.unwrap_or_default(), percent: 0 })?;
        self.report_peer_replica_outdated(volume)?;
        let needs_force = !status.is_peer_up_to_date();
        Ok(RetryLoopOutcome::retry_on_error(self.host.drbd(volume, DrbdRequest::Promote { force: needs_force })))
    }

    /// Tries to make this node the DRBD primary of a disk that has data. That is allowed only if this node has the
    /// newest data.
    fn try_promote_existing_drbd_disk(
        &self,
        volume: &GuestVolume,
        peer: &NodeId,
        status: DrbdStatus,
    ) -> GuestResult<RetryLoopOutcome> {
        if let Err(error) = self.check_has_newest_data(volume, peer, status.disk_state) {
            return Ok(RetryLoopOutcome::Retry(error.into()));
        }
        // This node has the only claim on the guest. So if DRBD still shows the peer as primary, the peer is in fact
        // powered off.
        let has_peer = status.peer.is_some_and(|peer| !peer.is_primary);
        if !has_peer || !status.is_peer_up_to_date() {
            self.report_peer_replica_outdated(volume)?;
        }
        if has_peer {
            return Ok(RetryLoopOutcome::retry_on_error(self.host.drbd(volume, DrbdRequest::Promote { force: false })));
        }
        self.host.drbd(volume, DrbdRequest::Disconnect)?;
        // Read the disk state again: a resync may have begun before the disconnect, and left the replica inconsistent.
        let disk_state = self.require_drbd_status(volume)?.disk_state;
        if let Err(error) = self.check_has_newest_data(volume, peer, disk_state) {
            return Ok(RetryLoopOutcome::Retry(error.into()));
        }
        let needs_force = disk_state == DrbdDiskState::Outdated;
        Ok(RetryLoopOutcome::retry_on_error(self.host.drbd(volume, DrbdRequest::Promote { force: needs_force })))
    }

    fn check_has_newest_data(
        &self,
        volume: &GuestVolume,
        peer: &NodeId,
        disk_state: DrbdDiskState,
    ) -> Result<(), DiskError> {
        match disk_state {
            DrbdDiskState::UpToDate | DrbdDiskState::Consistent | DrbdDiskState::Outdated
                if volume.record.awaits_comparison =>
            {
                Err(DiskError::PeerMayHaveNewerData { peer: peer.clone() })
            }
            DrbdDiskState::UpToDate => Ok(()),
            DrbdDiskState::Consistent if volume.record.was_last_written_by(self.node) => Ok(()),
            DrbdDiskState::Consistent | DrbdDiskState::Outdated
                if volume.record.is_peer_replica_outdated(self.node) =>
            {
                Ok(())
            }
            DrbdDiskState::Consistent | DrbdDiskState::Outdated => {
                Err(DiskError::PeerMayHaveNewerData { peer: peer.clone() })
            }
            DrbdDiskState::Inconsistent | DrbdDiskState::Diskless => Err(DiskError::ReplicaIncomplete),
        }
    }

    /// Brings the disk's DRBD resource up on this node, and lets it connect to its peer. Returns its status.
    pub(super) fn ensure_drbd_resource_up(&self, volume: &GuestVolume) -> GuestResult<DrbdStatus> {
        let disk_record = &volume.record;
        if !disk_record.created
            && let Some(ClusterOwnedVolume { stage: VolumeCreationStage::Ready, size }) =
                self.find_cluster_owned_volume(volume)?
        {
            self.report_disk(&volume.id, DiskReport::Created(size))?;
        }
        let must_be_recreated = self.recreation_mark(volume).is_some();
        let status = match self.host.drbd_status(volume)? {
            Some(status) if status.is_primary => status,
            Some(status) if self.is_too_small_for_resync(volume, status)? => {
                self.take_down_drbd_resource(volume)?;
                self.host.set_volume_creation_stage(volume, VolumeCreationStage::Allocated)?;
                return self.ensure_drbd_resource_up(volume);
            }
            Some(status) if !must_be_recreated && status.disk_state != DrbdDiskState::Diskless => status,
            Some(_) | None => {
                self.take_down_drbd_resource(volume)?;
                self.prepare_disk_replica(volume)?;
                self.host.drbd(volume, DrbdRequest::Up)?;
                self.require_drbd_status(volume)?
            }
        };
        self.report_past_disk_error(volume)?;
        if status.is_standalone && !disk_record.has_split_brain {
            let discard = !status.is_primary && self.may_discard_local_changes(volume);
            self.host.drbd(volume, DrbdRequest::Connect { discard })?;
        }
        Ok(status)
    }

    /// Such a copy has no usable data, so it is made again with the size that its peer has reported.
    fn is_too_small_for_resync(&self, volume: &GuestVolume, status: DrbdStatus) -> GuestResult<bool> {
        let awaits_resync = status.disk_state == DrbdDiskState::Inconsistent
            && status.peer.is_none()
            && volume.record.created
            && volume.record.outdated_replicas.contains_key(self.node);
        Ok(awaits_resync && self.host.find_volume(volume)?.is_some_and(|found| Some(found.size) < volume.record.size))
    }

    /// Whether this copy yields if both have changed. A copy that merely has missed writes has no changes of its own.
    fn may_discard_local_changes(&self, volume: &GuestVolume) -> bool {
        let Some(outdated_mark) = volume.record.outdated_replicas.get(self.node) else { return false };
        volume.record.outdated_peer_replica(self.node).is_none()
            && (outdated_mark.is_loss_accepted || !self.cluster.state().has(Feature::WatchedDisks))
    }

    /// Gives a primary that works on the disk of its peer its own disk back, if that works again.
    pub(super) fn reattach_failed_disk(&self, volume: &GuestVolume, status: DrbdStatus) -> GuestResult {
        if status.is_primary
            && status.disk_state == DrbdDiskState::Diskless
            && status.is_peer_up_to_date()
            && volume.record.outdated_replicas.contains_key(self.node)
        {
            self.prepare_disk_replica(volume)?;
            self.host.drbd(volume, DrbdRequest::Attach)?;
        }
        Ok(())
    }

    /// The index of the log entry that says that this node's disk replica must not be used any more, if there is one.
    /// Such a replica is emptied and then gets a full resync from the peer.
    fn recreation_mark(&self, volume: &GuestVolume) -> Option<LogIndex> {
        let outdated_mark = volume.record.outdated_replicas.get(self.node)?;
        outdated_mark.must_be_recreated.then_some(outdated_mark.noted_at)
    }

    /// Marks this node's disk replica as empty, so that it gets new DRBD metadata and a full resync.
    fn mark_disk_replica_empty(&self, volume: &GuestVolume, noted_at: LogIndex) -> GuestResult {
        self.report_disk(&volume.id, DiskReport::RecreatingReplica { noted_at })?;
        if self.find_cluster_owned_volume(volume)?.is_some() {
            self.host.set_volume_creation_stage(volume, VolumeCreationStage::Allocated)?;
        }
        self.report_disk(&volume.id, DiskReport::ReplicaRecreated { noted_at })
    }

    /// Reports that this node's disk replica has no data, and checks that the peer has the data for a full resync.
    fn prepare_full_resync(&self, volume: &GuestVolume) -> GuestResult {
        if !volume.record.outdated_replicas.contains_key(self.node) {
            self.report_disk(&volume.id, DiskReport::Behind(self.node.clone()))?;
        }
        let state = self.cluster.state();
        let peer = self.peer(volume)?;
        if !state.disks.get(&volume.id).is_some_and(|disk_record| state.has_usable_disk_replica(disk_record, peer)) {
            return Err(DiskError::ReplicaMissing { peer: peer.clone() }.into());
        }
        Ok(())
    }

    /// Creates and formats the volume if necessary, so that DRBD can attach it.
    fn prepare_disk_replica(&self, volume: &GuestVolume) -> GuestResult {
        if let Some(noted_at) = self.recreation_mark(volume) {
            self.mark_disk_replica_empty(volume, noted_at)?;
        }
        let disk_record = &volume.record;
        let stage = self.find_cluster_owned_volume(volume)?.map(|existing_volume| existing_volume.stage);
        if disk_record.created && matches!(stage, None | Some(VolumeCreationStage::Allocated)) {
            self.prepare_full_resync(volume)?;
        }
        match stage {
            Some(VolumeCreationStage::Formatted) if disk_record.created => {
                self.host.set_volume_creation_stage(volume, VolumeCreationStage::Ready)?
            }
            Some(VolumeCreationStage::Ready | VolumeCreationStage::Formatted) => {}
            Some(VolumeCreationStage::Allocated) | None => {
                // The peer may have grown already, and DRBD refuses a smaller replica.
                let size = self.size_to_grow_to(volume).or(disk_record.size).ok_or(DiskError::CreationNotBegun)?;
                if stage.is_none() {
                    self.host.create_volume(volume, size)?;
                } else {
                    self.host.extend_volume(volume, size)?;
                }
                self.host.drbd(volume, DrbdRequest::Format)?;
                self.host.set_volume_creation_stage(volume, VolumeCreationStage::Formatted)?;
            }
        }
        Ok(())
    }

    /// Takes the disk's DRBD resource down on this node. Does nothing if the disk was never replicated or is down already.
    pub(super) fn take_down_drbd_resource(&self, volume: &GuestVolume) -> GuestResult {
        let may_be_up = volume.record.location.is_drbd_pair() || volume.record.has_left_pair(self.node);
        if may_be_up && self.host.drbd_status(volume)?.is_some() {
            self.host.drbd(volume, DrbdRequest::Down)?;
        }
        Ok(())
    }

    /// Makes all writes fail that DRBD is blocking on the guest's disks.
    pub(super) fn fail_suspended_drbd_writes(&self) -> GuestResult {
        for volume in self.local_drbd_disks() {
            if self.host.drbd_status(&volume)?.is_some_and(|drbd_status| drbd_status.is_suspended) {
                self.fail_blocked_writes(&volume)?;
            }
        }
        Ok(())
    }

    fn fail_blocked_writes(&self, volume: &GuestVolume) -> GuestResult {
        // A peer that returns just now would take the further writes of the file system, and the copies would diverge.
        // Ignore an error: the stop must go on.
        self.host.drbd(volume, DrbdRequest::Disconnect).ok();
        self.host.drbd(volume, DrbdRequest::FailBlockedWrites)
    }

    /// Makes this node DRBD secondary for all disks of the guest. The guest's process must be gone.
    pub(super) fn demote_drbd_disks(&self) -> GuestResult {
        for volume in self.local_drbd_disks() {
            self.retry(GUEST_STATE_CHANGE_TIMEOUT, RETRY_INTERVAL, || {
                Ok(RetryLoopOutcome::retry_on_error(self.demote_drbd_disk(&volume)))
            })?;
        }
        Ok(())
    }

    pub(super) fn demote_drbd_disk(&self, volume: &GuestVolume) -> GuestResult {
        let Some(drbd_status) = self.host.drbd_status(volume)?.filter(|drbd_status| drbd_status.is_primary) else {
            return Ok(());
        };
        if drbd_status.is_suspended {
            self.fail_blocked_writes(volume)?;
        }
        self.host.drbd(volume, DrbdRequest::Demote)?;
        if drbd_status.allows_two_primaries {
            // Ignore an error: reconciliation on both nodes retries this until it works.
            self.disable_drbd_dual_primary(volume).ok();
        }
        Ok(())
    }

    pub(super) fn disable_drbd_dual_primary(&self, volume: &GuestVolume) -> GuestResult {
        if planted(Planted::TwoPrimariesLeft) {
            return Ok(());
        }
        self.host
            .drbd(volume, DrbdRequest::AllowTwoPrimaries(false))
            .map_err(|error| GuestError::DisableDualPrimaryFailed(Box::new(error)))
    }

    /// Takes the guest's DRBD resources down before this node shuts down. Otherwise the peer's writes would block until
    /// DRBD times out.
    pub fn take_down_all_drbd_resources(&self) -> GuestResult {
        for volume in self.local_drbd_disks() {
            self.take_down_drbd_resource(&volume)?;
        }
        Ok(())
    }
}
