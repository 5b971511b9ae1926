//! Tests what is queued, and the promises of the outbox under failing receivers and lost results.

use super::outbox::{MAX_ATTEMPTS, MAX_QUEUED, MESSAGE_BURST, MESSAGE_INTERVAL_MS};
use super::*;
use crate::storage::snapshot::{decode, encode};
use crate::tests::StateFixture;
use crate::{Command, FEATURE_LEVEL, FenceOutcome};
use hafen_model::notify::{Receiver, Webhook, WebhookUrl};
use proptest::prelude::*;

fn outbox_for(receiver: &str) -> NotificationOutbox {
    let mut outbox = NotificationOutbox::default();
    outbox.set_receivers(&[receiver.to_owned()]);
    outbox
}

fn queue(outbox: &mut NotificationOutbox, count: usize) {
    for _ in 0..count {
        outbox.queue(0, NotificationKind::Degraded, None, "");
    }
}

fn cluster_with_receiver() -> StateFixture {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    let webhook = Webhook { url: WebhookUrl::File("/etc/chat".into()), ca: None, request: Default::default() };
    fixture.manifests.spec.cluster.notify.receivers.insert("chat".into(), Receiver::Webhook(webhook));
    fixture.push("2");
    fixture
}

fn queued_kinds(fixture: &StateFixture) -> Vec<NotificationKind> {
    let batches = fixture.state.notifications.outbox.due_batches(0).into_values();
    batches.flat_map(|batch| batch.notifications).map(|notification| notification.kind).collect()
}

fn fence_n3_at_the_third_attempt(fixture: &mut StateFixture) {
    fixture.suspect("n3");
    for outcome in [FenceOutcome::Failed("hunter2".into()), FenceOutcome::Unknown("hunter2".into()), FenceOutcome::Off]
    {
        let attempt = fixture.fence("n3", "n1");
        fixture.report_fence_result(attempt, outcome).unwrap();
    }
}

#[test]
fn a_fencing_and_its_first_failure_are_stored_without_the_output_of_the_agent() {
    let mut fixture = cluster_with_receiver();
    fence_n3_at_the_third_attempt(&mut fixture);
    assert_eq!(queued_kinds(&fixture), [NotificationKind::FencingFailed, NotificationKind::Fenced]);
    assert!(!format!("{:?}", fixture.state.notifications).contains("hunter2"));
    assert_eq!(decode(&encode(&fixture.state)).unwrap(), fixture.state);
}

#[test]
fn a_cluster_without_receivers_stores_nothing_new() {
    let mut fixture = StateFixture::new();
    fence_n3_at_the_third_attempt(&mut fixture);
    assert_eq!(fixture.state.notifications, Notifications::default());
}

fn test_fencing_of_n3(fixture: &mut StateFixture, outcome: FenceOutcome) {
    let (scope, kind) = (OverrideScope::Node("n3".into()), OverrideKind::TestFence { level: 0 });
    fixture.apply_ok(Command::SetOverride { scope, kind, by: "ann".into(), reason: String::new(), expires_ms: None });
    let attempt = fixture.fence("n3", "n1");
    fixture.report_fence_result(attempt, outcome).unwrap();
}

#[test]
fn a_failed_test_does_not_hide_a_real_failure() {
    let mut fixture = cluster_with_receiver();
    test_fencing_of_n3(&mut fixture, FenceOutcome::Failed(String::new()));
    assert_eq!(queued_kinds(&fixture), []);
    assert!(fixture.state.notifications.failed_fencing.is_empty());
}

#[test]
fn the_health_is_reported_after_a_fencing_that_has_left_no_problem() {
    let mut fixture = cluster_with_receiver();
    fence_n3_at_the_third_attempt(&mut fixture);
    fixture.apply_ok(Command::Notification(NotificationCommand::HealthChanged {
        problems: [].into(),
        text: String::new(),
    }));
    assert_eq!(queued_kinds(&fixture).last(), Some(&NotificationKind::Healthy));
}

#[test]
fn a_planned_reboot_is_not_reported() {
    let mut fixture = cluster_with_receiver();
    fixture.apply_ok(Command::Leave { node: "n3".into(), incarnation: fixture.state.nodes["n3"].incarnation.clone() });
    fixture.apply_ok(StateFixture::latest_join_command("n3", 2, 1));
    assert_eq!(queued_kinds(&fixture), []);
}

#[test]
fn a_new_leader_does_not_report_the_same_problems_again() {
    let mut fixture = cluster_with_receiver();
    let change = NotificationCommand::HealthChanged { problems: ["node n3".into()].into(), text: String::new() };
    fixture.apply_ok(Command::Notification(change.clone()));
    assert_eq!(fixture.try_apply(Command::Notification(change)), Err(Refusal::NothingToDo));
    assert_eq!(queued_kinds(&fixture), [NotificationKind::Degraded]);
}

#[test]
fn a_fencing_skips_the_limit_on_messages_but_not_the_pause_after_a_failure() {
    let mut outbox = outbox_for("chat");
    let kinds =
        [[NotificationKind::Degraded; MESSAGE_BURST as usize].as_slice(), &[NotificationKind::Fenced; 3]].concat();
    for kind in kinds {
        outbox.queue(0, kind, None, "");
        outbox.record_attempt(&outbox.due_batches(0)["chat"].attempt("chat", 0, None));
    }
    queue(&mut outbox, 1);
    assert!(outbox.due_batches(MESSAGE_INTERVAL_MS - 1).is_empty());
    assert!(!outbox.due_batches(MESSAGE_INTERVAL_MS).is_empty());

    outbox.queue(0, NotificationKind::FencingFailed, None, "");
    outbox.record_attempt(&outbox.due_batches(0)["chat"].attempt("chat", 0, Some("refused".into())));
    assert!(outbox.due_batches(0).is_empty());
}

