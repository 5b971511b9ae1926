//! Properties of planned moves and of promotions: at whatever moment they happen, they lose no write.

use super::tests::{WITHOUT_ROLLBACK, converged_sim, is_in_sync, primary_host};
use super::*;
use crate::faults::FOREVER_MS;
use crate::schedule::Schedule;
use crate::testing::{for_each_seed, run_for, run_in_small_steps, run_until_condition};
use crate::world::agents::SimulatedBehavior;
use hafen_model::found_by;
use hafen_state::{Command, OverrideKind, OverrideScope};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Request {
    Move,
    Ban,
    Drain,
    Shutdown,
    Commit,
    CommitWithRestart,
}

const REQUESTS: [Request; 6] =
    [Request::Move, Request::Ban, Request::Drain, Request::Shutdown, Request::Commit, Request::CommitWithRestart];

/// Asks for the primary to leave n1.
fn submit(sim: &mut Sim, request: Request) {
    let clone = OverrideScope::Resource("pgs".into());
    let (scope, kind) = match request {
        Request::Move => (clone, OverrideKind::Move { to: "n2".into() }),
        Request::Ban => (clone, OverrideKind::Ban { node: "n1".into() }),
        Request::Drain => (OverrideScope::Node("n1".into()), OverrideKind::Drain),
        Request::Shutdown => return sim.inject_fault(Fault::LeaveRequested { host: 0 }),
        Request::Commit | Request::CommitWithRestart => {
            let location = sim.spec.locations.get_mut("first").unwrap();
            location.nodes = NodeSelector::Names(vec!["n2".into()]);
            location.weight = 1_000;
            if request == Request::CommitWithRestart {
                sim.spec.resources.get_mut("pg").unwrap().params.insert("port".into(), "5433".into());
            }
            return sim.push();
        }
    };
    sim.inject_fault(Fault::Override { scope, kind, duration_ms: FOREVER_MS });
}

#[test]
fn no_planned_move_promotes_a_replica_that_was_cut_off_before_the_request() {
    let converged = converged_sim(WITHOUT_ROLLBACK);
    for request in REQUESTS {
        for_each_seed(&converged, 6, |sim, rng| {
            sim.inject_fault(Fault::ReplicasLag { duration_ms: 60_000, does_sync_check_hang: rng.one_in(2) });
            sim.write_to_databases();
            assert!(sim.missing_write_count(&DATABASE_SERVICE_ID.into(), 1) > 0);
            // The command line refuses a request if the cluster knows of the lag already.
            let is_cancellable =
                matches!(request, Request::Move | Request::Ban | Request::Drain) && is_in_sync(sim, "n2");
            let start_count = sim.stats.start_count;
            submit(sim, request);
            for _ in 0..120 {
                run_for(sim, 100);
                assert_ne!(primary_host(sim), Some(1), "{request:?}");
                assert!(!is_cancellable || primary_host(sim) == Some(0), "{request:?}");
            }
            if is_cancellable {
                assert_eq!(sim.stats.start_count, start_count, "{request:?} has disturbed a service");
                assert!(sim.newest_state().overrides.is_empty(), "{request:?} is not cancelled");
            }
        });
    }
}
found_by!(
    planted_old_check,
    SwitchoverTrustsOldCheck,
    no_planned_move_promotes_a_replica_that_was_cut_off_before_the_request
);

#[test]
fn every_planned_move_arrives_if_replication_works() {
    let converged = converged_sim(WITHOUT_ROLLBACK);
    for request in REQUESTS {
        for_each_seed(&converged, 3, |sim, rng| {
            submit(sim, request);
            run_for(sim, rng.range(100, 1_000));
            if rng.one_in(2) {
                sim.inject_fault(Fault::LeaderStepsDown);
            }
            run_until_condition(sim, |sim| primary_host(sim) == Some(1));
            assert!(sim.newest_state().switchovers.is_empty());
        });
    }
}

