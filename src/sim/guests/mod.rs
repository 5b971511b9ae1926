//! A guest in the simulated world. The real `guest::Work` runs on simulated hosts.
//!
//! The module `tasks` runs that code step by step, and `hosts` answers its calls. `libvirt` and `drbd` imitate the
//! observed behaviour of the real programs. `setup` adds the guest and has its faults. This file has the state of
//! a host, and the checks.

mod backups;
mod drbd;
mod hosts;
mod libvirt;
mod setup;
mod tasks;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod volume_tests;
mod volumes;

pub use setup::{GuestFault, add_guest};
pub use tasks::GuestTask;
pub use volumes::with_volume;

use super::check::Invariant;
use super::world::Sim;
use crate::faults::Fault;
use crate::world::agents::{RunningService, ServiceId};
use crate::world::machines::SimHost;
use hafen_guest::{GuestError, MigrationProgress};
use hafen_model::{DiskId, LogIndex, ResourceId};
use hafen_state::{Command, DiskCommand, Feature, OperatorDiskDecision, Phase};
use std::collections::BTreeMap;

pub const GUEST_NAME: &str = "vm";
const DISK_NAME: &str = "vm-root";

fn guest_id() -> ResourceId {
    GUEST_NAME.into()
}

fn disk_id() -> DiskId {
    DISK_NAME.into()
}

/// A failure of a simulated host.
#[derive(Debug, thiserror::Error)]
enum SimHostError {
    /// Not a real failure: it interrupts a task at the end of its current step. The task's result is discarded, and the
    /// next step replays the task.
    #[error("the step is over")]
    StepEnded,
    #[error("it does not answer")]
    PeerSilent,
    #[error("it is not there")]
    NoVolume,
    #[error("no such domain")]
    NoDomain,
    #[error("libvirt does not answer")]
    LibvirtHangs,
    #[error("libvirt refuses {0:?}")]
    LibvirtRefuses(libvirt::SimLibvirtRequest),
    #[error("the target refuses")]
    TargetRefuses,
    #[error("the transfer failed")]
    TransferFailed,
    #[error("`virsh` was killed")]
    VirshKilled,
    #[error("DRBD refuses {0:?}")]
    DrbdRefuses(hafen_guest::DrbdRequest),
    #[error("DRBD refuses to promote")]
    DrbdRefusesPromotion,
    #[error("DRBD blocks the write")]
    WriteBlocked,
}

impl From<SimHostError> for GuestError {
    fn from(error: SimHostError) -> Self {
        Self::host(error)
    }
}

/// The state of the simulated guest that belongs to no single host.
#[derive(Clone, Default)]
pub struct SharedGuestState {
    pub tasks: BTreeMap<u64, GuestTask>,
    /// The guest's disk, if it is a file in a shared directory and not a DRBD volume.
    shared_volume: Option<drbd::SimVolume>,
    /// The number that one host has written to the shared directory, so that the others can verify that they share it.
    shared_dir_token: Option<LogIndex>,
    /// The sequence number of the last disk write that was acknowledged to the guest.
    last_acked_write_number: u64,
    /// The host whose copy an operator has chosen, until the guest runs again.
    accepted_copy: Option<usize>,
    /// How often the guest has booted.
    pub boot_count: u64,
    /// If set, the next migration succeeds at its destination, but the acknowledgement does not reach the source.
    loses_next_migration_ack: bool,
    backups: backups::SharedBackups,
    /// Until when the disk file is locked by a host that has lost its power.
    stale_lock_until_ms: u64,
}

