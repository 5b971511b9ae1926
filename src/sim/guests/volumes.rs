//! A service with a volume in place of the guest. The mount is simulated as the guest's process, so the same checks
//! say that it exists once, and that it has all acknowledged writes.

use super::libvirt::NEW_QEMU_PROCESS;
use super::tasks::GuestTaskReplay;
use super::{DISK_NAME, GUEST_NAME, SimHostError, guest_id};
use crate::check::Invariant;
use crate::schedule::shorten_timeouts;
use crate::world::Sim;
use hafen_guest::{FileSystemHost, GuestResult, GuestVolume, Signature, StopSignal, WriteTestResult};
use hafen_model::spec::guest::{DiskLocation, GuestDisk, SizeMib};
use hafen_model::spec::storage::{FileSystemId, InitialContent, VOLUME_AGENT, Volume, VolumeMount};
use hafen_model::{Spec, Strength};
use hafen_state::VolumeUsage;
use std::time::Duration;

pub(super) const SERVICE_NAME: &str = "db";
/// The host with the files that a new volume gets. It is not the one that the planner prefers.
pub(super) const COPY_SOURCE: usize = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SimFileSystem {
    pub uuid: u64,
    pub has_files: bool,
    pub size: SizeMib,
}

/// Turns the guest of a cluster into the volume of a service. Its disk is on DRBD, or else on Ceph.
pub fn with_volume(mut spec: Spec) -> Spec {
    let (_, id, disk) = spec.disks().next().expect("the guest has a disk");
    let location = if disk.location.is_drbd_pair() { disk.location.clone() } else { DiskLocation::Rbd("pool".into()) };
    let disk = Some((id.clone(), GuestDisk { location, size: disk.size, image: None }));
    let initial = Some(InitialContent::CopyFrom(format!("n{}", COPY_SOURCE + 1).into()));
    spec.volumes.insert(guest_id(), Volume { service: SERVICE_NAME.into(), disk, initial });
    spec.guests.all.clear();

    let resource = spec.resources.get_mut(GUEST_NAME).expect("the guest has a resource");
    resource.agent = VOLUME_AGENT.parse().expect("it is an agent");
    resource.migratable = false;
    let params = [("disk", DISK_NAME), ("device", "/dev/data"), ("directory", "/srv"), ("fstype", "ext4")];
    resource.params = params.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let quorum_loss = resource.quorum_loss;
    let service = spec.add_resource(SERVICE_NAME);
    service.quorum_loss = quorum_loss;
    shorten_timeouts(service);
    spec.add_order(GUEST_NAME, SERVICE_NAME);
    spec.add_colocation(SERVICE_NAME, GUEST_NAME, Strength::Required, 1);
    spec
}

impl Sim {
    pub(super) fn file_system_on(&self, host: usize) -> Option<SimFileSystem> {
        self.readable_volume(host)?.file_system
    }

    fn write_file_system(
        &mut self,
        host: usize,
        change: impl FnOnce(&mut Option<SimFileSystem>, SizeMib),
    ) -> GuestResult {
        let mut volume = self.readable_volume(host).ok_or(SimHostError::NoVolume)?;
        change(&mut volume.file_system, volume.size);
        let is_stored = self.store_write(host, |stored| stored.file_system = volume.file_system);
        if is_stored { Ok(()) } else { Err(SimHostError::WriteBlocked.into()) }
    }

    fn check_service_is_stopped(&mut self, host: usize, action: &str) {
        let service = self.spec_service_id(&SERVICE_NAME.into()).and_then(|id| self.hosts[host].services.get(&id));
        if service.is_some_and(|service| !service.is_outside_cluster_control()) {
            self.report_violation(
                Invariant::Guests,
                format!("n{} {action} the volume while its service runs", host + 1),
            );
        }
    }
}

