//! Tests which operations are refused at once, and which only report their consequences.

use crate::error::ErrorCode;
use crate::operate::{PreparedOperation, prepare};
use crate::types::{OperateRequest, Operation, WaitFor};
use crate::*;
use hafen_model::{Digest, FileSet, FileSetId, FileSets, FileStatus, MonitorResult, Revision, Strength};
use hafen_state::testing::TestCluster;
use hafen_state::{FileReport, Membership, OverrideKind, OverrideScope, State, Target};
use std::sync::Arc;

/// A state in which the spec of this world is the target.
pub fn state(world: &TestCluster) -> State {
    let mut state = world.state.clone();
    state.last_override = hafen_model::OverrideId(100);
    state.specs.insert(Digest::default(), Arc::new(world.spec.clone()));
    let revision = Revision::new("a".repeat(40));
    let by = "anna".to_owned();
    state.target = Some(Target { revision, spec: Digest::default(), accepted_at: state.index, accepted_ms: 0, by });
    state
}

pub fn prepare_operation(
    world: &TestCluster,
    operation: Operation,
    force: bool,
) -> Result<PreparedOperation, ApiError> {
    let request =
        OperateRequest { operation, reason: String::new(), expires_ms: None, lasts_ms: None, dry_run: false, force };
    prepare(&state(world), &request, "anna")
}

fn move_to(world: &TestCluster, resource: &str, to: &str) -> Result<PreparedOperation, ApiError> {
    prepare_operation(world, Operation::Move { resource: resource.into(), to: to.into() }, false)
}

/// Message and hints of a refusal.
pub fn refusal_text(result: Result<PreparedOperation, ApiError>) -> String {
    let error = result.expect_err("accepted");
    assert_eq!(error.code, ErrorCode::Unsafe);
    format!("{} | {}", error.message, error.hints.join(" | "))
}

pub fn group_on_n1() -> TestCluster {
    let mut world = TestCluster::new(&["n1", "n2", "n3"]);
    world.add_resources(&["ip", "db"]).add_group("g", &["ip", "db"]).add_running(&["ip@n1", "db@n1"]);
    world
}

#[test]
fn a_move_to_a_node_that_may_run_it_is_accepted_and_waits_for_all_members() {
    let prepared = move_to(&group_on_n1(), "g", "n2").expect("nothing is in the way");
    assert_eq!(prepared.wait_for, WaitFor::RunsOn { instances: vec!["ip".into(), "db".into()], node: "n2".into() });
}

#[test]
fn a_move_to_a_node_that_cannot_use_the_files_is_refused() {
    let (mut world, id) = (group_on_n1(), FileSetId::Resource("db".into()));
    let file_set = FileSet {
        eligible_nodes: world.spec.nodes.keys().map(|node| (node.clone(), Vec::new())).collect(),
        ..FileSet::default()
    };
    world.spec.files = Arc::new(FileSets { sets: [(id.clone(), file_set)].into(), ..FileSets::default() });
    let report = FileReport {
        stamp: Digest::default(),
        epoch: None,
        status: FileStatus::Unfit("no key".into()),
        note: String::new(),
    };
    world.state.store_file_report(&id, &"n2".into(), report, world.state.index);
    assert!(
        refusal_text(move_to(&world, "g", "n2"))
            .starts_with("db would go to n2, where its files cannot be used: no key")
    );
    assert!(move_to(&world, "g", "n3").is_ok());
}

#[test]
fn a_move_to_a_node_banned_by_failures_names_them_and_cleanup() {
    let mut world = group_on_n1();
    world.add_history("db@n2", 3);
    let text = refusal_text(move_to(&world, "g", "n2"));
    assert_eq!(text, "g cannot go to n2: db failed 3 times on n2 | `hafen cleanup db` forgets its failures");
    world.add_history("db@n2", 1).start_failed = true;
    assert!(refusal_text(move_to(&world, "g", "n2")).contains("a start of db failed on n2"));
    assert!(
        prepare_operation(&world, Operation::Move { resource: "g".into(), to: "n2".into() }, true).is_ok(),
        "forced"
    );
    assert!(move_to(&world, "g", "n3").is_ok(), "only n2 is banned");
}

