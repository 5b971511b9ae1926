//! Clone notifications: which replicas are notified of an operation, which must answer, and when a notification ends.

use super::*;
use crate::storage::snapshot::encode;

/// A cluster in which both replicas of `drbd` run, and the clone has `notify: true`.
pub fn notifying_cluster() -> StateFixture {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = 1;
    fixture.manifests.spec.clones.get_mut("ms").unwrap().notify = true;
    fixture.push("2");
    fixture.probe_all();
    // Starts need no announcement before the feature level is raised.
    fixture.run("drbd:0@n1");
    fixture.run("drbd:1@n2");
    fixture.state.feature_level = 2;
    fixture
}

impl StateFixture {
    pub fn announce_command(&self, operation: ActionKind, key_texts: &[&str]) -> Command {
        let keys: Vec<_> = key_texts.iter().map(|key_text| claim_key(key_text)).collect();
        Command::RequestNotification(CloneNotificationRequest {
            node: keys[0].node.clone(),
            incarnation: self.state.nodes[&keys[0].node].incarnation.clone(),
            resource: keys[0].instance.resource.clone(),
            operation,
            planned: keys.iter().map(|key| (operation, key.clone())).collect(),
            keys,
        })
    }

    pub fn notified_command(&self, key_text: &str, status: ExecStatus) -> Command {
        let claim = self.claim_at(key_text);
        let (notification_id, notice) = self.state.notices.iter().next_back().unwrap();
        Command::Notified(CloneNotificationResult {
            notice: *notification_id,
            stage: notice.stage,
            key: claim_key(key_text),
            epoch: claim.epoch,
            incarnation: claim.incarnation.clone(),
            status,
            text: "no".into(),
        })
    }

    fn announce(&mut self, operation: ActionKind, key_texts: &[&str]) {
        self.apply_ok(self.announce_command(operation, key_texts));
    }

    fn answer_notice(&mut self, key_text: &str) {
        self.apply_ok(self.notified_command(key_text, ExecStatus::Exited(0)));
    }

    /// The stage of the only notification, and the replicas that must still answer, such as
    /// `Before drbd:0@n1 drbd:1@n2`. Empty if there is no notification.
    fn notice_summary(&self) -> String {
        assert!(self.state.notices.len() < 2);
        let Some(notice) = self.state.notices.values().next() else { return String::new() };
        let awaited_keys: Vec<_> = notice.awaited_answers.keys().map(|key| format!(" {key}")).collect();
        format!("{:?}{}", notice.stage, awaited_keys.concat())
    }
}

#[test]
fn every_active_instance_is_notified_before_and_after_a_promotion() {
    let mut fixture = notifying_cluster();
    fixture.add_assignment("drbd:0@n1", Role::Promoted);
    fixture.announce(ActionKind::Promote, &["drbd:0@n1"]);
    assert_eq!(fixture.notice_summary(), "Before drbd:0@n1 drbd:1@n2");
    let replica_lists = &fixture.state.notices.values().next().unwrap().replica_lists;
    assert_eq!(replica_lists.promote, [(instance_id("drbd:0"), "n1".into())]);
    assert_eq!((replica_lists.active.len(), replica_lists.unpromoted.len(), replica_lists.promoted.len()), (2, 2, 0));
    fixture.answer_notice("drbd:1@n2");
    assert_eq!(fixture.notice_summary(), "Before drbd:0@n1");
    let early_result = fixture.advance("drbd:0@n1", Phase::Promoting);
    assert!(
        matches!(early_result, Err(Refusal::NotAllowed { .. })),
        "asked for before it was announced: {early_result:?}"
    );
    fixture.answer_notice("drbd:0@n1");
    assert_eq!(fixture.notice_summary(), "Doing");
    fixture.advance("drbd:0@n1", Phase::Promoting).unwrap();
    assert_eq!(fixture.notice_summary(), "Doing");
    fixture.report("drbd:0@n1", ActionKind::Promote, 0).unwrap();
    assert_eq!(fixture.notice_summary(), "After drbd:0@n1 drbd:1@n2");
    fixture.answer_notice("drbd:0@n1");
    fixture.answer_notice("drbd:1@n2");
    assert_eq!(fixture.notice_summary(), "");
}

