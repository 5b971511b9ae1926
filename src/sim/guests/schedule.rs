//! Generates clusters with a guest, and the faults for them. Most faults happen while the guest migrates.

use super::volumes::with_volume;
use super::{GUEST_NAME, SimHostError, disk_id, guest_id};
use crate::faults::Fault;
use crate::rng::Rng;
use crate::schedule::{
    DISTINCT_CLUSTER_COUNT, FIRST_FAULT_MS, PlannedFault, Schedule, make_migratable, shorten_timeouts,
};
use crate::world::Sim;
use hafen_guest::MigrationProgress;
use hafen_model::spec::guest::{DiskImage, DiskLocation, GUEST_AGENT, Guest, GuestDisk, SizeMib};
use hafen_model::{Location, MultipleActive, NodeId, NodeSelector, QuorumLoss, Spec};
use hafen_state::{OverrideKind, OverrideScope};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// In one of this many schedules, a volume takes the place of the guest.
const VOLUME_SCHEDULE_ONE_IN: u64 = 5;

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
pub(super) fn guest_cluster(host_count: usize, is_replicated: bool, freezes_on_quorum_loss: bool) -> Spec {
    let mut spec = Spec::with_voters(&["n1", "n2", "n3"][..host_count]);
    add_guest(&mut spec, is_replicated, freezes_on_quorum_loss);
    spec.cluster.fencing.timeout = Duration::from_secs(5);
    spec.cluster.fencing.max_fences = 20;
    for device in spec.devices.values_mut() {
        device.check_interval = Duration::from_secs(5);
    }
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

pub fn guest_schedule(seed: u64, host_count: usize) -> Schedule {
    let mut rng = Rng::new(!seed);
    let is_replicated = !rng.one_in(3);
    let freezes_on_quorum_loss = !rng.one_in(3);
    // In some schedules, the faults begin while the guest's disk is still being created.
    let mut fault_at_ms = if rng.one_in(5) { FIRST_FAULT_MS } else { FIRST_FAULT_MS + 7_000 };
    let mut faults = Vec::new();
    for round in 0..rng.range(1, 5) {
        let destination_host = if is_replicated { (round as usize + 1) % 2 } else { rng.index_below(host_count) };
        faults.push(PlannedFault {
            at_ms: fault_at_ms,
            fault: Fault::Move { resource: guest_id(), host: destination_host },
        });
        for _ in 0..rng.range(0, 3) {
            faults.push(PlannedFault {
                at_ms: fault_at_ms + rng.range(0, 1_800),
                fault: random_guest_fault(host_count, is_replicated, &mut rng),
            });
        }
        // Cut the DRBD link so that only one host stores writes, and then cut the power of the guest's host.
        if is_replicated && rng.one_in(6) {
            fault_at_ms += 3_000;
            faults.push(PlannedFault {
                at_ms: fault_at_ms,
                fault: Fault::LinkCut { host: 0, other_host: 1, cuts_both_directions: true, duration_ms: 9_000 },
            });
            faults.push(PlannedFault {
                at_ms: fault_at_ms + rng.range(1_000, 7_000),
                fault: Fault::PowerCut { host: destination_host, duration_ms: 9_000 },
            });
        }
        fault_at_ms += rng.range(1_500, 12_000);
    }
    let mut cluster_id = 2 * DISTINCT_CLUSTER_COUNT + u64::from(is_replicated) + 2 * u64::from(freezes_on_quorum_loss);
    let mut spec = guest_cluster(host_count, is_replicated, freezes_on_quorum_loss);
    if seed % VOLUME_SCHEDULE_ONE_IN == 4 {
        cluster_id += 4;
        spec = with_volume(spec);
    }
    Schedule { seed, cluster_id, has_faults_during_startup: false, spec, feature_levels: BTreeMap::new(), faults }
}

fn random_guest_fault(host_count: usize, is_replicated: bool, rng: &mut Rng) -> Fault {
    let host = rng.index_below(if is_replicated { 2 } else { host_count });
    let duration_ms = rng.range(300, 9_000);
    match rng.range(0, 20) {
        0..=2 => Fault::PowerCut { host, duration_ms },
        3 => Fault::AllPowerCut { duration_ms },
        4 | 5 => Fault::DaemonKilled { host, duration_ms: duration_ms / 4 },
        6 => Fault::Isolated { host, duration_ms },
        7 | 8 => Fault::LinkCut { host: 0, other_host: 1, cuts_both_directions: true, duration_ms },
        9 => Fault::MachinePaused { host, duration_ms },
        10 => Fault::LostReplies { count: rng.range(1, 6) as u32 },
        11 => Fault::Override { scope: OverrideScope::Cluster, kind: OverrideKind::Maintenance, duration_ms },
        12 | 13 => Fault::Guest(GuestFault::LibvirtHangs { host, duration_ms }),
        14 | 15 => Fault::Guest(GuestFault::MigrationAckLost),
        16 => Fault::Guest(GuestFault::VirshKilled),
        17 => Fault::Guest(GuestFault::QemuCrashes),
        18 if is_replicated => Fault::Guest(GuestFault::DiskReplicaBreaks { host }),
        18 => Fault::Guest(GuestFault::SharedDirUnmounted { host, duration_ms: 30_000 }),
        _ => Fault::Guest(GuestFault::DiskGrows),
    }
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
