//! When a running service makes room for another one.

use super::*;
use crate::explain::dry_run::DryRun;
use crate::testing::format_step;

/// Three nodes with 9 units of memory each, and services of these sizes.
fn cluster_with_service_sizes(sizes: &[(&str, i64)]) -> TestCluster {
    let mut cluster = three_nodes();
    for node in cluster.spec.nodes.values_mut() {
        node.capacity.insert("memory".into(), 9);
    }
    for (name, size) in sizes {
        cluster.add_resources(&[name]).resource_mut(name).utilization.insert("memory".into(), *size);
        cluster.resource_mut(name).stickiness = 1;
    }
    cluster
}

#[test]
fn a_service_that_must_move_takes_free_capacity() {
    for placement in [Placement::Spread, Placement::Utilization, Placement::Balanced, Placement::Minimal] {
        let mut cluster = cluster_with_service_sizes(&[("large", 6), ("medium", 4), ("small", 2)]);
        cluster.spec.cluster.placement = placement;
        cluster.resource_mut("large").priority = 10;
        cluster.add_running(&["large@n1", "medium@n2", "small@n3"]).drain("n1");
        assert_eq!(cluster.run_plan(), "Stop large@n1, Start large@n3", "{placement:?}");
    }
}

found_by!(planted_moved_service_evicts, MovedServiceEvicts, a_service_that_must_move_takes_free_capacity);

#[test]
fn one_service_moves_if_that_is_the_only_way() {
    let mut cluster = cluster_with_service_sizes(&[("large", 6), ("a", 2), ("b", 3), ("c", 6)]);
    cluster.add_running(&["large@n1", "a@n2", "b@n2", "c@n3"]).drain("n1");
    assert_eq!(cluster.placement_text(), "a@n3 b@n2 c@n3 large@n2");
}

#[test]
fn nothing_moves_for_a_less_important_service() {
    let mut cluster = cluster_with_service_sizes(&[("large", 6), ("a", 4), ("b", 4)]);
    cluster.resource_mut("large").priority = -1;
    cluster.add_running(&["large@n1", "a@n2", "b@n3"]).drain("n1");
    assert_eq!(cluster.placement_text(), "a@n2 b@n3");
}

#[test]
fn only_a_less_important_service_is_stopped() {
    let mut cluster = cluster_with_service_sizes(&[("large", 6), ("a", 6), ("b", 6)]);
    cluster.add_running(&["large@n1", "a@n2", "b@n3"]).drain("n1");
    assert_eq!(cluster.placement_text(), "a@n2 b@n3");
    cluster.resource_mut("b").priority = -1;
    assert_eq!(cluster.placement_text(), "a@n2 large@n3");
}

#[test]
fn capacity_is_freed_only_after_the_lost_node_is_proven_off() {
    let mut cluster = cluster_with_service_sizes(&[("large", 6), ("a", 4), ("b", 4)]);
    cluster.add_running(&["large@n1", "a@n2", "b@n3"]).suspect("n1");
    assert_eq!(cluster.placement_text(), "a@n2 b@n3");
    assert!(matches!(verdict(&cluster, "large"), InstanceVerdict::Wait(_)), "{:?}", verdict(&cluster, "large"));
    cluster.state.claims.remove(&claim_key("large@n1"));
    cluster.state.nodes.get_mut("n1").unwrap().membership = Membership::Fenced;
    assert_eq!(cluster.placement_text(), "a@n3 b@n3 large@n2");
}

#[test]
fn a_group_and_a_clone_keep_their_capacity() {
    let mut cluster = cluster_with_service_sizes(&[("large", 5), ("fs", 3), ("db", 3), ("agent", 1)]);
    cluster.add_group("g", &["fs", "db"]).add_clone("agents", "agent");
    cluster.add_running(&["large@n1", "fs@n2", "db@n2", "agent:0@n1", "agent:1@n2", "agent:2@n3"]).drain("n1");
    assert_eq!(cluster.placement_text(), "agent:1@n2 agent:2@n3 db@n2 fs@n2 large@n3");
}

#[test]
fn capacity_that_a_service_leaves_is_free_in_the_same_plan() {
    let mut cluster = cluster_with_service_sizes(&[("a", 6), ("b", 6)]);
    cluster.add_running(&["a@n1", "b@n2"]).add_location("a", "n2", Strength::Preferred, 10);
    assert_eq!(cluster.placement_text(), "a@n1 b@n2", "a preference evicts nothing");
    cluster.add_location("b", "n3", Strength::Preferred, 10);
    assert_eq!(cluster.placement_text(), "a@n2 b@n3");
}

#[test]
fn services_without_a_node_are_packed_before_a_running_one_moves() {
    let mut cluster = cluster_with_service_sizes(&[("a", 2), ("b", 3), ("c", 4), ("x", 4), ("y", 5)]);
    cluster.add_running(&["a@n1", "b@n1", "c@n1", "x@n2", "y@n3"]).drain("n1");
    assert_eq!(cluster.placement_text(), "a@n2 b@n2 c@n3 x@n2 y@n3");
}

#[test]
fn no_service_is_stopped_for_two_of_the_same_priority() {
    let mut cluster = cluster_with_service_sizes(&[("a", 4), ("b", 4), ("x", 9), ("y", 9)]);
    cluster.add_running(&["a@n1", "b@n1", "x@n2", "y@n3"]).drain("n1");
    assert_eq!(cluster.placement_text(), "x@n2 y@n3");
}

#[test]
fn a_forbidden_colocation_drives_a_service_out_only_if_that_is_needed() {
    let mut cluster = cluster_with_service_sizes(&[("a", 1), ("b", 1)]);
    cluster.colocate("b", "a", Strength::Forbidden, 0);
    cluster.add_location("a", "n2", Strength::Preferred, 50);
    cluster.resource_mut("a").stickiness = 100;
    cluster.add_running(&["a@n1", "b@n2"]).drain("n1");
    assert_eq!(cluster.placement_text(), "a@n3 b@n2");
    cluster.add_location("a", "n3", Strength::Forbidden, 0);
    assert_eq!(cluster.placement_text(), "a@n2 b@n3");
    let mut cluster_with_lost_node = cluster.clone();
    assert_eq!(cluster_with_lost_node.suspect("n1").placement_text(), "b@n2", "not before n1 is proven off");
    cluster.resource_mut("b").priority = 1;
    assert_eq!(cluster.placement_text(), "b@n2");
}

#[test]
fn a_service_that_restarts_keeps_its_node_against_a_less_important_one() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.add_resources(&["a", "b"]);
    cluster.colocate("b", "a", Strength::Forbidden, 0);
    cluster.resource_mut("b").priority = 1;
    cluster.add_running(&["b@n1"]);
    cluster.resource_mut("b").params.insert("port".into(), "81".into());
    let mut dry_run = DryRun::new(&cluster.spec, &cluster.state);
    while dry_run.round() {}
    let steps: Vec<String> = dry_run.done.iter().map(format_step).collect();
    assert_eq!(steps, ["Stop b@n1", "Start b@n1"]);
}
