//! Commit statuses that must be sent to the git hosting service.

use super::*;
use crate::storage::snapshot::{decode, encode};
use proptest::prelude::*;

/// A cluster of feature level 2 that sends statuses of commits, and follows commit `2`.
fn cluster_with_commit_statuses() -> StateFixture {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = Feature::CommitStatuses.level();
    let status_destination = ForgeStatusDestination {
        provider: Provider::GitLab,
        url: "https://gitlab.com".into(),
        project: "ops/cluster".into(),
        token: SecretFile { file: "/etc/hafen/secrets/forge".into() },
        context: "hafen/prod".into(),
        target_url: None,
        ca: None,
    };
    fixture.manifests.spec.cluster.source = Some(GitSource {
        url: None,
        branch: "main".into(),
        path: String::new(),
        interval: std::time::Duration::from_secs(60),
        webhook: None,
        report: Some(status_destination),
    });
    fixture.push("2");
    fixture
}

fn queue_status_command(fixture: &StateFixture, revision: &str, state: CommitState, text: &str) -> Command {
    Command::QueueCommitStatus { leader: fixture.leader(), revision: revision.into(), state, text: text.into() }
}

fn status_sent_command(
    fixture: &StateFixture,
    revision: &str,
    status_number: u64,
    delivery: StatusDelivery,
) -> Command {
    Command::StatusSent { leader: fixture.leader(), revision: revision.into(), number: status_number, delivery }
}

fn status_of<'a>(fixture: &'a StateFixture, revision: &str) -> &'a CommitStatusEntry {
    &fixture.state.outbox.statuses[&Revision::from(revision)]
}

#[test]
fn a_new_target_is_pending_and_the_previous_one_gets_a_final_status() {
    let mut fixture = cluster_with_commit_statuses();
    assert_eq!(fixture.state.outbox.statuses.len(), 1, "nothing is said of what came before there was a report");
    assert_eq!(
        (status_of(&fixture, "2").state, status_of(&fixture, "2").delivery),
        (CommitState::Pending, StatusDeliveryState::Unsent)
    );
    fixture.manifests.resource_mut("db").priority = 1;
    fixture.push("3");
    assert_eq!(status_of(&fixture, "2").state, CommitState::Superseded);
    fixture.apply_ok(queue_status_command(&fixture, "3", CommitState::Success, "healthy"));
    fixture.manifests.resource_mut("db").priority = 2;
    fixture.push("4");
    assert_eq!(status_of(&fixture, "3").state, CommitState::Success, "it was healthy, whatever came then");
    // After a rollback, the status of the bad commit is a failure, and the earlier commit is pending again.
    let by = "ann".to_owned();
    let reason = "db does not start".to_owned();
    fixture.apply_ok(Command::Rollback { from: "4".into(), by, reason: reason.clone() });
    assert_eq!(
        (status_of(&fixture, "4").state, status_of(&fixture, "3").state),
        (CommitState::Failure, CommitState::Pending)
    );
    assert!(status_of(&fixture, "4").text.contains(&reason), "{}", status_of(&fixture, "4").text);
    let unsent_revisions: Vec<&str> =
        fixture.state.outbox.unsent().iter().map(|(revision, _)| revision.as_str()).collect();
    assert_eq!(unsent_revisions, ["2", "4", "3"], "oldest word first");
}

#[test]
fn the_delivery_of_an_older_status_changes_nothing_about_a_newer_one() {
    let mut fixture = cluster_with_commit_statuses();
    let old_status_number = status_of(&fixture, "2").number;
    fixture.apply_ok(queue_status_command(&fixture, "2", CommitState::Success, "healthy"));
    let new_status_number = status_of(&fixture, "2").number;
    fixture.apply_ok(status_sent_command(&fixture, "2", old_status_number, StatusDelivery::Acknowledged));
    fixture.apply_ok(status_sent_command(&fixture, "2", old_status_number, StatusDelivery::GivenUp("unknown".into())));
    assert_eq!(status_of(&fixture, "2").delivery, StatusDeliveryState::Unsent);
    fixture.apply_ok(status_sent_command(&fixture, "2", new_status_number, StatusDelivery::Acknowledged));
    assert_eq!(status_of(&fixture, "2").delivery, StatusDeliveryState::Delivered);
    // Results that come late, come twice, or name an unknown status change nothing.
    let outbox_before = fixture.state.outbox.clone();
    for (revision, status_number) in [("2", old_status_number), ("2", new_status_number), ("2", 99), ("nobody", 1)] {
        fixture.apply_ok(status_sent_command(&fixture, revision, status_number, StatusDelivery::Acknowledged));
    }
    fixture.apply_ok(queue_status_command(&fixture, "2", CommitState::Success, "healthy"));
    assert_eq!(fixture.state.outbox, outbox_before);
    let non_leader = incarnation("n3", 1, 1);
    let status_from_non_leader = Command::QueueCommitStatus {
        leader: non_leader,
        revision: "2".into(),
        state: CommitState::Failure,
        text: "no".into(),
    };
    assert_eq!(fixture.try_apply(status_from_non_leader), Err(Refusal::NotLeader));
}

