//! Tests stopping and starting by hand, acknowledging alarms, and the ends of overrides.

use super::preflight::tests::{group_on_n1, prepare_operation, refusal_text, state};
use super::*;
use crate::error::ErrorCode;
use crate::report::verdicts;
use crate::types::{Operation, Verdict, WaitFor};
use hafen_model::{LogIndex, TargetRole};
use hafen_plan as plan;
use hafen_state::testing::TestCluster;
use hafen_state::{Alarm, AlarmCause, Command, OverrideKind, OverrideScope, STORAGE_FORMAT_3_FEATURE_LEVEL};
use std::time::Duration;

fn stop(world: &TestCluster, resource: &str, force: bool) -> Result<PreparedOperation, ApiError> {
    prepare_operation(world, Operation::Stop { resource: resource.into() }, force)
}

fn start(world: &TestCluster, resource: &str) -> Result<PreparedOperation, ApiError> {
    prepare_operation(world, Operation::Start { resource: resource.into() }, false)
}

/// A group that web needs. All of them run on n1.
fn group_and_web() -> TestCluster {
    let mut world = group_on_n1();
    world.add_resources(&["web"]).add_running(&["ip@n1", "db@n1", "web@n1"]).add_order("g", "web");
    world
}

#[test]
fn a_stop_names_dependent_resources_and_waits_for_all_members() {
    let prepared = stop(&group_and_web(), "g", false).expect("nothing is in the way");
    assert_eq!(prepared.stopped_service_warnings, ["web stops too: it needs g"]);
    assert_eq!(prepared.wait_for, WaitFor::Stopped { resources: vec!["ip".into(), "db".into()] });
}

#[test]
fn a_stop_that_the_service_would_not_follow_is_refused_unless_forced() {
    let mut world = group_and_web();
    world.add_override(OverrideScope::Resource("g".into()), OverrideKind::Maintenance);
    let text = refusal_text(stop(&world, "g", false));
    assert!(text.starts_with("g would not stop: "), "{text}");
    assert!(text.contains("maintenance") && text.contains("`--force`"), "{text}");
    assert!(stop(&world, "g", true).is_ok());
}

#[test]
fn a_service_stopped_by_hand_is_as_desired_and_the_status_says_who_and_how_to_start_it() {
    let mut world = group_and_web();
    world.state.claims.clear();
    world.state.assignment.clear();
    world.probe_all();
    let override_ = world.add_override(OverrideScope::Resource("g".into()), OverrideKind::Stop);
    (override_.by, override_.reason, override_.expires_ms) = ("ann".into(), "new disk".into(), Some(1_777_636_800_000));
    let state = state(&world);
    let verdicts = verdicts::verdict_views(&world.spec, &state, &plan::order(&world.spec, &state));
    let reason_of = |name: &str| {
        let verdict = &verdicts[&name.parse().unwrap()];
        assert_eq!(verdict.verdict, Verdict::Keep, "{name}: {}", verdict.reason);
        verdict.reason.clone()
    };
    assert_eq!(reason_of("db"), "stopped by ann until 2026-05-01T12:00:00Z: new disk; `hafen start g` starts it");
    assert_eq!(reason_of("web"), "needs g, which ann stopped; `hafen start g` starts it");
}

#[test]
fn a_start_ends_the_stops_of_all_members_and_waits_for_dependents() {
    let mut world = group_and_web();
    world.state.claims.clear();
    world.state.assignment.clear();
    world.probe_all();
    world.add_override(OverrideScope::Resource("ip".into()), OverrideKind::Stop);
    let prepared = start(&world, "g").expect("it was stopped");
    assert!(matches!(prepared.commands.as_slice(), [Command::ClearOverride { .. }]), "{prepared:?}");
    assert_eq!(prepared.wait_for, WaitFor::Started { instances: vec!["db".into(), "ip".into(), "web".into()] });
}

#[test]
fn a_start_says_why_there_is_nothing_to_start() {
    let mut world = group_and_web();
    let prepared = start(&world, "db").expect("no error");
    assert_eq!((prepared.commands.len(), prepared.summary.as_str()), (0, "nothing to do: nobody stopped db"));
    assert_eq!(prepared.wait_for, WaitFor::Started { instances: vec!["db".into()] }, "it may have failed");
    world.add_override(OverrideScope::Resource("g".into()), OverrideKind::Stop);
    let error = start(&world, "db").expect_err("the group is stopped");
    assert_eq!((error.code, error.hints), (ErrorCode::Refused, vec!["`hafen start g`".to_owned()]));
    world.state.overrides.clear();
    world.resource_mut("db").target_role = TargetRole::Stopped;
    let error = start(&world, "db").expect_err("git says so");
    assert_eq!((error.code, error.message.as_str()), (ErrorCode::Refused, "db is stopped by its manifest"));
    assert!(error.hints[0].contains("targetRole"));
}