#[test]
fn starts_and_stops_notify_the_instances_that_are_active_at_that_moment() {
    let mut fixture = notifying_cluster();
    fixture.stop("drbd:1@n2");
    fixture.announce(ActionKind::Start, &["drbd:1@n2"]);
    assert_eq!(fixture.notice_summary(), "Before drbd:0@n1");
    assert_eq!(fixture.state.notices.values().next().unwrap().replica_lists.inactive, [instance_id("drbd:1")]);
    let early_result = fixture.claim("drbd:1@n2");
    assert!(
        matches!(early_result, Err(Refusal::NotAllowed { .. })),
        "asked for before it was announced: {early_result:?}"
    );
    fixture.answer_notice("drbd:0@n1");
    fixture.claim("drbd:1@n2").unwrap();
    fixture.report("drbd:1@n2", ActionKind::Start, 0).unwrap();
    assert_eq!(fixture.notice_summary(), "After drbd:0@n1 drbd:1@n2");
    fixture.answer_notice("drbd:0@n1");
    fixture.answer_notice("drbd:1@n2");
    fixture.announce(ActionKind::Stop, &["drbd:1@n2"]);
    assert_eq!(fixture.notice_summary(), "Before drbd:0@n1 drbd:1@n2");
    fixture.answer_notice("drbd:0@n1");
    fixture.answer_notice("drbd:1@n2");
    fixture.stop("drbd:1@n2");
    assert_eq!(fixture.notice_summary(), "After drbd:0@n1");
}

#[test]
fn a_notify_that_failed_or_timed_out_blocks_nothing_and_is_reported() {
    let mut fixture = notifying_cluster();
    fixture.announce(ActionKind::Stop, &["drbd:1@n2"]);
    let index = LogIndex(fixture.state.index.0 + 1);
    let timed_out_answer = fixture.notified_command("drbd:0@n1", ExecStatus::TimedOut);
    let (results, events) = fixture.state.apply(index, &Entry { at_ms: 0, commands: vec![timed_out_answer.clone()] });
    assert_eq!(results, [Ok(())]);
    expect!["notify action of drbd:0 on n1 (before stop) timed out: no"].assert_eq(&events[0].text);
    assert_eq!(fixture.try_apply(timed_out_answer), Err(Refusal::NothingToDo), "an answer counts once");
    fixture.apply_ok(fixture.notified_command("drbd:1@n2", ExecStatus::Exited(1)));
    assert_eq!(fixture.notice_summary(), "Doing");
    assert!(fixture.claim_at("drbd:0@n1").failure.is_none());
    assert!(fixture.state.history.values().all(|record| record.fail_count == 0));
}

#[test]
fn lost_stopped_and_unmanaged_instances_are_not_waited_for() {
    let mut fixture = notifying_cluster();
    fixture.announce(ActionKind::Stop, &["drbd:1@n2"]);
    let mut with_lost_node = StateFixture { state: fixture.state.clone(), manifests: fixture.manifests.clone() };
    with_lost_node.suspect("n2");
    assert_eq!(with_lost_node.notice_summary(), "Before drbd:0@n1");
    with_lost_node.answer_notice("drbd:0@n1");
    let attempt = with_lost_node.fence("n2", "n1");
    with_lost_node.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(
        with_lost_node.notice_summary(),
        "After drbd:0@n1",
        "a copy that was fenced does not run any more either"
    );

    let scope = OverrideScope::Node("n1".into());
    let kind = OverrideKind::Maintenance;
    let by = "ann".to_owned();
    let reason = "disks".to_owned();
    fixture.apply_ok(Command::SetOverride { scope, kind, by, reason, expires_ms: None });
    assert_eq!(fixture.notice_summary(), "Before drbd:1@n2");
    fixture.monitor("drbd:1@n2", MonitorResult::Stopped).unwrap();
    assert_eq!(fixture.notice_summary(), "Doing", "what died cannot be told");
}

#[test]
fn an_operation_that_fails_or_is_withdrawn_ends_its_notice() {
    let mut fixture = notifying_cluster();
    fixture.add_assignment("drbd:0@n1", Role::Promoted);
    fixture.announce(ActionKind::Promote, &["drbd:0@n1"]);
    let notification_id = *fixture.state.notices.keys().next().unwrap();
    let mut with_failed_promotion = StateFixture { state: fixture.state.clone(), manifests: fixture.manifests.clone() };
    with_failed_promotion.answer_notice("drbd:0@n1");
    with_failed_promotion.answer_notice("drbd:1@n2");
    with_failed_promotion.advance("drbd:0@n1", Phase::Promoting).unwrap();
    with_failed_promotion.report("drbd:0@n1", ActionKind::Promote, 1).unwrap();
    assert_eq!(with_failed_promotion.notice_summary(), "");

    let withdraw_command = |incarnation| Command::WithdrawNotification {
        notice: notification_id,
        key: claim_key("drbd:0@n1"),
        incarnation,
    };
    assert!(fixture.try_apply(withdraw_command(incarnation("n1", 1, 9))).is_err());
    fixture.apply_ok(withdraw_command(incarnation("n1", 1, 1)));
    assert_eq!(fixture.notice_summary(), "");
    assert_eq!(fixture.try_apply(withdraw_command(incarnation("n1", 1, 1))), Err(Refusal::NothingToDo));
}

