//! Properties of `sync` and `position`. The checkers also watch each of these runs.

mod without_fencing;

use super::*;
use crate::commits::{ManifestChange, cluster_spec, with_replication};
use crate::faults::{FOREVER_MS, Fault};
use crate::schedule::Schedule;
use crate::testing::{for_each_seed, run_for, run_until_condition};
use hafen_model::found_by;
use hafen_state::{OverrideKind, OverrideScope, Phase};

/// The primary is on n1, the other replicas are on n2 and n3, and two more nodes vote.
fn converged_sim(replication: Replication) -> Sim {
    converged_sim_of(with_replication(&cluster_spec(0, 5), replication))
}

fn converged_sim_of(spec: hafen_model::Spec) -> Sim {
    let mut sim = Sim::new(&Schedule::without_faults(0, spec));
    run_until_condition(&mut sim, |sim| sim.convergence_problem().is_none() && in_sync(sim) == ["n2", "n3"]);
    run_for(&mut sim, 1_000);
    assert_eq!(sim.database_primary(), Some(0));
    sim
}

fn asynchronous() -> Replication {
    Replication { sync: None, ..synchronous(0) }
}

fn in_sync(sim: &Sim) -> Vec<&str> {
    sim.newest_state().primaries.values().flat_map(|record| &record.in_sync).map(NodeId::as_str).collect()
}

fn accepts_writes(sim: &mut Sim) -> bool {
    let count = |sim: &Sim| sim.write_histories.as_ref().unwrap().acknowledged.len();
    let previous_count = count(sim);
    sim.write_to_databases();
    count(sim) > previous_count
}

fn cut_replication(sim: &mut Sim, hosts: &[usize], duration_ms: u64) {
    for host in hosts {
        sim.lag_replica(*host, duration_ms, false);
    }
    sim.write_to_databases();
}

#[test]
fn a_replica_that_comes_and_goes_is_in_sync_only_with_all_acknowledged_writes() {
    for_each_seed(&converged_sim(synchronous(0)), 12, |sim, rng| {
        sim.inject_fault(Fault::SlowDisks { write_ms: *rng.pick(&[1, 1_500]), duration_ms: 40_000 });
        for _ in 0..8 {
            let duration_ms = rng.range(1_000, 6_000);
            cut_replication(sim, &[1], duration_ms);
            run_for(sim, duration_ms + rng.range(100, 2_000));
        }
        run_until_condition(sim, |sim| in_sync(sim) == ["n2", "n3"] && accepts_writes(sim));
    });
}
found_by!(
    planted_early_addition,
    InSyncBeforeCommitsWait,
    a_replica_that_comes_and_goes_is_in_sync_only_with_all_acknowledged_writes
);
found_by!(
    planted_early_release,
    CommitsReleasedBeforeLog,
    a_replica_that_comes_and_goes_is_in_sync_only_with_all_acknowledged_writes
);
found_by!(
    planted_unanswered_report,
    UnansweredSyncReportIgnored,
    a_replica_that_comes_and_goes_is_in_sync_only_with_all_acknowledged_writes
);

#[test]
fn a_primary_continues_alone_even_in_maintenance_unless_it_has_min_in_sync() {
    for min_in_sync in [0, 1] {
        let mut sim = converged_sim(synchronous(min_in_sync));
        sim.inject_fault(Fault::Override {
            scope: OverrideScope::Cluster,
            kind: OverrideKind::Maintenance,
            duration_ms: 8_000,
        });
        cut_replication(&mut sim, &[1, 2], 60_000);
        run_for(&mut sim, 7_000);
        assert_eq!(accepts_writes(&mut sim), min_in_sync == 0);
        run_for(&mut sim, 5_000);
        sim.power_off_permanently(0);
        run_for(&mut sim, 15_000);
        assert_eq!(sim.database_primary().is_some(), min_in_sync == 1);
        assert!(!accepts_writes(&mut sim));
    }
}
found_by!(
    planted_min_in_sync,
    MinInSyncIgnored,
    a_primary_continues_alone_even_in_maintenance_unless_it_has_min_in_sync
);

fn set_sync_output(sim: &mut Sim, output: SyncOutput) {
    sim.write_histories.as_mut().unwrap().sync_output = Some(output);
}

