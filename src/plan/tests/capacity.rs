//! When a running service makes room for another one.

use super::*;

/// Three nodes with 9 units of memory each, and services of these sizes.
fn cluster(sizes: &[(&str, i64)]) -> TestCluster {
    let mut w = three_nodes();
    for node in w.spec.nodes.values_mut() {
        node.capacity.insert("memory".into(), 9);
    }
    for (name, size) in sizes {
        w.add_resources(&[name]).resource_mut(name).utilization.insert("memory".into(), *size);
        w.resource_mut(name).stickiness = 1;
    }
    w
}

#[test]
fn a_service_that_must_move_takes_free_capacity() {
    for placement in [Placement::Spread, Placement::Utilization, Placement::Balanced, Placement::Minimal] {
        let mut w = cluster(&[("large", 6), ("medium", 4), ("small", 2)]);
        w.spec.cluster.placement = placement;
        w.resource_mut("large").priority = 10;
        w.add_running(&["large@n1", "medium@n2", "small@n3"]).drain("n1");
        assert_eq!(w.run_plan(), "Stop large@n1, Start large@n3", "{placement:?}");
    }
}

found_by!(planted_moved_service_evicts, MovedServiceEvicts, a_service_that_must_move_takes_free_capacity);

#[test]
fn one_service_moves_if_that_is_the_only_way() {
    let mut w = cluster(&[("large", 6), ("a", 2), ("b", 3), ("c", 6)]);
    w.add_running(&["large@n1", "a@n2", "b@n2", "c@n3"]).drain("n1");
    assert_eq!(w.placement_text(), "a@n3 b@n2 c@n3 large@n2");
}

#[test]
fn nothing_moves_for_a_less_important_service() {
    let mut w = cluster(&[("large", 6), ("a", 4), ("b", 4)]);
    w.resource_mut("large").priority = -1;
    w.add_running(&["large@n1", "a@n2", "b@n3"]).drain("n1");
    assert_eq!(w.placement_text(), "a@n2 b@n3");
}

#[test]
fn only_a_less_important_service_is_stopped() {
    let mut w = cluster(&[("large", 6), ("a", 6), ("b", 6)]);
    w.add_running(&["large@n1", "a@n2", "b@n3"]).drain("n1");
    assert_eq!(w.placement_text(), "a@n2 b@n3");
    w.resource_mut("b").priority = -1;
    assert_eq!(w.placement_text(), "a@n2 large@n3");
}

#[test]
fn capacity_is_freed_only_after_the_lost_node_is_proven_off() {
    let mut w = cluster(&[("large", 6), ("a", 4), ("b", 4)]);
    w.add_running(&["large@n1", "a@n2", "b@n3"]).suspect("n1");
    assert_eq!(w.placement_text(), "a@n2 b@n3");
    assert!(matches!(verdict(&w, "large"), InstanceVerdict::Wait(_)), "{:?}", verdict(&w, "large"));
    w.state.claims.remove(&claim_key("large@n1"));
    w.state.nodes.get_mut("n1").unwrap().membership = Membership::Fenced;
    assert_eq!(w.placement_text(), "a@n3 b@n3 large@n2");
}

#[test]
fn a_group_and_a_clone_keep_their_capacity() {
    let mut w = cluster(&[("large", 5), ("fs", 3), ("db", 3), ("agent", 1)]);
    w.add_group("g", &["fs", "db"]).add_clone("agents", "agent");
    w.add_running(&["large@n1", "fs@n2", "db@n2", "agent:0@n1", "agent:1@n2", "agent:2@n3"]).drain("n1");
    assert_eq!(w.placement_text(), "agent:1@n2 agent:2@n3 db@n2 fs@n2 large@n3");
}

#[test]
fn capacity_that_a_service_leaves_is_free_in_the_same_plan() {
    let mut w = cluster(&[("a", 6), ("b", 6)]);
    w.add_running(&["a@n1", "b@n2"]).add_location("a", "n2", Strength::Preferred, 10);
    assert_eq!(w.placement_text(), "a@n1 b@n2", "a preference evicts nothing");
    w.add_location("b", "n3", Strength::Preferred, 10);
    assert_eq!(w.placement_text(), "a@n2 b@n3");
}

#[test]
fn services_without_a_node_are_packed_before_a_running_one_moves() {
    let mut w = cluster(&[("a", 2), ("b", 3), ("c", 4), ("x", 4), ("y", 5)]);
    w.add_running(&["a@n1", "b@n1", "c@n1", "x@n2", "y@n3"]).drain("n1");
    assert_eq!(w.placement_text(), "a@n2 b@n2 c@n3 x@n2 y@n3");
}

#[test]
fn no_service_is_stopped_for_two_of_the_same_priority() {
    let mut w = cluster(&[("a", 4), ("b", 4), ("x", 9), ("y", 9)]);
    w.add_running(&["a@n1", "b@n1", "x@n2", "y@n3"]).drain("n1");
    assert_eq!(w.placement_text(), "x@n2 y@n3");
}

#[test]
fn a_forbidden_colocation_drives_a_service_out_only_if_that_is_needed() {
    let mut w = cluster(&[("a", 1), ("b", 1)]);
    w.colocate("b", "a", Strength::Forbidden, 0);
    w.add_location("a", "n2", Strength::Preferred, 50);
    w.resource_mut("a").stickiness = 100;
    w.add_running(&["a@n1", "b@n2"]).drain("n1");
    assert_eq!(w.placement_text(), "a@n3 b@n2");
    w.add_location("a", "n3", Strength::Forbidden, 0);
    assert_eq!(w.placement_text(), "a@n2 b@n3");
    let mut lost = w.clone();
    assert_eq!(lost.suspect("n1").placement_text(), "b@n2", "not before n1 is proven off");
    w.resource_mut("b").priority = 1;
    assert_eq!(w.placement_text(), "b@n2");
}
