//! Live migration: what the source host does, and how the destination host prepares. `lifecycle` resumes the guest on
//! the destination.

use crate::{
    DiskError, DrbdRequest, GUEST_STATE_CHANGE_TIMEOUT, GuestError, GuestPeerRequest, GuestPeerResponse, GuestResult,
    GuestStartKind, LibvirtRequest, MigrationError, MigrationProgress, POLL_INTERVAL, PeerRefusal, RetryLoopOutcome,
    VolumeCreationStage, Work,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::guest::{DiskLocation, Guest};
use hafen_model::{DiskId, InstanceId, LogIndex, NodeId};
use hafen_state::Phase;
use std::time::Duration;

/// A live migration that the cluster state currently allows.
#[derive(PartialEq, Eq)]
struct ActiveMigration {
    destination: NodeId,
    /// The index of the log entry that began the migration.
    id: LogIndex,
}

/// Whether to keep waiting for `virsh migrate` if the cluster cancels the migration in the meantime.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MigrationCancelPolicy {
    Fail,
    KeepWaiting,
}

impl Work<'_> {
    /// The guest's current migration. None if the cluster state does not allow sending the guest to another host now.
    fn active_migration(&self) -> Option<ActiveMigration> {
        let state = self.cluster.state();
        let instance = InstanceId::plain(self.name.clone());
        let (source, destination) = state.active_migration(&instance)?;
        if state.is_migrating_to_stale_disk(self.name) || state.claims[source].phase != Phase::MigratingTo {
            return None;
        }
        Some(ActiveMigration { destination: destination.node.clone(), id: state.claims[destination].granted_at })
    }

    /// Migrates the guest to the destination host. Succeeds when the guest's process has exited here and its DRBD disks
    /// are demoted.
    pub(super) fn migrate_to(&self, guest: &Guest, timeout: Duration) -> GuestResult {
        let migration = self.active_migration().ok_or(MigrationError::Cancelled)?;
        // This migration may have been started before the daemon restarted. Then only wait for it.
        let has_begun = self.host.last_migration()?.is_some_and(|(id, _)| id == migration.id);
        if !has_begun {
            self.begin_migration(guest, &migration)?;
        }
        let virsh_result = self.await_or_abort_migration(guest, timeout)?;
        if !planted(Planted::MigratedByMissingProcess) || self.host.has_process(guest)? {
            virsh_result?;
        }
        self.wait_for_exit(guest, MigrationError::SourceStillRuns.into())?;
        self.demote_drbd_disks()
    }

    fn begin_migration(&self, guest: &Guest, migration: &ActiveMigration) -> GuestResult {
        self.abort_backup(guest)?;
        for (id, disk) in &guest.disks {
            if matches!(disk.location, DiskLocation::Folder(_)) {
                self.host.write_shared_dir_test_file(&self.volume(id)?, migration.id)?;
            }
        }
        self.prepare_destination_host(migration).map_err(|error| GuestError::PrepareDestinationFailed {
            node: migration.destination.clone(),
            cause: Box::new(error),
        })?;
        self.host.begin_migration(guest, &migration.destination, migration.id)
    }

    fn prepare_destination_host(&self, migration: &ActiveMigration) -> GuestResult {
        let response = self.cluster.ask_peer(
            &migration.destination,
            self.name,
            GuestPeerRequest::PrepareMigration(migration.id),
        )?;
        Ok(response?)
    }

    /// Like [`Self::await_migration`], but aborts the migration if the wait fails.
    fn await_or_abort_migration(&self, guest: &Guest, timeout: Duration) -> GuestResult<GuestResult> {
        let error = match self.await_migration(timeout, MigrationCancelPolicy::Fail) {
            Ok(virsh_result) => return Ok(virsh_result),
            Err(error) => error,
        };
        self.host.libvirt(guest, LibvirtRequest::AbortMove).ok();
        // If the abort came too late, the migration has succeeded.
        match self.await_migration(GUEST_STATE_CHANGE_TIMEOUT, MigrationCancelPolicy::KeepWaiting) {
            Ok(Ok(())) => Ok(Ok(())),
            Ok(Err(_)) | Err(_) => Err(error),
        }
    }

    /// Waits for `virsh migrate` to exit. The inner result is that of `virsh`. The outer error says why the wait ended
    /// before `virsh` did.
    fn await_migration(&self, timeout: Duration, cancel_policy: MigrationCancelPolicy) -> GuestResult<GuestResult> {
        self.retry(timeout, POLL_INTERVAL, || {
            let (_, progress) = self.host.last_migration()?.ok_or(MigrationError::OutcomeUnknown)?;
            if let MigrationProgress::Ended(virsh_result) = progress {
                return Ok(RetryLoopOutcome::Done(virsh_result));
            }
            if cancel_policy == MigrationCancelPolicy::Fail && self.active_migration().is_none() {
                return Err(MigrationError::DestinationLost.into());
            }
            Ok(RetryLoopOutcome::Retry(MigrationError::TimedOut.into()))
        })
    }

    /// Handles another node's request about this guest.
    pub fn answer(&self, request: &GuestPeerRequest) -> GuestPeerResponse {
        let result = match request {
            GuestPeerRequest::PrepareMigration(migration_id) => self.prepare_incoming_migration(*migration_id),
            GuestPeerRequest::CheckSharedDir { disk, token } => self.check_shared_dir_test_file(disk, *token),
        };
        result.map_err(PeerRefusal::from)
    }

    /// Checks that this host sees the token that another host has written next to a disk file.
    fn check_shared_dir_test_file(&self, disk: &DiskId, token: LogIndex) -> GuestResult {
        let volume = self.volume(disk)?;
        if self.host.read_shared_dir_test_file(&volume)? != Some(token) {
            return Err(
                DiskError::SharedDirTestFileMissing { disk: volume.id, location: volume.record.location }.into()
            );
        }
        Ok(())
    }

    /// Prepares this host to receive the guest.
    fn prepare_incoming_migration(&self, migration_id: LogIndex) -> GuestResult {
        self.wait_until_log_index_applied(migration_id)?;
        if self.active_migration() != Some(ActiveMigration { destination: self.node.clone(), id: migration_id }) {
            return Err(MigrationError::Cancelled.into());
        }
        let state = self.cluster.state();
        if state.is_unmanaged_on(self.name, self.node) {
            return Err(MigrationError::DestinationInMaintenance.into());
        }
        let guest = state.effective_guest_settings(self.name).ok_or(MigrationError::UnknownGuest)?;
        if self.host.has_process(guest)? {
            self.kill_and_wait(guest)?;
        }
        self.host.forget_migration()?;
        self.host.prepare_host(guest, GuestStartKind::IncomingMigration)?;
        for (id, disk) in &guest.disks {
            self.check_disk_ready_for_migration(id, &disk.location, migration_id)?;
        }
        self.host.set_never_resumed_marker(true)?;
        for id in guest.replicated_disks() {
            let volume = self.volume(id)?;
            self.host.drbd(&volume, DrbdRequest::AllowTwoPrimaries(true))?;
            self.host.drbd(&volume, DrbdRequest::Promote { force: false })?;
        }
        Ok(())
    }

    fn wait_until_log_index_applied(&self, index: LogIndex) -> GuestResult {
        self.retry(GUEST_STATE_CHANGE_TIMEOUT, POLL_INTERVAL, || {
            if self.cluster.state().index < index {
                return Ok(RetryLoopOutcome::Retry(MigrationError::DestinationBehindRaftLog.into()));
            }
            Ok(RetryLoopOutcome::Done(()))
        })
    }

    /// Checks that this host has the same data for a disk as the source.
    fn check_disk_ready_for_migration(
        &self,
        id: &DiskId,
        location: &DiskLocation,
        migration_id: LogIndex,
    ) -> GuestResult {
        match location {
            DiskLocation::Folder(_) => self.check_shared_dir_test_file(id, migration_id),
            DiskLocation::Rbd(_) => match self.host.find_volume(&self.volume(id)?)? {
                Some(existing_volume) if existing_volume.stage == Some(VolumeCreationStage::Ready) => Ok(()),
                Some(_) | None => Err(MigrationError::DiskMissing(id.clone()).into()),
            },
            DiskLocation::Volume { .. } => match self.host.drbd_status(&self.volume(id)?)? {
                Some(status) if status.is_in_sync() => Ok(()),
                Some(_) | None => Err(MigrationError::DiskNotInSync(id.clone()).into()),
            },
            DiskLocation::Device(_) => Ok(()),
        }
    }
}
