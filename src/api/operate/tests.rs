//! Tests stopping and starting by hand, acknowledging alarms, and the ends of overrides.

use super::preflight::tests::{ask, group_on_n1, refused, state};
use super::*;
use crate::error::ErrorCode;
use crate::report::words;
use crate::types::{Operation, Verdict, WaitFor};
use hafen_model::{LogIndex, TargetRole};
use hafen_plan as plan;
use hafen_state::testing::World;
use hafen_state::{Alarm, Command, OverrideKind, SECTIONS_LEVEL, Scope};

fn stop(world: &World, resource: &str, force: bool) -> Result<Ready, ApiError> {
    ask(world, Operation::Stop { resource: resource.into() }, force)
}

fn start(world: &World, resource: &str) -> Result<Ready, ApiError> {
    ask(world, Operation::Start { resource: resource.into() }, false)
}

/// A group that web needs. All of them run on n1.
fn group_and_web() -> World {
    let mut w = group_on_n1();
    w.resources(&["web"]).runs(&["ip@n1", "db@n1", "web@n1"]).order("g", "web");
    w
}

#[test]
fn a_stop_names_what_stops_too_and_waits_for_all_members() {
    let ready = stop(&group_and_web(), "g", false).expect("nothing is in the way");
    assert_eq!(ready.stops, ["web stops too: it needs g"]);
    assert_eq!(ready.wait_for, WaitFor::Stopped { resources: vec!["ip".into(), "db".into()] });
}

#[test]
fn a_stop_that_the_service_would_not_follow_is_refused_unless_forced() {
    let mut w = group_and_web();
    w.over(Scope::Resource("g".into()), OverrideKind::Maintenance);
    let told = refused(stop(&w, "g", false));
    assert!(told.starts_with("g would not stop: "), "{told}");
    assert!(told.contains("maintenance") && told.contains("`--force`"), "{told}");
    assert!(stop(&w, "g", true).is_ok());
}

#[test]
fn a_service_stopped_by_hand_is_as_desired_and_the_status_says_who_and_how_to_start_it() {
    let mut w = group_and_web();
    w.state.claims.clear();
    w.state.assignment.clear();
    w.probe_all();
    let over = w.over(Scope::Resource("g".into()), OverrideKind::Stop);
    (over.by, over.reason, over.expires_ms) = ("ann".into(), "new disk".into(), Some(1_777_636_800_000));
    let state = state(&w);
    let verdicts = words::verdicts(&w.spec, &state, &plan::order(&w.spec, &state));
    let told = |name: &str| {
        let verdict = &verdicts[&name.parse().unwrap()];
        assert_eq!(verdict.verdict, Verdict::Keep, "{name}: {}", verdict.reason);
        verdict.reason.clone()
    };
    assert_eq!(told("db"), "stopped by ann until 2026-05-01T12:00:00Z: new disk; `hafen start g` starts it");
    assert_eq!(told("web"), "needs g, which ann stopped; `hafen start g` starts it");
}

#[test]
fn a_start_ends_the_stops_of_all_members_and_waits_for_what_runs_again() {
    let mut w = group_and_web();
    w.state.claims.clear();
    w.state.assignment.clear();
    w.probe_all();
    w.over(Scope::Resource("ip".into()), OverrideKind::Stop);
    let ready = start(&w, "g").expect("it was stopped");
    assert!(matches!(ready.commands.as_slice(), [Command::ClearOverride { .. }]), "{ready:?}");
    assert_eq!(ready.wait_for, WaitFor::Started { instances: vec!["db".into(), "ip".into(), "web".into()] });
}

#[test]
fn a_start_says_why_there_is_nothing_to_start() {
    let mut w = group_and_web();
    let ready = start(&w, "db").expect("no error");
    assert_eq!((ready.commands.len(), ready.summary.as_str()), (0, "nothing to do: nobody stopped db"));
    assert_eq!(ready.wait_for, WaitFor::Started { instances: vec!["db".into()] }, "it may have failed");
    w.over(Scope::Resource("g".into()), OverrideKind::Stop);
    let error = start(&w, "db").expect_err("the group is stopped");
    assert_eq!((error.code, error.hints), (ErrorCode::Refused, vec!["`hafen start g`".to_owned()]));
    w.state.overrides.clear();
    w.resource("db").target_role = TargetRole::Stopped;
    let error = start(&w, "db").expect_err("git says so");
    assert_eq!((error.code, error.message.as_str()), (ErrorCode::Refused, "db is stopped by its manifest"));
    assert!(error.hints[0].contains("targetRole"));
}

