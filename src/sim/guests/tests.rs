//! Tests the migrations and the disk of a guest on simulated clusters.

use super::schedule::guest_cluster;
use super::*;
use crate::faults::Fault;
use crate::{Schedule, run};
use hafen_model::spec::guest::SizeMib;
use hafen_state::{Command, DiskCommand, OperatorDiskDecision, OverrideKind, OverrideScope};

/// A cluster whose guest runs on n1. If `is_replicated`, both replicas of its disk are in sync.
fn sim_with_running_guest(is_replicated: bool) -> Sim {
    let mut sim = Sim::new(&Schedule::without_faults(1, guest_cluster(3, is_replicated, true)));
    run_until_condition(&mut sim, |sim| guest_host(sim).is_some() && sim.convergence_problem().is_none());
    sim.inject_fault(Fault::Move { resource: guest_id(), host: 0 });
    run_until_condition(&mut sim, |sim| guest_host(sim) == Some(0) && sim.convergence_problem().is_none());
    sim
}

fn guest_host(sim: &Sim) -> Option<usize> {
    sim.hosts.iter().position(|host| host.hypervisor.qemu_process.is_some_and(|process| !process.is_paused))
}

#[track_caller]
fn run_until_condition(sim: &mut Sim, mut is_done: impl FnMut(&mut Sim) -> bool) {
    let deadline_ms = sim.now_ms + 90_000;
    while !is_done(sim) {
        assert!(sim.now_ms < deadline_ms, "{:?} {:?}", sim.convergence_problem(), sim.newest_state().disks);
        sim.run_until(sim.now_ms + 10).unwrap();
    }
}

fn power_off_for_good(sim: &mut Sim, host: usize) {
    sim.hosts[host].stays_off = true;
    sim.power_off(host);
}

fn bring_back(sim: &mut Sim, host: usize) {
    sim.hosts[host].stays_off = false;
    sim.power_on(host);
}

#[test]
fn guests_keep_their_promises_under_faults() {
    // With seed 652473007, the DRBD primary loses its disk, and then its link to the other replica. With seed 32948755,
    // its reports arrive in a burst after a long cut.
    for seed in (7..).step_by(12).take(40).chain([652_473_007, 32_948_755]) {
        assert_eq!(run(&Schedule::from_seed(seed)).err(), None, "seed {seed}");
    }
}

#[test]
fn no_failed_move_reboots_the_guest_or_fences_its_source() {
    let faults = [
        Fault::Guest(GuestFault::LibvirtHangs { host: 0, duration_ms: 5_000 }),
        // This hang is shorter than the time-out of `migrate_from`. After that time-out, the guest would boot on
        // another host.
        Fault::Guest(GuestFault::LibvirtHangs { host: 1, duration_ms: 2_000 }),
        Fault::DaemonKilled { host: 0, duration_ms: 300 },
        Fault::DaemonKilled { host: 1, duration_ms: 300 },
        Fault::LostReplies { count: 3 },
    ];
    for converged_sim in [sim_with_running_guest(false), sim_with_running_guest(true)] {
        for (fault, delay_ms) in faults.iter().flat_map(|fault| (0..12).map(move |step| (fault, step * 170))) {
            let mut sim = converged_sim.clone();
            sim.inject_fault(Fault::Move { resource: guest_id(), host: 1 });
            sim.run_until(sim.now_ms + delay_ms).unwrap();
            sim.inject_fault(fault.clone());
            sim.run_until(sim.now_ms + 6_000).unwrap();
            run_until_condition(&mut sim, |sim| sim.convergence_problem().is_none());
            assert_eq!((sim.guests.boot_count, sim.stats.fence_attempt_count), (1, 0), "{fault} after {delay_ms} ms");
        }
    }
}

