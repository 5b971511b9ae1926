//! Tests when alarms end.

use super::*;
use crate::storage::snapshot;

/// A cluster at the newest feature level in which n3 was fenced too often.
fn cluster_with_node_kept_off() -> StateFixture {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture.manifests.spec.cluster.fencing.max_fences = 0;
    fixture.push("2");
    fixture.suspect("n3");
    let attempt = fixture.fence("n3", "n1");
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(fixture.state.alarms.len(), 1);
    fixture
}

fn last_alarm_end_reason(fixture: &StateFixture) -> Option<AlarmEndReason<'_>> {
    fixture.state.alarm_end_reason(fixture.state.alarms.last().unwrap())
}

#[test]
fn an_alarm_about_a_node_ends_when_the_node_is_back() {
    let mut fixture = cluster_with_node_kept_off();
    expect!["n3 was fenced more than 0 times within an hour, so it stays powered off"]
        .assert_eq(&fixture.state.alarms[0].text);
    assert_eq!(last_alarm_end_reason(&fixture), None);
    fixture.apply_ok(StateFixture::latest_join_command("n3", 2, 1));
    assert_eq!(last_alarm_end_reason(&fixture).unwrap(), AlarmEndReason::NodeRebooted(&"n3".into()));
}

#[test]
fn an_acknowledged_alarm_is_over_and_stays_so_in_a_snapshot() {
    let mut fixture = cluster_with_node_kept_off();
    let raised_at = fixture.state.alarms[0].raised_at;
    let acknowledge_command =
        |raised_at| Command::Acknowledge { alarms: vec![raised_at], by: "ann".into(), reason: "seen".into() };
    assert_eq!(fixture.try_apply(acknowledge_command(LogIndex(1))), Err(Refusal::NothingToDo), "another alarm");
    let events = fixture.apply_for_events(acknowledge_command(raised_at));
    expect![
        "ann acknowledged an alarm (seen): n3 was fenced more than 0 times within an hour, so it stays powered off"
    ]
    .assert_eq(&events[0].text);
    assert_eq!(last_alarm_end_reason(&fixture).unwrap(), AlarmEndReason::Acknowledged { by: "ann" });
    assert_eq!(fixture.try_apply(acknowledge_command(raised_at)), Err(Refusal::NothingToDo));
    assert_eq!(snapshot::decode(&snapshot::encode(&fixture.state)).unwrap(), fixture.state);
}

#[test]
fn below_feature_level_3_alarms_have_no_cause_and_cannot_be_acknowledged() {
    let mut fixture = cluster_with_node_kept_off();
    fixture.state.feature_level = Feature::AlarmCauses.level() - 1;
    let raised_at = fixture.state.alarms[0].raised_at;
    let acknowledge_command = Command::Acknowledge { alarms: vec![raised_at], by: "ann".into(), reason: String::new() };
    assert!(matches!(fixture.try_apply(acknowledge_command), Err(Refusal::NotAllowed { .. })));
    let mut old_cluster = StateFixture::new();
    old_cluster.suspect("n3");
    old_cluster.state.feature_level = Feature::AlarmCauses.level() - 1;
    old_cluster.tick(3_600_000);
    assert!(old_cluster.state.alarms.iter().all(|alarm| alarm.cause.is_none()));
}
