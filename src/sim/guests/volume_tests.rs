//! Tests the creation, the growth and the identity of a volume on simulated clusters.

use super::drbd::SimVolume;
use super::setup::guest_cluster;
use super::tests::{bring_back, guest_host, power_off_for_good, run_until_condition};
use super::volumes::{COPY_SOURCE, SERVICE_NAME, SimFileSystem, with_volume};
use super::*;
use crate::Schedule;
use crate::faults::Fault;
use hafen_model::spec::guest::{DiskLocation, GuestDisk, SizeMib};
use hafen_state::{Command, DiskCommand, OperatorDiskDecision, OverrideKind, OverrideScope};

fn new_sim(is_replicated: bool) -> Sim {
    Sim::new(&Schedule::without_faults(1, with_volume(guest_cluster(3, is_replicated, false))))
}

fn sim_with_blank_device() -> Sim {
    let mut spec = with_volume(guest_cluster(3, false, false));
    let disk = GuestDisk { location: DiskLocation::Device("/dev/data".into()), size: None, image: None };
    spec.volumes.get_mut(GUEST_NAME).unwrap().disk = Some((disk_id(), disk));
    let mut sim = Sim::new(&Schedule::without_faults(1, spec));
    sim.guests.shared_volume = Some(SimVolume::new(SizeMib(8)));
    run_until_failure(&mut sim, "is blank");
    sim
}

fn decide(sim: &mut Sim, decision: OperatorDiskDecision) {
    let command = Command::Disk(DiskCommand::Decision { disk: disk_id(), by: "ann".into(), decision });
    assert!(sim.submit_as_operator(vec![command]));
}

#[track_caller]
fn run_until_failure(sim: &mut Sim, text: &str) {
    run_until_condition(sim, |sim| {
        sim.newest_state().history.values().any(|history| history.last_failure.contains(text))
    });
}

fn is_mounted_with(sim: &Sim, size: SizeMib) -> bool {
    guest_host(sim).and_then(|host| sim.file_system_on(host)).is_some_and(|file_system| file_system.size == size)
        && sim.newest_state().disks[DISK_NAME].size == Some(size)
}

fn converge(sim: &mut Sim) {
    run_until_condition(sim, |sim| guest_host(sim).is_some() && sim.convergence_problem().is_none());
}

/// Continues until the volume is mounted with this size. After each change of a disk or of its record, a copy of the
/// cluster loses each node or its daemon, and must get there too. Returns the number of those changes.
fn crash_at_each_step(sim: &mut Sim, size: SizeMib) -> usize {
    let snapshot = |sim: &Sim| {
        let hosts =
            [0, 1].map(|host| (sim.hosts[host].hypervisor.volume.map(SimVolume::layout), sim.drbd_status(host)));
        (hosts, sim.guests.shared_volume.map(SimVolume::layout), sim.newest_state().disks.clone())
    };
    let deadline_ms = sim.now_ms + 90_000;
    let mut step_count = 0;
    while !is_mounted_with(sim, size) {
        let previous = snapshot(sim);
        assert!(sim.now_ms < deadline_ms, "{previous:?}");
        sim.run_until(sim.now_ms + 1).unwrap();
        if snapshot(sim) == previous {
            continue;
        }
        step_count += 1;
        for host in [0, 1] {
            for fault in [Fault::PowerCut { host, duration_ms: 3_000 }, Fault::DaemonKilled { host, duration_ms: 300 }]
            {
                let mut crashed = sim.clone();
                crashed.inject_fault(fault);
                run_until_condition(&mut crashed, |sim| {
                    is_mounted_with(sim, size) && sim.convergence_problem().is_none()
                });
            }
        }
    }
    step_count
}

#[test]
fn a_crash_at_any_step_of_the_creation_or_the_copy_loses_no_file() {
    for is_replicated in [false, true] {
        assert!(crash_at_each_step(&mut new_sim(is_replicated), SizeMib(8)) >= 7);
    }
}

hafen_model::found_by!(
    planted_volume_ready_before_copy,
    VolumeReadyBeforeCopy,
    a_crash_at_any_step_of_the_creation_or_the_copy_loses_no_file
);

#[test]
fn a_crash_at_any_step_of_the_growth_only_delays_it() {
    for is_replicated in [false, true] {
        let mut sim = new_sim(is_replicated);
        converge(&mut sim);
        sim.inject_fault(Fault::Guest(GuestFault::DiskGrows));
        assert!(crash_at_each_step(&mut sim, SizeMib(9)) >= 3);
        assert_eq!(sim.guests.boot_count, 1, "it stays mounted");
    }
}

