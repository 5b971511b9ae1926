//! Commits on trial, the return to an earlier commit, and held revisions.

use super::*;
use crate::deploy::rollout::{RolledBackRevision, Trial};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(20);

/// Revision `1` is good; `2`, with another `db`, is on trial.
fn cluster_on_trial(by: ConfirmedBy) -> StateFixture {
    let mut case = StateFixture::new();
    case.state.feature_level = FEATURE_LEVEL;
    case.world.spec.cluster.confirmation = Some(CommitConfirmation { deadline: DEADLINE, stable: Duration::ZERO, by });
    case.world.resource_mut("db").priority = 7;
    case.push("2");
    case
}

fn revision(text: &str) -> Revision {
    Revision::from(text)
}

impl StateFixture {
    fn overdue_command(&self, text: &str) -> Command {
        Command::TrialOverdue { leader: self.leader(), revision: revision(text), reason: "db is down".into() }
    }

    fn confirm_command(&self, text: &str) -> Command {
        Command::Confirm { leader: Some(self.leader()), revision: revision(text), by: "healthy".into() }
    }

    fn advance_time(&mut self, duration: Duration) {
        let elapsed_ms = duration.as_millis() as u64;
        self.apply_ok(Command::Tick { leader: self.leader(), elapsed_ms: 0, wall_ms: 1_000_000 });
        self.apply_ok(Command::Tick { leader: self.leader(), elapsed_ms, wall_ms: 0 });
    }

    fn target_revision(&self) -> &str {
        self.state.target.as_ref().unwrap().revision.as_str()
    }
}

#[test]
fn a_commit_not_confirmed_in_time_is_rolled_back_and_main_stays() {
    let mut case = cluster_on_trial(ConfirmedBy::Health);
    assert!(matches!(case.try_apply(case.overdue_command("2")), Err(Refusal::NotAllowed { .. })), "it has time left");
    case.tick(0);
    assert_eq!(case.state.next_expiry_ms(), case.state.rollout.until_ms());
    case.advance_time(DEADLINE);
    let other =
        Command::TrialOverdue { leader: incarnation("n2", 1, 1), revision: revision("2"), reason: String::new() };
    assert_eq!(case.try_apply(other), Err(Refusal::NotLeader));
    assert!(matches!(case.try_apply(case.overdue_command("1")), Err(Refusal::TargetMoved { .. })));
    case.apply_ok(case.overdue_command("2"));
    assert_eq!((case.target_revision(), case.state.git_tip().unwrap().as_str()), ("1", "2"));
    assert_eq!(case.state.spec().unwrap().resources["db"].priority, 0, "its spec was kept");
    assert_eq!(case.state.last_good, None);
    assert_eq!(case.state.specs.len(), 1, "what it returned from is forgotten");
    let decoded = crate::storage::snapshot::decode(&crate::storage::snapshot::encode(&case.state)).unwrap();
    assert_eq!(decoded, case.state, "it is stored");
}

#[test]
fn rolled_back_manifests_are_refused_until_their_hold_is_released() {
    let mut case = cluster_on_trial(ConfirmedBy::Health);
    case.advance_time(DEADLINE);
    case.apply_ok(case.overdue_command("2"));
    // Another commit with the same manifests, only on other lines.
    let (kind, name) = (Kind::Resource, "db".to_owned());
    let moved_origin = Origin { file: "db.yaml".into(), line: 9, column: 1 };
    case.world.spec.origins.insert(DocumentRef { kind, name }, moved_origin);
    let (digest, chunks) = spec_to_chunks(&case.world.spec);
    for (number, bytes) in chunks.into_iter().enumerate() {
        case.apply_ok(Command::SpecChunk { digest, number: number as u32, total: 1, bytes });
    }
    let set_target =
        Command::SetTarget { revision: revision("3"), parent: Some(revision("1")), spec: digest, by: "b".into() };
    assert_eq!(
        case.try_apply(set_target.clone()),
        Err(Refusal::RolledBack { revision: revision("2"), reason: "db is down".into() })
    );
    let release = Command::AllowRolledBackCommit { revision: revision("2"), by: "b".into() };
    case.apply_ok(release.clone());
    assert_eq!(case.try_apply(release), Err(Refusal::NothingToDo));
    case.apply_ok(set_target);
    assert_eq!((case.target_revision(), case.state.git_tip().unwrap().as_str()), ("3", "3"));
    assert!(matches!(case.state.rollout.trial, Trial::On { .. }), "it is tried anew");
}

