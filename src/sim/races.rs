//! Moments that random schedules reach only once in many thousand runs. Each test makes its moment happen, and a
//! planted fault shows that it still does.

use crate::faults::{FOREVER_MS, Fault};
use crate::schedule::make_migratable;
use crate::testing::{
    for_each_seed, phase_on, run_for, run_in_small_steps, run_until_committed, run_until_condition, running_request,
    settled_sim, spec_with,
};
use crate::world::Sim;
use crate::world::agents::SimulatedBehavior;
use hafen_model::{ActionKind, OnFail, OpName, Pair, Promotable, QuorumLoss, Role, Spec, found_by};
use hafen_state::{OverrideKind, OverrideScope, Phase};

fn misbehave(sim: &mut Sim, host: usize, resource: &str, kind: ActionKind, behavior: SimulatedBehavior) {
    sim.inject_fault(Fault::AgentMisbehaves { host, resource: resource.into(), kind, behavior });
}

fn hosts_of(sim: &Sim, resource: &str) -> Vec<usize> {
    sim.hosts_running(&format!("/run/{resource}").into())
}

#[test]
fn a_delayed_start_does_not_wait_for_a_removed_prerequisite() {
    let mut spec = spec_with(&[("db", "n1"), ("web", "n2")]);
    spec.add_order("db", "web");
    let mut sim = settled_sim(spec, |_| {});
    sim.inject_fault(Fault::ServiceDies { resource: "web".into() });
    run_until_committed(&mut sim, |state| phase_on(state, "web", "n2") == Some(Phase::Starting));
    sim.inject_fault(Fault::DaemonKilled { host: 1, duration_ms: 1_000 });
    sim.spec.resources.remove("db");
    sim.spec.locations.retain(|_, location| location.resource.as_str() != "db");
    sim.spec.orders.clear();
    sim.push();
    sim.inject_fault(Fault::ServiceDies { resource: "db".into() });
    run_until_condition(&mut sim, |sim| hosts_of(sim, "db").is_empty() && hosts_of(sim, "web") == [1]);
}
found_by!(planted_old_orders, StartKeepsOldOrders, a_delayed_start_does_not_wait_for_a_removed_prerequisite);

#[test]
fn a_replica_stops_without_a_quorum_right_after_a_maintenance() {
    let mut spec = spec_with(&[]);
    spec.add_resource("drbd");
    spec.add_clone("ms", "drbd").promotable = Some(Promotable { max: 1, per_node: 1 });
    let mut sim = settled_sim(spec, |_| {});
    let (scope, kind) = (OverrideScope::Cluster, OverrideKind::Maintenance);
    sim.inject_fault(Fault::Override { scope, kind, duration_ms: 2_000 });
    let service_id = sim.spec_service_id(&"drbd".into()).unwrap();
    sim.hosts[0].permanent_action_faults.insert((service_id, ActionKind::Monitor), SimulatedBehavior::Slow);
    run_in_small_steps(&mut sim, |sim| {
        let daemon = sim.hosts[1].daemon.as_ref().unwrap();
        !sim.states[daemon.state_index].awaited_monitors.is_empty()
    });
    sim.inject_fault(Fault::DeviceMisbehaves { host: 1, behavior: SimulatedBehavior::Fails, duration_ms: FOREVER_MS });
    sim.inject_fault(Fault::Isolated { host: 1, duration_ms: FOREVER_MS });
    run_until_condition(&mut sim, |sim| !hosts_of(sim, "drbd").contains(&1));
}
found_by!(
    planted_awaited_monitors,
    IsolatedNodeAwaitsMonitors,
    a_replica_stops_without_a_quorum_right_after_a_maintenance
);

#[test]
fn nothing_runs_under_a_blocked_claim_while_its_release_is_under_way() {
    let mut spec = spec_with(&[("db", "n1")]);
    spec.resources.get_mut("db").unwrap().operations.get_mut(&OpName::Stop).unwrap().on_fail = OnFail::Block;
    let mut sim = settled_sim(spec, |_| {});
    misbehave(&mut sim, 0, "db", ActionKind::Stop, SimulatedBehavior::Fails);
    sim.inject_fault(Fault::Move { resource: "db".into(), host: 1 });
    run_until_committed(&mut sim, |state| state.claims.values().any(|claim| claim.failure.is_some()));
    sim.hosts[0].services.clear();
    sim.proposal_replies_to_lose = u32::MAX;
    sim.enable_trace();
    run_in_small_steps(&mut sim, |sim| sim.trace().iter().any(|line| line.text.contains("[Release {")));
    sim.inject_fault(Fault::Cleanup);
    run_for(&mut sim, 1_500);
    sim.proposal_replies_to_lose = 0;
    run_until_condition(&mut sim, |sim| hosts_of(sim, "db") == [1]);
}
found_by!(
    planted_forgotten_release,
    BlockedReleaseIsForgotten,
    nothing_runs_under_a_blocked_claim_while_its_release_is_under_way
);

