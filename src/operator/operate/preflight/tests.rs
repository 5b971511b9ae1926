//! Tests which operations are refused at once, and which only report their consequences.

use crate::ApiError;
use crate::operate::{PreparedOperation, prepare};
use crate::testing::{
    give_files, group_on_n1, operate_request, prepare_forced_operation, prepare_operation, refusal_text, report_files,
    state_with_target,
};
use crate::types::{OperateRequest, Operation, WaitFor};
use expect_test::expect;
use hafen_model::{FileSet, FileStatus, MonitorResult, Strength};
use hafen_state::testing::{TestCluster, claim_key};
use hafen_state::{Command, LinkFault, LinkFaultKind, Membership, OverrideKind, OverrideScope};

fn move_to(cluster: &TestCluster, resource: &str, to: &str) -> Result<PreparedOperation, ApiError> {
    prepare_operation(cluster, Operation::Move { resource: resource.into(), to: to.into() })
}

#[test]
fn a_move_to_a_node_that_may_run_it_is_accepted_and_waits_for_all_members() {
    let prepared_operation = move_to(&group_on_n1(), "g", "n2").expect("nothing is in the way");
    assert_eq!(
        prepared_operation.wait_for,
        WaitFor::RunsOn { instances: vec!["ip".into(), "db".into()], node: "n2".into() }
    );
}

