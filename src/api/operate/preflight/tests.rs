//! Tests which operations are refused at once, and which only report their consequences.

use crate::error::ErrorCode;
use crate::operate::{Ready, prepare};
use crate::types::{OperateRequest, Operation, WaitFor};
use crate::*;
use hafen_model::{Digest, FileSet, FileSets, Fitness, Reading, Revision, SetId, Strength};
use hafen_state::testing::World;
use hafen_state::{Fit, Membership, OverrideKind, Scope, State, Target};
use std::sync::Arc;

/// A state in which the spec of this world is the target.
pub fn state(world: &World) -> State {
    let mut state = world.state.clone();
    state.last_override = hafen_model::OverrideId(100);
    state.specs.insert(Digest::default(), Arc::new(world.spec.clone()));
    let revision = Revision::new("a".repeat(40));
    let by = "anna".to_owned();
    state.target = Some(Target { revision, spec: Digest::default(), accepted_at: state.index, accepted_ms: 0, by });
    state
}

pub fn ask(world: &World, operation: Operation, force: bool) -> Result<Ready, ApiError> {
    let request =
        OperateRequest { operation, reason: String::new(), expires_ms: None, lasts_ms: None, dry_run: false, force };
    prepare(&state(world), &request, "anna")
}

fn move_to(world: &World, resource: &str, to: &str) -> Result<Ready, ApiError> {
    ask(world, Operation::Move { resource: resource.into(), to: to.into() }, false)
}

/// Message and hints of a refusal.
pub fn refused(answer: Result<Ready, ApiError>) -> String {
    let error = answer.expect_err("accepted");
    assert_eq!(error.code, ErrorCode::Unsafe);
    format!("{} | {}", error.message, error.hints.join(" | "))
}

pub fn group_on_n1() -> World {
    let mut w = World::new(&["n1", "n2", "n3"]);
    w.resources(&["ip", "db"]).group("g", &["ip", "db"]).runs(&["ip@n1", "db@n1"]);
    w
}

#[test]
fn a_move_to_a_node_that_may_run_it_is_accepted_and_waits_for_all_members() {
    let ready = move_to(&group_on_n1(), "g", "n2").expect("nothing is in the way");
    assert_eq!(ready.wait_for, WaitFor::RunsOn { instances: vec!["ip".into(), "db".into()], node: "n2".into() });
}

#[test]
fn a_move_to_a_node_that_cannot_use_the_files_is_refused() {
    let (mut w, id) = (group_on_n1(), SetId::Resource("db".into()));
    let set =
        FileSet { homes: w.spec.nodes.keys().map(|node| (node.clone(), Vec::new())).collect(), ..FileSet::default() };
    w.spec.files = Arc::new(FileSets { sets: [(id.clone(), set)].into(), ..FileSets::default() });
    let fit = Fit { stamp: Digest::default(), epoch: None, is: Fitness::Unfit("no key".into()), note: String::new() };
    w.state.put_fit(&id, &"n2".into(), fit, w.state.index);
    assert!(refused(move_to(&w, "g", "n2")).starts_with("db would go to n2, where its files cannot be used: no key"));
    assert!(move_to(&w, "g", "n3").is_ok());
}

#[test]
fn a_move_to_a_node_banned_by_failures_names_them_and_cleanup() {
    let mut w = group_on_n1();
    w.record("db@n2", 3);
    let told = refused(move_to(&w, "g", "n2"));
    assert_eq!(told, "g cannot go to n2: db failed 3 times on n2 | `hafen cleanup db` forgets its failures");
    w.record("db@n2", 1).start_failed = true;
    assert!(refused(move_to(&w, "g", "n2")).contains("a start of db failed on n2"));
    assert!(ask(&w, Operation::Move { resource: "g".into(), to: "n2".into() }, true).is_ok(), "forced");
    assert!(move_to(&w, "g", "n3").is_ok(), "only n2 is banned");
}

#[test]
fn a_move_against_a_location_names_its_line() {
    let mut w = group_on_n1();
    w.locate("g", "n2", Strength::Forbidden, 0);
    let line = hafen_model::Origin { file: "rules.yaml".into(), line: 4, column: 1 };
    let object = hafen_model::ObjectRef { kind: hafen_model::Kind::Location, name: "g-n2-0".into() };
    w.spec.origins.insert(object, line);
    let told = refused(move_to(&w, "g", "n2"));
    assert!(told.contains("Location g-n2-0 keeps ip off n2 (rules.yaml:4:1)"), "{told}");
    assert!(told.contains("change rules.yaml:4:1, and push"), "{told}");
}

#[test]
fn a_move_to_a_node_that_lacks_the_agent_or_room_is_refused() {
    let mut w = group_on_n1();
    w.probe("db", "n2", Reading::NotInstalled);
    assert!(refused(move_to(&w, "g", "n2")).contains("n2 lacks what the agent of db needs"));
    let mut w = group_on_n1();
    w.resource("db").utilization.insert("memory".into(), 8);
    for (node, memory) in [("n1", 8), ("n2", 4)] {
        w.spec.nodes.get_mut(node).unwrap().capacity.insert("memory".into(), memory);
    }
    assert!(refused(move_to(&w, "g", "n2")).contains("n2 has no room"));
}

