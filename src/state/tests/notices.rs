//! Notices: which copies are notified of an operation, which are waited for, and when a notice is over.

use super::*;
use crate::storage::snapshot::encode;

/// Both copies of `drbd` run, and operations on them must be announced.
pub fn notifying_cluster() -> StateFixture {
    let mut case = StateFixture::new();
    case.state.feature_level = 1;
    case.world.spec.clones.get_mut("ms").unwrap().notify = true;
    case.push("2");
    case.probe_all();
    // Starts need no announcement before the feature level is raised.
    case.run("drbd:0@n1");
    case.run("drbd:1@n2");
    case.state.feature_level = 2;
    case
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
        let (claim, (number, notice)) = (self.claim_at(key_text), self.state.notices.iter().next_back().unwrap());
        Command::Notified(CloneNotificationResult {
            notice: *number,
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

    /// The stage of the only notice, and the copies that must still answer, such as `Before drbd:0@n1 drbd:1@n2`. Empty
    /// if there is no notice.
    fn notice_summary(&self) -> String {
        assert!(self.state.notices.len() < 2);
        let Some(notice) = self.state.notices.values().next() else { return String::new() };
        let awaited: Vec<_> = notice.awaited_answers.keys().map(|key| format!(" {key}")).collect();
        format!("{:?}{}", notice.stage, awaited.concat())
    }
}

#[test]
fn every_active_instance_is_notified_before_and_after_a_promotion() {
    let mut case = notifying_cluster();
    case.add_assignment("drbd:0@n1", Role::Promoted);
    case.announce(ActionKind::Promote, &["drbd:0@n1"]);
    assert_eq!(case.notice_summary(), "Before drbd:0@n1 drbd:1@n2");
    let copies = &case.state.notices.values().next().unwrap().replica_lists;
    assert_eq!(copies.promote, [(instance_id("drbd:0"), "n1".into())]);
    assert_eq!((copies.active.len(), copies.unpromoted.len(), copies.promoted.len()), (2, 2, 0));
    case.answer_notice("drbd:1@n2");
    assert_eq!(case.notice_summary(), "Before drbd:0@n1");
    let early = case.advance("drbd:0@n1", Phase::Promoting);
    assert!(matches!(early, Err(Refusal::NotAllowed { .. })), "asked for before it was announced: {early:?}");
    case.answer_notice("drbd:0@n1");
    assert_eq!(case.notice_summary(), "Doing");
    case.advance("drbd:0@n1", Phase::Promoting).unwrap();
    assert_eq!(case.notice_summary(), "Doing");
    case.report("drbd:0@n1", ActionKind::Promote, 0).unwrap();
    assert_eq!(case.notice_summary(), "After drbd:0@n1 drbd:1@n2");
    case.answer_notice("drbd:0@n1");
    case.answer_notice("drbd:1@n2");
    assert_eq!(case.notice_summary(), "");
}

#[test]
fn starts_and_stops_notify_the_instances_that_are_active_at_that_moment() {
    let mut case = notifying_cluster();
    case.stop("drbd:1@n2");
    case.announce(ActionKind::Start, &["drbd:1@n2"]);
    assert_eq!(case.notice_summary(), "Before drbd:0@n1");
    assert_eq!(case.state.notices.values().next().unwrap().replica_lists.inactive, [instance_id("drbd:1")]);
    let early = case.claim("drbd:1@n2");
    assert!(matches!(early, Err(Refusal::NotAllowed { .. })), "asked for before it was announced: {early:?}");
    case.answer_notice("drbd:0@n1");
    case.claim("drbd:1@n2").unwrap();
    case.report("drbd:1@n2", ActionKind::Start, 0).unwrap();
    assert_eq!(case.notice_summary(), "After drbd:0@n1 drbd:1@n2");
    case.answer_notice("drbd:0@n1");
    case.answer_notice("drbd:1@n2");
    case.announce(ActionKind::Stop, &["drbd:1@n2"]);
    assert_eq!(case.notice_summary(), "Before drbd:0@n1 drbd:1@n2");
    case.answer_notice("drbd:0@n1");
    case.answer_notice("drbd:1@n2");
    case.stop("drbd:1@n2");
    assert_eq!(case.notice_summary(), "After drbd:0@n1");
}

#[test]
fn a_notify_that_failed_or_timed_out_blocks_nothing_and_is_reported() {
    let mut case = notifying_cluster();
    case.announce(ActionKind::Stop, &["drbd:1@n2"]);
    let index = LogIndex(case.state.index.0 + 1);
    let late = case.notified_command("drbd:0@n1", ExecStatus::TimedOut);
    let (answers, events) = case.state.apply(index, &Entry { at_ms: 0, commands: vec![late.clone()] });
    assert_eq!(answers, [Ok(())]);
    assert_eq!(events[0].text, "notify before stop of drbd:0@n1 timed out: no");
    assert_eq!(case.try_apply(late), Err(Refusal::NothingToDo), "an answer counts once");
    case.apply_ok(case.notified_command("drbd:1@n2", ExecStatus::Exited(1)));
    assert_eq!(case.notice_summary(), "Doing");
    assert!(case.claim_at("drbd:0@n1").failure.is_none());
    assert!(case.state.history.values().all(|record| record.fail_count == 0));
}

#[test]
fn lost_stopped_and_unmanaged_instances_are_not_waited_for() {
    let mut case = notifying_cluster();
    case.announce(ActionKind::Stop, &["drbd:1@n2"]);
    let mut lost = StateFixture { state: case.state.clone(), world: case.world.clone() };
    lost.suspect("n2");
    assert_eq!(lost.notice_summary(), "Before drbd:0@n1");
    lost.answer_notice("drbd:0@n1");
    let attempt = lost.fence("n2", "n1");
    lost.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    assert_eq!(lost.notice_summary(), "After drbd:0@n1", "a copy that was fenced does not run any more either");

    let scope = OverrideScope::Node("n1".into());
    let (kind, by, reason) = (OverrideKind::Maintenance, "ann".to_owned(), "disks".to_owned());
    case.apply_ok(Command::SetOverride { scope, kind, by, reason, expires_ms: None });
    assert_eq!(case.notice_summary(), "Before drbd:1@n2");
    case.monitor("drbd:1@n2", MonitorResult::Stopped).unwrap();
    assert_eq!(case.notice_summary(), "Doing", "what died cannot be told");
}

#[test]
fn an_operation_that_fails_or_is_withdrawn_ends_its_notice() {
    let mut case = notifying_cluster();
    case.add_assignment("drbd:0@n1", Role::Promoted);
    case.announce(ActionKind::Promote, &["drbd:0@n1"]);
    let number = *case.state.notices.keys().next().unwrap();
    let mut failed = StateFixture { state: case.state.clone(), world: case.world.clone() };
    failed.answer_notice("drbd:0@n1");
    failed.answer_notice("drbd:1@n2");
    failed.advance("drbd:0@n1", Phase::Promoting).unwrap();
    failed.report("drbd:0@n1", ActionKind::Promote, 1).unwrap();
    assert_eq!(failed.notice_summary(), "");

    let withdraw =
        |incarnation| Command::WithdrawNotification { notice: number, key: claim_key("drbd:0@n1"), incarnation };
    assert!(case.try_apply(withdraw(incarnation("n1", 1, 9))).is_err());
    case.apply_ok(withdraw(incarnation("n1", 1, 1)));
    assert_eq!(case.notice_summary(), "");
    assert_eq!(case.try_apply(withdraw(incarnation("n1", 1, 1))), Err(Refusal::NothingToDo));
}

#[test]
fn an_operation_is_announced_once_and_only_for_clones_with_notify() {
    let mut case = notifying_cluster();
    let stop = case.announce_command(ActionKind::Stop, &["drbd:1@n2"]);
    case.apply_ok(stop.clone());
    assert_eq!(case.try_apply(stop), Err(Refusal::NothingToDo));
    // These cannot be announced: a monitor, an operation on a copy that does not exist, and one on a resource without
    // `notify`.
    case.run("db@n1");
    for (operation, key_text) in
        [(ActionKind::Monitor, "drbd:0@n1"), (ActionKind::Promote, "drbd:1@n3"), (ActionKind::Stop, "db@n1")]
    {
        let command = case.announce_command(operation, &[key_text]);
        assert_eq!(case.try_apply(command), Err(Refusal::NothingToDo), "{operation} {key_text}");
    }
    case.state.feature_level = 1;
    let early = case.announce_command(ActionKind::Stop, &["drbd:0@n1"]);
    assert!(matches!(case.try_apply(early), Err(Refusal::NotAllowed { .. })));
}

#[test]
fn a_state_that_needs_nothing_of_format_2_is_stored_as_format_1() {
    let mut case = notifying_cluster();
    case.state.durations.clear();
    assert_eq!(encode(&case.state)[0], 1);
    case.announce(ActionKind::Stop, &["drbd:1@n2"]);
    assert_eq!(encode(&case.state)[0], 2);
}

#[test]
fn a_withdrawn_operation_is_refused_and_a_running_one_is_not_announced_again() {
    let mut case = notifying_cluster();
    case.add_assignment("drbd:0@n1", Role::Promoted);
    let withdraw = |case: &StateFixture| Command::WithdrawNotification {
        notice: *case.state.notices.keys().next_back().unwrap(),
        key: claim_key("drbd:0@n1"),
        incarnation: case.state.nodes["n1"].incarnation.clone(),
    };
    case.announce(ActionKind::Promote, &["drbd:0@n1"]);
    case.answer_notice("drbd:0@n1");
    case.answer_notice("drbd:1@n2");
    case.apply_ok(withdraw(&case));
    let late = case.advance("drbd:0@n1", Phase::Promoting);
    assert!(matches!(&late, Err(Refusal::NotAllowed { reason: why }) if why.contains("nobody announced")), "{late:?}");
    case.announce(ActionKind::Promote, &["drbd:0@n1"]);
    case.answer_notice("drbd:0@n1");
    case.answer_notice("drbd:1@n2");
    case.advance("drbd:0@n1", Phase::Promoting).unwrap();
    case.apply_ok(withdraw(&case));
    assert_eq!(case.try_apply(case.announce_command(ActionKind::Promote, &["drbd:0@n1"])), Err(Refusal::NothingToDo));
}

#[test]
fn a_primary_that_is_fenced_counts_as_demoted_and_stopped() {
    let mut case = notifying_cluster();
    case.state.feature_level = STORAGE_FORMAT_3_FEATURE_LEVEL;
    case.state.claims.get_mut(&claim_key("drbd:1@n2")).unwrap().role = Role::Promoted;
    case.suspect("n2");
    let attempt = case.fence("n2", "n1");
    case.report_fence_result(attempt, FenceOutcome::Off).unwrap();
    let operations: Vec<_> = case.state.notices.values().map(|notice| notice.operation).collect();
    assert_eq!(operations, [ActionKind::Demote, ActionKind::Stop]);
    case.answer_notice("drbd:0@n1");
    assert_eq!(case.notice_summary(), "After drbd:0@n1");
    assert_eq!(
        case.state.notices.values().next().unwrap().replica_lists.demote,
        [(instance_id("drbd:1"), "n2".into())]
    );
}

#[test]
fn a_maintenance_does_not_stand_in_for_the_notice_before_a_start() {
    let mut case = notifying_cluster();
    case.state.feature_level = STORAGE_FORMAT_3_FEATURE_LEVEL;
    case.stop("drbd:1@n2");
    case.announce(ActionKind::Start, &["drbd:1@n2"]);
    let (kind, by, reason) = (OverrideKind::Maintenance, "ann".to_owned(), "disks".to_owned());
    case.apply_ok(Command::SetOverride { scope: OverrideScope::Cluster, kind, by, reason, expires_ms: None });
    assert_eq!(case.notice_summary(), "");
}

#[test]
fn of_a_start_and_a_promotion_announced_together_the_later_one_is_announced_again() {
    let (start, promotion) = ((ActionKind::Start, "drbd:1@n2"), (ActionKind::Promote, "drbd:0@n1"));
    let begin = |case: &mut StateFixture, (operation, key_text)| match operation {
        ActionKind::Start => case.claim(key_text),
        _ => case.advance(key_text, Phase::Promoting),
    };
    for (first, later) in [(start, promotion), (promotion, start)] {
        let mut case = notifying_cluster();
        case.state.feature_level = STORAGE_FORMAT_3_FEATURE_LEVEL;
        case.stop("drbd:1@n2");
        case.add_assignment("drbd:0@n1", Role::Promoted);
        for (operation, key_text) in [start, promotion] {
            case.announce(operation, &[key_text]);
            case.answer_notice("drbd:0@n1");
        }
        begin(&mut case, first).unwrap();
        assert!(begin(&mut case, later).is_err());
        assert!(case.try_apply(case.announce_command(later.0, &[later.1])).is_err());
        case.report(first.1, first.0, 0).unwrap();
        case.announce(later.0, &[later.1]);
        let copies = &case.state.clone_notification_for(later.0, &claim_key(later.1)).unwrap().1.replica_lists;
        assert_eq!((copies.promoted.len(), copies.active.len()), if later == start { (1, 1) } else { (0, 2) });
    }
}