#[test]
fn an_interrupted_format_of_a_device_is_repeated() {
    let mut sim = sim_with_blank_device();
    decide(&mut sim, OperatorDiskDecision::Format);
    assert!(crash_at_each_step(&mut sim, SizeMib(8)) >= 4);
}

const FOREIGN_FILE_SYSTEM: SimFileSystem = SimFileSystem { uuid: 0, has_files: true, size: SizeMib(8) };

#[test]
fn a_device_with_a_signature_is_not_formatted_then_or_later() {
    let mut sim = sim_with_blank_device();
    sim.guests.shared_volume.as_mut().unwrap().file_system = Some(FOREIGN_FILE_SYSTEM);
    decide(&mut sim, OperatorDiskDecision::Format);
    sim.run_until(sim.now_ms + 40_000).unwrap();
    assert_eq!(sim.guests.shared_volume.as_mut().unwrap().file_system.take(), Some(FOREIGN_FILE_SYSTEM));
    run_until_failure(&mut sim, "is blank");
}

#[test]
fn a_wiped_or_swapped_disk_fails_the_start_until_it_is_adopted() {
    let mut sim = new_sim(false);
    converge(&mut sim);
    power_off_for_good(&mut sim, COPY_SOURCE);
    for (file_system, error) in [(None, "has lost its file system"), (Some(FOREIGN_FILE_SYSTEM), "another file system")]
    {
        sim.guests.shared_volume.as_mut().unwrap().file_system = file_system;
        run_until_failure(&mut sim, error);
        assert_eq!((guest_host(&sim), sim.file_system_on(0)), (None, file_system));
    }
    decide(&mut sim, OperatorDiskDecision::Adopt);
    run_until_condition(&mut sim, |sim| guest_host(sim).is_some());
}

#[test]
fn a_start_on_drbd_does_not_withdraw_an_adoption() {
    let mut sim = new_sim(true);
    for host in [0, 1] {
        sim.hosts[host].hypervisor.volume.insert(SimVolume::new(SizeMib(8))).is_foreign = true;
    }
    run_until_failure(&mut sim, "hafen disk adopt");
    decide(&mut sim, OperatorDiskDecision::Adopt);
    run_until_failure(&mut sim, "no metadata of DRBD");
    assert!(sim.newest_state().disks[DISK_NAME].adopted);
}

/// A new cluster with the disks of a lost one, in which `COPY_SOURCE` had failed and the other host had written alone.
/// Also returns the number of its last write.
fn sim_with_disks_of_lost_cluster() -> (Sim, u64) {
    let mut lost = new_sim(true);
    converge(&mut lost);
    assert_eq!(guest_host(&lost), Some(COPY_SOURCE));
    power_off_for_good(&mut lost, COPY_SOURCE);
    let last_write = |sim: &Sim, host: usize| sim.hosts[host].hypervisor.volume.unwrap().last_write_number;
    run_until_condition(&mut lost, |sim| last_write(sim, 0) > last_write(sim, COPY_SOURCE));
    let mut sim = new_sim(true);
    for host in [0, 1] {
        sim.hosts[host].hypervisor.volume.insert(lost.hosts[host].hypervisor.volume.unwrap()).is_foreign = true;
    }
    run_until_failure(&mut sim, "hafen disk adopt");
    (sim, last_write(&lost, 0))
}

#[test]
fn an_adopted_copy_is_not_used_before_it_has_met_the_other() {
    let (mut sim, _) = sim_with_disks_of_lost_cluster();
    power_off_for_good(&mut sim, 0);
    sim.run_until(sim.now_ms + 10_000).unwrap();
    decide(&mut sim, OperatorDiskDecision::Adopt);
    let end_ms = sim.now_ms + 80_000;
    run_until_condition(&mut sim, |sim| guest_host(sim).is_some() || sim.now_ms > end_ms);
    assert_eq!(guest_host(&sim), None);
}

hafen_model::found_by!(
    planted_adopted_copy,
    AdoptedCopyIsTrusted,
    an_adopted_copy_is_not_used_before_it_has_met_the_other
);