/// Two services run after the primary. n3 was lost in a maintenance of `unprobed_resources`, so it has not probed those.
fn sim_with_lost_node(unprobed_resources: &[&str]) -> Sim {
    let mut sim = converged_sim(WITHOUT_ROLLBACK);
    for name in ["address", "client"] {
        add_resource(&mut sim.spec, name, &format!("/run/{name}"));
        sim.spec.add_order("pgs", name).first.action = OrderAction::Promote;
    }
    sim.spec.add_colocation("address", "pgs", Strength::Required, 1).with.role = Some(Role::Promoted);
    sim.spec.locations.insert("client".into(), location_on("client", &["n2"]));
    sim.push();
    run_for(&mut sim, 5_000);
    sim.inject_fault(Fault::DeviceMisbehaves { host: 2, behavior: SimulatedBehavior::Fails, duration_ms: FOREVER_MS });
    for resource in unprobed_resources {
        let scope = OverrideScope::Resource((*resource).into());
        sim.inject_fault(Fault::Override { scope, kind: OverrideKind::Maintenance, duration_ms: 5_000 });
    }
    run_for(&mut sim, 500);
    sim.power_off_permanently(2);
    run_for(&mut sim, 8_000);
    sim
}

fn run_and_expect_no_outage(sim: &mut Sim, request: Request) {
    for _ in 0..120 {
        run_for(sim, 100);
        assert_eq!(primary_host(sim), Some(0), "{request:?}");
        assert!(sim.hosts[0].services.contains_key("/run/address"), "{request:?}");
        assert!(sim.hosts[1].services.contains_key("/run/client"), "{request:?}");
    }
}

fn confirm_that_n3_is_off(sim: &mut Sim) {
    let boot = sim.newest_state().nodes["n3"].incarnation.boot.clone();
    let command = Command::ConfirmOff { node: "n3".into(), boot, by: "ann".into(), reason: "unplugged".into() };
    assert!(sim.submit_as_operator(vec![command]));
}

#[test]
fn a_switchover_waits_for_a_lost_node_and_then_checks_the_replicas_again() {
    let prepared = sim_with_lost_node(&["address"]);
    for request in [Request::Move, Request::Ban, Request::Drain, Request::Commit] {
        for does_replication_break in [false, true] {
            for_each_seed(&prepared, 2, |sim, _| {
                submit(sim, request);
                run_and_expect_no_outage(sim, request);
                if does_replication_break {
                    sim.inject_fault(Fault::ReplicasLag { duration_ms: 60_000, does_sync_check_hang: false });
                    sim.write_to_databases();
                }
                confirm_that_n3_is_off(sim);
                if !does_replication_break {
                    return run_in_small_steps(sim, |sim| sim.hosts[1].services.contains_key("/run/address"));
                }
                for _ in 0..120 {
                    run_for(sim, 100);
                    assert_eq!(primary_host(sim), Some(0), "{request:?}");
                }
                assert!(sim.hosts[0].services.contains_key("/run/address"), "{request:?}");
            });
        }
    }
}

#[test]
fn a_replica_that_restarts_during_a_switchover_is_promoted() {
    let mut prepared = sim_with_lost_node(&["address", "pgs"]);
    prepared.spec.resources.get_mut("pg").unwrap().params.insert("port".into(), "5433".into());
    prepared.push();
    run_for(&mut prepared, 2_000);
    for request in [Request::Move, Request::Drain] {
        for_each_seed(&prepared, 2, |sim, _| {
            submit(sim, request);
            run_and_expect_no_outage(sim, request);
            confirm_that_n3_is_off(sim);
            run_in_small_steps(sim, |sim| primary_host(sim).is_none());
            run_in_small_steps(sim, |sim| primary_host(sim).is_some());
            assert_eq!(primary_host(sim), Some(1), "{request:?}");
        });
    }
}

#[test]
fn a_waiting_switchover_is_cancelled_if_replication_breaks() {
    let prepared = sim_with_lost_node(&["address"]);
    for request in [Request::Move, Request::Ban, Request::Drain] {
        for_each_seed(&prepared, 1, |sim, _| {
            submit(sim, request);
            run_and_expect_no_outage(sim, request);
            sim.inject_fault(Fault::ReplicasLag { duration_ms: 60_000, does_sync_check_hang: false });
            run_and_expect_no_outage(sim, request);
            assert!(sim.newest_state().overrides.is_empty(), "{request:?} is not cancelled");
        });
    }
}

