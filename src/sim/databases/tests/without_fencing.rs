//! Properties of `waitForFencing: false`, in a cluster without fencing devices.

use super::*;
use crate::stateless::remove_fencing;
use crate::testing::{phase_on, run_in_small_steps};
use crate::world::agents::SimulatedBehavior;
use hafen_model::{OrderAction, Requires, Role, Spec, Strength};

/// Each lets the lease of its host expire.
const FAULTS: [fn(usize, u64) -> Fault; 5] = [
    |host, duration_ms| Fault::DaemonKilled { host, duration_ms },
    |host, duration_ms| Fault::DaemonStalled { host, duration_ms },
    |host, duration_ms| Fault::PowerCut { host, duration_ms },
    |host, duration_ms| Fault::Isolated { host, duration_ms },
    |host, duration_ms| Fault::MachinePaused { host, duration_ms },
];

fn unfenced_sim(change: impl FnOnce(&mut Spec)) -> Sim {
    let mut spec = with_replication(&cluster_spec(0, 5), synchronous(0));
    remove_fencing(&mut spec);
    spec.stateless.insert("pg".into());
    spec.resources.get_mut("pg").unwrap().requires = Requires::Quorum;
    change(&mut spec);
    converged_sim_of(spec)
}

fn kill_daemon(sim: &mut Sim, host: usize, duration_ms: u64) {
    sim.inject_fault(Fault::DaemonKilled { host, duration_ms });
}

#[test]
fn a_replica_takes_over_from_a_lost_primary_and_the_third_follows_it() {
    for fault in FAULTS {
        for_each_seed(&unfenced_sim(|_| {}), 2, |sim, _| {
            sim.inject_fault(fault(0, 20_000));
            run_for(sim, 10_000);
            assert_ne!(sim.database_primary().unwrap(), 0);
            assert!(accepts_writes(sim));
            assert_eq!(in_sync(sim).len(), 1);
            run_until_condition(sim, |sim| in_sync(sim).len() == 2 && accepts_writes(sim));
        });
    }
}

#[test]
fn the_first_primary_acknowledges_nothing_after_a_second_failover() {
    let mut sim = unfenced_sim(|_| {});
    kill_daemon(&mut sim, 0, FOREVER_MS);
    run_until_condition(&mut sim, |sim| sim.database_primary() > Some(0) && in_sync(sim).len() == 1);
    let second_primary = sim.database_primary().unwrap();
    sim.inject_fault(Fault::PowerCut { host: second_primary, duration_ms: 10_000 });
    run_until_condition(&mut sim, |sim| sim.database_primary() == Some(3 - second_primary) && in_sync(sim).len() == 1);
    assert!(accepts_writes(&mut sim));
}
found_by!(
    planted_any_primary,
    ReplicaFollowsAnyPrimary,
    the_first_primary_acknowledges_nothing_after_a_second_failover
);

#[test]
fn a_primary_that_returns_during_the_promotion_of_its_successor_rejoins() {
    let mut sim = unfenced_sim(|_| {});
    let service_id = sim.write_histories.as_ref().unwrap().service_id.clone();
    for (host, action) in [(0, ActionKind::Stop), (1, ActionKind::Promote), (2, ActionKind::Promote)] {
        sim.hosts[host].next_action_faults.insert((service_id.clone(), action), SimulatedBehavior::Slow);
    }
    let mut overlap_count = 0;
    for_each_seed(&sim, 8, |sim, _| {
        kill_daemon(sim, 0, FOREVER_MS);
        run_in_small_steps(sim, |sim| sim.newest_state().node_being_promoted(&"pg".into()).is_some());
        sim.start_daemon(0, sim.hosts[0].boot_count);
        run_in_small_steps(sim, |sim| sim.database_primary().is_some());
        overlap_count += usize::from(phase_on(sim.newest_state(), "pg", "n1") == Some(Phase::Stopping));
        assert!(!sim.newest_state().primaries["pg"].joined.contains("n1"));
        run_until_condition(sim, |sim| in_sync(sim).len() == 2 && accepts_writes(sim));
    });
    assert_ne!(overlap_count, 0);
}
found_by!(
    planted_promoted_return,
    ExpiredPrimaryReturnsPromoted,
    a_primary_that_returns_during_the_promotion_of_its_successor_rejoins
);