#[test]
fn alarms_are_acknowledged_by_the_names_in_them() {
    let mut w = group_on_n1();
    let alarm = |at, text: &str| Alarm::new(LogIndex(at), 0, text.into());
    w.state.alarms = vec![alarm(3, "granting db@n1 would have broken a limit"), alarm(4, "ann made n2 go on alone")];
    let meant = |w: &World, about: Option<&str>| {
        let ready = ask(w, Operation::Acknowledge { about: about.map(str::to_owned) }, false)?;
        Ok::<Vec<u64>, ApiError>(match ready.commands.as_slice() {
            [Command::Acknowledge { alarms, .. }] => alarms.iter().map(|at| at.0).collect(),
            _ => Vec::new(),
        })
    };
    assert_eq!(meant(&w, None).expect_err("an old node is there").code, ErrorCode::Refused);
    w.state.feature_level = SECTIONS_LEVEL;
    assert_eq!(meant(&w, None).unwrap(), [3, 4]);
    assert_eq!(meant(&w, Some("g")).unwrap(), [3], "db is a member");
    assert_eq!(meant(&w, Some("n2")).unwrap(), [4]);
    assert_eq!(meant(&w, Some("n3")).unwrap(), [0_u64; 0]);
    assert_eq!(meant(&w, Some("n9")).expect_err("unknown").message, "no node or resource `n9`");
}

#[test]
fn a_stopped_clone_is_as_desired_too() {
    let mut w = group_and_web();
    w.resources(&["cache"]).cloned("caches", "cache");
    w.probe_all().over(Scope::Resource("caches".into()), OverrideKind::Stop);
    let state = state(&w);
    let told = &words::verdicts(&w.spec, &state, &plan::order(&w.spec, &state))[&"cache".parse().unwrap()];
    assert_eq!((told.verdict, told.next.as_deref()), (Verdict::Keep, Some("`hafen start caches`")));
}

const DAYS: u64 = 24 * 3_600_000;

fn ends(agreed_ms: u64, wall_ms: u64, at_ms: u64) -> u64 {
    let command = Command::SetOverride {
        scope: Scope::Cluster,
        kind: OverrideKind::Suspend,
        by: "ann".into(),
        reason: String::new(),
        expires_ms: Some(at_ms),
    };
    match in_agreed_time(vec![command], agreed_ms, wall_ms).as_slice() {
        [Command::SetOverride { expires_ms: Some(at), .. }] => *at,
        other => panic!("{other:?}"),
    }
}

/// Without this rule, a token that is created before a leader sets the time would expire as soon as the time is
/// set.
#[test]
fn before_a_leader_has_set_the_time_the_wall_clock_counts() {
    let (wall, since) = (1_790_000_000_000, Duration::from_millis(800));
    assert_eq!(agreed_now(later(0, since), wall), wall);
    assert_eq!(later(5, since), 805);
}

#[test]
fn what_is_to_last_two_hours_does_whatever_the_clocks_say() {
    let (now, two_hours) = (1_000 * DAYS, 7_200_000);
    for agreed in [now + 30 * DAYS, now - 30 * DAYS] {
        assert_eq!(ends(agreed, now, now + two_hours), agreed + two_hours);
    }
    assert_eq!(ends(now, now, now - 1), now, "what is over is over");
}

#[test]
fn a_time_of_day_means_what_it_says_where_clocks_are_right() {
    let half_past_six = 1_000 * DAYS;
    for late_tick in [0, 12_345, 30_000] {
        let wall = half_past_six - 3_600_000;
        assert_eq!(ends(wall - late_tick, wall, half_past_six), half_past_six);
    }
}
