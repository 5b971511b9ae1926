//! Runs between actions: compares a guest and its disks on this host with the cluster state, and repairs the
//! differences.

use crate::disks::DiskUser;
use crate::{DrbdDiskState, DrbdStatus, GuestResult, GuestVolume, LibvirtRequest, MigrationProgress, Work};
use hafen_model::spec::guest::Guest;
use hafen_model::text::excerpt;
use hafen_state::{Claim, DiskReplicaState, DiskReport, Feature, State};
use std::time::Duration;

/// The delay until the next reconciliation while the guest or a disk still differs from the cluster state.
const FAST_RECONCILE_INTERVAL: Duration = Duration::from_secs(1);
/// The delay until the next reconciliation if something can change without a log entry. Examples are DRBD's status, and
/// a process that libvirt starts late.
const SLOW_RECONCILE_INTERVAL: Duration = Duration::from_secs(5);

impl Work<'_> {
    /// Reconciles the guest and its disks, and returns the delay until the next run. Returns None if no run is needed
    /// until the cluster state changes.
    pub fn reconcile(&self) -> Option<Duration> {
        let state = self.cluster.state();
        let mut delays = Vec::new();
        if let Some(guest) = state.effective_guest_settings(self.name) {
            if !state.is_unmanaged_on(self.name, self.node) {
                delays.push(self.reconcile_guest(&state, guest).unwrap_or(Some(FAST_RECONCILE_INTERVAL)));
            }
            // hafen has begun a backup or a freeze itself, so it ends them in maintenance too.
            delays.push(self.reconcile_backup(&state, guest).unwrap_or(Some(SLOW_RECONCILE_INTERVAL)));
        }
        for (id, disk_record) in state.disks_of(self.name) {
            delays.push(self.reconcile_disk(&state, &GuestVolume { id: id.clone(), record: disk_record.clone() }));
        }
        delays.into_iter().flatten().min()
    }

    /// Cleans up after failed starts and migrations. Returns the delay until the next run.
    fn reconcile_guest(&self, state: &State, guest: &Guest) -> GuestResult<Option<Duration>> {
        let Some(claim) = state.claim_on(self.name, self.node) else {
            if !self.host.has_never_resumed_marker()? {
                return Ok(None);
            }
            if self.host.has_process(guest)? && self.host.is_paused(guest)? {
                self.kill_and_wait(guest)?;
            }
            return Ok(Some(SLOW_RECONCILE_INTERVAL));
        };
        if !claim.is_running() {
            return Ok(None);
        }
        // The Raft log says that the guest still runs on this node. So if this host has a record of an outgoing
        // migration, that migration has failed.
        if let Some((_, progress)) = self.host.last_migration()? {
            // Abort the transfer, which can outlive its `virsh` process. Ignore the error that libvirt returns if no
            // transfer runs.
            self.host.libvirt(guest, LibvirtRequest::AbortMove).ok();
            if matches!(progress, MigrationProgress::Running) {
                return Ok(Some(FAST_RECONCILE_INTERVAL));
            }
            if self.host.is_paused(guest)? {
                self.host.libvirt(guest, LibvirtRequest::Resume)?;
            }
            self.host.forget_migration()?;
        }
        // The guest runs although it is marked as never resumed. This happens if an incoming migration failed, and an
        // operator then migrated the guest here by hand.
        if self.host.has_never_resumed_marker()? && !self.host.is_paused(guest)? {
            self.host.set_never_resumed_marker(false)?;
        }
        self.host.libvirt(guest, LibvirtRequest::Undefine)?;
        Ok(None)
    }

    /// Reconciles one disk, and reports its state if that has changed. Returns the delay until the next run.
    fn reconcile_disk(&self, state: &State, volume: &GuestVolume) -> Option<Duration> {
        let GuestVolume { id, record: disk_record } = volume;
        let has_replica = disk_record.location.peer_of(self.node).is_some()
            && (disk_record.size.is_some() || disk_record.adopted)
            && !disk_record.needs_drbd_metadata;
        let is_needed = disk_record.orphaned_since_ms.is_none() || state.is_disk_in_use(id);
        let is_unmanaged = state.is_unmanaged_on(self.name, self.node);
        if is_unmanaged && !(has_replica && is_needed) {
            return None;
        }
        let mut drbd_status = None;
        let result = if is_unmanaged {
            self.host.drbd_status(volume).and_then(|status| {
                drbd_status = status;
                status.map_or(Ok(()), |status| self.observe_drbd_replica(state, volume, status))
            })
        } else if disk_record.destroy_pending_on.contains(self.node) {
            self.destroy(volume)
        } else if has_replica && is_needed {
            self.ensure_drbd_resource_up(volume).and_then(|status| {
                drbd_status = Some(status);
                self.reconcile_drbd_replica(state, volume, status)
            })
        } else if has_replica || disk_record.former_nodes.contains(self.node) {
            self.take_down_drbd_resource(volume)
        } else {
            self.reconcile_disk_in_use(state, volume)
        };
        if disk_record.former_nodes.contains(self.node) && disk_record.destroy_pending_on.is_empty() {
            return result.is_err().then_some(SLOW_RECONCILE_INTERVAL);
        }

        let replica_state = drbd_status.map_or(DiskReplicaState::Down, |status| replica_state(status.disk_state));
        let error = result.as_ref().err().map(ToString::to_string).unwrap_or_default();
        let error = excerpt::shorten(&error, hafen_state::MAX_DISK_ERROR_CHARS);
        let boot = state.nodes.get(self.node).map(|node| &node.incarnation.boot);
        let has_changed =
            match disk_record.replicas.get(self.node).filter(|reported_replica| Some(&reported_replica.boot) == boot) {
                // A disk that no manifest names any more keeps its last reported state. The planner needs that state if
                // the disk is added back.
                Some(reported_replica) => {
                    reported_replica.error != error || (is_needed && reported_replica.state != replica_state)
                }
                None => result.is_err() || (has_replica && is_needed),
            };
        if has_changed && self.report_disk(id, DiskReport::ReplicaState { state: replica_state, error }).is_err() {
            return Some(FAST_RECONCILE_INTERVAL);
        }

        match drbd_status {
            Some(status) if self.is_drbd_settled(volume, status) => Some(SLOW_RECONCILE_INTERVAL),
            Some(_) => Some(FAST_RECONCILE_INTERVAL),
            None if result.is_err() || is_unmanaged || (disk_record.volume.is_some() && self.runs_here(state)) => {
                Some(SLOW_RECONCILE_INTERVAL)
            }
            None => None,
        }
    }

    /// Whether this node has nothing to do for DRBD. That includes a primary whose peer is known to be away, where
    /// frequent runs would only slow down the service that starts after a failover.
    fn is_drbd_settled(&self, volume: &GuestVolume, status: DrbdStatus) -> bool {
        if status.allows_two_primaries {
            return false;
        }
        if status.is_in_sync() {
            return volume.record.outdated_replicas.is_empty();
        }
        let waits_for_disk =
            status.disk_state == DrbdDiskState::Diskless && volume.record.outdated_replicas.contains_key(self.node);
        if waits_for_disk || volume.record.has_split_brain {
            return true;
        }
        let waits_for_peer = status.peer.is_none() && !status.is_standalone && !status.is_suspended;
        status.is_primary && waits_for_peer && volume.record.is_peer_replica_outdated(self.node)
    }

    /// What remains of [`Self::reconcile_drbd_replica`] in a maintenance.
    fn observe_drbd_replica(&self, state: &State, volume: &GuestVolume, status: DrbdStatus) -> GuestResult {
        if state.is_migrating(self.name) {
            return Ok(());
        }
        self.report_past_disk_error(volume)?;
        self.report_drbd_sync_state(volume, status)?;
        self.report_resync_progress(state, volume, status);
        self.report_split_brain(volume, status)
    }

    /// Reconciles the DRBD role, options and size of a disk whose DRBD resource is up on this node.
    fn reconcile_drbd_replica(&self, state: &State, volume: &GuestVolume, status: DrbdStatus) -> GuestResult {
        if state.claim_on(self.name, self.node).is_none() && status.is_primary {
            return self.demote_drbd_disk(volume);
        }
        if state.is_migrating(self.name) {
            return Ok(());
        }
        // Report the sync state even if forbidding two primaries fails, because each of the two steps may be waiting
        // for the other.
        let disable_dual_primary_result =
            if status.allows_two_primaries { self.disable_drbd_dual_primary(volume) } else { Ok(()) };
        self.report_drbd_sync_state(volume, status)?;
        disable_dual_primary_result?;
        self.report_resync_progress(state, volume, status);
        self.record_drbd_node_id(state, volume)?;
        self.report_split_brain(volume, status)?;
        // DRBD lets a primary disconnect only with a current disk of its own.
        let attach_result = self.reattach_failed_disk(volume, status);
        let depends_on_peer = status.is_primary && status.disk_state != DrbdDiskState::UpToDate;
        if !status.is_standalone && !depends_on_peer {
            self.host.update_drbd_config(volume)?;
        }
        self.report_size_for_new_peer(volume, status)?;

        let size_to_grow_to = self.size_to_grow_to(volume);
        let size = if !volume.record.created {
            volume.record.size
        } else if status.is_in_sync() && state.is_disk_in_use(&volume.id) {
            // Grow the volume only while the disk is in sync and in use. DRBD's metadata is at the end of the volume,
            // and only the node that runs the guest can move it to the new end.
            size_to_grow_to
        } else {
            None
        };
        if let Some(size) = size {
            self.host.extend_volume(volume, size)?;
        }
        self.reconcile_disk_in_use(state, volume).and(attach_result)
    }

    /// Grows a disk if its guest or volume runs on this node.
    fn reconcile_disk_in_use(&self, state: &State, volume: &GuestVolume) -> GuestResult {
        if !self.runs_here(state) || !state.is_disk_in_use(&volume.id) {
            return Ok(());
        }
        match state.effective_guest_settings(self.name) {
            Some(guest) => self.grow(volume, DiskUser::Guest(guest)),
            None => self.reconcile_running_volume(state, volume),
        }
    }

    fn runs_here(&self, state: &State) -> bool {
        state.claim_on(self.name, self.node).is_some_and(Claim::is_running)
    }

    /// DRBD 9 has chosen the ids itself and written them to its metadata, so they must never change.
    fn record_drbd_node_id(&self, state: &State, volume: &GuestVolume) -> GuestResult {
        // Without a quorum, the report would hold the lock that a stop needs.
        if !state.has(Feature::DrbdPeers) || !volume.record.drbd_node_ids.is_empty() || self.cluster.is_isolated() {
            return Ok(());
        }
        match self.host.drbd_node_id(volume)? {
            Some(id) => self.report_disk(&volume.id, DiskReport::DrbdNodeId(id)),
            None => Ok(()),
        }
    }

    fn report_resync_progress(&self, state: &State, volume: &GuestVolume, status: DrbdStatus) {
        if !state.has(Feature::Volumes) || status.disk_state != DrbdDiskState::Inconsistent {
            return;
        }
        let percent = self.host.resync_percent(volume);
        if percent != volume.record.resync_percent {
            // The figure is only displayed, and the next run repeats it.
            self.cluster.report_disk(&volume.id, DiskReport::ResyncProgress(percent)).ok();
        }
    }
}

/// Converts DRBD's disk state to the state that is reported to the cluster.
fn replica_state(disk_state: DrbdDiskState) -> DiskReplicaState {
    match disk_state {
        DrbdDiskState::UpToDate => DiskReplicaState::Current,
        DrbdDiskState::Consistent | DrbdDiskState::Outdated => DiskReplicaState::Unsure,
        DrbdDiskState::Inconsistent => DiskReplicaState::Partial,
        DrbdDiskState::Diskless => DiskReplicaState::Down,
    }
}
