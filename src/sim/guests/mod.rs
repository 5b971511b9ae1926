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

pub use schedule::{GuestFault, schedule};
pub use tasks::Task;

use super::check::Invariant;
use super::world::Sim;
use crate::world::agents::{Service, Thing};
use crate::world::machines::Host;
use hafen_guest::Move;
use hafen_model::{DiskId, LogIndex, ResourceId};
use hafen_state::Phase;
use std::collections::BTreeMap;

const GUEST: &str = "vm";
const DISK: &str = "vm-root";

fn guest() -> ResourceId {
    GUEST.into()
}

fn disk() -> DiskId {
    DISK.into()
}

/// What all hosts share.
#[derive(Clone, Default)]
pub struct World {
    pub tasks: BTreeMap<u64, Task>,
    /// The disk, if it lies in a folder.
    shared: Option<drbd::Stored>,
    token: Option<LogIndex>,
    /// The last write that was acknowledged to the guest. Writes are numbered.
    acked: u64,
    /// How often the guest has booted.
    pub boots: u64,
    /// The next move ends well at its target, and its source never hears of that.
    loses_answers: bool,
}

/// What one host has of the guest.
#[derive(Debug, Clone, Default)]
pub struct Hypervisor {
    process: Option<libvirt::Process>,
    marked: bool,
    last_move: Option<(LogIndex, Move)>,
    transfer: Option<libvirt::Transfer>,
    /// Until then libvirt takes requests and does not answer. It carries them out afterwards.
    hangs_until: u64,
    late: Vec<libvirt::Request>,
    unmounted_until: u64,
    /// Its copy of a pair. This alone outlives a boot.
    volume: Option<drbd::Stored>,
    replica: Option<drbd::Attached>,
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
            if self.hosts[host].up && self.hosts[host].paused_until <= self.now {
                self.tick_libvirt(host);
                self.tick_drbd(host);
                self.write(host);
            }
        }
    }

    /// Sets the process of a host, and shows it to the checks of all services.
    fn set_process(&mut self, host: usize, process: Option<libvirt::Process>) {
        self.hypervisor(host).process = process;
        let (thing, has_run) = (Thing::from(GUEST), process.is_some_and(|process| process.has_run));
        let definition = self.newest().current_definition(&guest()).map(|(_, definition)| definition.clone());
        match definition.filter(|_| has_run) {
            Some(params) => {
                let service = Service { promoted: false, params, excused: false, by_hand: None, moved: None };
                self.hosts[host].services.insert(thing, service);
            }
            None if self.hosts[host].services.contains_key(&thing) => self.service_dies(host, &thing),
            None => {}
        }
    }

    /// The process on a host goes on. Checks that it is the only one, and that it has all acknowledged writes.
    fn goes_on(&mut self, host: usize) {
        let Some(process) = self.hypervisor(host).process else { return };
        let (n, acked) = (host + 1, self.guests.acked);
        let runs = |other: &usize| self.hosts[*other].hypervisor.process.is_some_and(|it| !it.stands_still);
        if let Some(other) = (0..self.hosts.len()).filter(|other| *other != host).find(runs) {
            self.violated(Invariant::Guests, format!("the guest goes on on n{n} while it runs on n{}", other + 1));
        }
        if process.remembers.is_some_and(|write| write != acked) {
            self.violated(Invariant::Guests, format!("the guest goes on on n{n} with memory older than its disk"));
        }
        let has = self.readable(host);
        if has.is_some_and(|write| write < acked) {
            self.violated(Invariant::Guests, format!("n{n} has write {has:?}, and {acked} was acknowledged"));
        }
        self.guests.boots += u64::from(process.remembers.is_none());
        self.say(|| format!("the guest goes on on n{n}"));
        let process = libvirt::Process { stands_still: false, has_run: true, remembers: Some(acked), ..process };
        self.set_process(host, Some(process));
    }

    fn write(&mut self, host: usize) {
        let write = self.guests.acked + 1;
        if self.hypervisor(host).process.is_some_and(|process| !process.stands_still) && self.store(host, write) {
            self.guests.acked = write;
            self.hypervisor(host).process.iter_mut().for_each(|process| process.remembers = Some(write));
        }
    }

    /// A second copy becomes primary.
    fn check_two_primaries(&mut self, host: usize) {
        let daemon = self.hosts[host].daemon.as_ref();
        let known = daemon.map_or(self.newest(), |daemon| &self.states[daemon.seen]);
        // The move may have been given up a moment ago. The claim that cleans up is still there.
        let is_end = |phase| matches!(phase, Phase::MigratingFrom | Phase::Stopping);
        if !known.claim_on(&guest(), &self.hosts[host].name).is_some_and(|claim| is_end(claim.phase)) {
            self.violated(Invariant::Guests, format!("n{} becomes a second primary without a move", host + 1));
        }
    }

    /// Whether a host has a copy of the disk. Without it for good, the guest may rightly wait for ever.
    pub fn has_a_copy(&self, host: usize) -> bool {
        self.peer_of_pair(host).is_some()
    }

    /// Why the guest's hosts are not at rest. None: they are.
    pub fn unsettled_guests(&self) -> Option<String> {
        // A disk that broke under its guest is attached again when the guest has left.
        let is_broken = |host: &Host| host.hypervisor.replica.is_some_and(|it| it.is_detached && it.primary);
        let whole = self.hosts.iter().all(|host| !host.stays_off && !is_broken(host));
        if let Some(record) = self.newest().disks.values().find(|record| whole && !record.behind.is_empty()) {
            return Some(format!("a copy stays behind: {:?}", record.behind));
        }
        self.hosts.iter().find_map(|host| {
            let Hypervisor { process, replica, .. } = &host.hypervisor;
            let left = match replica {
                _ if process.is_some_and(|process| process.stands_still) => "a process that stands still",
                Some(replica) if replica.allows_two => "the option for two primaries",
                Some(replica) if replica.primary && process.is_none() => "a primary without a guest",
                Some(replica) if replica.suspended => "writes that wait",
                _ => return None,
            };
            Some(format!("{} has {left}", host.name))
        })
    }
}
