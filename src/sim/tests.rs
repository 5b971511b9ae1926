//! Runs random schedules, the scripts in `cases`, and seeds that once found a bug. Also tests the simulator itself.

use super::*;
use expect_test::{expect, expect_file};

/// A debug build is slow. `.ci/run` continues with an optimised one, and `make sim` searches new seeds.
const SEED_COUNT: u64 = 60;

#[test]
fn clusters_stay_safe_under_faults_and_recover_when_they_end() {
    let mut notified_clone_op_count = 0;
    let mut reload_count = 0;
    for seed in 1..=SEED_COUNT {
        let stats = match run(&Schedule::from_seed(seed)) {
            Ok(stats) => stats,
            Err(violation) => panic!("seed {seed}: {violation}\nagain: hafen sim replay {seed}"),
        };
        notified_clone_op_count += stats.notified_clone_op_count;
        reload_count += stats.reload_count;
    }
    assert!(notified_clone_op_count > SEED_COUNT / 4, "only {notified_clone_op_count} clone notifications");
    assert!(reload_count > 0, "no reload was simulated");
}

fn trace_texts(lines: Vec<TraceLine>) -> Vec<String> {
    lines.into_iter().map(|line| line.text).collect::<Vec<_>>()
}

#[test]
fn same_seed_gives_the_same_trace() {
    for seed in [1, 77, 4_711] {
        let schedule = Schedule::from_seed(seed);
        assert_eq!(trace_texts(run_with_trace(&schedule).0), trace_texts(run_with_trace(&schedule).0));
    }
}

/// Runs every script, and compares the events with those recorded in its file. `UPDATE_EXPECT=1` writes the new events
/// to the file.
#[test]
fn every_script_produces_its_recorded_trace() {
    let dir = hafen_model::testing::repository_path("src/sim/cases");
    let mut files: Vec<_> = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "txt"));
    files.sort();
    assert!(!files.is_empty());
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        match script::play(&text) {
            Ok(trace) => expect_file![&file].assert_eq(&trace),
            Err(error) => panic!("{}: {error}", file.display()),
        }
    }
}