#[test]
fn a_failing_sync_removes_a_lost_replica_and_keeps_the_other() {
    let mut sim = converged_sim(synchronous(0));
    set_sync_output(&mut sim, SyncOutput::Failure);
    sim.power_off_permanently(1);
    run_for(&mut sim, 10_000);
    assert_eq!(in_sync(&sim), ["n3"]);
    assert!(accepts_writes(&mut sim));
}

#[test]
fn advancing_keeps_a_replica_in_sync_and_brings_none_back() {
    let mut sim = converged_sim(synchronous(0));
    set_sync_output(&mut sim, SyncOutput::Receivers);
    cut_replication(&mut sim, &[1], 60_000);
    run_until_condition(&mut sim, |sim| in_sync(sim) == ["n3"]);
    set_sync_output(&mut sim, SyncOutput::Advancing);
    cut_replication(&mut sim, &[2], 60_000);
    run_for(&mut sim, 20_000);
    assert_eq!(in_sync(&sim), ["n3"]);
}

#[test]
fn a_failed_primary_yields_to_a_synchronous_replica_if_it_has_one() {
    for (cut_hosts, should_stay) in [(&[][..], false), (&[1, 2][..], true)] {
        let mut sim = converged_sim(synchronous(0));
        cut_replication(&mut sim, cut_hosts, 60_000);
        run_for(&mut sim, 10_000);
        sim.kill_service(0, &sim.write_histories.as_ref().unwrap().service_id.clone());
        run_for(&mut sim, 15_000);
        assert_eq!(sim.database_primary().unwrap() == 0, should_stay);
    }
}

#[test]
fn an_async_node_is_never_awaited_or_promoted() {
    for replication in [synchronous(0), asynchronous()] {
        let mut sim = converged_sim(replication);
        for file_set in std::sync::Arc::make_mut(&mut sim.spec.files).sets.values_mut() {
            file_set.replication.async_nodes.insert("n3".into());
        }
        sim.push();
        run_for(&mut sim, 15_000);
        assert_eq!(in_sync(&sim), ["n2"]);
        cut_replication(&mut sim, &[1], 500);
        sim.power_off_permanently(0);
        run_until_condition(&mut sim, |sim| sim.database_primary().is_some());
        assert_eq!(sim.database_primary(), Some(1));
    }
}

#[test]
fn the_most_advanced_replica_is_promoted_and_the_other_follows_without_a_restart() {
    for replication in [synchronous(0), asynchronous()] {
        for_each_seed(&converged_sim(replication), 4, |sim, _| {
            let epoch = |sim: &Sim| sim.newest_state().claim_on(&"pg".into(), &"n2".into()).unwrap().epoch;
            let previous_epoch = epoch(sim);
            cut_replication(sim, &[1], 500);
            sim.power_off_permanently(0);
            run_until_condition(sim, |sim| sim.database_primary().is_some());
            assert_eq!(sim.database_primary(), Some(2));
            assert!(!in_sync(sim).contains(&"n1"));
            run_until_condition(sim, |sim| in_sync(sim) == ["n2"]);
            assert_eq!(epoch(sim), previous_epoch);
        });
    }
}
found_by!(
    planted_positions,
    PositionsIgnored,
    the_most_advanced_replica_is_promoted_and_the_other_follows_without_a_restart
);
found_by!(
    planted_kept_replicas,
    PromotionKeepsSyncReplicas,
    the_most_advanced_replica_is_promoted_and_the_other_follows_without_a_restart
);

#[test]
fn a_replica_that_is_ahead_and_must_not_be_promoted_rejoins() {
    let mut sim = converged_sim(synchronous(0));
    sim.spec.locations.get_mut("role").unwrap().strength = hafen_model::Strength::Required;
    sim.push();
    run_for(&mut sim, 3_000);
    cut_replication(&mut sim, &[1], 500);
    sim.power_off_permanently(0);
    run_until_condition(&mut sim, |sim| sim.database_primary() == Some(1) && in_sync(sim) == ["n3"]);
}
found_by!(planted_replica_ahead, ReplicaAheadStaysJoined, a_replica_that_is_ahead_and_must_not_be_promoted_rejoins);

