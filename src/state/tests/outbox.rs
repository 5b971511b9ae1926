//! Statuses of commits that a forge must receive.

use super::*;
use crate::storage::snapshot::{decode, encode};
use proptest::prelude::*;

/// A cluster of feature level 2 that sends statuses of commits, and follows commit `2`.
fn reporting_cluster() -> StateFixture {
    let mut case = StateFixture::new();
    case.state.feature_level = COMMIT_STATUS_FEATURE_LEVEL;
    let report = ForgeStatusDestination {
        provider: Provider::GitLab,
        url: "https://gitlab.com".into(),
        project: "ops/cluster".into(),
        token: SecretFile { file: "/etc/hafen/secrets/forge".into() },
        context: "hafen/prod".into(),
        target_url: None,
        ca: None,
    };
    case.world.spec.cluster.source = Some(GitSource {
        url: None,
        branch: "main".into(),
        path: String::new(),
        interval: std::time::Duration::from_secs(60),
        webhook: None,
        report: Some(report),
    });
    case.push("2");
    case
}

fn note_status_command(case: &StateFixture, revision: &str, state: CommitState, text: &str) -> Command {
    Command::QueueCommitStatus { leader: case.leader(), revision: revision.into(), state, text: text.into() }
}

fn status_sent_command(case: &StateFixture, revision: &str, number: u64, delivery: StatusDelivery) -> Command {
    Command::StatusSent { leader: case.leader(), revision: revision.into(), number, delivery }
}

fn status_of<'a>(case: &'a StateFixture, revision: &str) -> &'a CommitStatusEntry {
    &case.state.outbox.statuses[&Revision::from(revision)]
}

#[test]
fn a_new_target_is_pending_and_the_previous_one_gets_a_final_status() {
    let mut case = reporting_cluster();
    assert_eq!(case.state.outbox.statuses.len(), 1, "nothing is said of what came before there was a report");
    assert_eq!(
        (status_of(&case, "2").state, status_of(&case, "2").delivery),
        (CommitState::Pending, StatusDeliveryState::Unsent)
    );
    case.world.resource_mut("db").priority = 1;
    case.push("3");
    assert_eq!(status_of(&case, "2").state, CommitState::Superseded);
    case.apply_ok(note_status_command(&case, "3", CommitState::Success, "healthy"));
    case.world.resource_mut("db").priority = 2;
    case.push("4");
    assert_eq!(status_of(&case, "3").state, CommitState::Success, "it was healthy, whatever came then");
    // A return makes the status of the commit a failure, and the earlier commit is pending again.
    let (by, reason) = ("ann".to_owned(), "db does not start".to_owned());
    case.apply_ok(Command::Rollback { from: "4".into(), by, reason: reason.clone() });
    assert_eq!(
        (status_of(&case, "4").state, status_of(&case, "3").state),
        (CommitState::Failure, CommitState::Pending)
    );
    assert!(status_of(&case, "4").text.contains(&reason), "{}", status_of(&case, "4").text);
    let order: Vec<&str> = case.state.outbox.unsent().iter().map(|(revision, _)| revision.as_str()).collect();
    assert_eq!(order, ["2", "4", "3"], "oldest word first");
}

#[test]
fn the_delivery_of_an_older_status_changes_nothing_about_a_newer_one() {
    let mut case = reporting_cluster();
    let old = status_of(&case, "2").number;
    case.apply_ok(note_status_command(&case, "2", CommitState::Success, "healthy"));
    let new = status_of(&case, "2").number;
    case.apply_ok(status_sent_command(&case, "2", old, StatusDelivery::Acknowledged));
    case.apply_ok(status_sent_command(&case, "2", old, StatusDelivery::GivenUp("unknown".into())));
    assert_eq!(status_of(&case, "2").delivery, StatusDeliveryState::Unsent);
    case.apply_ok(status_sent_command(&case, "2", new, StatusDelivery::Acknowledged));
    assert_eq!(status_of(&case, "2").delivery, StatusDeliveryState::Delivered);
    // Results that come late, come twice, or name an unknown status change nothing.
    let before = case.state.outbox.clone();
    for (revision, number) in [("2", old), ("2", new), ("2", 99), ("nobody", 1)] {
        case.apply_ok(status_sent_command(&case, revision, number, StatusDelivery::Acknowledged));
    }
    case.apply_ok(note_status_command(&case, "2", CommitState::Success, "healthy"));
    assert_eq!(case.state.outbox, before);
    let other = incarnation("n3", 1, 1);
    let stale = Command::QueueCommitStatus {
        leader: other,
        revision: "2".into(),
        state: CommitState::Failure,
        text: "no".into(),
    };
    assert_eq!(case.try_apply(stale), Err(Refusal::NotLeader));
}

