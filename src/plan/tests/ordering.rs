//! Order constraints: what starts first, and what stops with it.

use super::*;

#[test]
fn a_start_under_way_is_still_in_the_graph() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_order("a", "b");
    w.commit().add_claim("a@n1", Phase::Starting, Role::Started);
    assert_eq!(w.steps_text(), "!Start a@n1, Start b@n2");
    assert_eq!(verdict(&w, "b"), InstanceVerdict::Wait(Reason::After { instance: instance_id("a"), role: None }));
}

#[test]
fn required_order_starts_forward_and_stops_backward() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_order("a", "b");
    assert_eq!(w.steps_text(), "!Start a@n1, Start b@n2");
    assert_eq!(w.state.assignment[&instance_id("b")].to.after.len(), 1);
    assert_eq!(w.run_plan(), "Start a@n1, Start b@n2");
    w.resource_mut("a").target_role = TargetRole::Stopped;
    assert_eq!(w.run_plan(), "Stop b@n2, Stop a@n1");
}

#[test]
fn dependants_restart_with_a_recovering_resource() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b", "c"]).add_running(&["a@n1", "b@n2", "c@n1"]).add_order("a", "b");
    w.add_order("b", "c");
    w.add_failure("a@n1", FailureKind::Died);
    assert_eq!(w.run_plan(), "Stop c@n1, Stop b@n2, Stop a@n1, Start a@n1, Start b@n2, Start c@n1");
}

#[test]
fn asymmetric_order_does_not_stop_what_runs() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_running(&["a@n1", "b@n2"]).add_order("a", "b").symmetric = false;
    w.add_failure("a@n1", FailureKind::Died);
    assert_eq!(w.run_plan(), "Stop a@n1, Start a@n1");
}

#[test]
fn advisory_order_counts_only_when_both_happen() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_order("a", "b").strength = OrderStrength::Advisory;
    assert_eq!(w.steps_text(), "!Start a@n1, Start b@n2");
    w.resource_mut("a").target_role = TargetRole::Stopped;
    assert_eq!(w.steps_text(), "!Start b@n1");
}

#[test]
fn serialised_starts_never_happen_at_once() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_order("a", "b").strength = OrderStrength::Serialize;
    assert_eq!(w.steps_text(), "!Start a@n1, Start b@n2");
    w.add_claim("b@n2", Phase::Starting, Role::Started);
    assert_eq!(w.steps_text(), "Start a@n1, !Start b@n2");
}

#[test]
fn a_resource_is_not_placed_if_its_requirement_is_unplaced() {
    let mut w = two_nodes();
    w.add_resources(&["a", "b"]).add_order("a", "b");
    w.add_location("a", "n1", Strength::Forbidden, 0);
    w.add_location("a", "n2", Strength::Forbidden, 0);
    assert_eq!(w.placement_text(), "");
    assert!(matches!(w.assign().verdicts[&instance_id("a")], InstanceVerdict::Blocked(Reason::NoNode { .. })));
    assert!(matches!(w.assign().verdicts[&instance_id("b")], InstanceVerdict::Wait(Reason::After { .. })));
}

#[test]
fn removed_resources_stop_in_reverse_start_order() {
    let mut w = two_nodes();
    w.add_resources(&["fs", "db"]).add_running(&["fs@n1", "db@n1"]);
    w.state.claims.get_mut(&claim_key("db@n1")).unwrap().after = vec![instance_id("fs")];
    w.spec.resources.clear();
    assert_eq!(w.steps_text(), "!Stop db@n1, Stop fs@n1");
}

#[test]
fn dependants_of_a_renamed_resource_stop_before_it() {
    let mut w = two_nodes();
    w.add_resources(&["fs", "db"]).add_running(&["fs@n1", "db@n1"]);
    w.state.claims.get_mut(&claim_key("db@n1")).unwrap().after = [instance_id("fs")].into();
    let renamed = w.spec.resources.remove("fs").unwrap();
    w.spec.resources.insert("data".into(), renamed);
    w.add_group("g", &["data", "db"]);
    assert!(w.run_plan().starts_with("Stop db@n1, Stop fs@n1"), "{}", w.run_plan());
}
