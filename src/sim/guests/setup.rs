//! Adds a guest to a cluster, and carries out the faults of its hosts.

use super::{GUEST_NAME, SimHostError, disk_id, guest_id};
use crate::schedule::{make_migratable, shorten_timeouts};
use crate::world::Sim;
use hafen_guest::MigrationProgress;
use hafen_model::spec::guest::{DiskImage, DiskLocation, GUEST_AGENT, Guest, GuestDisk, SizeMib};
use hafen_model::{Location, MultipleActive, NodeId, NodeSelector, QuorumLoss, Spec};
use std::sync::Arc;
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuestFault {
    LibvirtHangs {
        host: usize,
        duration_ms: u64,
    },
    /// The next migration succeeds, but its acknowledgement does not reach the source.
    MigrationAckLost,
    /// The `virsh` process that runs a migration is killed.
    VirshKilled,
    /// The guest's QEMU process dies.
    QemuCrashes,
    /// The shared directory is not mounted on the host for `duration_ms`.
    SharedDirUnmounted {
        host: usize,
        duration_ms: u64,
    },
    DiskReplicaBreaks {
        host: usize,
    },
    /// A commit enlarges the guest's disk.
    DiskGrows,
}

/// Builds a cluster of two or three hosts with one guest. If `is_replicated`, its disk is a DRBD pair on the first two hosts;
/// otherwise it is a file in a shared directory.
#[cfg(test)]
pub(super) fn guest_cluster(host_count: usize, is_replicated: bool, freezes_on_quorum_loss: bool) -> Spec {
    let mut spec = Spec::with_voters(&["n1", "n2", "n3"][..host_count]);
    add_guest(&mut spec, is_replicated, freezes_on_quorum_loss);
    crate::schedule::shorten_fencing(&mut spec);
    spec.cluster.fencing.max_fences = 20;
    spec
}

pub fn add_guest(spec: &mut Spec, is_replicated: bool, freezes_on_quorum_loss: bool) {
    let resource = spec.add_resource(GUEST_NAME);
    resource.agent = GUEST_AGENT.parse().expect("it is an agent");
    resource.params = [("uuid".to_owned(), "1".to_owned())].into();
    resource.multiple_active = MultipleActive::StopUnexpected;
    resource.quorum_loss = if freezes_on_quorum_loss { QuorumLoss::Freeze } else { QuorumLoss::Stop };
    make_migratable(resource);
    shorten_timeouts(resource);
    let drbd_nodes: Vec<NodeId> = vec!["n1".into(), "n2".into()];
    if is_replicated {
        spec.locations.insert("disks".into(), Location::new(GUEST_NAME, NodeSelector::Names(drbd_nodes.clone())));
    }
    let disk_location = if is_replicated {
        DiskLocation::Volume { group: "vg0".into(), nodes: drbd_nodes }
    } else {
        DiskLocation::Folder("/srv".into())
    };
    let image = Some(DiskImage { from: "/image".into(), sha256: "0".into(), sha512: None });
    let disks = [(disk_id(), GuestDisk { location: disk_location, size: Some(SizeMib(8)), image })].into();
    let guest_spec = Guest { uuid: "1".into(), disks, shutdown_timeout: Duration::from_secs(2), ..Guest::default() };
    spec.guests.all.insert(guest_id(), Arc::new(guest_spec));
}

impl Sim {
    pub fn apply_guest_fault(&mut self, fault: GuestFault) {
        match fault {
            GuestFault::LibvirtHangs { host, duration_ms } => {
                self.hypervisor_mut(host).libvirt_hangs_until_ms = self.now_ms + duration_ms
            }
            GuestFault::MigrationAckLost => self.guests.loses_next_migration_ack = true,
            GuestFault::VirshKilled => {
                for (_, state) in
                    self.hosts.iter_mut().filter_map(|host| host.hypervisor.last_migration_progress.as_mut())
                {
                    *state = MigrationProgress::Ended(Err(SimHostError::VirshKilled.into()));
                }
            }
            GuestFault::QemuCrashes => {
                if let Some(host) = (0..self.hosts.len()).find(|host| self.guest_runs_on(*host)) {
                    self.set_qemu_process(host, None);
                }
            }
            GuestFault::SharedDirUnmounted { host, duration_ms } if self.guests.boot_count > 0 => {
                self.hypervisor_mut(host).shared_dir_unmounted_until_ms = self.now_ms + duration_ms;
            }
            GuestFault::SharedDirUnmounted { .. } => {}
            GuestFault::DiskReplicaBreaks { host } => self.break_disk(host),
            GuestFault::DiskGrows => {
                let disks = self.spec.guests.all.values_mut().flat_map(|guest| Arc::make_mut(guest).disks.values_mut());
                let volume_disks = self.spec.volumes.values_mut().filter_map(|volume| volume.disk.as_mut());
                for disk in disks.chain(volume_disks.map(|(_, disk)| disk)) {
                    disk.size = disk.size.map(|size| SizeMib(size.0 + 1));
                }
                self.push();
            }
        }
    }
}