#[test]
fn an_outage_of_the_forge_and_its_end_each_cause_one_event() {
    let mut case = reporting_cluster();
    let number = status_of(&case, "2").number;
    let failing = |reason: &str| StatusDelivery::Failing(reason.into());
    let first = case.apply_for_events(status_sent_command(&case, "2", number, failing("no route")));
    assert_eq!(first.iter().map(|event| event.kind).collect::<Vec<_>>(), [EventKind::Report]);
    let since = case.state.outbox.failing.as_ref().unwrap().since_ms;
    case.tick(5_000);
    assert_eq!(case.apply_for_events(status_sent_command(&case, "2", number, failing(&"x".repeat(1_000)))), []);
    let failure = case.state.outbox.failing.clone().unwrap();
    assert_eq!(
        (failure.since_ms, failure.reason.len()),
        (since, MAX_COMMIT_STATUS_CHARS),
        "another reason since the same time, in bounds"
    );
    let recovery_events = case.apply_for_events(status_sent_command(&case, "2", number, StatusDelivery::Acknowledged));
    assert!(recovery_events.iter().any(|event| event.text.contains("again")), "{recovery_events:?}");
    assert_eq!(case.state.outbox.failing, None);
    // If the manifests remove `report`, the waiting statuses are dropped.
    case.apply_ok(status_sent_command(&case, "2", number, failing("no route")));
    case.world.spec.cluster.source = None;
    case.push("5");
    assert_eq!(case.state.outbox, CommitStatusOutbox { last_number: number, ..CommitStatusOutbox::default() });
    case.apply_ok(note_status_command(&case, "5", CommitState::Success, "healthy"));
    assert!(case.state.outbox.statuses.is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    /// For any order of statuses and results: their number is bounded, the target's status is kept, and an event names
    /// every unsent status that is dropped.
    #[test]
    fn statuses_are_bounded_and_none_is_dropped_without_an_event(steps in proptest::collection::vec((0..6_u8, 0..12_u8), 1..80)) {
        let mut case = reporting_cluster();
        let states = [CommitState::Pending, CommitState::Success, CommitState::Failure, CommitState::Superseded];
        for (step_kind, commit_number) in steps {
            let revision = format!("r{commit_number}");
            let before = case.state.outbox.clone();
            let number = before.statuses.get(revision.as_str()).map_or(1, |status| status.number);
            let command = match step_kind {
                0 => status_sent_command(&case, &revision, number, StatusDelivery::Acknowledged),
                1 => status_sent_command(&case, &revision, number, StatusDelivery::Failing("no".into())),
                2 => {
                    let spec = case.state.target.as_ref().unwrap().spec;
                    let parent = case.state.target.as_ref().map(|target| target.revision.clone());
                    Command::SetTarget { revision: revision.as_str().into(), parent, spec, by: "ann".into() }
                }
                _ => note_status_command(&case, &revision, states[usize::from(commit_number) % 4], "x"),
            };
            let events = case.apply_for_events(command);
            let (outbox, target) = (&case.state.outbox, &case.state.target.as_ref().unwrap().revision);
            prop_assert!(outbox.statuses.len() <= 8 && outbox.statuses.contains_key(target) && outbox.last_number >= before.last_number);
            let is_dropped_unsent = |(revision, status): &(&Revision, &CommitStatusEntry)| {
                status.delivery == StatusDeliveryState::Unsent && !outbox.statuses.contains_key(*revision)
            };
            let dropped_count = before.statuses.iter().filter(is_dropped_unsent).count();
            prop_assert_eq!(dropped_count, events.iter().filter(|event| event.text.contains("never told")).count());
            prop_assert_eq!(&decode(&encode(&case.state)).unwrap(), &case.state);
        }
    }
}