#[test]
fn a_move_to_a_node_that_cannot_use_the_files_is_refused() {
    let mut cluster = group_on_n1();
    give_files(&mut cluster, "db", FileSet::default());
    report_files(&mut cluster, "db", "n2", FileStatus::Unfit("no key".into()));
    expect![[r#"
        Unsafe: db would move to n2, where its config files have an error: no key
        hint: push a fix, or fix the cause on n2 and run `hafen cleanup db`
        hint: add `--force` to move it anyway"#]]
    .assert_eq(&refusal_text(move_to(&cluster, "g", "n2")));
    assert!(move_to(&cluster, "g", "n3").is_ok());

    report_files(&mut cluster, "db", "n1", FileStatus::Refused("it crashed".into()));
    expect![[r#"
        Unsafe: db would move to n3, which has the new config that failed on n1
        hint: push a fix for the config of db, then repeat this command
        hint: add `--force` to move it anyway"#]]
    .assert_eq(&refusal_text(move_to(&cluster, "g", "n3")));
    report_files(&mut cluster, "db", "n3", FileStatus::Refused("it crashed".into()));
    assert!(move_to(&cluster, "g", "n3").is_ok());
}

#[test]
fn a_move_clears_the_failures_on_its_destination_if_the_service_has_overcome_them_elsewhere() {
    let mut cluster = group_on_n1();
    for key in ["db@n2", "db@n3"] {
        cluster.add_history(key, 1).start_failed = true;
    }
    cluster.state.claims.get_mut(&claim_key("db@n1")).unwrap().since_ms = cluster.state.now_ms + 1;
    assert!(move_to(&cluster, "g", "n2").is_err(), "db has never failed on n1");

    cluster.add_history("db@n1", 1);
    let commands = move_to(&cluster, "g", "n2").unwrap().commands;
    assert!(
        matches!(&commands[..], [Command::ClearFailures { node: Some(node), .. }, _] if node.as_str() == "n2"),
        "{commands:?}"
    );
}

#[test]
fn a_move_to_a_node_banned_by_failures_names_them_and_cleanup() {
    let mut cluster = group_on_n1();
    cluster.add_history("db@n2", 3);
    expect![[r#"
        Unsafe: g cannot move to n2: db failed 3 times on n2
        hint: read `hafen output db --node n2`, fix the cause, then run `hafen cleanup db`"#]]
    .assert_eq(&refusal_text(move_to(&cluster, "g", "n2")));
    cluster.add_history("db@n2", 1).start_failed = true;
    expect![[r#"
        Unsafe: g cannot move to n2: an earlier start of db on n2 has failed
        hint: read `hafen output db --node n2`, fix the cause, then run `hafen cleanup db`"#]]
    .assert_eq(&refusal_text(move_to(&cluster, "g", "n2")));
    assert!(
        prepare_forced_operation(&cluster, Operation::Move { resource: "g".into(), to: "n2".into() }).is_ok(),
        "forced"
    );
    assert!(move_to(&cluster, "g", "n3").is_ok(), "only n2 is banned");
}

#[test]
fn a_move_against_a_location_names_its_line() {
    let mut cluster = group_on_n1();
    cluster.add_location("g", "n2", Strength::Forbidden, 0);
    let origin = hafen_model::Origin { file: "rules.yaml".into(), line: 4, column: 1 };
    let location_ref = hafen_model::DocumentRef { kind: hafen_model::Kind::Location, name: "g-n2-0".into() };
    cluster.spec.origins.insert(location_ref, origin);
    expect![[r#"
        Unsafe: g cannot move to n2: Location g-n2-0 does not allow ip on n2 (rules.yaml:4:1)
        hint: edit rules.yaml:4:1, then git push"#]]
    .assert_eq(&refusal_text(move_to(&cluster, "g", "n2")));
}

#[test]
fn a_move_to_a_node_without_the_agent_or_capacity_is_refused() {
    let mut cluster = group_on_n1();
    cluster.set_probe("db", "n2", MonitorResult::NotInstalled);
    expect![[r#"
        Unsafe: g cannot move to n2: the agent of db or its software is not installed on n2
        hint: install the agent and its software on n2, then `hafen cleanup db`"#]]
    .assert_eq(&refusal_text(move_to(&cluster, "g", "n2")));
    let mut cluster = group_on_n1();
    cluster.resource_mut("db").utilization.insert("memory".into(), 8);
    for (node, memory) in [("n1", 8), ("n2", 4)] {
        cluster.spec.nodes.get_mut(node).unwrap().capacity.insert("memory".into(), memory);
    }
    expect![[r#"
        Unsafe: g cannot move to n2: n2 does not have enough free capacity for ip; n2 does not have enough free capacity for db
        hint: edit the manifests, then git push"#]]
    .assert_eq(&refusal_text(move_to(&cluster, "g", "n2")));
}

#[test]
fn a_move_to_an_unavailable_node_is_refused_with_reason_and_hint() {
    let mut cluster = group_on_n1();
    cluster.drain("n2");
    expect![[r#"
        Unsafe: g cannot move to n2: n2 is drained by root, reason "a test"
        hint: `hafen undrain n2` lets n2 run resources again"#]]
    .assert_eq(&refusal_text(move_to(&cluster, "g", "n2")));
    let mut cluster = group_on_n1();
    cluster.add_override(OverrideScope::Node("n2".into()), OverrideKind::Maintenance);
    expect![[r#"
        Unsafe: g cannot move to n2: n2 is in maintenance
        hint: `hafen maintenance off --node n2` ends the maintenance"#]]
    .assert_eq(&refusal_text(move_to(&cluster, "g", "n2")));
    let mut cluster = group_on_n1();
    cluster.state.nodes.get_mut("n2").unwrap().membership = Membership::Fenced;
    expect![[r#"
        Unsafe: n2 is not online
        hint: `hafen status` shows which nodes are online"#]]
    .assert_eq(&refusal_text(move_to(&cluster, "g", "n2")));
    let mut cluster = group_on_n1();
    cluster.add_override(OverrideScope::Cluster, OverrideKind::Maintenance);
    expect![[r#"
        Unsafe: g cannot move to n2: n2 is in maintenance
        hint: `hafen maintenance off --node n2` ends the maintenance"#]]
    .assert_eq(&refusal_text(move_to(&cluster, "g", "n2")));
}

#[test]
fn a_resource_with_target_role_stopped_cannot_be_moved() {
    let mut cluster = group_on_n1();
    for name in ["ip", "db"] {
        cluster.resource_mut(name).target_role = hafen_model::TargetRole::Stopped;
    }
    expect![[r#"
        Unsafe: g would not move to n2: ip: it is stopped on purpose
        hint: `hafen why ip` shows by whom"#]]
    .assert_eq(&refusal_text(move_to(&cluster, "g", "n2")));
}

#[test]
fn one_instance_of_a_clone_goes_to_the_node_and_is_waited_for() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    cluster.add_resources(&["a"]).add_clone("a-clone", "a").max = Some(2);
    cluster.add_running(&["a:0@n1", "a:1@n2"]);
    let prepared_operation = move_to(&cluster, "a-clone", "n3").expect("n3 is free");
    let WaitFor::RunsOn { instances, .. } = prepared_operation.wait_for else { panic!("{prepared_operation:?}") };
    assert_eq!(instances.len(), 1, "one copy: {instances:?}");
}

#[test]
fn a_drain_that_would_stop_a_movable_resource_is_refused_with_the_reasons() {
    let mut cluster = group_on_n1();
    for key in ["db@n2", "db@n3"] {
        cluster.add_history(key, 3);
    }
    let drain_n1 = || Operation::Drain { node: "n1".into() };
    expect![[r#"
        Unsafe: n1 cannot be drained: db would have no eligible node: db failed 3 times on n2; db failed 3 times on n3
        hint: read `hafen output db --node n2`, fix the cause, then run `hafen cleanup db`
        hint: read `hafen output db --node n3`, fix the cause, then run `hafen cleanup db`
        hint: add `--force` to continue anyway and stop the affected services"#]]
    .assert_eq(&refusal_text(prepare_operation(&cluster, drain_n1())));
    let prepared_operation = prepare_forced_operation(&cluster, drain_n1()).expect("forced");
    expect!["db stops: no other node can run it (db failed 3 times on n2; db failed 3 times on n3)"]
        .assert_eq(&prepared_operation.stopped_service_warnings.join("\n"));
    cluster.state.history.clear();
    assert_eq!(prepare_operation(&cluster, drain_n1()).expect("n2 and n3 take over").stopped_service_warnings, [""; 0]);
}

#[test]
fn a_drain_reports_and_stops_resources_that_only_this_node_may_run() {
    let mut cluster = group_on_n1();
    cluster.add_resources(&["local"]).add_running(&["local@n1"]).add_location("local", "n1", Strength::Required, 0);
    let prepared_operation = prepare_operation(&cluster, Operation::Drain { node: "n1".into() }).expect("not refused");
    expect!["local stops: n1 is its only eligible node"]
        .assert_eq(&prepared_operation.stopped_service_warnings.join("\n"));
}

/// The planner applies a group's Location only to the first member. The other members are restricted indirectly,
/// because they must run on the same node.
#[test]
fn a_group_that_only_this_node_may_run_is_stopped_like_a_single_resource() {
    let mut cluster = group_on_n1();
    cluster.add_location("g", "n1", Strength::Required, 0);
    cluster.add_resources(&["beside"]).add_running(&["beside@n1"]).colocate("beside", "g", Strength::Required, 0);
    let prepared_operation = prepare_operation(&cluster, Operation::Drain { node: "n1".into() }).expect("not refused");
    expect![[r#"
        beside stops: n1 is its only eligible node
        db stops: n1 is its only eligible node
        ip stops: n1 is its only eligible node"#]]
    .assert_eq(&prepared_operation.stopped_service_warnings.join("\n"));
    let prepared_operation =
        prepare_operation(&cluster, Operation::Ban { resource: "g".into(), node: "n1".into() }).expect("not refused");
    expect![[r#"
        db stops: n1 is its only eligible node
        ip stops: n1 is its only eligible node"#]]
    .assert_eq(&prepared_operation.stopped_service_warnings.join("\n"));
}

#[test]
fn a_drain_is_refused_if_only_the_drained_node_has_a_link() {
    let mut cluster = group_on_n1();
    for (node, is_refused) in [("n2", false), ("n3", true), ("n1", false)] {
        let fault = LinkFault { kind: LinkFaultKind::Down, resources: ["ip".into()].into() };
        cluster.state.observations.entry(node.into()).or_default().link_faults.insert("eth0".to_owned().into(), fault);
        assert_eq!(prepare_operation(&cluster, Operation::Drain { node: "n1".into() }).is_err(), is_refused, "{node}");
    }
}

#[test]
fn a_drain_that_an_unmanaged_resource_would_ignore_is_refused() {
    let mut cluster = group_on_n1();
    cluster.add_resources(&["by-hand"]).add_running(&["by-hand@n1"]).resource_mut("by-hand").managed = false;
    expect![[r#"
        Unsafe: n1 cannot be drained: by-hand would stay there: unmanaged or in maintenance
        hint: see `hafen why by-hand`, or add `--force` to move the other services anyway"#]]
    .assert_eq(&refusal_text(prepare_operation(&cluster, Operation::Drain { node: "n1".into() })));
}

#[test]
fn a_ban_that_would_leave_a_resource_unplaced_is_refused() {
    let mut cluster = group_on_n1();
    for key in ["ip@n2", "ip@n3"] {
        cluster.add_history(key, 3);
    }
    let ban_from_n1 = || Operation::Ban { resource: "g".into(), node: "n1".into() };
    expect![[r#"
        Unsafe: g cannot leave n1: db, ip would have no eligible node: ip failed 3 times on n2; ip failed 3 times on n3
        hint: read `hafen output ip --node n2`, fix the cause, then run `hafen cleanup ip`
        hint: read `hafen output ip --node n3`, fix the cause, then run `hafen cleanup ip`
        hint: add `--force` to continue anyway and stop the affected services"#]]
    .assert_eq(&refusal_text(prepare_operation(&cluster, ban_from_n1())));
    cluster.state.history.clear();
    assert!(prepare_operation(&cluster, ban_from_n1()).is_ok());
}

#[test]
fn a_replica_may_move_to_a_node_without_a_promotion_score() {
    let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
    let pair = cluster.add_resources(&["db"]).add_clone("pair", "db");
    pair.max = Some(2);
    pair.promotable = Some(hafen_model::Promotable { max: 1, per_node: 1 });
    cluster.add_promoted("db:0@n1").add_running(&["db:1@n3"]);
    let score_attribute = hafen_plan::promotion_attribute_name(&"db".into(), None);
    cluster.set_attribute("n1", &score_attribute, "10000").set_attribute("n3", &score_attribute, "5000");
    move_to(&cluster, "pair", "n2").expect("nothing in the manifests prefers another node");
}

#[test]
fn a_move_of_a_primary_is_refused_if_a_location_would_reverse_it() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["db"]).add_clone("pair", "db").promotable =
        Some(hafen_model::Promotable { max: 1, per_node: 1 });
    cluster.add_promoted("db:0@n1").add_running(&["db:1@n2"]);
    cluster.set_attribute("n1", "master-db", "10").set_attribute("n2", "master-db", "10");
    move_to(&cluster, "pair", "n2").expect("nothing prefers n1");
    cluster.add_location("pair", "n1", Strength::Preferred, 100).role = Some(hafen_model::Role::Promoted);
    let refusal = refusal_text(move_to(&cluster, "pair", "n2"));
    assert!(refusal.contains("pair would not stay on n2: the manifests prefer n1 for db"), "{refusal}");
}

/// Without this refusal `hafen move` would report success, and the manifests would move the resource back at once.
#[test]
fn a_move_that_the_manifests_would_reverse_is_refused_unless_it_expires() {
    let mut cluster = group_on_n1();
    cluster.add_location("g", "n1", Strength::Preferred, 100);
    expect![[r#"
        Unsafe: g would not stay on n2: the manifests prefer n1 for ip
        hint: `hafen move g --to n2 --until 2h` keeps it there for 2 hours
        hint: `hafen why ip` shows why n1 is preferred"#]]
    .assert_eq(&refusal_text(move_to(&cluster, "g", "n2")));
    let operation = Operation::Move { resource: "g".into(), to: "n2".into() };
    assert!(prepare_forced_operation(&cluster, operation.clone()).is_ok(), "forced");
    let request = OperateRequest { expires_ms: Some(u64::MAX), ..operate_request(operation) };
    assert!(prepare(&state_with_target(&cluster), &request, "anna").is_ok(), "kept there as long as it was asked for");
}

#[test]
fn the_start_that_ends_a_restart_keeps_the_overrides_of_other_operators() {
    let mut cluster = TestCluster::new(&["n1", "n2"]);
    cluster.add_resources(&["ip", "db", "web"]).add_group("g", &["ip", "db", "web"]);
    cluster.add_override(OverrideScope::Resource("db".into()), OverrideKind::Stop);
    cluster.add_override(OverrideScope::Resource("g".into()), OverrideKind::Ban { node: "n2".into() });
    for kind in [OverrideKind::Stop, OverrideKind::Move { to: "n1".into() }] {
        let own_override = cluster.add_override(OverrideScope::Resource("g".into()), kind);
        (own_override.by, own_override.reason, own_override.expires_ms) =
            ("anna".into(), "restart".into(), Some(u64::MAX));
    }
    let prepare_own = |operation| {
        let request = OperateRequest { reason: "restart".into(), only_own: true, ..operate_request(operation) };
        prepare(&state_with_target(&cluster), &request, "anna").expect("there is an own override")
    };
    let start = prepare_own(Operation::Start { resource: "g".into() });
    assert_eq!((start.commands.len(), start.wait_for), (1, WaitFor::Started { instances: vec!["ip".into()] }));
    assert_eq!(start.stopped_service_warnings.len(), 1);
    assert_eq!(prepare_own(Operation::Unmove { resource: "g".into() }).commands.len(), 1);
}
