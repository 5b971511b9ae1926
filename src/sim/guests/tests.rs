//! Stories about a guest.

use super::schedule::cluster;
use super::*;
use crate::faults::Fault;
use crate::{Schedule, run};
use hafen_model::spec::guest::Size;
use hafen_state::{Command, DiskCommand, DiskOrder, OverrideKind, Scope};

/// A cluster whose guest runs on n1, with both copies in sync.
fn running(pair: bool) -> Sim {
    let (spec, levels) = (cluster(pair, true), BTreeMap::new());
    let mut sim = Sim::new(&Schedule { seed: 1, cluster: 1, early: false, spec, levels, faults: Vec::new() });
    until(&mut sim, |sim| runs_on(sim).is_some() && sim.unsettled().is_none());
    sim.now_happens(Fault::Move { resource: guest(), host: 0 });
    until(&mut sim, |sim| runs_on(sim) == Some(0) && sim.unsettled().is_none());
    sim
}

fn runs_on(sim: &Sim) -> Option<usize> {
    sim.hosts.iter().position(|host| host.hypervisor.process.is_some_and(|process| !process.stands_still))
}

#[track_caller]
fn until(sim: &mut Sim, mut done: impl FnMut(&mut Sim) -> bool) {
    let end = sim.now + 90_000;
    while !done(sim) {
        assert!(sim.now < end, "{:?} {:?}", sim.unsettled(), sim.newest().disks);
        sim.run_until(sim.now + 10).unwrap();
    }
}

fn lose(sim: &mut Sim, host: usize) {
    sim.hosts[host].stays_off = true;
    sim.power_off(host);
}

fn bring_back(sim: &mut Sim, host: usize) {
    sim.hosts[host].stays_off = false;
    sim.power_on(host);
}

#[test]
fn guests_keep_their_promises_under_faults() {
    // In the last one the primary loses its disk, and then the link to the other copy.
    for seed in (7..).step_by(12).take(40).chain([652_473_007]) {
        assert_eq!(run(&Schedule::of(seed)).err(), None, "seed {seed}");
    }
}

#[test]
fn no_failed_move_reboots_the_guest_or_fences_its_source() {
    let faults = [
        Fault::Guest(GuestFault::LibvirtHangs { host: 0, ms: 5_000 }),
        // Less than the time-out of the arrival, after which the guest boots elsewhere.
        Fault::Guest(GuestFault::LibvirtHangs { host: 1, ms: 2_000 }),
        Fault::DaemonKilled { host: 0, back: 300 },
        Fault::DaemonKilled { host: 1, back: 300 },
        Fault::LostReplies { count: 3 },
    ];
    for calm in [running(false), running(true)] {
        for (fault, after) in faults.iter().flat_map(|fault| (0..12).map(move |step| (fault, step * 170))) {
            let mut sim = calm.clone();
            sim.now_happens(Fault::Move { resource: guest(), host: 1 });
            sim.run_until(sim.now + after).unwrap();
            sim.now_happens(fault.clone());
            sim.run_until(sim.now + 6_000).unwrap();
            until(&mut sim, |sim| sim.unsettled().is_none());
            assert_eq!((sim.guests.boots, sim.stats.fences), (1, 0), "{fault} after {after} ms");
        }
    }
}

#[test]
fn a_copy_that_is_behind_waits_for_the_other_one_or_for_an_operator() {
    let mut sim = running(true);
    lose(&mut sim, 1);
    let before = sim.guests.acked;
    until(&mut sim, |sim| sim.guests.acked > before + 3);
    lose(&mut sim, 0);
    bring_back(&mut sim, 1);
    sim.run_until(sim.now + 30_000).unwrap();
    assert_eq!((runs_on(&sim), sim.newest().disks[DISK].lack(&"n2".into())), (None, Some("is behind")));

    let mut accepted = sim.clone();
    bring_back(&mut sim, 0);
    until(&mut sim, |sim| runs_on(sim) == Some(0) && sim.unsettled().is_none());

    let order = DiskCommand::Order { disk: disk(), by: "ann".into(), order: DiskOrder::Accept("n2".into()) };
    assert!(accepted.operator(vec![Command::Disk(order)]));
    accepted.guests.acked = before;
    until(&mut accepted, |sim| runs_on(sim) == Some(1));
    bring_back(&mut accepted, 0);
    until(&mut accepted, |sim| sim.newest().disks[DISK].behind.is_empty() && sim.unsettled().is_none());
}

#[test]
fn a_replaced_or_restored_host_gets_its_copy_anew() {
    for keeps_volume in [false, true] {
        let mut sim = running(true);
        lose(&mut sim, 0);
        until(&mut sim, |sim| runs_on(sim) == Some(1));
        sim.replace_machine(0).unwrap();
        let volume = &mut sim.hosts[0].hypervisor.volume;
        *volume = volume.filter(|_| keeps_volume);
        until(&mut sim, |sim| sim.newest().disks[DISK].behind["n1"].doubted);
        bring_back(&mut sim, 0);
        until(&mut sim, |sim| sim.hosts[0].hypervisor.volume.is_some_and(|volume| volume.has == 0));
        until(&mut sim, |sim| sim.newest().disks[DISK].behind.is_empty());
        lose(&mut sim, 1);
        until(&mut sim, |sim| runs_on(sim) == Some(0));
    }
}

#[test]
fn a_disk_that_is_adopted_after_a_failed_fill_is_kept() {
    const OWN_SIZE: Size = Size(99);
    let (spec, levels) = (cluster(false, true), BTreeMap::new());
    let mut sim = Sim::new(&Schedule { seed: 1, cluster: 1, early: false, spec, levels, faults: Vec::new() });
    until(&mut sim, |sim| sim.guests.shared.is_some());
    sim.now_happens(Fault::Wish { scope: Scope::Cluster, kind: OverrideKind::Maintenance, ms: 5_000 });
    let filling = sim.host_of(&sim.newest().claims.keys().next().unwrap().node.clone());
    lose(&mut sim, filling);
    // An operator copies a disk over the unfinished one, which leaves the mark of the attempt in place.
    sim.guests.shared.as_mut().unwrap().size = OWN_SIZE;
    let order = DiskCommand::Order { disk: disk(), by: "ann".into(), order: DiskOrder::Adopt };
    until(&mut sim, |sim| sim.operator(vec![Command::Disk(order.clone())]));
    until(&mut sim, |sim| runs_on(sim).is_some());
    assert_eq!(sim.guests.shared.as_ref().unwrap().size, OWN_SIZE);
}

hafen_model::found_by!(
    planted_adopted_disk_remade,
    AdoptedDiskRemade,
    a_disk_that_is_adopted_after_a_failed_fill_is_kept
);

#[test]
fn a_disk_that_was_grown_by_hand_is_not_cut() {
    let mut sim = running(false);
    sim.guests.shared.as_mut().unwrap().size = Size(999);
    sim.now_happens(Fault::Guest(GuestFault::Grows));
    until(&mut sim, |sim| sim.newest().disks[DISK].size > Some(Size(8)));
    assert_eq!(sim.newest().disks[DISK].size, Some(Size(999)));
}
