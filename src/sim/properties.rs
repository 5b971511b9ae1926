//! Properties of three nodes that random schedules seldom reach, because they need a certain sequence of events.

use crate::faults::{FOREVER_MS, Fault};
use crate::testing::{for_each_seed, run_for, run_in_small_steps, run_until_condition, settled_sim};
use crate::world::Sim;
use crate::world::agents::SimulatedBehavior;
use hafen_model::{ActionKind, AgentRef, FenceWhen, QuorumLoss, Spec, Strength, found_by};
use hafen_state::{OverrideKind, OverrideScope};
use std::time::Duration;

/// Three nodes, and resources that each prefer one of them.
fn cluster_with(resources: &[(&str, &str)]) -> Spec {
    let mut spec = Spec::with_voters(&["n1", "n2", "n3"]);
    for (name, node) in resources {
        spec.add_resource(name);
        spec.add_location(name, node, Strength::Preferred, 1_000);
    }
    spec
}

fn hosts_of(sim: &Sim, name: &str) -> Vec<usize> {
    sim.hosts_running(&format!("/run/{name}").into())
}

fn slow_down_stop(sim: &mut Sim, name: &str, host: usize) {
    sim.inject_next_action_fault(host, format!("/run/{name}").into(), ActionKind::Stop, SimulatedBehavior::Slow);
}

#[test]
fn a_daemon_that_restarts_without_a_quorum_applies_quorum_loss_and_monitors_the_rest() {
    let mut spec = cluster_with(&[("db", "n1"), ("cache", "n1")]);
    let cache = spec.resources.get_mut("cache").unwrap();
    cache.quorum_loss = QuorumLoss::Freeze;
    cache.operations.get_mut(&hafen_model::OpName::Monitor).unwrap().interval = Duration::from_secs(2);
    for_each_seed(&settled_sim(spec, |_| {}), 10, |sim, rng| {
        sim.inject_fault(Fault::DeviceMisbehaves { host: 0, behavior: SimulatedBehavior::Fails, duration_ms: 30_000 });
        sim.inject_fault(Fault::Isolated { host: 0, duration_ms: 25_000 });
        run_for(sim, rng.range(0, 2_500));
        sim.inject_fault(Fault::DaemonKilled { host: 0, duration_ms: rng.range(100, 2_000) });
        run_for(sim, 14_000);
        assert_eq!((hosts_of(sim, "db"), hosts_of(sim, "cache")), (vec![], vec![0]));
        sim.inject_fault(Fault::ServiceDies { resource: "cache".into() });
        run_for(sim, 4_000);
        assert_eq!((hosts_of(sim, "db"), hosts_of(sim, "cache")), (vec![], vec![0]));
        run_until_condition(sim, |sim| hosts_of(sim, "db").len() == 1);
    });
}
found_by!(
    planted_restart,
    RestartedDaemonIgnoresServices,
    a_daemon_that_restarts_without_a_quorum_applies_quorum_loss_and_monitors_the_rest
);

#[test]
fn a_lost_node_is_fenced_only_when_its_maintenance_ends_or_an_operator_asks() {
    for (when, scope) in [
        (FenceWhen::Needed, OverrideScope::Cluster),
        (FenceWhen::Needed, OverrideScope::Node("n1".into())),
        (FenceWhen::Needed, OverrideScope::Resource("db".into())),
        (FenceWhen::Always, OverrideScope::Cluster),
        (FenceWhen::Always, OverrideScope::Node("n1".into())),
    ] {
        let mut spec = cluster_with(&[("db", "n1"), ("web", "n2")]);
        spec.cluster.fencing.when = when;
        for_each_seed(&settled_sim(spec, |_| {}), 4, |sim, rng| {
            sim.inject_fault(Fault::Override {
                scope: scope.clone(),
                kind: OverrideKind::Maintenance,
                duration_ms: FOREVER_MS,
            });
            run_for(sim, 500);
            sim.inject_fault(Fault::Isolated { host: 0, duration_ms: FOREVER_MS });
            run_for(sim, rng.range(5_000, 20_000));
            assert_eq!((sim.stats.fence_attempt_count, hosts_of(sim, "db")), (0, vec![0]), "{when:?}, {scope}");
            if rng.one_in(2) {
                sim.inject_fault(Fault::FenceRequested { host: 0 });
                run_until_condition(sim, |sim| !sim.hosts[0].is_up);
            }
            assert!(sim.clear_overrides(|_, kind| *kind == OverrideKind::Maintenance));
            run_until_condition(sim, |sim| matches!(hosts_of(sim, "db")[..], [1 | 2]));
        });
    }
}
found_by!(
    planted_maintenance,
    FencesInMaintenance,
    a_lost_node_is_fenced_only_when_its_maintenance_ends_or_an_operator_asks
);