#[test]
fn the_previous_primary_returns_after_a_failed_promotion_only_if_that_had_no_effect() {
    let mut outcomes = Vec::new();
    for_each_seed(&converged_sim(WITHOUT_ROLLBACK), 12, |sim, _| {
        sim.inject_next_action_fault(1, DATABASE_SERVICE_ID.into(), ActionKind::Promote, SimulatedBehavior::Fails);
        submit(sim, Request::Move);
        run_in_small_steps(sim, |sim| sim.newest_state().claims.values().any(|claim| claim.failure.is_some()));
        let had_effect = primary_host(sim) == Some(1);
        run_in_small_steps(sim, |sim| primary_host(sim).is_none());
        sim.clear_overrides(|_, _| true);
        run_in_small_steps(sim, |sim| primary_host(sim).is_some());
        assert_eq!(primary_host(sim), Some(usize::from(had_effect)));
        outcomes.push(had_effect);
    });
    assert!(outcomes.contains(&true) && outcomes.contains(&false));
}
found_by!(
    planted_unhealthy_primary,
    UnhealthyPrimaryCountsAsReplica,
    the_previous_primary_returns_after_a_failed_promotion_only_if_that_had_no_effect
);

#[test]
fn a_primary_that_returns_during_a_promotion_does_not_undo_it() {
    for_each_seed(&converged_sim(WITHOUT_ROLLBACK), 10, |sim, _| {
        sim.inject_next_action_fault(1, DATABASE_SERVICE_ID.into(), ActionKind::Promote, SimulatedBehavior::Slow);
        sim.power_off_permanently(0);
        run_in_small_steps(sim, |sim| primary_host(sim) == Some(1));
        sim.hosts[0].stays_off = false;
        sim.power_on(0);
        run_in_small_steps(sim, |sim| {
            assert_eq!(primary_host(sim), Some(1));
            is_in_sync(sim, "n1")
        });
    });
}
found_by!(
    planted_returning_primary,
    LastPrimaryOutranksPromotion,
    a_primary_that_returns_during_a_promotion_does_not_undo_it
);

#[test]
fn no_replica_replaces_a_primary_that_was_cut_off_during_a_maintenance() {
    for_each_seed(&converged_sim(WITHOUT_ROLLBACK), 4, |sim, rng| {
        let scope = rng.pick(&[OverrideScope::Cluster, OverrideScope::Node("n1".into())]).clone();
        sim.inject_fault(Fault::Override { scope, kind: OverrideKind::Maintenance, duration_ms: 15_000 });
        run_for(sim, 500);
        sim.inject_fault(Fault::Isolated { host: 0, duration_ms: 25_000 });
        run_until_condition(sim, |sim| primary_host(sim).is_none());
        run_until_condition(sim, |sim| primary_host(sim).is_some());
        assert_eq!(primary_host(sim), Some(0));
    });
}

#[test]
fn a_dependant_that_has_failed_earlier_does_not_turn_a_planned_move_into_a_failover() {
    let mut sim = converged_sim(WITHOUT_ROLLBACK);
    let mut spec = sim.spec.clone();
    spec.add_resource("report").operations.get_mut(&OpName::Start).unwrap().on_fail = OnFail::Block;
    spec.add_order("pgs", "report").strength = OrderStrength::Advisory;
    spec.add_location("report", "n1", Strength::Required, 1);
    sim.spec = spec;
    sim.inject_next_action_fault(0, "/run/report".into(), ActionKind::Start, SimulatedBehavior::Fails);
    sim.push();
    run_in_small_steps(&mut sim, |sim| sim.newest_state().claims.values().any(|claim| claim.failure.is_some()));
    for_each_seed(&sim, 4, |sim, _| {
        sim.inject_fault(Fault::ReplicasLag { duration_ms: 60_000, does_sync_check_hang: true });
        submit(sim, Request::Commit);
        run_for(sim, 12_000);
        assert_eq!(primary_host(sim), Some(0));
    });
}

#[test]
fn until_an_upgrade_is_finished_a_primary_that_is_cut_off_during_a_maintenance_is_fenced() {
    for scope in [OverrideScope::Cluster, OverrideScope::Resource("pgs".into())] {
        let mut schedule = Schedule::without_faults(WITHOUT_ROLLBACK, cluster_spec(WITHOUT_ROLLBACK, 3));
        schedule.feature_levels = schedule.spec.nodes.keys().map(|node| (node.clone(), 4)).collect();
        let mut sim = Sim::new(&schedule);
        run_until_condition(&mut sim, |sim| sim.convergence_problem().is_none() && is_in_sync(sim, "n2"));
        sim.inject_fault(Fault::Override { scope, kind: OverrideKind::Maintenance, duration_ms: FOREVER_MS });
        run_for(&mut sim, 500);
        sim.inject_fault(Fault::Isolated { host: 0, duration_ms: FOREVER_MS });
        run_for(&mut sim, 8_000);
        assert_eq!(primary_host(&sim), None);
    }
}