#[test]
fn a_confirmed_commit_is_never_rolled_back_automatically() {
    let mut case = cluster_on_trial(ConfirmedBy::Operator);
    let operator_confirm = Command::Confirm { leader: None, revision: revision("2"), by: "ann".into() };
    case.apply_ok(operator_confirm.clone());
    assert_eq!(case.try_apply(operator_confirm), Err(Refusal::NothingToDo));
    case.advance_time(DEADLINE);
    assert_eq!(case.try_apply(case.overdue_command("2")), Err(Refusal::NothingToDo));
    assert_eq!((case.target_revision(), case.state.next_expiry_ms()), ("2", None));
}

#[test]
fn one_rollback_never_leads_to_another() {
    let mut case = cluster_on_trial(ConfirmedBy::Health);
    case.world.resource_mut("db").priority = 8;
    case.push("3");
    assert_eq!(case.state.last_good.as_ref().unwrap().revision.as_str(), "1", "2 was never good");
    case.world.spec.cluster.confirmation = None;
    case.advance_time(DEADLINE);
    case.apply_ok(case.overdue_command("3"));
    assert_eq!(case.target_revision(), "1");
    assert_eq!(case.state.rollout.trial, Trial::Off, "as 1 asks for");
    let rollback_command =
        |from: &str| Command::Rollback { from: revision(from), by: "ann".into(), reason: "why not".into() };
    assert!(matches!(case.try_apply(rollback_command("1")), Err(Refusal::NotAllowed { .. })));
}

#[test]
fn an_unhealthy_rollback_target_raises_an_alarm_and_stays() {
    let mut case = cluster_on_trial(ConfirmedBy::Operator);
    case.apply_ok(case.confirm_command("2"));
    case.apply_ok(Command::TargetTookEffect { leader: case.leader(), revision: revision("2") });
    case.world.resource_mut("db").priority = 8;
    case.push("3");
    case.advance_time(DEADLINE);
    case.apply_ok(case.overdue_command("3"));
    let is_confirmed_by_health =
        matches!(case.state.rollout.trial, Trial::On { is_rollback: true, by: ConfirmedBy::Health, .. });
    assert!(is_confirmed_by_health, "a person who was not there for the commit is not there for the return");
    assert!(case.state.alarms.is_empty());
    case.advance_time(DEADLINE);
    case.apply_ok(case.overdue_command("2"));
    assert_eq!((case.target_revision(), case.state.alarms.len()), ("2", 1));
    // If the next push is not good, the cluster still returns to `2`.
    case.world.resource_mut("db").priority = 9;
    case.push("4");
    assert_eq!(case.state.last_good.as_ref().unwrap().revision.as_str(), "2");
}

#[test]
fn without_a_last_good_target_an_overdue_commit_stays_and_may_be_confirmed() {
    let mut case = cluster_on_trial(ConfirmedBy::Health);
    case.state.last_good = None;
    case.advance_time(DEADLINE);
    case.apply_ok(case.overdue_command("2"));
    assert_eq!((case.target_revision(), case.state.alarms.len()), ("2", 1));
    assert!(matches!(case.state.rollout.trial, Trial::Failed { .. }));
    assert_eq!(case.try_apply(case.overdue_command("2")), Err(Refusal::NothingToDo));
    case.apply_ok(case.confirm_command("2"));
    assert!(matches!(case.state.rollout.trial, Trial::Passed { .. }));
}

#[test]
fn unchanged_resources_that_did_not_run_before_are_excused_from_the_trial() {
    let case = cluster_on_trial(ConfirmedBy::Health);
    let excused = case.state.rollout.excused().unwrap();
    assert!(excused.contains("web") && excused.contains("drbd"), "nothing ran: {excused:?}");
    assert!(!excused.contains("db"), "it was changed");
}

