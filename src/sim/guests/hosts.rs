//! Implements the traits of `hafen_guest` on the simulated world.

use super::SimHostError;
use super::drbd::SimVolume;
use super::libvirt::SimLibvirtRequest;
use super::tasks::{GUEST_TASK_REPLY_TIMEOUT_MS, GuestTaskKind, GuestTaskReplay, GuestTaskReply};
use crate::check::Invariant;
use crate::world::Sim;
use hafen_guest::{
    BackupHost, DiskReportError, DrbdEvent, DrbdRequest, DrbdStatus, FileSystemHost, GuestClusterView, GuestHost,
    GuestPeerRequest, GuestPeerResponse, GuestResult, GuestStartKind, GuestVolume, LibvirtRequest, MigrationProgress,
    VolumeCreationStage, VolumeInfo,
};
use hafen_model::spec::guest::{DiskImage, Guest, SizeMib};
use hafen_model::{BootId, DiskId, LogIndex, NodeId, ResourceId};
use hafen_state::{Command, DiskCommand, DiskReport, GuestCommand, GuestReport, State};
use std::sync::Arc;
use std::time::Duration;

impl Sim {
    fn stored_volume_mut(&mut self, host: usize, volume: &GuestVolume) -> &mut Option<SimVolume> {
        if volume.record.location.is_drbd_pair() {
            &mut self.hypervisor_mut(host).volume
        } else {
            &mut self.guests.shared_volume
        }
    }

    /// The newest cluster state that a host has applied.
    fn local_state(&self, host: usize) -> Arc<State> {
        let host = &self.hosts[host];
        let index = host.daemon.as_ref().map_or(host.applied_index, |daemon| daemon.state_index);
        Arc::clone(&self.states[index])
    }

    fn is_storage_mounted(&self, host: usize) -> bool {
        self.hosts[host].hypervisor.shared_dir_unmounted_until_ms <= self.now_ms
    }

    pub(super) fn check_disk_not_yet_created(&mut self, host: usize, verb: &str) {
        if self.newest_state().disks.values().any(|record| record.created) {
            self.report_violation(Invariant::Guests, format!("n{} {verb} a disk that is made", host + 1));
        }
    }
}

impl GuestTaskReplay<'_> {
    /// Waits for the reply to the task's last proposal or request. Returns `None` on a timeout, or if the task's
    /// current step must end first.
    fn await_reply(&self) -> Option<GuestTaskReply> {
        let deadline_ms = self.query(|sim| sim.now_ms + GUEST_TASK_REPLY_TIMEOUT_MS).ok()?;
        let received_reply =
            self.recorded_result_or_call(|sim| match sim.guests.tasks.get(&self.task_id)?.reply.clone() {
                _ if sim.now_ms > deadline_ms => Some(None),
                Some(GuestTaskReply::Log(Ok(applied))) if applied.index > sim.local_state(self.host).index => None,
                reply => reply.map(Some),
            });
        received_reply.flatten()
    }

    pub(super) fn call_libvirt(&self, request: SimLibvirtRequest) -> GuestResult {
        let (result, is_libvirt_hanging) = self.perform(|sim| {
            (
                sim.run_libvirt_request(self.host, request),
                !sim.hypervisor_mut(self.host).delayed_libvirt_requests.is_empty(),
            )
        })?;
        if is_libvirt_hanging {
            self.sleep(700)?;
        }
        result
    }

    /// Proposes a command of this host's current boot, and waits for the answer.
    fn commit(&self, command: impl FnOnce(NodeId, BootId) -> Command) -> Result<(), DiskReportError> {
        let send_result = self.perform(|sim| {
            let command = command(sim.hosts[self.host].name.clone(), sim.boot_id(self.host));
            let proposal_id = sim.register_awaited_proposal(self.task_id);
            sim.propose(self.host, 0, proposal_id, vec![command], None);
        });
        match send_result.ok().and_then(|()| self.await_reply()) {
            Some(GuestTaskReply::Log(Ok(applied))) => {
                applied.answers.into_iter().try_for_each(|answer| answer.map_err(DiskReportError::Refused))
            }
            Some(GuestTaskReply::Log(Err(_)) | GuestTaskReply::Node(_)) | None => Err(DiskReportError::NoAnswer),
        }
    }

    fn update_volume(&self, volume: &GuestVolume, update: impl FnOnce(&mut SimVolume)) -> GuestResult {
        let update_result = self.perform(|sim| sim.stored_volume_mut(self.host, volume).as_mut().map(update))?;
        Ok(update_result.ok_or(SimHostError::NoVolume)?)
    }
}