#[test]
fn an_operation_is_announced_once_and_only_for_clones_with_notify() {
    let mut fixture = notifying_cluster();
    let announce_stop = fixture.announce_command(ActionKind::Stop, &["drbd:1@n2"]);
    fixture.apply_ok(announce_stop.clone());
    assert_eq!(fixture.try_apply(announce_stop), Err(Refusal::NothingToDo));
    // These cannot be announced: a monitor, an operation on a replica that does not exist, and one on a resource
    // without `notify`.
    fixture.run("db@n1");
    for (operation, key_text) in
        [(ActionKind::Monitor, "drbd:0@n1"), (ActionKind::Promote, "drbd:1@n3"), (ActionKind::Stop, "db@n1")]
    {
        let command = fixture.announce_command(operation, &[key_text]);
        assert_eq!(fixture.try_apply(command), Err(Refusal::NothingToDo), "{operation} {key_text}");
    }
    fixture.state.feature_level = 1;
    let announcement_at_level_1 = fixture.announce_command(ActionKind::Stop, &["drbd:0@n1"]);
    assert!(matches!(fixture.try_apply(announcement_at_level_1), Err(Refusal::NotAllowed { .. })));
}

#[test]
fn a_state_that_needs_nothing_of_format_2_is_stored_as_format_1() {
    let mut fixture = notifying_cluster();
    fixture.state.durations.clear();
    assert_eq!(encode(&fixture.state)[0], 1);
    fixture.announce(ActionKind::Stop, &["drbd:1@n2"]);
    assert_eq!(encode(&fixture.state)[0], 2);
}

#[test]
fn a_withdrawn_operation_is_refused_and_a_running_one_is_not_announced_again() {
    let mut fixture = notifying_cluster();
    fixture.add_assignment("drbd:0@n1", Role::Promoted);
    let withdraw_command = |fixture: &StateFixture| Command::WithdrawNotification {
        notice: *fixture.state.notices.keys().next_back().unwrap(),
        key: claim_key("drbd:0@n1"),
        incarnation: fixture.state.nodes["n1"].incarnation.clone(),
    };
    fixture.announce(ActionKind::Promote, &["drbd:0@n1"]);
    fixture.answer_notice("drbd:0@n1");
    fixture.answer_notice("drbd:1@n2");
    fixture.apply_ok(withdraw_command(&fixture));
    let result_after_withdrawal = fixture.advance("drbd:0@n1", Phase::Promoting);
    assert_not_allowed(result_after_withdrawal, expect!["the other instances have not been notified of the promote"]);
    fixture.announce(ActionKind::Promote, &["drbd:0@n1"]);
    fixture.answer_notice("drbd:0@n1");
    fixture.answer_notice("drbd:1@n2");
    fixture.advance("drbd:0@n1", Phase::Promoting).unwrap();
    fixture.apply_ok(withdraw_command(&fixture));
    assert_eq!(
        fixture.try_apply(fixture.announce_command(ActionKind::Promote, &["drbd:0@n1"])),
        Err(Refusal::NothingToDo)
    );
}

#[test]
fn a_primary_that_is_fenced_counts_as_demoted_and_stopped() {
    let mut fixture = notifying_cluster();
    fixture.state.feature_level = Feature::CloneNotificationsFollowClaims.level();
    fixture.state.claims.get_mut(&claim_key("drbd:1@n2")).unwrap().role = Role::Promoted;
    fixture.suspect("n2");
    let attempt = fixture.fence("n2", "n1");
    fixture.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    let operations: Vec<_> = fixture.state.notices.values().map(|notice| notice.operation).collect();
    assert_eq!(operations, [ActionKind::Demote, ActionKind::Stop]);
    fixture.answer_notice("drbd:0@n1");
    assert_eq!(fixture.notice_summary(), "After drbd:0@n1");
    assert_eq!(
        fixture.state.notices.values().next().unwrap().replica_lists.demote,
        [(instance_id("drbd:1"), "n2".into())]
    );
}

#[test]
fn a_maintenance_cancels_the_notification_before_a_start() {
    let mut fixture = notifying_cluster();
    fixture.state.feature_level = Feature::CloneNotificationsFollowClaims.level();
    fixture.stop("drbd:1@n2");
    fixture.announce(ActionKind::Start, &["drbd:1@n2"]);
    let kind = OverrideKind::Maintenance;
    let by = "ann".to_owned();
    let reason = "disks".to_owned();
    fixture.apply_ok(Command::SetOverride { scope: OverrideScope::Cluster, kind, by, reason, expires_ms: None });
    assert_eq!(fixture.notice_summary(), "");
}