/// The state of libvirt and DRBD on one host.
#[derive(Debug, Clone, Default)]
pub struct Hypervisor {
    qemu_process: Option<libvirt::SimulatedQemu>,
    /// Whether hafen has noted on this host that the guest's process was created paused and never resumed.
    is_marked_as_unresumed: bool,
    last_migration_progress: Option<(LogIndex, MigrationProgress)>,
    memory_transfer: Option<libvirt::MemoryTransfer>,
    /// The time until which libvirt hangs. It queues the requests that it receives meanwhile, and carries them out
    /// afterwards.
    libvirt_hangs_until_ms: u64,
    delayed_libvirt_requests: Vec<libvirt::SimLibvirtRequest>,
    /// The time until which the shared directory is not mounted on this host.
    shared_dir_unmounted_until_ms: u64,
    /// The host's disk replica. It is the only field that survives a reboot.
    volume: Option<drbd::SimVolume>,
    drbd: Option<drbd::SimDrbdDevice>,
    backup: Option<backups::HostBackup>,
}

impl Sim {
    fn has_guest(&self) -> bool {
        self.spec.disks().next().is_some()
    }

    fn hypervisor_mut(&mut self, host: usize) -> &mut Hypervisor {
        &mut self.hosts[host].hypervisor
    }

    pub fn crash_hypervisor(&mut self, host: usize) {
        let volume = self.hypervisor_mut(host).volume;
        *self.hypervisor_mut(host) = Hypervisor { volume, ..Hypervisor::default() };
    }

    /// Advances libvirt, DRBD and the guest by one tick on every running host.
    pub fn tick_guests(&mut self) {
        if !self.has_guest() {
            return;
        }
        for host in 0..self.hosts.len() {
            if self.hosts[host].is_up && self.hosts[host].machine_paused_until_ms <= self.now_ms {
                self.tick_libvirt(host);
                self.tick_drbd(host);
                self.write_from_guest(host);
            }
        }
    }

    /// Sets or removes the guest's QEMU process on a host. Once the process has been resumed, it is also listed as a
    /// running service, so that the checkers for services cover it.
    fn set_qemu_process(&mut self, host: usize, process: Option<libvirt::SimulatedQemu>) {
        self.hypervisor_mut(host).qemu_process = process;
        let service_id = ServiceId::from(GUEST_NAME);
        let definition = self.newest_state().current_definition(&guest_id()).map(|(_, definition)| definition.clone());
        if process.is_some_and(|process| process.has_been_resumed)
            && let Some(definition) = definition
        {
            self.hosts[host].services.insert(service_id, RunningService::new(definition));
        } else if self.hosts[host].services.contains_key(&service_id) {
            self.kill_service(host, &service_id);
        }
    }

    /// Whether a host has a process of the guest that is not paused.
    fn guest_runs_on(&self, host: usize) -> bool {
        self.hosts[host].hypervisor.qemu_process.is_some_and(|process| !process.is_paused)
    }

    pub fn apply_disk_decision(&mut self, command: &Command) {
        if let Command::Disk(DiskCommand::Decision { decision: OperatorDiskDecision::Accept(node), .. }) = command {
            self.guests.accepted_copy = Some(self.host_index(node));
        }
    }

    /// Up to feature level 5, a disk that fails just before the loss of its peer still counts as current.
    fn may_have_lost_writes(&self, host: usize) -> bool {
        let broken_disk = Fault::Guest(GuestFault::DiskReplicaBreaks { host });
        let has_broken_disk = self.faults.iter().any(|planned| planned.fault == broken_disk);
        self.guests.accepted_copy == Some(host) || (has_broken_disk && !self.newest_state().has(Feature::WatchedDisks))
    }