#[test]
fn a_move_to_a_node_that_gets_nothing_says_why_and_how_to_end_it() {
    let mut w = group_on_n1();
    w.drain("n2");
    assert!(refused(move_to(&w, "g", "n2")).contains("`hafen undrain n2`"));
    let mut w = group_on_n1();
    w.over(Scope::Node("n2".into()), OverrideKind::Maintenance);
    assert!(refused(move_to(&w, "g", "n2")).contains("n2 is in maintenance | `hafen maintenance off`"));
    let mut w = group_on_n1();
    w.state.nodes.get_mut("n2").unwrap().membership = Membership::Fenced;
    assert!(refused(move_to(&w, "g", "n2")).contains("n2 is not online"));
    let mut w = group_on_n1();
    w.over(Scope::Cluster, OverrideKind::Maintenance);
    assert!(refused(move_to(&w, "g", "n2")).contains("maintenance off"));
}

#[test]
fn what_is_to_be_stopped_cannot_be_moved() {
    let mut w = group_on_n1();
    for name in ["ip", "db"] {
        w.resource(name).target_role = hafen_model::TargetRole::Stopped;
    }
    assert!(refused(move_to(&w, "g", "n2")).contains("it is to be stopped"));
}

#[test]
fn one_copy_of_a_clone_goes_to_the_node_and_is_waited_for() {
    let mut w = World::new(&["n1", "n2", "n3"]);
    w.resources(&["a"]).cloned("a-clone", "a").max = Some(2);
    w.runs(&["a:0@n1", "a:1@n2"]);
    let ready = move_to(&w, "a-clone", "n3").expect("n3 is free");
    let WaitFor::RunsOn { instances, .. } = ready.wait_for else { panic!("{ready:?}") };
    assert_eq!(instances.len(), 1, "one copy: {instances:?}");
}

#[test]
fn a_drain_that_would_stop_what_could_run_elsewhere_is_refused_with_the_reasons() {
    let mut w = group_on_n1();
    for node in ["db@n2", "db@n3"] {
        w.record(node, 3);
    }
    let drain = || Operation::Drain { node: "n1".into() };
    let told = refused(ask(&w, drain(), false));
    assert!(told.starts_with("n1 cannot be emptied: db would run nowhere: db failed 3 times on n2;"), "{told}");
    assert!(told.ends_with("`hafen cleanup db` forgets its failures | `--force` stops it"), "{told}");
    let ready = ask(&w, drain(), true).expect("forced");
    assert!(ready.stops.iter().any(|stop| stop.contains("db failed 3 times on n2")), "{:?}", ready.stops);
    w.state.history.clear();
    assert_eq!(ask(&w, drain(), false).expect("n2 and n3 take over").stops, [""; 0]);
}

#[test]
fn a_drain_tells_what_only_this_node_may_run_and_stops_it() {
    let mut w = group_on_n1();
    w.resources(&["local"]).runs(&["local@n1"]).locate("local", "n1", Strength::Required, 0);
    let ready = ask(&w, Operation::Drain { node: "n1".into() }, false).expect("not refused");
    assert_eq!(ready.stops, ["local stops: no node but n1 may run it"]);
}

/// A Location of a group counts for its first member. The others follow that one.
#[test]
fn a_group_that_only_this_node_may_run_is_stopped_like_a_single_resource() {
    let mut w = group_on_n1();
    w.locate("g", "n1", Strength::Required, 0);
    w.resources(&["beside"]).runs(&["beside@n1"]).colocate("beside", "g", Strength::Required, 0);
    let ready = ask(&w, Operation::Drain { node: "n1".into() }, false).expect("not refused");
    let stops = |name: &str| format!("{name} stops: no node but n1 may run it");
    assert_eq!(ready.stops, ["beside", "db", "ip"].map(stops));
    let ready = ask(&w, Operation::Ban { resource: "g".into(), node: "n1".into() }, false).expect("not refused");
    assert_eq!(ready.stops, ["db", "ip"].map(stops));
}

#[test]
fn a_drain_that_something_will_not_follow_is_refused() {
    let mut w = group_on_n1();
    w.resources(&["by-hand"]).runs(&["by-hand@n1"]).resource("by-hand").managed = false;
    let told = refused(ask(&w, Operation::Drain { node: "n1".into() }, false));
    assert!(told.contains("by-hand stays there: unmanaged or in maintenance"), "{told}");
}

#[test]
fn leaving_a_node_for_nowhere_is_refused() {
    let mut w = group_on_n1();
    for node in ["ip@n2", "ip@n3"] {
        w.record(node, 3);
    }
    let away = || Operation::Ban { resource: "g".into(), node: "n1".into() };
    let told = refused(ask(&w, away(), false));
    assert!(told.contains("would run nowhere: ip failed 3 times on n2; ip failed 3 times on n3"), "{told}");
    w.state.history.clear();
    assert!(ask(&w, away(), false).is_ok());
}

/// Without this refusal `hafen move` would report success, and the manifests would move the resource back at once.
#[test]
fn a_move_that_git_would_take_back_is_refused_unless_it_has_an_end() {
    let mut w = group_on_n1();
    w.locate("g", "n1", Strength::Preferred, 100);
    let told = refused(move_to(&w, "g", "n2"));
    assert!(told.starts_with("g would not stay on n2: the manifests prefer n1 for ip"), "{told}");
    assert!(told.contains("`hafen move g --to n2 --until 2h`"), "{told}");
    let operation = Operation::Move { resource: "g".into(), to: "n2".into() };
    assert!(ask(&w, operation.clone(), true).is_ok(), "forced");
    let request = OperateRequest {
        operation,
        reason: String::new(),
        expires_ms: Some(u64::MAX),
        lasts_ms: None,
        dry_run: false,
        force: false,
    };
    assert!(prepare(&state(&w), &request, "anna").is_ok(), "kept there as long as it was asked for");
}
