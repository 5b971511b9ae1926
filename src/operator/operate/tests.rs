//! Tests stopping and starting by hand, acknowledging alarms, and the ends of overrides.

use super::*;
use crate::error::ErrorCode;
use crate::report::verdicts;
use crate::testing::{group_on_n1, prepare_forced_operation, prepare_operation, refusal_text, state_with_target};
use crate::types::{Operation, Verdict, WaitFor};
use expect_test::expect;
use hafen_model::{LogIndex, TargetRole};
use hafen_plan as plan;
use hafen_state::testing::TestCluster;
use hafen_state::{Alarm, AlarmCause, Command, Feature, OverrideKind, OverrideScope};
use std::time::Duration;

fn stop(cluster: &TestCluster, resource: &str) -> Result<PreparedOperation, ApiError> {
    prepare_operation(cluster, Operation::Stop { resource: resource.into() })
}

fn start(cluster: &TestCluster, resource: &str) -> Result<PreparedOperation, ApiError> {
    prepare_operation(cluster, Operation::Start { resource: resource.into() })
}

/// The group g, and the resource web, which starts after g. Both run on n1.
fn group_and_web() -> TestCluster {
    let mut cluster = group_on_n1();
    cluster.add_resources(&["web"]).add_running(&["ip@n1", "db@n1", "web@n1"]).add_order("g", "web");
    cluster
}

#[test]
fn a_stop_names_dependent_resources_and_waits_for_all_members() {
    let prepared_operation = stop(&group_and_web(), "g").expect("nothing is in the way");
    expect!["web stops too: it depends on g"].assert_eq(&prepared_operation.stopped_service_warnings.join("\n"));
    assert_eq!(prepared_operation.wait_for, WaitFor::Stopped { resources: vec!["ip".into(), "db".into()] });
}

