//! Order constraints: what starts first, and what stops with it.

use super::*;
use hafen_state::Feature;

#[test]
fn a_start_under_way_is_still_in_the_graph() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_order("a", "b");
    cluster.commit().add_claim("a@n1", Phase::Starting, Role::Started);
    assert_eq!(cluster.steps_text(), "!Start a@n1, Start b@n2");
    assert_eq!(verdict(&cluster, "b"), InstanceVerdict::Wait(Reason::After { instance: instance_id("a"), role: None }));
}

#[test]
fn required_order_starts_forward_and_stops_backward() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_order("a", "b");
    assert_eq!(cluster.steps_text(), "!Start a@n1, Start b@n2");
    assert_eq!(cluster.state.assignment[&instance_id("b")].to.after.len(), 1);
    assert_eq!(cluster.run_plan(), "Start a@n1, Start b@n2");
    cluster.resource_mut("a").target_role = TargetRole::Stopped;
    assert_eq!(cluster.run_plan(), "Stop b@n2, Stop a@n1");
}

#[test]
fn dependants_restart_with_a_recovering_resource() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b", "c"]).add_running(&["a@n1", "b@n2", "c@n1"]).add_order("a", "b");
    cluster.add_order("b", "c");
    cluster.add_failure("a@n1", FailureKind::Died);
    assert_eq!(cluster.run_plan(), "Stop c@n1, Stop b@n2, Stop a@n1, Start a@n1, Start b@n2, Start c@n1");
}

#[test]
fn asymmetric_order_does_not_stop_what_runs() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_running(&["a@n1", "b@n2"]).add_order("a", "b").symmetric = false;
    cluster.add_failure("a@n1", FailureKind::Died);
    assert_eq!(cluster.run_plan(), "Stop a@n1, Start a@n1");
}

#[test]
fn advisory_order_counts_only_when_both_happen() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_order("a", "b").strength = OrderStrength::Advisory;
    assert_eq!(cluster.steps_text(), "!Start a@n1, Start b@n2");
    cluster.resource_mut("a").target_role = TargetRole::Stopped;
    assert_eq!(cluster.steps_text(), "!Start b@n1");
}

#[test]
fn serialised_starts_never_happen_at_once() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_order("a", "b").strength = OrderStrength::Serialize;
    assert_eq!(cluster.steps_text(), "!Start a@n1, Start b@n2");
    cluster.add_claim("b@n2", Phase::Starting, Role::Started);
    assert_eq!(cluster.steps_text(), "Start a@n1, !Start b@n2");
}

#[test]
fn a_resource_is_not_placed_if_its_requirement_is_unplaced() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["a", "b"]).add_order("a", "b");
    cluster.add_location("a", "n1", Strength::Forbidden, 0);
    cluster.add_location("a", "n2", Strength::Forbidden, 0);
    assert_eq!(cluster.placement_text(), "");
    assert!(matches!(cluster.assign().verdicts[&instance_id("a")], InstanceVerdict::Blocked(Reason::NoNode { .. })));
    assert!(matches!(cluster.assign().verdicts[&instance_id("b")], InstanceVerdict::Wait(Reason::After { .. })));
}

#[test]
fn removed_resources_stop_in_reverse_start_order() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["fs", "db"]).add_running(&["fs@n1", "db@n1"]);
    cluster.state.claims.get_mut(&claim_key("db@n1")).unwrap().after = vec![instance_id("fs")];
    cluster.spec.resources.clear();
    assert_eq!(cluster.steps_text(), "!Stop db@n1, Stop fs@n1");
}

#[test]
fn dependants_of_a_renamed_resource_stop_before_it() {
    let mut cluster = two_nodes();
    cluster.add_resources(&["fs", "db"]).add_running(&["fs@n1", "db@n1"]);
    cluster.state.claims.get_mut(&claim_key("db@n1")).unwrap().after = [instance_id("fs")].into();
    let renamed_resource = cluster.spec.resources.remove("fs").unwrap();
    cluster.spec.resources.insert("data".into(), renamed_resource);
    cluster.add_group("g", &["data", "db"]);
    assert!(cluster.run_plan().starts_with("Stop db@n1, Stop fs@n1"), "{}", cluster.run_plan());
}

#[test]
fn resources_that_swap_their_services_both_stop_before_either_starts() {
    let mut cluster = two_nodes();
    cluster.state.feature_level = Feature::RenameTracking.level();
    cluster.add_resources(&["a", "b"]).add_running(&["a@n1", "b@n2"]);
    let params_of_a = cluster.resource_mut("a").params.clone();
    cluster.resource_mut("a").params = std::mem::replace(&mut cluster.resource_mut("b").params, params_of_a);
    cluster.store_definitions();
    assert_eq!(cluster.steps_text().matches('!').count(), 2, "only the stops are ready: {}", cluster.steps_text());
    assert_eq!(cluster.run_plan(), "Stop a@n1, Stop b@n2, Start a@n1, Start b@n2");
}
