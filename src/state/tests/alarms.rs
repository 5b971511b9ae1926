//! Tests when alarms end.

use super::*;
use crate::storage::snapshot;

/// A cluster at the newest feature level in which n3 was fenced too often.
fn quarantined_cluster() -> StateFixture {
    let mut case = StateFixture::new();
    case.state.feature_level = FEATURE_LEVEL;
    case.world.spec.cluster.fencing.max_fences = 0;
    case.push("2");
    case.suspect("n3");
    let attempt = case.fence("n3", "n1");
    case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(case.state.alarms.len(), 1);
    case
}

fn last_alarm_end_reason(case: &StateFixture) -> Option<AlarmEndReason<'_>> {
    case.state.alarm_end_reason(case.state.alarms.last().unwrap())
}

#[test]
fn an_alarm_about_a_node_ends_when_the_node_is_back() {
    let mut case = quarantined_cluster();
    assert!(case.state.alarms[0].text.contains("it stays off"));
    assert_eq!(last_alarm_end_reason(&case), None);
    case.apply_ok(StateFixture::latest_join_command("n3", 2, 1));
    assert_eq!(last_alarm_end_reason(&case).unwrap(), AlarmEndReason::NodeRebooted(&"n3".into()));
}

#[test]
fn an_acknowledged_alarm_is_over_and_stays_so_in_a_snapshot() {
    let mut case = quarantined_cluster();
    let raised_at = case.state.alarms[0].raised_at;
    let acknowledge =
        |raised_at| Command::Acknowledge { alarms: vec![raised_at], by: "ann".into(), reason: "seen".into() };
    assert_eq!(case.try_apply(acknowledge(LogIndex(1))), Err(Refusal::NothingToDo), "another alarm");
    let events = case.apply_for_events(acknowledge(raised_at));
    assert!(events[0].text.starts_with("ann acknowledged (seen): n3 was fenced"), "{events:?}");
    assert_eq!(last_alarm_end_reason(&case).unwrap(), AlarmEndReason::Acknowledged { by: "ann" });
    assert_eq!(case.try_apply(acknowledge(raised_at)), Err(Refusal::NothingToDo));
    assert_eq!(snapshot::decode(&snapshot::encode(&case.state)).unwrap(), case.state);
}

#[test]
fn below_its_feature_level_nothing_new_is_stored() {
    let mut case = quarantined_cluster();
    case.state.feature_level = STORAGE_FORMAT_3_FEATURE_LEVEL - 1;
    let raised_at = case.state.alarms[0].raised_at;
    let acknowledge = Command::Acknowledge { alarms: vec![raised_at], by: "ann".into(), reason: String::new() };
    assert!(matches!(case.try_apply(acknowledge), Err(Refusal::NotAllowed { .. })));
    let mut old_cluster = StateFixture::new();
    old_cluster.suspect("n3");
    old_cluster.state.feature_level = STORAGE_FORMAT_3_FEATURE_LEVEL - 1;
    old_cluster.tick(3_600_000);
    assert!(old_cluster.state.alarms.iter().all(|alarm| alarm.cause.is_none()));
}