#[test]
fn a_stop_that_the_service_would_not_follow_is_refused_unless_forced() {
    let mut cluster = group_and_web();
    cluster.add_override(OverrideScope::Resource("g".into()), OverrideKind::Maintenance);
    expect![[r#"
        Unsafe: g would not stop: db: unmanaged or in maintenance
        hint: see `hafen why db`, or add `--force` to stop it as soon as possible"#]]
    .assert_eq(&refusal_text(stop(&cluster, "g")));
    assert!(prepare_forced_operation(&cluster, Operation::Stop { resource: "g".into() }).is_ok());
}

#[test]
fn a_service_stopped_by_hand_is_as_desired_and_the_status_says_who_and_how_to_start_it() {
    let mut cluster = group_and_web();
    cluster.state.claims.clear();
    cluster.state.assignment.clear();
    cluster.probe_all();
    let override_ = cluster.add_override(OverrideScope::Resource("g".into()), OverrideKind::Stop);
    override_.by = "ann".into();
    override_.reason = "new disk".into();
    override_.expires_ms = Some(1_777_636_800_000);
    let state = state_with_target(&cluster);
    let verdicts = verdicts::verdict_views(&cluster.spec, &state, &plan::order(&cluster.spec, &state));
    let reason_of = |name: &str| {
        let verdict = &verdicts[&name.parse().unwrap()];
        assert_eq!(verdict.verdict, Verdict::Keep, "{name}: {}", verdict.reason);
        verdict.reason.clone()
    };
    expect![[r#"stopped by ann, reason "new disk", until 2026-05-01T12:00:00Z; to start it, run `hafen start g`"#]]
        .assert_eq(&reason_of("db"));
    expect!["stopped because it depends on g, which ann has stopped; to start it, run `hafen start g`"]
        .assert_eq(&reason_of("web"));
}

#[test]
fn a_start_ends_the_stops_of_all_members_and_waits_for_dependents() {
    let mut cluster = group_and_web();
    cluster.state.claims.clear();
    cluster.state.assignment.clear();
    cluster.probe_all();
    cluster.add_override(OverrideScope::Resource("ip".into()), OverrideKind::Stop);
    let prepared_operation = start(&cluster, "g").expect("it was stopped");
    assert!(
        matches!(prepared_operation.commands.as_slice(), [Command::ClearOverride { .. }]),
        "{prepared_operation:?}"
    );
    assert_eq!(
        prepared_operation.wait_for,
        WaitFor::Started { instances: vec!["db".into(), "ip".into(), "web".into()] }
    );
}

#[test]
fn a_start_says_why_there_is_nothing_to_start() {
    let mut cluster = group_and_web();
    let prepared_operation = start(&cluster, "db").expect("no error");
    assert!(prepared_operation.commands.is_empty());
    expect!["nothing to do: db was not stopped with `hafen stop`"].assert_eq(&prepared_operation.summary);
    assert_eq!(prepared_operation.wait_for, WaitFor::Started { instances: vec!["db".into()] }, "it may have failed");
    cluster.add_override(OverrideScope::Resource("g".into()), OverrideKind::Stop);
    expect![[r#"
        Refused: db is stopped because root stopped g
        hint: run `hafen start g`"#]]
    .assert_eq(&refusal_text(start(&cluster, "db")));
    cluster.state.overrides.clear();
    cluster.resource_mut("db").target_role = TargetRole::Stopped;
    expect![[r#"
        Refused: db is stopped by its manifest
        hint: remove `targetRole: Stopped` from the manifest, then commit and push"#]]
    .assert_eq(&refusal_text(start(&cluster, "db")));
}

#[test]
fn alarms_are_acknowledged_by_the_names_in_them() {
    let mut cluster = group_on_n1();
    let alarm_at = |index, text: &str| Alarm::new(LogIndex(index), 0, text.into());
    cluster.state.alarms =
        vec![alarm_at(3, "granting db@n1 would have broken a limit"), alarm_at(4, "ann made n2 go on alone")];
    let acknowledged_indexes = |cluster: &TestCluster, about: Option<&str>| {
        let prepared_operation =
            prepare_operation(cluster, Operation::Acknowledge { about: about.map(str::to_owned) })?;
        Ok::<Vec<u64>, ApiError>(match prepared_operation.commands.as_slice() {
            [Command::Acknowledge { alarms, .. }] => alarms.iter().map(|index| index.0).collect(),
            _ => Vec::new(),
        })
    };
    cluster.state.feature_level = Feature::AlarmCauses.level() - 1;
    assert_eq!(acknowledged_indexes(&cluster, None).expect_err("an old node is there").code, ErrorCode::Refused);
    cluster.state.feature_level = Feature::AlarmCauses.level();
    assert_eq!(acknowledged_indexes(&cluster, None).unwrap(), [3, 4]);
    assert_eq!(acknowledged_indexes(&cluster, Some("g")).unwrap(), [3], "db is a member");
    assert_eq!(acknowledged_indexes(&cluster, Some("n2")).unwrap(), [4]);
    assert_eq!(acknowledged_indexes(&cluster, Some("n3")).unwrap(), [0_u64; 0]);
    expect![[r#"
        NoSuchObject: no node or resource `n9`
        hint: `hafen status` lists the valid names"#]]
    .assert_eq(&refusal_text(acknowledged_indexes(&cluster, Some("n9"))));
}

#[test]
fn an_alarm_about_a_boot_is_acknowledged_by_its_node_whatever_its_text() {
    let mut cluster = group_on_n1();
    cluster.state.feature_level = Feature::AlarmCauses.level();
    let cause = AlarmCause::Boot { node: "n2".into(), boot: cluster.state.nodes["n2"].incarnation.boot.clone() };
    cluster.state.alarms = vec![Alarm { cause: Some(cause), ..Alarm::new(LogIndex(3), 0, String::new()) }];
    for (node, command_count) in [("n2", 1), ("n3", 0)] {
        let operation = Operation::Acknowledge { about: Some(node.into()) };
        assert_eq!(prepare_operation(&cluster, operation).unwrap().commands.len(), command_count, "{node}");
    }
}

#[test]
fn a_stopped_clone_is_as_desired_too() {
    let mut cluster = group_and_web();
    cluster.add_resources(&["cache"]).add_clone("caches", "cache");
    cluster.probe_all().add_override(OverrideScope::Resource("caches".into()), OverrideKind::Stop);
    let state = state_with_target(&cluster);
    let verdict =
        &verdicts::verdict_views(&cluster.spec, &state, &plan::order(&cluster.spec, &state))[&"cache".parse().unwrap()];
    assert_eq!(verdict.verdict, Verdict::Keep);
    expect!["`hafen start caches`"].assert_eq(verdict.next.as_ref().unwrap());
}

const DAY_MS: u64 = 24 * 3_600_000;

fn expiry_by_log_clock_ms(log_clock_ms: u64, wall_ms: u64, wall_expiry_ms: u64) -> u64 {
    let command = Command::SetOverride {
        scope: OverrideScope::Cluster,
        kind: OverrideKind::Suspend,
        by: "ann".into(),
        reason: String::new(),
        expires_ms: Some(wall_expiry_ms),
    };
    match convert_expiries_to_log_clock(vec![command], log_clock_ms, wall_ms).as_slice() {
        [Command::SetOverride { expires_ms: Some(expires_ms), .. }] => *expires_ms,
        other => panic!("{other:?}"),
    }
}

/// If the log clock started at 0 instead, a token that was created before the leader sets the time would expire as soon
/// as the time is set.
#[test]
fn before_a_leader_has_set_the_time_the_wall_clock_counts() {
    let wall_ms = 1_790_000_000_000;
    let elapsed = Duration::from_millis(800);
    assert_eq!(estimate_log_clock_ms(advance_log_clock(0, elapsed), wall_ms), wall_ms);
    assert_eq!(advance_log_clock(5, elapsed), 805);
}

#[test]
fn an_override_keeps_its_duration_despite_clock_skew() {
    let now_ms = 1_000 * DAY_MS;
    let two_hours_ms = 7_200_000;
    for log_clock_ms in [now_ms + 30 * DAY_MS, now_ms - 30 * DAY_MS] {
        assert_eq!(expiry_by_log_clock_ms(log_clock_ms, now_ms, now_ms + two_hours_ms), log_clock_ms + two_hours_ms);
    }
    assert_eq!(expiry_by_log_clock_ms(now_ms, now_ms, now_ms - 1), now_ms, "what is over is over");
}

#[test]
fn an_absolute_expiry_is_unchanged_if_the_clocks_agree() {
    let expiry_ms = 1_000 * DAY_MS;
    for log_clock_lag_ms in [0, 12_345, 30_000] {
        let wall_ms = expiry_ms - 3_600_000;
        assert_eq!(expiry_by_log_clock_ms(wall_ms - log_clock_lag_ms, wall_ms, expiry_ms), expiry_ms);
    }
}

#[test]
fn a_reason_is_stored_as_one_line() {
    let state = crate::testing::state_with_target(&crate::testing::group_on_n1());
    let request = crate::testing::operate_request(Operation::Suspend);
    let request = OperateRequest { reason: "a\nb\rc\u{1b}d\u{2028}e".into(), ..request };
    let commands = prepare(&state, &request, "anna").unwrap().commands;
    assert!(matches!(&commands[..], [Command::SetOverride { reason, .. }] if reason == "a b c d e"), "{commands:?}");
}
