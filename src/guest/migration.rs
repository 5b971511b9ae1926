//! Live moves: the source's part, and how the target gets ready. The guest goes on at the target by `go_on`.

use crate::{
    DrbdRequest, GuestPeerRequest, GuestResult, LibvirtRequest, MigrationProgress, POLL_INTERVAL, SETTLE_TIMEOUT,
    VolumeStage, Work, ensure,
};
use hafen_model::planted::{Planted, planted};
use hafen_model::spec::guest::{DiskLocation, Guest};
use hafen_model::{DiskId, InstanceId, LogIndex, NodeId};
use hafen_state::Phase;
use std::time::Duration;

impl Work<'_> {
    /// The target of the move that is under way, and the entry that began it. None: no guest may be sent now.
    fn active_migration(&self) -> Option<(NodeId, LogIndex)> {
        let (state, instance) = (self.cluster.state(), InstanceId::plain(self.name.clone()));
        let (from, to) = state.active_migration(&instance).filter(|_| !state.is_migrating_to_stale_disk(self.name))?;
        (state.claims[from].phase == Phase::MigratingTo).then(|| (to.node.clone(), state.claims[to].granted_at))
    }

    pub(super) fn migrate_to(&self, guest: &Guest, timeout: Duration) -> GuestResult {
        let (to, migration_id) = self.active_migration().ok_or("the move was given up")?;
        // An earlier daemon may have begun it.
        if self.host.last_migration()?.is_none_or(|(last_id, _)| last_id != migration_id) {
            for (id, _) in guest.disks.iter().filter(|(_, disk)| matches!(disk.location, DiskLocation::Folder(_))) {
                self.host.write_share_token(&self.volume(id)?, migration_id)?;
            }
            self.cluster
                .ask_peer(&to, self.name, GuestPeerRequest::Prepare(migration_id))
                .flatten()
                .map_err(|error| format!("on {to}: {error}"))?;
            self.host.begin_migration(guest, &to, migration_id)?;
        }
        let migration_result = self.await_migration(timeout, true).or_else(|error| {
            // It may be too late for this. Then the move counts.
            self.host.libvirt(guest, LibvirtRequest::AbortMove).ok();
            self.await_migration(SETTLE_TIMEOUT, false).ok().filter(Result::is_ok).ok_or(error)
        })?;
        if !planted(Planted::MigratedByMissingProcess) || self.host.has_process(guest)? {
            migration_result?;
        }
        self.retry_until_ok((SETTLE_TIMEOUT, POLL_INTERVAL), || {
            Ok(ensure(!self.host.has_process(guest)?, || "its process is still here".into()))
        })?;
        self.demote_pairs()
    }

    /// How `virsh` ended. The outer error: why the wait ended before that.
    fn await_migration(&self, timeout: Duration, only_while_active: bool) -> Result<GuestResult, String> {
        self.retry_until_ok((timeout, POLL_INTERVAL), || match self.host.last_migration()? {
            Some((_, MigrationProgress::Ended(result))) => Ok(Ok(result)),
            Some(_) if only_while_active && self.active_migration().is_none() => {
                Err("the target or its copy was lost".into())
            }
            Some(_) => Ok(Err("it did not end in time".into())),
            None => Err("nobody knows how it ended".into()),
        })
    }

    /// Answers another node.
    pub fn answer(&self, request: &GuestPeerRequest) -> GuestResult {
        match request {
            GuestPeerRequest::Prepare(migration_id) => self.prepare_incoming(*migration_id),
            GuestPeerRequest::Shares { disk, token } => self.check_shared(disk, *token),
        }
    }

    fn check_shared(&self, disk: &DiskId, token: LogIndex) -> GuestResult {
        let volume = self.volume(disk)?;
        let can_read_token = self.host.read_share_token(&volume)? == Some(token);
        ensure(can_read_token, || {
            format!("the disk {disk} is not {}: is the folder mounted, and shared?", volume.record.place)
        })
    }

    fn prepare_incoming(&self, migration_id: LogIndex) -> GuestResult {
        let check_log_applied = || ensure(self.cluster.state().index >= migration_id, || "it is behind the log".into());
        self.retry_until_ok((SETTLE_TIMEOUT, POLL_INTERVAL), || Ok(check_log_applied()))?;
        ensure(self.active_migration() == Some((self.node.clone(), migration_id)), || "the move was given up".into())?;
        let state = self.cluster.state();
        ensure(!state.is_unmanaged_on(self.name, self.node), || "it is in maintenance".into())?;
        let guest = state.effective_guest(self.name).ok_or("the guest is unknown")?;
        if self.host.has_process(guest)? {
            self.kill_and_wait(guest)?;
        }
        self.host.forget_migration()?;
        self.host.prepare_host(guest, true)?;
        for (id, disk) in &guest.disks {
            match disk.location {
                DiskLocation::Folder(_) => self.check_shared(id, migration_id)?,
                DiskLocation::Rbd(_) => {
                    let existing = self.host.find_volume(&self.volume(id)?)?;
                    ensure(existing.is_some_and(|volume| volume.stage == Some(VolumeStage::Ready)), || {
                        format!("{id} is not there")
                    })?;
                }
                DiskLocation::Volume { .. } => {
                    let drbd_status = self.host.drbd_status(&self.volume(id)?)?;
                    ensure(drbd_status.is_some_and(|status| status.is_in_sync()), || {
                        format!("the copies of {id} are not in sync")
                    })?;
                }
                DiskLocation::Device(_) => {}
            }
        }
        self.host.set_unresumed_mark(true)?;
        for id in guest.replicated_disks() {
            let volume = self.volume(id)?;
            self.host.drbd(&volume, DrbdRequest::AllowTwo(true))?;
            self.host.drbd(&volume, DrbdRequest::Promote { force: false })?;
        }
        Ok(())
    }
}