impl FileSystemHost for GuestTaskReplay<'_> {
    fn set_mapped(&self, _: &GuestVolume, _: bool) -> GuestResult {
        Ok(())
    }

    fn device_size(&self, _: &VolumeMount) -> GuestResult<SizeMib> {
        Ok(self.query(|sim| sim.readable_volume(self.host))?.ok_or(SimHostError::NoVolume)?.size)
    }

    fn signatures(&self, _: &VolumeMount) -> GuestResult<Vec<Signature>> {
        let volume = self.query(|sim| sim.readable_volume(self.host))?.ok_or(SimHostError::NoVolume)?;
        Ok(Vec::from_iter(
            volume.file_system.map(|found| Signature { kind: "ext4".into(), uuid: Some(found.uuid.to_string()) }),
        ))
    }

    fn new_uuid(&self) -> GuestResult<String> {
        Ok(self.task_id.to_string())
    }

    fn format(&self, _: &VolumeMount, id: &FileSystemId) -> GuestResult {
        let uuid = id.uuid.parse().expect("`new_uuid` has made it");
        self.perform(|sim| {
            sim.check_disk_not_yet_created(self.host, "formats");
            sim.write_file_system(self.host, |stored, size| {
                *stored = Some(SimFileSystem { uuid, has_files: false, size })
            })
        })?
    }

    fn has_local_files(&self, _: &VolumeMount) -> GuestResult<bool> {
        Ok(true)
    }

    fn fill(&self, _: &VolumeMount, copies_files: bool) -> GuestResult {
        self.query(|sim| sim.check_service_is_stopped(self.host, "fills"))?;
        self.sleep(600)?;
        let has_files = copies_files && self.host == COPY_SOURCE;
        self.perform(|sim| {
            sim.write_file_system(self.host, |stored, _| *stored = stored.map(|new| SimFileSystem { has_files, ..new }))
        })?
    }

    fn is_mounted(&self, _: &VolumeMount) -> GuestResult<bool> {
        self.query(|sim| sim.guest_runs_on(self.host))
    }

    fn mount(&self, _: &VolumeMount, _: Duration) -> GuestResult {
        self.perform(|sim| {
            if !sim.file_system_on(self.host).ok_or(SimHostError::NoVolume)?.has_files {
                sim.report_violation(
                    Invariant::Guests,
                    format!("n{} mounts a volume without its files", self.host + 1),
                );
            }
            if !sim.guest_runs_on(self.host) {
                sim.check_service_is_stopped(self.host, "mounts");
                sim.set_qemu_process(self.host, Some(NEW_QEMU_PROCESS));
                sim.resume_guest(self.host);
            }
            Ok(())
        })?
    }

    fn unmount(&self, _: &VolumeMount, _: Duration) -> GuestResult {
        self.perform(|sim| sim.set_qemu_process(self.host, None))
    }

    fn set_permissions(&self, _: &VolumeMount) -> GuestResult {
        Ok(())
    }

    fn has_recorded_errors(&self, _: &VolumeMount) -> GuestResult<bool> {
        Ok(false)
    }

    fn signal_users(&self, _: &VolumeMount, _: StopSignal) -> GuestResult {
        Ok(())
    }

    fn grow(&self, _: &VolumeMount) -> GuestResult {
        self.perform(|sim| {
            sim.write_file_system(self.host, |stored, size| {
                *stored = stored.map(|small| SimFileSystem { size, ..small })
            })
        })?
    }

    fn test_write(&self, _: &VolumeMount, _: Duration) -> GuestResult<WriteTestResult> {
        let has_disk = self.query(|sim| sim.readable_volume(self.host).is_some())?;
        Ok(if has_disk { WriteTestResult::Passed } else { WriteTestResult::Rejected("no disk".into()) })
    }

    fn usage(&self, _: &VolumeMount) -> GuestResult<VolumeUsage> {
        Ok(VolumeUsage { used_bytes: 1, available_bytes: 9 })
    }
}