impl GuestClusterView for GuestTaskReplay<'_> {
    fn state(&self) -> Arc<State> {
        self.query(|sim| sim.local_state(self.host)).unwrap_or_else(|_| self.newest_state())
    }

    fn is_isolated(&self) -> bool {
        self.query(|sim| sim.hosts[self.host].daemon.as_ref().is_some_and(|daemon| daemon.node.is_isolated()))
            .unwrap_or(true)
    }

    fn report_disk(&self, disk: &DiskId, report: DiskReport) -> Result<(), DiskReportError> {
        self.commit(|node, boot| Command::Disk(DiskCommand::Report { disk: disk.clone(), node, boot, report }))
    }

    fn report_guest(&self, guest: &ResourceId, report: GuestReport) -> Result<(), DiskReportError> {
        self.commit(|node, boot| Command::Guest(GuestCommand::Report { guest: guest.clone(), node, boot, report }))
    }

    fn ask_peer(
        &self,
        node: &NodeId,
        _: &ResourceId,
        peer_request: GuestPeerRequest,
    ) -> GuestResult<GuestPeerResponse> {
        self.perform(|sim| {
            let peer_host = sim.host_index(node);
            sim.register_awaited_proposal(self.task_id);
            if sim.can_reach(self.host, peer_host) && sim.hosts[peer_host].daemon.is_some() {
                sim.begin_guest_task(peer_host, GuestTaskKind::AnswerPeer(self.task_id, peer_request));
            }
        })?;
        match self.await_reply() {
            Some(GuestTaskReply::Node(result)) => Ok(result),
            Some(GuestTaskReply::Log(_)) | None => Err(SimHostError::PeerSilent.into()),
        }
    }
}