#[test]
fn alarms_are_acknowledged_by_the_names_in_them() {
    let mut world = group_on_n1();
    let alarm = |index, text: &str| Alarm::new(LogIndex(index), 0, text.into());
    world.state.alarms =
        vec![alarm(3, "granting db@n1 would have broken a limit"), alarm(4, "ann made n2 go on alone")];
    let acknowledged = |world: &TestCluster, about: Option<&str>| {
        let prepared = prepare_operation(world, Operation::Acknowledge { about: about.map(str::to_owned) }, false)?;
        Ok::<Vec<u64>, ApiError>(match prepared.commands.as_slice() {
            [Command::Acknowledge { alarms, .. }] => alarms.iter().map(|index| index.0).collect(),
            _ => Vec::new(),
        })
    };
    assert_eq!(acknowledged(&world, None).expect_err("an old node is there").code, ErrorCode::Refused);
    world.state.feature_level = STORAGE_FORMAT_3_FEATURE_LEVEL;
    assert_eq!(acknowledged(&world, None).unwrap(), [3, 4]);
    assert_eq!(acknowledged(&world, Some("g")).unwrap(), [3], "db is a member");
    assert_eq!(acknowledged(&world, Some("n2")).unwrap(), [4]);
    assert_eq!(acknowledged(&world, Some("n3")).unwrap(), [0_u64; 0]);
    assert_eq!(acknowledged(&world, Some("n9")).expect_err("unknown").message, "no node or resource `n9`");
}

#[test]
fn an_alarm_about_a_boot_is_acknowledged_by_its_node_whatever_its_text() {
    let mut world = group_on_n1();
    world.state.feature_level = STORAGE_FORMAT_3_FEATURE_LEVEL;
    let cause = AlarmCause::Boot { node: "n2".into(), boot: world.state.nodes["n2"].incarnation.boot.clone() };
    world.state.alarms = vec![Alarm { cause: Some(cause), ..Alarm::new(LogIndex(3), 0, String::new()) }];
    for (node, command_count) in [("n2", 1), ("n3", 0)] {
        let operation = Operation::Acknowledge { about: Some(node.into()) };
        assert_eq!(prepare_operation(&world, operation, false).unwrap().commands.len(), command_count, "{node}");
    }
}

#[test]
fn a_stopped_clone_is_as_desired_too() {
    let mut world = group_and_web();
    world.add_resources(&["cache"]).add_clone("caches", "cache");
    world.probe_all().add_override(OverrideScope::Resource("caches".into()), OverrideKind::Stop);
    let state = state(&world);
    let verdict =
        &verdicts::verdict_views(&world.spec, &state, &plan::order(&world.spec, &state))[&"cache".parse().unwrap()];
    assert_eq!((verdict.verdict, verdict.next.as_deref()), (Verdict::Keep, Some("`hafen start caches`")));
}

const DAY_MS: u64 = 24 * 3_600_000;

fn agreed_expiry_ms(log_clock_ms: u64, wall_ms: u64, at_ms: u64) -> u64 {
    let command = Command::SetOverride {
        scope: OverrideScope::Cluster,
        kind: OverrideKind::Suspend,
        by: "ann".into(),
        reason: String::new(),
        expires_ms: Some(at_ms),
    };
    match convert_expiries_to_log_clock(vec![command], log_clock_ms, wall_ms).as_slice() {
        [Command::SetOverride { expires_ms: Some(expires_ms), .. }] => *expires_ms,
        other => panic!("{other:?}"),
    }
}

/// Without this rule, a token that is created before a leader sets the time would expire as soon as the time is
/// set.
#[test]
fn before_a_leader_has_set_the_time_the_wall_clock_counts() {
    let (wall, since) = (1_790_000_000_000, Duration::from_millis(800));
    assert_eq!(estimate_log_clock_ms(advance_log_clock(0, since), wall), wall);
    assert_eq!(advance_log_clock(5, since), 805);
}

#[test]
fn an_override_keeps_its_duration_despite_clock_skew() {
    let (now, two_hours) = (1_000 * DAY_MS, 7_200_000);
    for agreed in [now + 30 * DAY_MS, now - 30 * DAY_MS] {
        assert_eq!(agreed_expiry_ms(agreed, now, now + two_hours), agreed + two_hours);
    }
    assert_eq!(agreed_expiry_ms(now, now, now - 1), now, "what is over is over");
}

#[test]
fn an_absolute_expiry_is_unchanged_if_the_clocks_agree() {
    let half_past_six = 1_000 * DAY_MS;
    for late_tick in [0, 12_345, 30_000] {
        let wall = half_past_six - 3_600_000;
        assert_eq!(agreed_expiry_ms(wall - late_tick, wall, half_past_six), half_past_six);
    }
}
