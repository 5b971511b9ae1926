//! Tests the migrations and the disk of a guest on simulated clusters.

use super::setup::guest_cluster;
use super::*;
use crate::faults::Fault;
use crate::schedule::traits::Traits;
use crate::{Schedule, run};
use hafen_model::Spec;
use hafen_model::spec::guest::SizeMib;
use hafen_model::spec::guest::backup::BackupPolicy;
use hafen_state::{
    Command, DiskCommand, GuestCommand, GuestStopKind, OperatorDiskDecision, OverrideKind, OverrideScope,
};
use std::sync::Arc;

/// A cluster whose guest runs on n1. If `is_replicated`, both replicas of its disk are in sync.
fn sim_with_running_guest(is_replicated: bool) -> Sim {
    run_until_guest_is_on_n1(guest_cluster(3, is_replicated, true))
}

fn run_until_guest_is_on_n1(spec: Spec) -> Sim {
    let mut sim = Sim::new(&Schedule::without_faults(1, spec));
    run_until_condition(&mut sim, |sim| guest_host(sim).is_some() && sim.convergence_problem().is_none());
    sim.inject_fault(Fault::Move { resource: guest_id(), host: 0 });
    run_until_condition(&mut sim, |sim| guest_host(sim) == Some(0) && sim.convergence_problem().is_none());
    sim
}

pub(super) fn guest_host(sim: &Sim) -> Option<usize> {
    sim.hosts.iter().position(|host| host.hypervisor.qemu_process.is_some_and(|process| !process.is_paused))
}

#[track_caller]
pub(super) fn run_until_condition(sim: &mut Sim, mut is_done: impl FnMut(&mut Sim) -> bool) {
    let deadline_ms = sim.now_ms + 90_000;
    while !is_done(sim) {
        assert!(sim.now_ms < deadline_ms, "{:?} {:?}", sim.convergence_problem(), sim.newest_state().disks);
        sim.run_until(sim.now_ms + 10).unwrap();
    }
}

pub(super) fn power_off_for_good(sim: &mut Sim, host: usize) {
    sim.hosts[host].stays_off = true;
    sim.power_off(host);
}

pub(super) fn bring_back(sim: &mut Sim, host: usize) {
    sim.hosts[host].stays_off = false;
    sim.power_on(host);
}

