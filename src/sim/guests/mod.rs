//! A guest in the simulated world. The real `guest::Work` runs on simulated hosts.
//!
//! `tasks` runs that work step by step, `hosts` answers its calls, `libvirt` and `drbd` behave as they were measured, and
//! `schedule` has the cluster and its faults. This file has what a host holds, and the checks.

mod drbd;
mod hosts;
mod libvirt;
mod schedule;
mod tasks;
#[cfg(test)]
mod tests;

pub use schedule::{GuestFault, guest_schedule};
pub use tasks::GuestTask;

use super::check::Invariant;
use super::world::Sim;
use crate::world::agents::{RunningService, ServiceId};
use crate::world::machines::SimHost;
use hafen_guest::MigrationProgress;
use hafen_model::{DiskId, LogIndex, ResourceId};
use hafen_state::Phase;
use std::collections::BTreeMap;

const GUEST_NAME: &str = "vm";
const DISK_NAME: &str = "vm-root";

fn guest_id() -> ResourceId {
    GUEST_NAME.into()
}

fn disk_id() -> DiskId {
    DISK_NAME.into()
}

/// What all hosts share.
#[derive(Clone, Default)]
pub struct GuestWorld {
    pub tasks: BTreeMap<u64, GuestTask>,
    /// The disk, if it lies in a folder.
    shared_volume: Option<drbd::SimVolume>,
    storage_token: Option<LogIndex>,
    /// The last write that was acknowledged to the guest. Writes are numbered.
    last_acked_write: u64,
    /// How often the guest has booted.
    pub boot_count: u64,
    /// The next move ends well at its target, and its source never hears of that.
    loses_next_ack: bool,
}

/// What one host has of the guest.
#[derive(Debug, Clone, Default)]
pub struct Hypervisor {
    process: Option<libvirt::SimulatedQemu>,
    is_marked: bool,
    last_move: Option<(LogIndex, MigrationProgress)>,
    transfer: Option<libvirt::MemoryTransfer>,
    /// Until then libvirt takes requests and does not answer. It carries them out afterwards.
    hangs_until: u64,
    delayed_requests: Vec<libvirt::SimLibvirtRequest>,
    unmounted_until: u64,
    /// Its copy of a pair. This alone outlives a boot.
    volume: Option<drbd::SimVolume>,
    drbd: Option<drbd::SimDrbdDevice>,
}

impl Sim {
    fn has_guest(&self) -> bool {
        !self.spec.guests.all.is_empty()
    }

    fn hypervisor(&mut self, host: usize) -> &mut Hypervisor {
        &mut self.hosts[host].hypervisor
    }

    pub fn crash_hypervisor(&mut self, host: usize) {
        let volume = self.hypervisor(host).volume;
        *self.hypervisor(host) = Hypervisor { volume, ..Hypervisor::default() };
    }

    /// Lets time pass for libvirt, DRBD and the guest.
    pub fn tick_guests(&mut self) {
        if !self.has_guest() {
            return;
        }
        for host in 0..self.hosts.len() {
            if self.hosts[host].is_up && self.hosts[host].paused_until <= self.now {
                self.tick_libvirt(host);
                self.tick_drbd(host);
                self.write_from_guest(host);
            }
        }
    }

    /// Sets the process of a host, and shows it to the checks of all services.
    fn set_process(&mut self, host: usize, process: Option<libvirt::SimulatedQemu>) {
        self.hypervisor(host).process = process;
        let (service_id, has_run) = (ServiceId::from(GUEST_NAME), process.is_some_and(|process| process.has_run));
        let definition = self.newest_state().current_definition(&guest_id()).map(|(_, definition)| definition.clone());
        match definition.filter(|_| has_run) {
            Some(current_definition) => {
                let service = RunningService {
                    promoted: false,
                    definition: current_definition,
                    is_exempt: false,
                    started_by_hand_at: None,
                    moved_by_hand_at: None,
                };
                self.hosts[host].services.insert(service_id, service);
            }
            None if self.hosts[host].services.contains_key(&service_id) => self.kill_service(host, &service_id),
            None => {}
        }
    }