#[test]
fn adopted_copies_that_meet_continue_with_the_newer_data() {
    let (mut sim, last_write) = sim_with_disks_of_lost_cluster();
    decide(&mut sim, OperatorDiskDecision::Adopt);
    run_until_condition(&mut sim, |sim| guest_host(sim).is_some());
    assert!(sim.newest_readable_write(guest_host(&sim).unwrap()) >= Some(last_write));
}

#[test]
fn a_running_service_stops_before_its_files_are_copied() {
    let next_spec = with_volume(guest_cluster(3, true, false));
    let mut spec = next_spec.clone();
    spec.resources.remove(GUEST_NAME);
    spec.volumes.clear();
    spec.orders.clear();
    spec.colocations.clear();
    spec.locations.clear();
    spec.add_location(SERVICE_NAME, "n2", hafen_model::Strength::Required, 1);
    let mut sim = Sim::new(&Schedule::without_faults(1, spec));
    run_until_condition(&mut sim, |sim| {
        sim.newest_state().has_claims(&SERVICE_NAME.into()) && sim.convergence_problem().is_none()
    });
    sim.spec = next_spec;
    sim.push();
    run_until_condition(&mut sim, |sim| sim.newest_state().has_claims(&guest_id()));
    assert!(!sim.newest_state().has_claims(&SERVICE_NAME.into()));
    converge(&mut sim);
}

#[test]
fn the_last_writer_starts_without_its_peer_after_both_have_lost_power() {
    let mut sim = new_sim(true);
    converge(&mut sim);
    power_off_for_good(&mut sim, 0);
    sim.inject_fault(Fault::PowerCut { host: COPY_SOURCE, duration_ms: 3_000 });
    run_until_condition(&mut sim, |sim| sim.guests.boot_count == 2);
}

/// The volume runs on `COPY_SOURCE`, and both copies are in sync.
fn sim_with_synced_volume() -> Sim {
    let mut sim = new_sim(true);
    converge(&mut sim);
    sim
}

fn begin_maintenance(sim: &mut Sim) {
    let (scope, kind) = (OverrideScope::Cluster, OverrideKind::Maintenance);
    let command = Command::SetOverride { scope, kind, by: "ann".into(), reason: String::new(), expires_ms: None };
    assert!(sim.submit_as_operator(vec![command]));
    run_for(sim, 3_000);
}

fn end_maintenance(sim: &mut Sim) {
    let id = sim.newest_state().last_override;
    assert!(sim.submit_as_operator(vec![Command::ClearOverride { id, by: "ann".into() }]));
}

#[track_caller]
fn run_for(sim: &mut Sim, duration_ms: u64) {
    sim.run_until(sim.now_ms + duration_ms).unwrap();
}

/// Both nodes lose power, and only the one that had the volume returns.
fn lose_both_and_boot_last_writer(sim: &mut Sim) {
    power_off_for_good(sim, 0);
    sim.inject_fault(Fault::PowerCut { host: COPY_SOURCE, duration_ms: 3_000 });
    run_for(sim, 20_000);
}

#[track_caller]
fn assert_waits_for_other_copy(sim: &mut Sim) {
    run_for(sim, 60_000);
    assert_eq!(guest_host(sim), None);
    bring_back(sim, 0);
    converge(sim);
}

#[test]
fn a_disk_that_fails_in_a_maintenance_is_recorded_as_behind() {
    let mut sim = sim_with_synced_volume();
    begin_maintenance(&mut sim);
    sim.fail_disk(COPY_SOURCE);
    run_until_condition(&mut sim, |sim| sim.newest_state().disks[DISK_NAME].outdated_replicas.contains_key("n2"));
}

#[test]
fn a_disk_that_has_failed_unseen_waits_for_the_other_copy() {
    let mut sim = sim_with_synced_volume();
    sim.fail_disk(COPY_SOURCE);
    assert!(sim.store_write(COPY_SOURCE, |_| {}));
    lose_both_and_boot_last_writer(&mut sim);
    assert_waits_for_other_copy(&mut sim);
}

/// DRBD runs its `fence-peer` handler only while the primary's own disk is consistent.
#[test]
fn a_primary_without_a_disk_does_not_outdate_its_peer() {
    let mut sim = sim_with_synced_volume();
    sim.fail_disk(COPY_SOURCE);
    power_off_for_good(&mut sim, 0);
    run_for(&mut sim, 20_000);
    let outdated_nodes = sim.newest_state().disks[DISK_NAME].outdated_replicas.keys();
    assert_eq!(Vec::from_iter(outdated_nodes.map(|node| node.as_str())), ["n2"]);
}