#[test]
fn guests_keep_their_promises_under_faults() {
    for seed in (1..).step_by(3).filter(|seed| Traits::of_seed(*seed).has_disk()).take(40) {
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
fn a_guest_that_gets_another_destination_during_its_migration_is_not_rebooted() {
    let drain = |node: &str| Fault::Override {
        scope: OverrideScope::Node(node.into()),
        kind: OverrideKind::Drain,
        duration_ms: 9_000,
    };
    let converged_sim = sim_with_running_guest(false);
    for fault in [drain("n2"), Fault::Move { resource: guest_id(), host: 2 }] {
        for delay_ms in (0..12).map(|step| step * 170) {
            let mut sim = converged_sim.clone();
            sim.inject_fault(drain("n1"));
            sim.run_until(sim.now_ms + delay_ms).unwrap();
            sim.inject_fault(fault.clone());
            sim.run_until(sim.now_ms + 8_000).unwrap();
            assert_eq!((sim.guests.boot_count, guest_host(&sim)), (1, Some(2)), "{fault} after {delay_ms} ms");
        }
    }
}

#[test]
fn a_guest_is_not_sent_before_its_destination_has_applied_its_claim() {
    let mut sim = sim_with_running_guest(false);
    sim.inject_fault(Fault::DiskStalls { host: 1, duration_ms: 6_000 });
    let stall_end_ms = sim.now_ms + 6_000;
    sim.inject_fault(Fault::Move { resource: guest_id(), host: 1 });
    run_until_condition(&mut sim, |sim| sim.newest_state().is_migrating(&guest_id()));
    assert!(sim.now_ms + 2_000 < stall_end_ms, "the other two nodes grant the migration");
    while sim.now_ms + 10 < stall_end_ms {
        assert!(sim.hosts[1].hypervisor.qemu_process.is_none());
        sim.run_until(sim.now_ms + 10).unwrap();
    }
    run_until_condition(&mut sim, |sim| guest_host(sim).is_some() && sim.convergence_problem().is_none());
    assert_eq!(sim.guests.boot_count, 1);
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

#[test]
fn a_start_waits_for_the_lock_of_a_lost_host_without_a_failure() {
    let mut sim = sim_with_running_guest(false);
    sim.guests.stale_lock_until_ms = sim.now_ms + 4_000;
    power_off_for_good(&mut sim, 0);
    run_until_condition(&mut sim, |sim| guest_host(sim).is_some());
    assert!(sim.now_ms >= sim.guests.stale_lock_until_ms);
    assert!(sim.newest_state().history.values().all(|history| history.last_failure.is_empty()));
}

#[test]
fn a_reboot_ends_its_own_override_and_a_power_off_does_not_wait_for_the_guest() {
    for (kind, runs_afterwards) in [(GuestStopKind::Reboot, true), (GuestStopKind::PowerOff, false)] {
        let mut sim = sim_with_running_guest(false);
        let (scope, by, reason) = (OverrideScope::Resource(guest_id()), "ann".to_owned(), String::new());
        let stop = Command::SetOverride { scope, kind: OverrideKind::Stop, by, reason, expires_ms: None };
        assert!(sim.submit_as_operator(vec![stop, Command::Guest(GuestCommand::Stop { guest: guest_id(), kind })]));
        let mut was_asked_to_shut_down = false;
        run_until_condition(&mut sim, |sim| {
            let process = sim.hosts[0].hypervisor.qemu_process;
            was_asked_to_shut_down |= process.is_some_and(|process| process.ends_at_ms.is_some());
            process.is_none()
        });
        sim.run_until(sim.now_ms + 5_000).unwrap();
        assert_eq!((was_asked_to_shut_down, guest_host(&sim).is_some()), (runs_afterwards, runs_afterwards));
    }
}

/// Asks for a backup, and waits until the log has recorded the request.
fn request_backup(sim: &mut Sim) {
    let request = Command::Guest(GuestCommand::RequestBackup { guest: guest_id(), by: "ann".into() });
    run_until_condition(sim, |sim| sim.submit_as_operator(vec![request.clone()]));
    run_until_condition(sim, |sim| is_backup_in_progress(sim));
}

fn is_backup_in_progress(sim: &Sim) -> bool {
    let state = sim.newest_state();
    state.guest_record(&guest_id()).is_some_and(|record| record.is_backup_requested || record.running_backup.is_some())
}

/// Waits for the end of a backup, and checks that the log's last backup is whole and that the guest can write.
fn finish_backup(sim: &mut Sim, context: &str) {
    sim.run_until(sim.now_ms + 3_000).unwrap();
    run_until_condition(sim, |sim| !is_backup_in_progress(sim) && sim.convergence_problem().is_none());
    sim.run_until(sim.now_ms + 2_500).unwrap();
    let last_backup = sim.newest_state().guest_record(&guest_id()).and_then(|record| record.last_backup.clone());
    assert_eq!(sim.guests.backups.directories.get(&last_backup.unwrap().path), Some(&true), "{context}");
    assert!(!sim.guests.backups.is_guest_frozen, "{context}");
}

fn sim_with_backup_policy() -> Sim {
    let mut spec = guest_cluster(3, false, true);
    let policy = BackupPolicy { directory: "/backups".into(), keep: 1, schedule: None };
    Arc::make_mut(spec.guests.all.get_mut(&guest_id()).unwrap()).backup = Some(policy);
    run_until_guest_is_on_n1(spec)
}

fn has_backup_begun(sim: &Sim) -> bool {
    sim.newest_state().guest_record(&guest_id()).is_some_and(|record| record.running_backup.is_some())
}

#[test]
fn a_backup_is_finished_in_maintenance() {
    let mut sim = sim_with_backup_policy();
    request_backup(&mut sim);
    run_until_condition(&mut sim, |sim| has_backup_begun(sim));
    let (scope, by, reason) = (OverrideScope::Resource(guest_id()), "ann".to_owned(), String::new());
    let kind = OverrideKind::Maintenance;
    assert!(sim.submit_as_operator(vec![Command::SetOverride { scope, kind, by, reason, expires_ms: None }]));
    run_until_condition(&mut sim, |sim| !is_backup_in_progress(sim));
    assert!(sim.newest_state().guest_record(&guest_id()).unwrap().last_backup.is_some());
    assert!(!sim.guests.backups.is_guest_frozen);
}

#[test]
fn a_backup_counts_as_frozen_only_if_the_freeze_has_lasted() {
    for does_freeze_lapse in [false, true] {
        let mut sim = sim_with_backup_policy();
        sim.guests.backups.does_freeze_lapse = does_freeze_lapse;
        request_backup(&mut sim);
        finish_backup(&mut sim, "a backup without faults");
        let last_backup = sim.newest_state().guest_record(&guest_id()).unwrap().last_backup.clone();
        assert_eq!(last_backup.unwrap().was_frozen, !does_freeze_lapse);
    }
}

#[test]
fn an_aborted_backup_does_not_hide_a_failed_one() {
    let mut sim = sim_with_backup_policy();
    sim.guests.backups.fails_next_job = true;
    request_backup(&mut sim);
    run_until_condition(&mut sim, |sim| !is_backup_in_progress(sim));
    sim.guests.backups.fails_next_job = false;
    request_backup(&mut sim);
    run_until_condition(&mut sim, |sim| has_backup_begun(sim));
    let (scope, by, reason) = (OverrideScope::Resource(guest_id()), "ann".to_owned(), String::new());
    let kind = OverrideKind::Stop;
    assert!(sim.submit_as_operator(vec![Command::SetOverride { scope, kind, by, reason, expires_ms: None }]));
    run_until_condition(&mut sim, |sim| !is_backup_in_progress(sim));
    let failed_backup = sim.newest_state().guest_record(&guest_id()).unwrap().failed_backup.clone();
    assert!(failed_backup.unwrap().error.is_some());
}

#[test]
fn no_fault_during_a_backup_loses_the_previous_one_or_leaves_the_guest_frozen() {
    let mut backed_up_sim = sim_with_backup_policy();
    request_backup(&mut backed_up_sim);
    finish_backup(&mut backed_up_sim, "the first backup");
    let faults = [
        Fault::Move { resource: guest_id(), host: 1 },
        Fault::DaemonKilled { host: 0, duration_ms: 300 },
        Fault::Guest(GuestFault::LibvirtHangs { host: 0, duration_ms: 1_500 }),
        Fault::Guest(GuestFault::QemuCrashes),
        Fault::LostReplies { count: 2 },
    ];
    for delay_ms in [0, 100, 250, 500, 1_500, 3_000, 4_400] {
        for fault in faults.iter().map(Some).chain([None]) {
            let mut sim = backed_up_sim.clone();
            request_backup(&mut sim);
            sim.run_until(sim.now_ms + delay_ms).unwrap();
            match fault {
                Some(fault) => sim.inject_fault(fault.clone()),
                None => sim.power_off(0),
            }
            if !sim.hosts[0].is_up {
                bring_back(&mut sim, 0);
            }
            let context = format!("{fault:?} after {delay_ms} ms");
            finish_backup(&mut sim, &context);
            request_backup(&mut sim);
            finish_backup(&mut sim, &context);
            assert_eq!(sim.guests.backups.directories.len(), 1, "{context}: {:?}", sim.guests.backups.directories);
        }
    }
    backed_up_sim.guests.backups.fails_next_job = true;
    request_backup(&mut backed_up_sim);
    finish_backup(&mut backed_up_sim, "a failed job");
    assert!(backed_up_sim.newest_state().guest_record(&guest_id()).unwrap().failed_backup.is_some());
}

hafen_model::found_by!(
    planted_failed_backup_published,
    FailedBackupPublished,
    no_fault_during_a_backup_loses_the_previous_one_or_leaves_the_guest_frozen
);
hafen_model::found_by!(
    planted_freeze_not_recorded,
    FreezeNotRecorded,
    no_fault_during_a_backup_loses_the_previous_one_or_leaves_the_guest_frozen
);