    /// The process on a host goes on. Checks that it is the only one, and that it has all acknowledged writes.
    fn resume_guest(&mut self, host: usize) {
        let Some(process) = self.hypervisor(host).process else { return };
        let (host_number, last_acked_write) = (host + 1, self.guests.last_acked_write);
        let is_running = |other: &usize| self.hosts[*other].hypervisor.process.is_some_and(|qemu| !qemu.is_paused);
        if let Some(other) = (0..self.hosts.len()).filter(|other| *other != host).find(is_running) {
            self.report_violation(
                Invariant::Guests,
                format!("the guest goes on on n{host_number} while it runs on n{}", other + 1),
            );
        }
        if process.last_seen_write.is_some_and(|write| write != last_acked_write) {
            self.report_violation(
                Invariant::Guests,
                format!("the guest goes on on n{host_number} with memory older than its disk"),
            );
        }
        let readable_write = self.readable_write(host);
        if readable_write.is_some_and(|write| write < last_acked_write) {
            self.report_violation(
                Invariant::Guests,
                format!("n{host_number} has write {readable_write:?}, and {last_acked_write} was acknowledged"),
            );
        }
        self.guests.boot_count += u64::from(process.last_seen_write.is_none());
        self.trace_step(|| format!("the guest goes on on n{host_number}"));
        let process = libvirt::SimulatedQemu {
            is_paused: false,
            has_run: true,
            last_seen_write: Some(last_acked_write),
            ..process
        };
        self.set_process(host, Some(process));
    }

    fn write_from_guest(&mut self, host: usize) {
        let write = self.guests.last_acked_write + 1;
        if self.hypervisor(host).process.is_some_and(|process| !process.is_paused) && self.store_write(host, write) {
            self.guests.last_acked_write = write;
            self.hypervisor(host).process.iter_mut().for_each(|process| process.last_seen_write = Some(write));
        }
    }

    /// A second copy becomes primary.
    fn check_two_primaries(&mut self, host: usize) {
        let daemon = self.hosts[host].daemon.as_ref();
        let local_state = daemon.map_or(self.newest_state(), |daemon| &self.states[daemon.state_index]);
        // The move may have been given up a moment ago. The claim that cleans up is still there.
        let is_migration_phase = |phase| matches!(phase, Phase::MigratingFrom | Phase::Stopping);
        if !local_state
            .claim_on(&guest_id(), &self.hosts[host].name)
            .is_some_and(|claim| is_migration_phase(claim.phase))
        {
            self.report_violation(Invariant::Guests, format!("n{} becomes a second primary without a move", host + 1));
        }
    }

    /// Whether a host has a copy of the disk. Without it for good, the guest may rightly wait for ever.
    pub fn has_disk_replica(&self, host: usize) -> bool {
        self.drbd_peer(host).is_some()
    }

    /// Why the guest's hosts are not at rest. None: they are.
    pub fn guest_convergence_problem(&self) -> Option<String> {
        // A disk that broke under its guest is attached again when the guest has left.
        let is_broken =
            |host: &SimHost| host.hypervisor.drbd.is_some_and(|device| device.is_detached && device.is_primary);
        let are_all_intact = self.hosts.iter().all(|host| !host.stays_off && !is_broken(host));
        if let Some(record) =
            self.newest_state().disks.values().find(|record| are_all_intact && !record.behind.is_empty())
        {
            return Some(format!("a copy stays behind: {:?}", record.behind));
        }
        self.hosts.iter().find_map(|host| {
            let Hypervisor { process, drbd: replica, .. } = &host.hypervisor;
            let leftover = match replica {
                _ if process.is_some_and(|process| process.is_paused) => "a process that stands still",
                Some(replica) if replica.allows_two_primaries => "the option for two primaries",
                Some(replica) if replica.is_primary && process.is_none() => "a primary without a guest",
                Some(replica) if replica.is_suspended => "writes that wait",
                _ => return None,
            };
            Some(format!("{} has {leftover}", host.name))
        })
    }
}
