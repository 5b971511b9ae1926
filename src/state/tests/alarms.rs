//! Tests when alarms end.

use super::*;
use crate::storage::snapshot;

/// A cluster at the newest feature level in which n3 was fenced too often.
fn quarantined() -> Case {
    let mut case = Case::new();
    case.state.feature_level = FEATURE_LEVEL;
    case.world.spec.cluster.fencing.max_fences = 0;
    case.push("2");
    case.suspect("n3");
    let attempt = case.fence("n3", "n1");
    case.result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(case.state.alarms.len(), 1);
    case
}

fn end(case: &Case) -> Option<String> {
    case.state.end_of_alarm(case.state.alarms.last().unwrap())
}

#[test]
fn an_alarm_about_a_node_ends_when_the_node_is_back() {
    let mut case = quarantined();
    assert!(case.state.alarms[0].text.contains("it stays off"));
    assert_eq!(end(&case), None);
    case.ok(Case::join_newer("n3", 2, 1));
    assert_eq!(end(&case).unwrap(), "n3 has joined with another boot");
}

#[test]
fn an_acknowledged_alarm_is_over_and_stays_so_in_a_snapshot() {
    let mut case = quarantined();
    let at = case.state.alarms[0].at;
    let acknowledge = |at| Command::Acknowledge { alarms: vec![at], by: "ann".into(), reason: "seen".into() };
    assert_eq!(case.ask(acknowledge(LogIndex(1))), Err(Refusal::NothingToDo), "another alarm");
    let events = case.events(acknowledge(at));
    assert!(events[0].text.starts_with("ann acknowledged (seen): n3 was fenced"), "{events:?}");
    assert_eq!(end(&case).unwrap(), "acknowledged by ann");
    assert_eq!(case.ask(acknowledge(at)), Err(Refusal::NothingToDo));
    assert_eq!(snapshot::decode(&snapshot::encode(&case.state)).unwrap(), case.state);
}

#[test]
fn below_its_feature_level_nothing_new_is_stored() {
    let mut case = quarantined();
    case.state.feature_level = SECTIONS_LEVEL - 1;
    let at = case.state.alarms[0].at;
    let acknowledge = Command::Acknowledge { alarms: vec![at], by: "ann".into(), reason: String::new() };
    assert!(matches!(case.ask(acknowledge), Err(Refusal::NotAllowed { .. })));
    let mut old = Case::new();
    old.suspect("n3");
    old.state.feature_level = SECTIONS_LEVEL - 1;
    old.tick(3_600_000);
    assert!(old.state.alarms.iter().all(|alarm| alarm.cause.is_none()));
}