    /// Resumes the guest's QEMU process on a host. Checks that the guest runs nowhere else, and that it sees all
    /// acknowledged writes.
    fn resume_guest(&mut self, host: usize) {
        let Some(process) = self.hypervisor_mut(host).qemu_process else { return };
        let host_number = host + 1;
        if self.may_have_lost_writes(host)
            && let Some(write_number) = self.newest_readable_write(host)
        {
            self.guests.last_acked_write_number = self.guests.last_acked_write_number.min(write_number);
        }
        self.guests.accepted_copy = None;
        let last_acked_write_number = self.guests.last_acked_write_number;
        if let Some(other_host) =
            (0..self.hosts.len()).find(|other_host| *other_host != host && self.guest_runs_on(*other_host))
        {
            self.report_violation(
                Invariant::Guests,
                format!("the guest goes on on n{host_number} while it runs on n{}", other_host + 1),
            );
        }
        if process.last_write_known_to_guest.is_some_and(|write_number| write_number != last_acked_write_number) {
            self.report_violation(
                Invariant::Guests,
                format!("the guest goes on on n{host_number} with memory older than its disk"),
            );
        }
        let newest_readable_write = self.newest_readable_write(host);
        if newest_readable_write.is_some_and(|write_number| write_number < last_acked_write_number) {
            self.report_violation(
                Invariant::Guests,
                format!(
                    "n{host_number} has write {newest_readable_write:?}, and {last_acked_write_number} was acknowledged"
                ),
            );
        }
        self.guests.boot_count += u64::from(process.last_write_known_to_guest.is_none());
        self.trace_step(|| format!("the guest goes on on n{host_number}"));
        let process = libvirt::SimulatedQemu {
            is_paused: false,
            has_been_resumed: true,
            last_write_known_to_guest: Some(last_acked_write_number),
            ..process
        };
        self.set_qemu_process(host, Some(process));
    }

    fn write_from_guest(&mut self, host: usize) {
        let write_number = self.guests.last_acked_write_number + 1;
        if self.guest_runs_on(host) && self.store_write(host, |volume| volume.last_write_number = write_number) {
            self.guests.last_acked_write_number = write_number;
            if let Some(process) = &mut self.hypervisor_mut(host).qemu_process {
                process.last_write_known_to_guest = Some(write_number);
            }
        }
    }

    /// Checks that a host becomes the second DRBD primary only as the destination of a migration.
    fn check_dual_primary_is_migration(&mut self, host: usize) {
        let daemon = self.hosts[host].daemon.as_ref();
        let local_state = daemon.map_or(self.newest_state(), |daemon| &self.states[daemon.state_index]);
        let phase = local_state.claim_on(&guest_id(), &self.hosts[host].name).map(|claim| claim.phase);
        // The migration may have been cancelled a moment ago. Then the claim is being stopped.
        if !matches!(phase, Some(Phase::MigratingFrom | Phase::Stopping)) {
            self.report_violation(Invariant::Guests, format!("n{} becomes a second primary without a move", host + 1));
        }
    }

    /// Whether a host has a replica of the guest's disk. If such a host is lost permanently, it may be correct that the
    /// guest never starts again.
    pub fn has_disk_replica(&self, host: usize) -> bool {
        self.drbd_peer(host).is_some()
    }

    /// Describes a leftover in libvirt or DRBD that the cluster has yet to clean up. `None` if there is none.
    pub fn guest_convergence_problem(&self) -> Option<String> {
        let are_all_hosts_intact = self.hosts.iter().all(|host| !host.stays_off && !has_failed_disk_in_use(host));
        if let Some(disk_record) = self
            .newest_state()
            .disks
            .values()
            .find(|disk_record| are_all_hosts_intact && !disk_record.outdated_replicas.is_empty())
        {
            return Some(format!("a copy stays behind: {:?}", disk_record.outdated_replicas));
        }
        self.hosts.iter().find_map(|host| {
            let Hypervisor { qemu_process: process, drbd: replica, .. } = &host.hypervisor;
            let leftover_description = match replica {
                _ if process.is_some_and(|process| process.is_paused) => "a process that stands still",
                Some(replica) if replica.allows_two_primaries => "the option for two primaries",
                Some(replica) if replica.is_primary && process.is_none() => "a primary without a guest",
                Some(replica) if replica.is_suspended => "writes that wait",
                _ => return None,
            };
            Some(format!("{} has {leftover_description}", host.name))
        })
    }
}

/// Whether the host's disk replica has failed while the guest runs there. Such a disk is attached again only after the
/// guest has left the host.
fn has_failed_disk_in_use(host: &SimHost) -> bool {
    host.hypervisor.drbd.is_some_and(|device| device.is_detached && device.is_primary)
}