#[test]
fn outdated_replica_waits_for_its_peer_or_for_an_operator() {
    let mut sim = sim_with_running_guest(true);
    power_off_for_good(&mut sim, 1);
    let write_number_before = sim.guests.last_acked_write_number;
    run_until_condition(&mut sim, |sim| sim.guests.last_acked_write_number > write_number_before + 3);
    power_off_for_good(&mut sim, 0);
    bring_back(&mut sim, 1);
    sim.run_until(sim.now_ms + 30_000).unwrap();
    assert_eq!(
        (guest_host(&sim), sim.newest_state().disks[DISK_NAME].unusable_reason(&"n2".into())),
        (None, Some(hafen_state::DiskUnusableReason::Behind))
    );

    let mut sim_with_accepted_loss = sim.clone();
    bring_back(&mut sim, 0);
    run_until_condition(&mut sim, |sim| guest_host(sim) == Some(0) && sim.convergence_problem().is_none());

    let disk_command = DiskCommand::Decision {
        disk: disk_id(),
        by: "ann".into(),
        decision: OperatorDiskDecision::Accept("n2".into()),
    };
    assert!(sim_with_accepted_loss.submit_as_operator(vec![Command::Disk(disk_command)]));
    sim_with_accepted_loss.guests.last_acked_write_number = write_number_before;
    run_until_condition(&mut sim_with_accepted_loss, |sim| guest_host(sim) == Some(1));
    bring_back(&mut sim_with_accepted_loss, 0);
    run_until_condition(&mut sim_with_accepted_loss, |sim| {
        sim.newest_state().disks[DISK_NAME].outdated_replicas.is_empty() && sim.convergence_problem().is_none()
    });
}

#[test]
fn replaced_or_restored_host_gets_a_full_resync() {
    for keeps_volume in [false, true] {
        let mut sim = sim_with_running_guest(true);
        power_off_for_good(&mut sim, 0);
        run_until_condition(&mut sim, |sim| guest_host(sim) == Some(1));
        sim.replace_machine(0).unwrap();
        if !keeps_volume {
            sim.hosts[0].hypervisor.volume = None;
        }
        run_until_condition(&mut sim, |sim| {
            sim.newest_state().disks[DISK_NAME].outdated_replicas["n1"].must_be_recreated
        });
        bring_back(&mut sim, 0);
        run_until_condition(&mut sim, |sim| {
            sim.hosts[0].hypervisor.volume.is_some_and(|volume| volume.last_write_number == 0)
        });
        run_until_condition(&mut sim, |sim| sim.newest_state().disks[DISK_NAME].outdated_replicas.is_empty());
        power_off_for_good(&mut sim, 1);
        run_until_condition(&mut sim, |sim| guest_host(sim) == Some(0));
    }
}

#[test]
fn a_disk_that_is_adopted_after_a_failed_fill_is_kept() {
    const ADOPTED_DISK_SIZE: SizeMib = SizeMib(99);
    let mut sim = Sim::new(&Schedule::without_faults(1, guest_cluster(3, false, true)));
    run_until_condition(&mut sim, |sim| sim.guests.shared_volume.is_some());
    sim.inject_fault(Fault::Override {
        scope: OverrideScope::Cluster,
        kind: OverrideKind::Maintenance,
        duration_ms: 5_000,
    });
    let filling_host = sim.host_index(&sim.newest_state().claims.keys().next().unwrap().node.clone());
    power_off_for_good(&mut sim, filling_host);
    // An operator copies a disk over the unfinished one. The volume is then still marked as unfinished.
    sim.guests.shared_volume.as_mut().unwrap().size = ADOPTED_DISK_SIZE;
    let disk_command =
        DiskCommand::Decision { disk: disk_id(), by: "ann".into(), decision: OperatorDiskDecision::Adopt };
    run_until_condition(&mut sim, |sim| sim.submit_as_operator(vec![Command::Disk(disk_command.clone())]));
    run_until_condition(&mut sim, |sim| guest_host(sim).is_some());
    assert_eq!(sim.guests.shared_volume.as_ref().unwrap().size, ADOPTED_DISK_SIZE);
}

hafen_model::found_by!(
    planted_adopted_disk_remade,
    AdoptedDiskRemade,
    a_disk_that_is_adopted_after_a_failed_fill_is_kept
);

#[test]
fn disk_grown_by_hand_is_not_shrunk() {
    let mut sim = sim_with_running_guest(false);
    sim.guests.shared_volume.as_mut().unwrap().size = SizeMib(999);
    sim.inject_fault(Fault::Guest(GuestFault::DiskGrows));
    run_until_condition(&mut sim, |sim| sim.newest_state().disks[DISK_NAME].size > Some(SizeMib(8)));
    assert_eq!(sim.newest_state().disks[DISK_NAME].size, Some(SizeMib(999)));
}