#[test]
fn an_operator_rolls_back_without_a_trial_and_may_reset_main() {
    let mut case = StateFixture::new();
    case.world.resource_mut("db").priority = 7;
    case.push("2");
    let spec = case.state.last_good.as_ref().unwrap().spec;
    let rollback_command =
        |from: &str| Command::Rollback { from: revision(from), by: "ann".into(), reason: "slow".into() };
    assert!(matches!(case.try_apply(rollback_command("1")), Err(Refusal::TargetMoved { .. })));
    case.apply_ok(rollback_command("2"));
    assert_eq!((case.target_revision(), case.state.git_tip().unwrap().as_str()), ("1", "2"));
    let reset_to_target =
        Command::SetTarget { revision: revision("1"), parent: Some(revision("1")), spec, by: "b".into() };
    case.apply_ok(reset_to_target);
    assert_eq!(case.state.git_tip().unwrap().as_str(), "1");
}

#[test]
fn holds_are_bounded_and_the_oldest_goes() {
    let mut case = StateFixture::new();
    for number in 0..40 {
        case.world.resource_mut("db").priority = 100 + number;
        case.push(&format!("bad-{number}"));
        let from = revision(&format!("bad-{number}"));
        case.apply_ok(Command::Rollback { from, by: "ann".into(), reason: String::new() });
    }
    let held: Vec<&RolledBackRevision> = case.state.rollout.rolled_back.iter().collect();
    assert_eq!(held.len(), 16);
    assert_eq!(held.last().unwrap().revision.as_str(), "bad-39");
}

#[test]
fn no_new_target_is_accepted_while_changes_are_suspended() {
    let mut case = StateFixture::new();
    let set_override = |kind| Command::SetOverride {
        scope: OverrideScope::Cluster,
        kind,
        by: "ann".into(),
        reason: "audit".into(),
        expires_ms: None,
    };
    case.apply_ok(set_override(OverrideKind::Suspend));
    let spec = case.state.target.as_ref().unwrap().spec;
    let push = Command::SetTarget { revision: revision("2"), parent: Some(revision("1")), spec, by: "b".into() };
    let Err(Refusal::NotAllowed { reason }) = case.try_apply(push) else { panic!("it was taken") };
    assert_eq!(reason, "ann has suspended changes: audit; `hafen resume` ends that");
}

#[test]
fn the_deadline_counts_from_the_push_and_not_from_the_last_tick() {
    let mut case = cluster_on_trial(ConfirmedBy::Health);
    case.tick(0);
    let (now, delay_ms) = (case.state.now_ms, 29_000);
    case.world.resource_mut("db").priority = 8;
    let (spec, chunks) = spec_to_chunks(&case.world.spec);
    let chunk = |(number, bytes)| Command::SpecChunk { digest: spec, number, total: chunks.len() as u32, bytes };
    let mut commands: Vec<Command> = (0..).zip(chunks.clone()).map(chunk).collect();
    commands.push(Command::SetTarget { revision: revision("3"), parent: Some(revision("2")), spec, by: "b".into() });
    let index = LogIndex(case.state.index.0 + 1);
    case.state.apply(index, &Entry { at_ms: now + delay_ms, commands });
    assert_eq!(case.target_revision(), "3");
    assert_eq!(case.state.rollout.until_ms(), Some(now + delay_ms + DEADLINE.as_millis() as u64));
}

#[test]
fn a_push_through_a_node_with_a_wrong_clock_changes_no_deadline() {
    const MONTH_MS: u64 = 30 * 24 * 3_600_000;
    let mut case = cluster_on_trial(ConfirmedBy::Health);
    case.world.resource_mut("db").priority = 8;
    let (spec, chunks) = spec_to_chunks(&case.world.spec);
    let chunk = |(number, bytes)| Command::SpecChunk { digest: spec, number, total: chunks.len() as u32, bytes };
    let mut commands: Vec<Command> = (0..).zip(chunks.clone()).map(chunk).collect();
    commands.push(Command::SetTarget { revision: revision("3"), parent: Some(revision("2")), spec, by: "b".into() });
    case.state.apply(LogIndex(case.state.index.0 + 1), &Entry { at_ms: case.state.now_ms + MONTH_MS, commands });
    case.tick(0);
    assert_eq!(case.state.rollout.until_ms(), Some(case.state.now_ms + DEADLINE.as_millis() as u64));
}

#[test]
fn a_confirmed_commit_that_never_ran_is_not_the_last_good_one() {
    let mut case = cluster_on_trial(ConfirmedBy::Operator);
    case.apply_ok(case.confirm_command("2"));
    case.world.resource_mut("db").priority = 8;
    case.push("3");
    assert_eq!(case.state.last_good.as_ref().unwrap().revision.as_str(), "1");
}