#[test]
fn a_switchover_goes_back_if_replication_breaks_after_its_check() {
    let requests = [
        (OverrideScope::Resource("pgs".into()), OverrideKind::Move { to: "n2".into() }),
        (OverrideScope::Node("n1".into()), OverrideKind::Drain),
    ];
    for replication in [synchronous(0), asynchronous()] {
        for_each_seed(&converged_sim(replication), 8, |sim, rng| {
            let (scope, kind) = rng.pick(&requests).clone();
            sim.inject_fault(Fault::Override { scope, kind, duration_ms: FOREVER_MS });
            crate::testing::run_in_small_steps(sim, |sim| {
                sim.newest_state().claims.values().any(|claim| claim.phase == Phase::Demoting)
            });
            cut_replication(sim, &[1, 2], 30_000);
            run_for(sim, 10_000);
            assert_eq!(sim.database_primary(), Some(0));
            assert!(sim.newest_state().overrides.is_empty());
        });
    }
}
found_by!(
    planted_demoted_primary,
    SwitchoverIgnoresDemotedPrimary,
    a_switchover_goes_back_if_replication_breaks_after_its_check
);

#[test]
fn a_primary_prepares_once_for_a_switchover() {
    for_each_seed(&converged_sim(synchronous(0)), 4, |sim, _| {
        let scope = OverrideScope::Resource("pgs".into());
        sim.inject_fault(Fault::Override {
            scope,
            kind: OverrideKind::Move { to: "n2".into() },
            duration_ms: FOREVER_MS,
        });
        run_until_condition(sim, |sim| sim.database_primary() == Some(1));
        assert_eq!(sim.write_histories.as_ref().unwrap().checkpoint_count, 1);
    });
}

#[test]
fn a_replica_replaces_a_primary_that_does_not_return_from_a_blackout() {
    let mut sim = converged_sim(synchronous(0));
    sim.power_off_permanently(0);
    sim.inject_fault(Fault::AllPowerCut { duration_ms: 1_000 });
    run_until_condition(&mut sim, accepts_writes);
}

#[test]
fn a_change_of_the_mode_forgets_which_replicas_were_in_sync() {
    let mut sim = converged_sim(synchronous(0));
    sim.commit_changes(&[ManifestChange::DropSync]);
    run_for(&mut sim, 8_000);
    assert_eq!(in_sync(&sim), ["n2", "n3"]);
    cut_replication(&mut sim, &[1, 2], 30_000);
    sim.commit_changes(&[ManifestChange::DropSync]);
    crate::testing::run_in_small_steps(&mut sim, |sim| sim.newest_state().primaries["pg"].sync.is_some());
    assert!(in_sync(&sim).is_empty());
}
found_by!(
    planted_mode_change,
    AsynchronousReplicaStaysInSync,
    a_change_of_the_mode_forgets_which_replicas_were_in_sync
);

#[test]
fn writes_that_an_operator_gives_up_are_set_aside() {
    let mut sim = converged_sim(synchronous(0));
    cut_replication(&mut sim, &[1, 2], 10_000);
    run_until_condition(&mut sim, accepts_writes);
    sim.power_off_permanently(0);
    run_for(&mut sim, 12_000);
    sim.inject_fault(Fault::AcceptLoss);
    run_until_condition(&mut sim, accepts_writes);
    sim.hosts[0].stays_off = false;
    sim.power_on(0);
    sim.operator_allows_replica_rejoins();
    run_until_condition(&mut sim, |sim| in_sync(sim) == ["n1", "n3"]);
}
found_by!(planted_discarded_writes, RejoinDiscardsLostWrites, writes_that_an_operator_gives_up_are_set_aside);

#[test]
fn a_replica_that_was_lost_during_an_accepted_loss_rejoins() {
    let mut sim = converged_sim(synchronous(0));
    sim.power_off_permanently(2);
    cut_replication(&mut sim, &[1], 10_000);
    run_until_condition(&mut sim, accepts_writes);
    sim.power_off_permanently(0);
    run_for(&mut sim, 12_000);
    assert_eq!(sim.database_primary(), None);
    sim.inject_fault(Fault::AcceptLoss);
    run_until_condition(&mut sim, accepts_writes);
    sim.hosts[2].stays_off = false;
    sim.power_on(2);
    run_until_condition(&mut sim, |sim| in_sync(sim) == ["n3"]);
}