#[test]
fn an_outage_waits_neither_for_the_limit_nor_for_the_retry_of_another_message() {
    for (count, error) in [(MESSAGE_BURST, None), (1, Some("refused".to_owned()))] {
        let mut outbox = outbox_for("chat");
        for _ in 0..count {
            queue(&mut outbox, 1);
            outbox.record_attempt(&outbox.due_batches(0)["chat"].attempt("chat", 0, error.clone()));
        }
        queue(&mut outbox, 1);
        assert!(outbox.due_batches(0).is_empty());
        outbox.queue_outage(0, &["db".into()].into(), "");
        assert!(!outbox.due_batches(0).is_empty());
    }
}

#[test]
fn an_outage_and_its_end_are_reported_although_the_problems_stay() {
    let mut fixture = cluster_with_receiver();
    let problems = BTreeSet::from(["node n3".to_owned()]);
    let outage = NotificationCommand::OutageChanged {
        problems: problems.clone(),
        services: ["db".into()].into(),
        text: String::new(),
    };
    fixture.apply_ok(Command::Notification(outage.clone()));
    assert_eq!(decode(&encode(&fixture.state)).unwrap(), fixture.state);
    assert_eq!(fixture.try_apply(Command::Notification(outage)), Err(Refusal::NothingToDo));
    fixture.apply_ok(Command::Notification(NotificationCommand::HealthChanged { problems, text: String::new() }));
    assert_eq!(queued_kinds(&fixture), [NotificationKind::Down, NotificationKind::Degraded]);
}

#[test]
fn a_fencing_test_has_its_own_kind_once_all_nodes_know_that() {
    for (feature_level, expected_kind) in [(4, NotificationKind::Fenced), (5, NotificationKind::FencingTested)] {
        let mut fixture = cluster_with_receiver();
        fixture.state.feature_level = feature_level;
        test_fencing_of_n3(&mut fixture, FenceOutcome::Off);
        assert_eq!(queued_kinds(&fixture), [expected_kind]);
    }
}

#[test]
fn the_attempts_end_after_a_day_until_something_changes() {
    let mut outbox = outbox_for("chat");
    queue(&mut outbox, 1);
    let mut attempt_count = 0;
    for now_ms in (0..26 * 3_600_000).step_by(1_000) {
        for batch in outbox.due_batches(now_ms).values() {
            outbox.record_attempt(&batch.attempt("chat", now_ms, Some("refused".into())));
            attempt_count += 1;
        }
    }
    assert_eq!((attempt_count, outbox.lasting_error("chat")), (MAX_ATTEMPTS, Some("refused")));
    let changes: [fn(&mut NotificationOutbox); 3] = [
        |outbox| queue(outbox, 1),
        |outbox| outbox.retry_now("chat"),
        |outbox| outbox.set_receivers(&["corrected".to_owned()]),
    ];
    for change in changes {
        let mut outbox = outbox.clone();
        change(&mut outbox);
        assert_eq!(outbox.due_batches(u64::MAX).pop_first().unwrap().1.notifications[0].number, 1);
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    Delivered,
    Refused,
    /// The receiver has the message, but the leader is lost before it records that.
    NotRecorded,
}

proptest! {
    #[test]
    fn every_notification_arrives_or_is_counted_and_no_receiver_is_flooded(
        rounds in prop::collection::vec(
            (0..30_usize, 0..60_000_u64, prop::sample::select(&[Outcome::Delivered, Outcome::Refused, Outcome::NotRecorded])),
            0..120,
        ),
    ) {
        let mut outbox = outbox_for("chat");
        let (mut now_ms, mut queued_count, mut recorded_number, mut message_count) = (0, 0, 0, 0);
        for (count, pause_ms, outcome) in rounds.into_iter().chain([(0, MESSAGE_INTERVAL_MS, Outcome::Delivered)]) {
            now_ms += pause_ms;
            let batch = outbox.due_batches(now_ms).remove("chat");
            // These arrive while the message is on its way.
            queue(&mut outbox, count);
            queued_count += count as u64;
            let Some(batch) = batch else { continue };
            prop_assert_eq!(batch.notifications[0].number, recorded_number + batch.dropped_count + 1);
            prop_assert!(batch.dropped_count == 0 || batch.notifications.len() == MAX_QUEUED);
            match outcome {
                Outcome::Delivered => {
                    outbox.record_attempt(&batch.attempt("chat", now_ms, None));
                    recorded_number += batch.dropped_count + batch.notifications.len() as u64;
                    message_count += 1;
                }
                Outcome::Refused => outbox.record_attempt(&batch.attempt("chat", now_ms, Some(String::new()))),
                Outcome::NotRecorded => {}
            }
            prop_assert!(message_count <= MESSAGE_BURST + now_ms / MESSAGE_INTERVAL_MS);
        }
        prop_assert_eq!(recorded_number, queued_count);
    }
}
