//! Tests the metrics of constructed states.

use super::survival::SurvivalCache;
use super::*;
use crate::report::status::tests::{DEFAULT_CONTEXT, StatusContext, planned_status};
use crate::testing::{group_on_n1, state_with_target};
use expect_test::expect;
use hafen_model::{Strength, TargetRole};
use hafen_state::testing::TestCluster;
use hafen_state::{Membership, OverrideKind, OverrideScope, UnusableDevice};

/// The samples whose names begin with `prefix`.
fn samples(cluster: &TestCluster, context: StatusContext, prefix: &str) -> String {
    let input = MetricsInput::new(Arc::new(state_with_target(cluster)), planned_status(cluster, context));
    let text = render(&input, SurvivalCache::default().survivable_losses(&input));
    text.split_inclusive('\n').filter(|line| line.starts_with(prefix)).collect()
}

fn survivable_losses(cluster: &TestCluster, context: StatusContext) -> f64 {
    samples(cluster, context, "hafen_survivable_losses").split_whitespace().last().unwrap().parse().unwrap()
}

#[test]
fn a_resource_that_is_stopped_on_purpose_is_not_down() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["api", "idle", "new"]).add_clone("apis", "api");
    cluster.add_running(&["api:0@n1", "api:1@n2"]);
    cluster.resource_mut("idle").target_role = TargetRole::Stopped;
    expect![[r#"
        hafen_resource_instances_wanted{cluster="test",resource="api"} 3.0
        hafen_resource_instances_wanted{cluster="test",resource="idle"} 0.0
        hafen_resource_instances_wanted{cluster="test",resource="new"} 1.0
        hafen_resource_instances_running{cluster="test",resource="api"} 2.0
        hafen_resource_instances_running{cluster="test",resource="idle"} 0.0
        hafen_resource_instances_running{cluster="test",resource="new"} 0.0
        hafen_resource_down{cluster="test",resource="api"} 0.0
        hafen_resource_down{cluster="test",resource="idle"} 0.0
        hafen_resource_down{cluster="test",resource="new"} 1.0
        hafen_resource_location{cluster="test",resource="api",node="n1",role="running"} 1.0
        hafen_resource_location{cluster="test",resource="api",node="n2",role="running"} 1.0
    "#]]
    .assert_eq(&samples(&cluster, DEFAULT_CONTEXT, "hafen_resource"));
}

#[test]
fn a_label_cannot_add_a_sample() {
    let mut cluster = TestCluster::new(&["n1"]);
    cluster.state.nodes.get_mut("n1").unwrap().version = "1\\\"} 1\nhafen_node_version 0".into();
    expect![[r#"
        hafen_node_version{cluster="test",node="n1",version="1\\\"} 1\nhafen_node_version 0"} 1.0
    "#]]
    .assert_eq(&samples(&cluster, DEFAULT_CONTEXT, "hafen_node_version"));
}

#[test]
fn the_voters_limit_the_survivable_losses() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3", "n4", "n5"]);
    assert_eq!(survivable_losses(&cluster, DEFAULT_CONTEXT), 2.0);
    assert_eq!(survivable_losses(&cluster, StatusContext { leader: None, ..DEFAULT_CONTEXT }), 0.0);
    assert_eq!(survivable_losses(&cluster, StatusContext { voters: &["n1"], ..DEFAULT_CONTEXT }), 0.0);
    for (node, expected_count) in [("n4", 1.0), ("n5", 0.0)] {
        cluster.state.nodes.get_mut(node).unwrap().membership = Membership::Fenced;
        assert_eq!(survivable_losses(&cluster, DEFAULT_CONTEXT), expected_count);
    }
}

#[test]
fn a_drained_standby_ends_the_redundancy_unless_the_service_has_one_eligible_node() {
    let mut cluster = group_on_n1();
    cluster.add_location("g", "n3", Strength::Forbidden, 0);
    assert_eq!(survivable_losses(&cluster, DEFAULT_CONTEXT), 1.0);
    cluster.add_override(OverrideScope::Node("n2".into()), OverrideKind::Drain);
    assert_eq!(survivable_losses(&cluster, DEFAULT_CONTEXT), 0.0);
    cluster.add_location("g", "n2", Strength::Forbidden, 0);
    assert_eq!(survivable_losses(&cluster, DEFAULT_CONTEXT), 1.0);
}

#[test]
fn a_fencing_device_that_no_node_can_use_ends_the_redundancy() {
    let mut cluster = group_on_n1();
    let device = cluster.spec.nodes["n1"].fencing[0][0].clone();
    for (node, expected_count) in [("n2", 1.0), ("n3", 0.0)] {
        let fault = UnusableDevice { since_ms: 0, reason: "no answer".into() };
        cluster.state.nodes.get_mut(node).unwrap().bad_devices.insert(device.clone(), fault);
        assert_eq!(survivable_losses(&cluster, DEFAULT_CONTEXT), expected_count);
    }
}

#[test]
fn the_manual_has_the_schema_of_every_metric() {
    let mut table = "| metric | labels | meaning |\n|---|---|---|\n".to_owned();
    for family in FAMILIES {
        table += &format!("| `{}` | {} | {} |\n", family.name, family.labels.join(", "), family.help);
    }
    let (path, text) = crate::testing::page_with_table("monitoring.md", &table);
    expect_test::expect_file![path].assert_eq(&text);
}