#[test]
fn failed_expectation_reports_the_actual_state() {
    let text = "# wrong\nnodes n1 n2 n3\nresources db\ndb rather on n1\nbegin\nexpect db on n2\n";
    let failure = script::play(text).unwrap_err();
    assert!(matches!(failure.error, script::ScriptError::Unmet { .. }), "{failure}");
    assert_eq!((failure.line_number, failure.sentence.as_str()), (6, "expect db on n2"));
    expect![[r#"line 6: expect db on n2: db runs on ["n1"], claims ["db@n1 Running"]"#]]
        .assert_eq(failure.to_string().lines().next().unwrap());
}

/// With this seed, a commit restores an order constraint while a node proposes a stop.
#[test]
fn a_stop_from_before_a_new_target_is_refused() {
    assert_eq!(run(&Schedule::from_seed(29_206_713)).err(), None);
}

/// With this seed, a replica is promoted and lost permanently before it takes a write. An operator then promotes an
/// empty replica.
#[test]
fn an_earlier_primary_keeps_its_data_after_an_accepted_loss() {
    assert_eq!(run(&Schedule::from_seed(29_305_688)).err(), None);
}

/// The disk of a guest's host fails during a live migration, and the other host of the DRBD pair is then fenced.
#[test]
fn a_primary_without_a_disk_does_not_outdate_its_peer() {
    assert_eq!(run(&Schedule::from_seed(29_401_651)).err(), None);
}

/// With this seed, a start is delayed because its agent cannot be run, and a commit then removes its prerequisite.
#[test]
fn a_delayed_start_does_not_wait_for_a_removed_prerequisite() {
    assert_eq!(run(&Schedule::from_seed(29_500_215)).err(), None);
}

/// With this seed, the destination of a live migration is lost before the source has cleaned up.
#[test]
fn the_stop_after_a_migration_need_not_wait_for_dependants() {
    assert_eq!(run(&Schedule::without_pair(29_514_725)).err(), None);
}

/// With this seed, a node loses the quorum after a maintenance, before another replica has reported its monitor.
#[test]
fn a_replica_stops_without_a_quorum_right_after_a_maintenance() {
    assert_eq!(run(&Schedule::from_seed(29_603_817)).err(), None);
}

/// With this seed, the demotion of a switchover is delayed, and the replica falls behind meanwhile.
#[test]
fn a_replica_that_falls_behind_before_the_demotion_is_not_promoted() {
    assert_eq!(run(&Schedule::from_seed(29_613_429)).err(), None);
}

/// With this seed, a node is lost after its agent has promoted a replica, and before it has reported that.
#[test]
fn an_unreported_promotion_keeps_the_previous_primary_from_returning() {
    assert_eq!(run(&Schedule::from_seed(30_087_528)).err(), None);
}

/// With this seed, a commit adds an order between the grant of a claim and its start.
#[test]
fn a_start_follows_the_orders_under_which_it_was_granted() {
    assert_eq!(run(&Schedule::from_seed(30_080_481)).err(), None);
}

/// With this seed, one commit removes `promoteIf`, the replica falls behind, and another commit restores it.
#[test]
fn an_old_success_of_promote_if_is_not_reported_again() {
    assert_eq!(run(&Schedule::from_seed(31_037_019)).err(), None);
}

/// With this seed, a replica that does not follow the primary passes `promoteIf`, and an operator accepts the loss.
#[test]
fn an_accepted_loss_protects_the_primary_whatever_promote_if_said() {
    assert_eq!(run(&Schedule::from_seed(32_087_409)).err(), None);
}

/// With this seed, a device falsely reports a paused node as off, and that node then runs a reload that it had begun.
#[test]
fn a_falsely_fenced_node_reloads_with_the_parameters_that_it_knows() {
    assert_eq!(run(&Schedule::from_seed(32_254_552)).err(), None);
}

/// With this seed, a leader with slow links decides on a rollback before it has learned that a third service runs.
#[test]
fn a_rollback_is_judged_by_what_the_leader_knew() {
    assert_eq!(run(&Schedule::from_seed(32_388_339)).err(), None);
}

/// With this seed, a promotion is granted without a `promoteIf`. A maintenance delays it until a commit has added one.
#[test]
fn promote_if_does_not_judge_a_promotion_that_was_granted_before() {
    assert_eq!(run(&Schedule::from_seed(33_153_249)).err(), None);
}

/// With this seed, a probe finds a service failed during a maintenance, on a node where it has never run.
#[test]
fn a_failure_that_the_end_of_a_maintenance_clears_is_checked_by_a_monitor() {
    assert_eq!(run(&Schedule::from_seed(33_383_553)).err(), None);
}

/// With this seed, the stop of a service must wait for the failed stop of another one.
#[test]
fn the_advice_names_the_resource_that_has_failed() {
    assert_eq!(run(&Schedule::from_seed(31_032_804)).err(), None);
}

/// With this seed, a rollback restores an order constraint while a node proposes a claim.
#[test]
fn a_claim_from_before_a_new_target_is_refused() {
    assert_eq!(run(&Schedule::from_seed(29_018_157)).err(), None);
}

/// With this seed, the answer to the release of a blocked claim is lost, and a rollback unblocks that claim.
#[test]
fn nothing_runs_under_a_blocked_claim_while_its_release_is_under_way() {
    assert_eq!(run(&Schedule::from_seed(36_129)).err(), None);
}

/// With this seed, a service is starting under the name of another one when a rollback restores both names.
#[test]
fn a_service_does_not_run_under_two_names_that_are_both_in_git() {
    assert_eq!(run(&Schedule::from_seed(1_000_005_108_752)).err(), None);
}

/// With this seed, the only node that is left shuts down just when a trial ends.
#[test]
fn a_rollback_may_remove_services_that_stop_anyway() {
    assert_eq!(run(&Schedule::from_seed(1_000_006_137_756)).err(), None);
}

/// With this seed, a commit arrives while the start of the previous version is failing.
#[test]
fn the_instance_that_has_failed_gets_a_fix_first() {
    assert_eq!(run(&Schedule::from_seed(900_000_000_582)).err(), None);
}

/// With this seed, a node regains its quorum while it restarts `db`, and then takes over `web`, which needs `db`.
#[test]
fn a_start_waits_for_a_restart_that_began_without_quorum() {
    assert_eq!(run(&Schedule::from_seed(1_000_007_032_815)).err(), None);
}

/// With this seed, a daemon joins again while its node is being fenced for a failed stop.
#[test]
fn no_cleanup_is_advised_during_the_fencing_for_a_failure() {
    assert_eq!(run(&Schedule::from_seed(1_000_007_082_577)).err(), None);
}

/// With this seed, the disk of a migration's destination node stalls, and that node then loses its quorum.
#[test]
fn a_live_migration_waits_until_its_target_has_read_its_claim() {
    assert_eq!(run(&Schedule::from_seed(900_003_700)).err(), None);
}

/// With this seed, a new boot may not use an operator's word that its peer is off. The peer then returns, and both
/// nodes join before it has echoed a heartbeat.
#[test]
fn a_confirmation_does_not_apply_to_a_peer_that_has_returned_since() {
    assert_eq!(run(&Schedule::from_seed(1_000_020_000_340)).err(), None);
}

/// With this seed, a commit arrives while an instance stops for its turn, and its node then enters maintenance.
#[test]
fn an_instance_that_is_stopping_keeps_its_turn_through_a_commit() {
    assert_eq!(run(&Schedule::from_seed(966_306_502)).err(), None);
}

/// With slow disks, the fenced primary returns while the promotion of its replica is being committed.
#[test]
fn a_plan_from_before_a_promotion_does_not_undo_it() {
    assert_eq!(run(&Schedule::from_seed(202_701_021_946)).err(), None);
}

#[test]
fn a_manual_move_is_not_found_on_a_node_without_a_vote_that_is_cut_off_at_once() {
    assert_eq!(run(&Schedule::from_seed(202_701_036_270)).err(), None);
}

hafen_model::found_by!(
    planted_moves_before_claim_is_read,
    MigratesBeforeClaimIsApplied,
    a_live_migration_waits_until_its_target_has_read_its_claim
);