impl GuestHost for GuestTaskReplay<'_> {
    fn now(&self) -> Duration {
        Duration::from_millis(self.query(|sim| sim.now_ms).unwrap_or_default())
    }

    fn sleep(&self, time: Duration) -> GuestResult {
        // Sleep for at least 150 ms. Nothing in the simulation changes faster, and every wake-up is costly, because the
        // task's code then runs again from its beginning.
        self.sleep((time.as_millis() as u64).max(150))
    }

    fn has_process(&self, _: &Guest) -> GuestResult<bool> {
        self.query(|sim| sim.hypervisor_mut(self.host).qemu_process.is_some())
    }

    fn kill(&self, _: &Guest) -> GuestResult {
        self.perform(|sim| sim.set_qemu_process(self.host, None))
    }

    fn has_never_resumed_marker(&self) -> GuestResult<bool> {
        self.query(|sim| sim.hypervisor_mut(self.host).is_marked_as_unresumed)
    }

    fn set_never_resumed_marker(&self, is_marked: bool) -> GuestResult {
        self.perform(|sim| sim.hypervisor_mut(self.host).is_marked_as_unresumed = is_marked)
    }

    fn prepare_host(&self, _: &Guest, _: GuestStartKind) -> GuestResult {
        self.call_libvirt(SimLibvirtRequest::Query)
    }

    fn libvirt(&self, _: &Guest, request: LibvirtRequest<'_>) -> GuestResult {
        match request {
            LibvirtRequest::Create => self.call_libvirt(SimLibvirtRequest::Create),
            LibvirtRequest::Resume => self.call_libvirt(SimLibvirtRequest::Resume),
            LibvirtRequest::Shutdown => self.call_libvirt(SimLibvirtRequest::Shutdown),
            LibvirtRequest::AbortMove => self.call_libvirt(SimLibvirtRequest::AbortMove),
            LibvirtRequest::Resize(..) | LibvirtRequest::ChangeMedia(_) => self.call_libvirt(SimLibvirtRequest::Query),
            LibvirtRequest::Undefine => Ok(()),
        }
    }

    fn is_paused(&self, _: &Guest) -> GuestResult<bool> {
        self.call_libvirt(SimLibvirtRequest::Query)?;
        self.query(|sim| sim.hypervisor_mut(self.host).qemu_process.map(|process| process.is_paused))?
            .ok_or(SimHostError::NoDomain.into())
    }

    fn locked_disk(&self, _: &Guest) -> Option<String> {
        self.query(|sim| sim.guests.stale_lock_until_ms > sim.now_ms).ok()?.then(|| "/srv/disk".to_owned())
    }

    fn backups(&self) -> Option<&dyn BackupHost> {
        Some(self)
    }

    fn file_systems(&self) -> Option<&dyn FileSystemHost> {
        Some(self)
    }

    fn begin_migration(&self, _: &Guest, to: &NodeId, migration_id: LogIndex) -> GuestResult {
        self.perform(|sim| sim.begin_memory_transfer(self.host, sim.host_index(to), migration_id))?
    }

    fn last_migration(&self) -> GuestResult<Option<(LogIndex, MigrationProgress)>> {
        self.query(|sim| sim.hypervisor_mut(self.host).last_migration_progress.clone())
    }

    fn forget_migration(&self) -> GuestResult {
        self.query(|sim| sim.hypervisor_mut(self.host).last_migration_progress = None)
    }

    fn find_volume(&self, volume: &GuestVolume) -> GuestResult<Option<VolumeInfo>> {
        self.query(|sim| {
            if !sim.is_storage_mounted(self.host) {
                return None;
            }
            sim.stored_volume_mut(self.host, volume).map(|stored_volume| VolumeInfo {
                stage: (!stored_volume.is_foreign).then_some(stored_volume.stage),
                size: stored_volume.size,
            })
        })
    }

    fn has_drbd_metadata(&self, volume: &GuestVolume) -> GuestResult<bool> {
        self.query(|sim| {
            sim.stored_volume_mut(self.host, volume)
                .is_some_and(|stored| !stored.is_foreign || stored.file_system.is_some())
        })
    }

    fn create_volume(&self, volume: &GuestVolume, size: SizeMib) -> GuestResult {
        self.perform(|sim| {
            if !volume.record.location.is_drbd_pair() {
                sim.check_disk_not_yet_created(self.host, "makes");
            }
            *sim.stored_volume_mut(self.host, volume) = Some(SimVolume::new(size));
        })
    }

    fn set_volume_creation_stage(&self, volume: &GuestVolume, stage: VolumeCreationStage) -> GuestResult {
        self.update_volume(volume, |stored_volume| {
            stored_volume.stage = stage;
            stored_volume.is_foreign = false;
        })
    }

    fn extend_volume(&self, volume: &GuestVolume, size: SizeMib) -> GuestResult {
        self.update_volume(volume, |stored_volume| stored_volume.size = stored_volume.size.max(size))
    }

    fn remove_volume(&self, volume: &GuestVolume) -> GuestResult {
        self.perform(|sim| {
            sim.check_disk_not_yet_created(self.host, "removes");
            *sim.stored_volume_mut(self.host, volume) = None;
        })
    }

    fn describe_volume_user(&self, _: &GuestVolume, _: &[(hafen_model::ResourceId, String)]) -> Option<String> {
        None
    }

    fn fetch_image(&self, _: &DiskImage) -> GuestResult<SizeMib> {
        Ok(SizeMib(1))
    }

    fn write_image(&self, _: &GuestVolume, _: &DiskImage, _: &dyn Fn(u8)) -> GuestResult {
        self.sleep(300)?;
        self.perform(|sim| {
            if sim.guests.boot_count > 0 {
                sim.report_violation(
                    Invariant::Guests,
                    format!("n{} fills a disk that a guest has used", self.host + 1),
                );
            }
        })
    }

    fn write_shared_dir_test_file(&self, _: &GuestVolume, token: LogIndex) -> GuestResult {
        self.perform(|sim| sim.guests.shared_dir_token = Some(token))
    }

    fn read_shared_dir_test_file(&self, _: &GuestVolume) -> GuestResult<Option<LogIndex>> {
        self.query(|sim| if sim.is_storage_mounted(self.host) { sim.guests.shared_dir_token } else { None })
    }

    fn drbd_status(&self, _: &GuestVolume) -> GuestResult<Option<DrbdStatus>> {
        self.query(|sim| sim.drbd_status(self.host))
    }

    fn has_drbd_event(&self, volume: &GuestVolume, event: DrbdEvent) -> GuestResult<bool> {
        self.query(|sim| {
            sim.stored_volume_mut(self.host, volume).as_mut().is_some_and(|stored| *stored.event_mut(event))
        })
    }

    fn forget_drbd_event(&self, volume: &GuestVolume, event: DrbdEvent) -> GuestResult {
        self.update_volume(volume, |stored_volume| *stored_volume.event_mut(event) = false)
    }

    fn drbd(&self, _: &GuestVolume, request: DrbdRequest) -> GuestResult {
        self.perform(|sim| {
            let result = sim.run_drbd_request(self.host, request);
            let result_for_trace = result.as_ref().map_err(ToString::to_string);
            sim.trace_step(|| format!("n{} tells DRBD {request:?}: {result_for_trace:?}", self.host + 1));
            result
        })?
    }
}