#[test]
fn an_outage_of_the_forge_and_its_end_each_cause_one_event() {
    let mut fixture = cluster_with_commit_statuses();
    let status_number = status_of(&fixture, "2").number;
    let failed_delivery = |reason: &str| StatusDelivery::Failing(reason.into());
    let outage_events =
        fixture.apply_for_events(status_sent_command(&fixture, "2", status_number, failed_delivery("no route")));
    assert_eq!(outage_events.iter().map(|event| event.kind).collect::<Vec<_>>(), [EventKind::Report]);
    let failing_since_ms = fixture.state.outbox.failing.as_ref().unwrap().since_ms;
    fixture.tick(5_000);
    assert_eq!(
        fixture.apply_for_events(status_sent_command(
            &fixture,
            "2",
            status_number,
            failed_delivery(&"x".repeat(1_000))
        )),
        []
    );
    let failure = fixture.state.outbox.failing.clone().unwrap();
    assert_eq!(
        (failure.since_ms, failure.reason.len()),
        (failing_since_ms, MAX_COMMIT_STATUS_CHARS),
        "another reason since the same time, in bounds"
    );
    let recovery_events =
        fixture.apply_for_events(status_sent_command(&fixture, "2", status_number, StatusDelivery::Acknowledged));
    assert_eq!(recovery_events.len(), 1);
    expect!["sending commit statuses to GitLab works again"].assert_eq(&recovery_events[0].text);
    assert_eq!(fixture.state.outbox.failing, None);
    // If the manifests remove `report`, the waiting statuses are dropped.
    fixture.apply_ok(status_sent_command(&fixture, "2", status_number, failed_delivery("no route")));
    fixture.manifests.spec.cluster.source = None;
    fixture.push("5");
    assert_eq!(
        fixture.state.outbox,
        CommitStatusOutbox { last_number: status_number, ..CommitStatusOutbox::default() }
    );
    fixture.apply_ok(queue_status_command(&fixture, "5", CommitState::Success, "healthy"));
    assert!(fixture.state.outbox.statuses.is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    /// For any order of statuses and results: their number is bounded, the target's status is kept, and an event names
    /// every unsent status that is dropped.
    #[test]
    fn statuses_are_bounded_and_none_is_dropped_without_an_event(steps in proptest::collection::vec((0..6_u8, 0..12_u8), 1..80)) {
        let mut fixture = cluster_with_commit_statuses();
        let states = [CommitState::Pending, CommitState::Success, CommitState::Failure, CommitState::Superseded];
        for (step_kind, commit_number) in steps {
            let revision = format!("r{commit_number}");
            let outbox_before = fixture.state.outbox.clone();
            let status_number = outbox_before.statuses.get(revision.as_str()).map_or(1, |status| status.number);
            let command = match step_kind {
                0 => status_sent_command(&fixture, &revision, status_number, StatusDelivery::Acknowledged),
                1 => status_sent_command(&fixture, &revision, status_number, StatusDelivery::Failing("no".into())),
                2 => {
                    let spec = fixture.state.target.as_ref().unwrap().spec;
                    let parent = fixture.state.target.as_ref().map(|target| target.revision.clone());
                    Command::SetTarget { revision: revision.as_str().into(), parent, spec, by: "ann".into() }
                }
                _ => queue_status_command(&fixture, &revision, states[usize::from(commit_number) % 4], "x"),
            };
            let events = fixture.apply_for_events(command);
            let outbox = &fixture.state.outbox;
            let target = &fixture.state.target.as_ref().unwrap().revision;
            prop_assert!(outbox.statuses.len() <= 8 && outbox.statuses.contains_key(target) && outbox.last_number >= outbox_before.last_number);
            let is_dropped_unsent = |(revision, status): &(&Revision, &CommitStatusEntry)| {
                status.delivery == StatusDeliveryState::Unsent && !outbox.statuses.contains_key(*revision)
            };
            let dropped_count = outbox_before.statuses.iter().filter(is_dropped_unsent).count();
            // Apart from dropped statuses, only the start and the end of an outage cause a `Report` event here.
            let outage_event_count = usize::from(outbox.failing.is_some() != outbox_before.failing.is_some());
            let report_event_count = events.iter().filter(|event| event.kind == EventKind::Report).count();
            prop_assert_eq!(report_event_count, dropped_count + outage_event_count);
            prop_assert_eq!(&decode(&encode(&fixture.state)).unwrap(), &fixture.state);
        }
    }
}