#[test]
fn no_loss_is_accepted_while_a_lost_primary_may_write_alone() {
    let mut sim = unfenced_sim(|_| {});
    cut_replication(&mut sim, &[1, 2], 10_000);
    run_until_condition(&mut sim, accepts_writes);
    kill_daemon(&mut sim, 0, FOREVER_MS);
    run_for(&mut sim, 12_000);
    sim.inject_fault(Fault::AcceptLoss);
    run_for(&mut sim, 5_000);
    assert_eq!(sim.database_primary(), None);

    let service_id = sim.write_histories.as_ref().unwrap().service_id.clone();
    sim.hosts[0].next_action_faults.insert((service_id, ActionKind::Stop), SimulatedBehavior::Slow);
    sim.start_daemon(0, sim.hosts[0].boot_count);
    run_in_small_steps(&mut sim, |sim| phase_on(sim.newest_state(), "pg", "n1") == Some(Phase::Stopping));
    assert_eq!(sim.newest_state().node_with_expired_primary(&"pg".into()), Some(&"n1".into()));
    run_until_condition(&mut sim, |sim| sim.database_primary() == Some(0) && in_sync(sim) == ["n2", "n3"]);
}
found_by!(
    planted_accepted_loss,
    LossAcceptedBesideExpiredPrimary,
    no_loss_is_accepted_while_a_lost_primary_may_write_alone
);

#[test]
fn a_job_beside_the_primary_waits_for_fencing_and_delays_no_promotion() {
    let mut sim = unfenced_sim(|spec| {
        crate::schedule::shorten_timeouts(spec.add_resource("job"));
        spec.add_order("pgs", "job").first.action = OrderAction::Promote;
        spec.add_colocation("job", "pgs", Strength::Required, 1).with.role = Some(Role::Promoted);
    });
    kill_daemon(&mut sim, 0, FOREVER_MS);
    run_for(&mut sim, 10_000);
    assert!(sim.database_primary() > Some(0) && accepts_writes(&mut sim));
    assert_eq!(sim.hosts_running(&sim.spec_service_id(&"job".into()).unwrap()), [0]);
}

#[test]
fn the_field_counts_only_if_the_primary_has_seen_it() {
    for is_pushed_first in [false, true] {
        let mut sim = unfenced_sim(|spec| spec.stateless.clear());
        if !is_pushed_first {
            sim.power_off_permanently(0);
            run_for(&mut sim, 15_000);
        }
        sim.spec.stateless.insert("pg".into());
        sim.push();
        run_for(&mut sim, 3_000);
        sim.power_off_permanently(0);
        run_for(&mut sim, 15_000);
        assert_eq!(sim.database_primary().is_some(), is_pushed_first);
    }
}

#[test]
fn overlapping_faults_lose_no_acknowledged_write() {
    for_each_seed(&unfenced_sim(|_| {}), 16, |sim, rng| {
        for _ in 0..6 {
            let host = if rng.one_in(2) { sim.database_primary().unwrap_or(0) } else { *rng.pick(&[0, 1, 2]) };
            let duration_ms = rng.range(2_000, 12_000);
            if rng.one_in(5) {
                cut_replication(sim, &[host], duration_ms);
            } else {
                sim.inject_fault(rng.pick(&FAULTS)(host, duration_ms));
            }
            run_for(sim, rng.range(500, 9_000));
        }
        run_until_condition(sim, |sim| in_sync(sim).len() == 2 && accepts_writes(sim));
    });
}