#[test]
fn a_move_against_a_location_names_its_line() {
    let mut world = group_on_n1();
    world.add_location("g", "n2", Strength::Forbidden, 0);
    let origin = hafen_model::Origin { file: "rules.yaml".into(), line: 4, column: 1 };
    let object = hafen_model::DocumentRef { kind: hafen_model::Kind::Location, name: "g-n2-0".into() };
    world.spec.origins.insert(object, origin);
    let text = refusal_text(move_to(&world, "g", "n2"));
    assert!(text.contains("Location g-n2-0 keeps ip off n2 (rules.yaml:4:1)"), "{text}");
    assert!(text.contains("change rules.yaml:4:1, and push"), "{text}");
}

#[test]
fn a_move_to_a_node_without_the_agent_or_capacity_is_refused() {
    let mut world = group_on_n1();
    world.set_probe("db", "n2", MonitorResult::NotInstalled);
    assert!(refusal_text(move_to(&world, "g", "n2")).contains("n2 lacks what the agent of db needs"));
    let mut world = group_on_n1();
    world.resource_mut("db").utilization.insert("memory".into(), 8);
    for (node, memory) in [("n1", 8), ("n2", 4)] {
        world.spec.nodes.get_mut(node).unwrap().capacity.insert("memory".into(), memory);
    }
    assert!(refusal_text(move_to(&world, "g", "n2")).contains("n2 has no room"));
}

#[test]
fn a_move_to_an_unavailable_node_is_refused_with_reason_and_hint() {
    let mut world = group_on_n1();
    world.drain("n2");
    assert!(refusal_text(move_to(&world, "g", "n2")).contains("`hafen undrain n2`"));
    let mut world = group_on_n1();
    world.add_override(OverrideScope::Node("n2".into()), OverrideKind::Maintenance);
    assert!(refusal_text(move_to(&world, "g", "n2")).contains("n2 is in maintenance | `hafen maintenance off`"));
    let mut world = group_on_n1();
    world.state.nodes.get_mut("n2").unwrap().membership = Membership::Fenced;
    assert!(refusal_text(move_to(&world, "g", "n2")).contains("n2 is not online"));
    let mut world = group_on_n1();
    world.add_override(OverrideScope::Cluster, OverrideKind::Maintenance);
    assert!(refusal_text(move_to(&world, "g", "n2")).contains("maintenance off"));
}

#[test]
fn a_resource_with_target_role_stopped_cannot_be_moved() {
    let mut world = group_on_n1();
    for name in ["ip", "db"] {
        world.resource_mut(name).target_role = hafen_model::TargetRole::Stopped;
    }
    assert!(refusal_text(move_to(&world, "g", "n2")).contains("it is to be stopped"));
}

#[test]
fn one_instance_of_a_clone_goes_to_the_node_and_is_waited_for() {
    let mut world = TestCluster::new(&["n1", "n2", "n3"]);
    world.add_resources(&["a"]).add_clone("a-clone", "a").max = Some(2);
    world.add_running(&["a:0@n1", "a:1@n2"]);
    let prepared = move_to(&world, "a-clone", "n3").expect("n3 is free");
    let WaitFor::RunsOn { instances, .. } = prepared.wait_for else { panic!("{prepared:?}") };
    assert_eq!(instances.len(), 1, "one copy: {instances:?}");
}