#[test]
fn what_a_commit_adds_starts_after_what_it_removes_has_stopped() {
    for_each_seed(&settled_sim(cluster_with(&[("old", "n1")]), |_| {}), 8, |sim, rng| {
        slow_down_stop(sim, "old", 0);
        if rng.one_in(2) {
            sim.spec = cluster_with(&[]);
            sim.push();
            run_for(sim, 200);
        }
        sim.spec = cluster_with(&[("new", "n2")]);
        sim.spec.resources.get_mut("new").unwrap().agent =
            AgentRef::Ocf { provider: "test".into(), name: "Other".into() };
        sim.push();
        run_in_small_steps(sim, |sim| !hosts_of(sim, "new").is_empty());
        assert!(hosts_of(sim, "old").is_empty());
    });
}
found_by!(planted_replacement, ReplacementStartsEarly, what_a_commit_adds_starts_after_what_it_removes_has_stopped);

#[test]
fn what_a_commit_adds_starts_after_what_it_stops() {
    for_each_seed(&settled_sim(cluster_with(&[("old", "n1")]), |_| {}), 4, |sim, _| {
        slow_down_stop(sim, "old", 0);
        sim.spec = cluster_with(&[("old", "n1"), ("new", "n2")]);
        sim.spec.resources.get_mut("old").unwrap().target_role = hafen_model::TargetRole::Stopped;
        sim.push();
        run_in_small_steps(sim, |sim| !hosts_of(sim, "new").is_empty());
        assert!(hosts_of(sim, "old").is_empty());
    });
}

#[test]
fn a_device_that_passes_to_another_resource_is_never_mounted_twice() {
    let spec_with_devices = |devices: [&str; 2]| {
        let mut spec = cluster_with(&[("a", "n1"), ("b", "n2")]);
        for ((name, resource), device) in spec.resources.iter_mut().zip(devices) {
            resource.agent = AgentRef::Ocf { provider: "heartbeat".into(), name: "Filesystem".into() };
            resource.params.extend([("device".into(), device.into()), ("directory".into(), format!("/srv/{name}"))]);
        }
        spec
    };
    let is_mounted = |sim: &Sim, host: usize| {
        sim.hosts[host].services.values().any(|service| service.definition.resource.params["device"].ends_with("data"))
    };
    for_each_seed(&settled_sim(spec_with_devices(["/dev/san/data", "/dev/san/logs"]), |_| {}), 5, |sim, _| {
        slow_down_stop(sim, "a", 0);
        sim.spec = spec_with_devices(["/dev/mapper/san-logs", "/dev/mapper/san-data"]);
        sim.push();
        run_in_small_steps(sim, |sim| is_mounted(sim, 1));
        assert!(!is_mounted(sim, 0));
    });
}

#[test]
fn no_node_exceeds_its_capacity_while_services_move() {
    let spec_with_nodes = |nodes: [&str; 2]| {
        let mut spec = cluster_with(&[]);
        for (name, node) in ["a", "b"].into_iter().zip(nodes) {
            spec.add_resource(name).utilization.insert("memory".into(), 60);
            spec.add_location(name, node, Strength::Required, 1);
        }
        for node in spec.nodes.values_mut() {
            node.capacity.insert("memory".into(), 64);
        }
        spec
    };
    for_each_seed(&settled_sim(spec_with_nodes(["n1", "n2"]), |_| {}), 8, |sim, rng| {
        slow_down_stop(sim, "b", 1);
        sim.spec = spec_with_nodes(["n2", *rng.pick(&["n1", "n3"])]);
        sim.push();
        run_in_small_steps(sim, |sim| {
            assert!(sim.hosts.iter().all(|host| host.services.len() <= 1));
            hosts_of(sim, "a") == [1] && hosts_of(sim, "b").len() == 1
        });
    });
}
found_by!(planted_capacity, StartIgnoresLeavingServices, no_node_exceeds_its_capacity_while_services_move);