#[test]
fn after_a_reboot_in_a_maintenance_both_copies_are_asked() {
    let mut sim = sim_with_synced_volume();
    begin_maintenance(&mut sim);
    lose_both_and_boot_last_writer(&mut sim);
    end_maintenance(&mut sim);
    assert_waits_for_other_copy(&mut sim);
}

#[test]
fn a_maintenance_that_ends_while_a_node_is_away_has_both_copies_asked() {
    let mut sim = sim_with_synced_volume();
    let (scope, kind) = (OverrideScope::Resource(super::guest_id()), OverrideKind::Stop);
    let stop = Command::SetOverride { scope, kind, by: "ann".into(), reason: String::new(), expires_ms: None };
    assert!(sim.submit_as_operator(vec![stop]));
    run_until_condition(&mut sim, |sim| sim.newest_state().claims.is_empty());
    let id = sim.newest_state().last_override;
    begin_maintenance(&mut sim);
    power_off_for_good(&mut sim, 0);
    run_for(&mut sim, 20_000);
    end_maintenance(&mut sim);
    assert!(sim.submit_as_operator(vec![Command::ClearOverride { id, by: "ann".into() }]));
    assert_waits_for_other_copy(&mut sim);
}

hafen_model::found_by!(
    planted_unwatched_copy,
    UnwatchedCopyIsTrusted,
    after_a_reboot_in_a_maintenance_both_copies_are_asked
);

#[test]
fn the_last_current_copy_starts_again_after_a_brief_error() {
    let mut sim = sim_with_synced_volume();
    power_off_for_good(&mut sim, 0);
    run_for(&mut sim, 20_000);
    sim.fail_disk(COPY_SOURCE);
    run_until_condition(&mut sim, |sim| sim.guests.boot_count == 2);
}

hafen_model::found_by!(planted_last_copy, LastCopyMarkedBehind, the_last_current_copy_starts_again_after_a_brief_error);

#[test]
fn a_disk_that_works_again_is_synced_without_a_restart() {
    let mut sim = sim_with_synced_volume();
    sim.fail_disk(COPY_SOURCE);
    run_for(&mut sim, 20_000);
    sim.hosts[COPY_SOURCE].hypervisor.volume.as_mut().unwrap().is_broken = false;
    run_until_condition(&mut sim, |sim| sim.newest_state().disks[DISK_NAME].outdated_replicas.is_empty());
    assert_eq!(sim.guests.boot_count, 1);
}

#[test]
fn only_an_operator_discards_the_writes_of_a_copy() {
    let mut sim = sim_with_synced_volume();
    power_off_for_good(&mut sim, 0);
    run_for(&mut sim, 20_000);
    sim.hosts[0].hypervisor.volume.as_mut().unwrap().has_writes_peer_lacks = true;
    bring_back(&mut sim, 0);
    run_for(&mut sim, 40_000);
    assert!(sim.hosts[0].hypervisor.volume.unwrap().has_writes_peer_lacks);
    assert!(sim.newest_state().disks[DISK_NAME].replicas["n2"].error.contains("hafen disk accept"));
    decide(&mut sim, OperatorDiskDecision::Accept("n2".into()));
    run_until_condition(&mut sim, |sim| sim.newest_state().disks[DISK_NAME].outdated_replicas.is_empty());
    assert_eq!(sim.guests.boot_count, 1);
}

#[test]
fn lost_answers_of_the_log_do_not_fail_the_first_start() {
    for is_replicated in [false, true] {
        let mut sim = new_sim(is_replicated);
        run_until_condition(&mut sim, |sim| sim.newest_state().has_claims(&guest_id()));
        sim.inject_fault(Fault::LostReplies { count: 3 });
        run_until_condition(&mut sim, |sim| {
            assert!(sim.newest_state().history.values().all(|history| history.fail_count == 0));
            guest_host(sim).is_some()
        });
    }
}

#[test]
fn a_primary_whose_writes_were_failed_does_not_write_to_a_peer_that_returns() {
    let mut sim = sim_with_synced_volume();
    sim.inject_fault(Fault::Isolated { host: COPY_SOURCE, duration_ms: 30_000 });
    run_until_condition(&mut sim, |sim| {
        sim.hosts[COPY_SOURCE].hypervisor.drbd.is_some_and(|device| device.is_detached)
    });
    assert!(sim.drbd_status(COPY_SOURCE).unwrap().is_standalone);
    converge(&mut sim);
}