#[test]
fn a_drain_that_would_stop_a_movable_resource_is_refused_with_the_reasons() {
    let mut world = group_on_n1();
    for node in ["db@n2", "db@n3"] {
        world.add_history(node, 3);
    }
    let drain = || Operation::Drain { node: "n1".into() };
    let text = refusal_text(prepare_operation(&world, drain(), false));
    assert!(text.starts_with("n1 cannot be emptied: db would run nowhere: db failed 3 times on n2;"), "{text}");
    assert!(text.ends_with("`hafen cleanup db` forgets its failures | `--force` stops it"), "{text}");
    let prepared = prepare_operation(&world, drain(), true).expect("forced");
    assert!(
        prepared.stopped_service_warnings.iter().any(|stop| stop.contains("db failed 3 times on n2")),
        "{:?}",
        prepared.stopped_service_warnings
    );
    world.state.history.clear();
    assert_eq!(
        prepare_operation(&world, drain(), false).expect("n2 and n3 take over").stopped_service_warnings,
        [""; 0]
    );
}

#[test]
fn a_drain_reports_and_stops_resources_pinned_to_the_node() {
    let mut world = group_on_n1();
    world.add_resources(&["local"]).add_running(&["local@n1"]).add_location("local", "n1", Strength::Required, 0);
    let prepared = prepare_operation(&world, Operation::Drain { node: "n1".into() }, false).expect("not refused");
    assert_eq!(prepared.stopped_service_warnings, ["local stops: no node but n1 may run it"]);
}

/// A Location of a group counts for its first member. The others follow that one.
#[test]
fn a_group_that_only_this_node_may_run_is_stopped_like_a_single_resource() {
    let mut world = group_on_n1();
    world.add_location("g", "n1", Strength::Required, 0);
    world.add_resources(&["beside"]).add_running(&["beside@n1"]).colocate("beside", "g", Strength::Required, 0);
    let prepared = prepare_operation(&world, Operation::Drain { node: "n1".into() }, false).expect("not refused");
    let stops = |name: &str| format!("{name} stops: no node but n1 may run it");
    assert_eq!(prepared.stopped_service_warnings, ["beside", "db", "ip"].map(stops));
    let prepared = prepare_operation(&world, Operation::Ban { resource: "g".into(), node: "n1".into() }, false)
        .expect("not refused");
    assert_eq!(prepared.stopped_service_warnings, ["db", "ip"].map(stops));
}

#[test]
fn a_drain_that_an_unmanaged_resource_would_ignore_is_refused() {
    let mut world = group_on_n1();
    world.add_resources(&["by-hand"]).add_running(&["by-hand@n1"]).resource_mut("by-hand").managed = false;
    let text = refusal_text(prepare_operation(&world, Operation::Drain { node: "n1".into() }, false));
    assert!(text.contains("by-hand stays there: unmanaged or in maintenance"), "{text}");
}

#[test]
fn a_ban_that_would_leave_a_resource_unplaced_is_refused() {
    let mut world = group_on_n1();
    for node in ["ip@n2", "ip@n3"] {
        world.add_history(node, 3);
    }
    let ban = || Operation::Ban { resource: "g".into(), node: "n1".into() };
    let text = refusal_text(prepare_operation(&world, ban(), false));
    assert!(text.contains("would run nowhere: ip failed 3 times on n2; ip failed 3 times on n3"), "{text}");
    world.state.history.clear();
    assert!(prepare_operation(&world, ban(), false).is_ok());
}

/// Without this refusal `hafen move` would report success, and the manifests would move the resource back at once.
#[test]
fn a_move_that_the_manifests_would_reverse_is_refused_unless_it_expires() {
    let mut world = group_on_n1();
    world.add_location("g", "n1", Strength::Preferred, 100);
    let text = refusal_text(move_to(&world, "g", "n2"));
    assert!(text.starts_with("g would not stay on n2: the manifests prefer n1 for ip"), "{text}");
    assert!(text.contains("`hafen move g --to n2 --until 2h`"), "{text}");
    let operation = Operation::Move { resource: "g".into(), to: "n2".into() };
    assert!(prepare_operation(&world, operation.clone(), true).is_ok(), "forced");
    let request = OperateRequest {
        operation,
        reason: String::new(),
        expires_ms: Some(u64::MAX),
        lasts_ms: None,
        dry_run: false,
        force: false,
    };
    assert!(prepare(&state(&world), &request, "anna").is_ok(), "kept there as long as it was asked for");
}