#[test]
fn a_start_waits_for_a_restart_that_began_without_quorum() {
    let mut spec = spec_with(&[("db", "n1"), ("web", "n1")]);
    spec.add_order("db", "web");
    spec.resources.get_mut("db").unwrap().quorum_loss = QuorumLoss::Freeze;
    for_each_seed(&settled_sim(spec, |_| {}), 8, |sim, _| {
        for host in 0..3 {
            sim.inject_fault(Fault::Isolated { host, duration_ms: FOREVER_MS });
        }
        run_until_condition(sim, |sim| hosts_of(sim, "web").is_empty());
        run_for(sim, 1_000);
        misbehave(sim, 0, "db", ActionKind::Start, SimulatedBehavior::Hangs);
        sim.inject_fault(Fault::ServiceDies { resource: "db".into() });
        run_in_small_steps(sim, |sim| running_request(sim, 0, "db", ActionKind::Start).is_some());
        sim.cut_links.clear();
        while running_request(sim, 0, "db", ActionKind::Start).is_some() {
            assert_eq!(running_request(sim, 0, "web", ActionKind::Start), None);
            run_for(sim, 5);
        }
        // The restart has timed out, so web must not rely on it.
        let epoch_of_db = |sim: &Sim| sim.newest_state().claims_of(&"db".into()).next().map(|(_, claim)| claim.epoch);
        let failed_epoch = epoch_of_db(sim);
        run_in_small_steps(sim, |sim| !hosts_of(sim, "web").is_empty());
        assert_ne!(epoch_of_db(sim), failed_epoch);
    });
}
found_by!(
    planted_uncommitted_restart,
    StartIgnoresUncommittedRestart,
    a_start_waits_for_a_restart_that_began_without_quorum
);

/// Cuts the active node off, until the leader has assigned its service elsewhere and fencing has failed. Then it returns.
fn assert_return_keeps_claims(mut spec: Spec) {
    for resource in spec.resources.values_mut() {
        resource.quorum_loss = QuorumLoss::Freeze;
    }
    for_each_seed(&settled_sim(spec, |_| {}), 16, |sim, _| {
        let claims_before = sim.newest_state().claims.clone();
        let (active_key, _) = claims_before.iter().find(|(_, claim)| claim.role != Role::Unpromoted).unwrap();
        let host = sim.host_index(&active_key.node);
        sim.inject_fault(Fault::DeviceMisbehaves { host, behavior: SimulatedBehavior::Fails, duration_ms: FOREVER_MS });
        sim.inject_fault(Fault::Isolated { host, duration_ms: FOREVER_MS });
        run_for(sim, 15_000);
        assert!(sim.newest_state().is_suspect(&active_key.node));
        sim.cut_links.clear();
        run_until_committed(sim, |state| state.is_online(&active_key.node));
        run_for(sim, 5_000);
        assert_eq!(sim.newest_state().claims, claims_before);
    });
}

#[test]
fn a_node_that_returns_keeps_the_service_that_was_assigned_elsewhere_meanwhile() {
    assert_return_keeps_claims(spec_with(&[("db", "n1")]));
}

#[test]
fn a_node_that_returns_migrates_nothing_away() {
    let mut spec = spec_with(&[("db", "n1")]);
    make_migratable(spec.resources.get_mut("db").unwrap());
    assert_return_keeps_claims(spec);
}

#[test]
fn a_node_that_returns_keeps_its_primary() {
    let mut spec = spec_with(&[]);
    spec.add_resource("drbd");
    spec.add_clone("ms", "drbd").promotable = Some(Promotable { max: 1, per_node: 1 });
    assert_return_keeps_claims(spec);
}

#[test]
fn a_live_migration_waits_until_its_destination_has_read_its_claim() {
    let mut spec = spec_with(&[("db", "n1")]);
    make_migratable(spec.resources.get_mut("db").unwrap());
    for_each_seed(&settled_sim(spec, |_| {}), 4, |sim, _| {
        let host = if sim.log.leader == Some(1) { 2 } else { 1 };
        let node = sim.hosts[host].name.clone();
        sim.inject_fault(Fault::DiskStalls { host, duration_ms: 2_000 });
        sim.inject_fault(Fault::Move { resource: "db".into(), host });
        run_in_small_steps(sim, |sim| hosts_of(sim, "db") == [host]);
        let known_state = &sim.states[sim.hosts[host].applied_index];
        assert!(phase_on(known_state, "db", node.as_str()).is_some());
    });
}
found_by!(
    planted_moves_before_claim_is_read,
    MigratesBeforeClaimIsApplied,
    a_live_migration_waits_until_its_destination_has_read_its_claim
);

/// A new boot may not continue alone, so it still has the operator's confirmation when its peer returns.
#[test]
fn a_confirmation_does_not_apply_to_a_peer_that_has_returned_since() {
    let mut spec = Spec::with_voters(&["n1", "n2"]);
    spec.cluster.pair = Some(Pair::default());
    spec.add_resource("db");
    for_each_seed(&settled_sim(spec, |_| {}), 12, |sim, rng| {
        sim.inject_fault(Fault::PowerCutWithDevices { host: 1, duration_ms: FOREVER_MS });
        sim.inject_fault(Fault::PowerCut { host: 0, duration_ms: 1_000 });
        run_for(sim, rng.range(12_000, 15_000));
        sim.inject_fault(Fault::OffConfirmed { host: 1 });
        sim.power_on(1);
        run_in_small_steps(sim, |sim| sim.hosts[1].daemon.is_some());
        // The first heartbeats are lost, so that the log is faster.
        for _ in 0..rng.range(0, 1_500) {
            sim.hosts[1].heartbeat_inbox.clear();
            run_for(sim, 1);
        }
        run_for(sim, 5_000);
        assert!(sim.newest_state().is_online(&"n2".into()));
    });
}
found_by!(
    planted_silence_of_previous_boot,
    PairSilenceOutlastsJoin,
    a_confirmation_does_not_apply_to_a_peer_that_has_returned_since
);