#[test]
fn of_a_start_and_a_promotion_announced_together_the_later_one_is_announced_again() {
    let start = (ActionKind::Start, "drbd:1@n2");
    let promotion = (ActionKind::Promote, "drbd:0@n1");
    let begin_operation = |fixture: &mut StateFixture, (operation, key_text)| match operation {
        ActionKind::Start => fixture.claim(key_text),
        _ => fixture.advance(key_text, Phase::Promoting),
    };
    for (first_operation, later_operation) in [(start, promotion), (promotion, start)] {
        let mut fixture = notifying_cluster();
        fixture.state.feature_level = Feature::CloneNotificationsFollowClaims.level();
        fixture.stop("drbd:1@n2");
        fixture.add_assignment("drbd:0@n1", Role::Promoted);
        for (operation, key_text) in [start, promotion] {
            fixture.announce(operation, &[key_text]);
            fixture.answer_notice("drbd:0@n1");
        }
        begin_operation(&mut fixture, first_operation).unwrap();
        assert!(begin_operation(&mut fixture, later_operation).is_err());
        assert!(fixture.try_apply(fixture.announce_command(later_operation.0, &[later_operation.1])).is_err());
        fixture.report(first_operation.1, first_operation.0, 0).unwrap();
        fixture.announce(later_operation.0, &[later_operation.1]);
        let replica_lists = &fixture
            .state
            .clone_notification_for(later_operation.0, &claim_key(later_operation.1))
            .unwrap()
            .1
            .replica_lists;
        assert_eq!(
            (replica_lists.promoted.len(), replica_lists.active.len()),
            if later_operation == start { (1, 1) } else { (0, 2) }
        );
    }
}

#[test]
fn a_failed_replica_is_notified_before_its_own_stop_only() {
    for (level, stopped, expected) in [
        (5, "drbd:1@n2", "Before drbd:0@n1 drbd:1@n2"),
        (5, "drbd:0@n1", "Before drbd:0@n1"),
        (4, "drbd:1@n2", "Before drbd:0@n1"),
    ] {
        let mut fixture = notifying_cluster();
        fixture.state.feature_level = level;
        fixture.monitor("drbd:1@n2", MonitorResult::Failed).unwrap();
        fixture.announce(ActionKind::Stop, &[stopped]);
        assert_eq!(fixture.notice_summary(), expected);
    }
}

#[test]
fn a_promotion_names_the_primary_that_was_demoted_for_it() {
    let mut fixture = notifying_cluster();
    fixture.state.feature_level = 5;
    fixture.state.claims.get_mut(&claim_key("drbd:0@n1")).unwrap().role = Role::Promoted;
    fixture.announce(ActionKind::Demote, &["drbd:0@n1"]);
    fixture.advance("drbd:0@n1", Phase::Demoting).unwrap();
    fixture.report("drbd:0@n1", ActionKind::Demote, 0).unwrap();

    fixture.add_assignment("drbd:1@n2", Role::Promoted);
    fixture.announce(ActionKind::Promote, &["drbd:1@n2"]);
    let lists = &fixture.state.notices.values().next_back().unwrap().replica_lists;
    assert_eq!(lists.promoted, [(instance_id("drbd:0"), "n1".into())]);
    assert_eq!((&lists.demote, &lists.unpromoted), (&lists.promoted, &lists.promote));

    fixture.answer_notice("drbd:0@n1");
    fixture.answer_notice("drbd:1@n2");
    fixture.advance("drbd:1@n2", Phase::Promoting).unwrap();
    fixture.manifests.resource_mut("drbd").agent = "ocf:heartbeat:pgsqlms".parse().unwrap();
    fixture.push("3");
    for node in fixture.state.nodes.values_mut() {
        node.permanent_attributes.insert("master-drbd".into(), "1001".into());
    }
    fixture.report("drbd:1@n2", ActionKind::Promote, 0).unwrap();
    assert!(fixture.state.outgoing_primaries.is_empty());
    let score_counts = Vec::from_iter(fixture.state.nodes.values().map(|node| node.permanent_attributes.len()));
    assert_eq!(score_counts, [1, 1, 0], "n3 has missed the promotion");
}

#[test]
fn the_stop_of_a_restart_names_the_start() {
    let mut fixture = notifying_cluster();
    fixture.state.feature_level = 5;
    let Command::RequestNotification(mut request) = fixture.announce_command(ActionKind::Stop, &["drbd:0@n1"]) else {
        unreachable!()
    };
    request.planned.extend(["drbd:0@n1", "drbd:1@n2"].map(|key| (ActionKind::Start, claim_key(key))));
    fixture.apply_ok(Command::RequestNotification(request));
    let lists = &fixture.state.notices.values().next().unwrap().replica_lists;
    assert_eq!(lists.start, [(instance_id("drbd:0"), "n1".into())]);
}
