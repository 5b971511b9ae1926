//! Commits on trial, rollbacks, and the refusal of commits that were rolled back.

use super::*;
use crate::deploy::rollout::{RolledBackRevision, Trial};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(20);

/// A cluster in which commit `1` was good, and commit `2`, which changes `db`, is on trial.
fn cluster_on_trial(by: ConfirmedBy) -> StateFixture {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture.manifests.spec.cluster.confirmation =
        Some(CommitConfirmation { deadline: DEADLINE, healthy_duration: Duration::ZERO, by });
    fixture.manifests.resource_mut("db").priority = 7;
    fixture.push("2");
    fixture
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
    let mut fixture = cluster_on_trial(ConfirmedBy::Health);
    assert!(
        matches!(fixture.try_apply(fixture.overdue_command("2")), Err(Refusal::NotAllowed { .. })),
        "it has time left"
    );
    fixture.tick(0);
    assert_eq!(fixture.state.next_expiry_ms(), fixture.state.rollout.until_ms());
    fixture.advance_time(DEADLINE);
    let overdue_from_non_leader =
        Command::TrialOverdue { leader: incarnation("n2", 1, 1), revision: revision("2"), reason: String::new() };
    assert_eq!(fixture.try_apply(overdue_from_non_leader), Err(Refusal::NotLeader));
    assert!(matches!(fixture.try_apply(fixture.overdue_command("1")), Err(Refusal::TargetMoved { .. })));
    fixture.apply_ok(fixture.overdue_command("2"));
    assert_eq!((fixture.target_revision(), fixture.state.git_tip().unwrap().as_str()), ("1", "2"));
    assert_eq!(fixture.state.spec().unwrap().resources["db"].priority, 0, "its spec was kept");
    assert_eq!(fixture.state.last_good, None);
    assert_eq!(fixture.state.specs.len(), 1, "what it returned from is forgotten");
    let decoded_state = crate::storage::snapshot::decode(&crate::storage::snapshot::encode(&fixture.state)).unwrap();
    assert_eq!(decoded_state, fixture.state, "it is stored");
}

#[test]
fn without_a_good_revision_the_next_commit_is_not_excused_for_what_this_one_broke() {
    let mut fixture = cluster_on_trial(ConfirmedBy::Health);
    fixture.state.last_good = None;
    fixture.manifests.resource_mut("web").priority = 7;
    fixture.push("3");
    assert!(!fixture.state.rollout.excused().unwrap().contains("db"));
}

#[test]
fn a_failure_counts_against_a_commit_only_if_it_follows_it() {
    let mut fixture = cluster_on_trial(ConfirmedBy::Health);
    let db = ResourceId::from("db");
    fixture.run("db@n1");
    fixture.monitor("db@n1", MonitorResult::Stopped).unwrap();
    assert!(fixture.state.explain_failure(&db).is_some());

    // The clock of the node that accepts the next commit is ahead of the last tick.
    fixture.state.target.as_mut().unwrap().accepted_ms = fixture.state.now_ms + 5;
    fixture.stop("db@n1");
    assert_eq!(fixture.state.explain_failure(&db), None);
    fixture.run("db@n1");
    fixture.monitor("db@n1", MonitorResult::Stopped).unwrap();
    assert!(fixture.state.explain_failure(&db).is_some());
}

#[test]
fn a_jump_of_the_clock_at_an_election_does_not_count_against_a_commit() {
    let mut fixture = cluster_on_trial(ConfirmedBy::Health);
    fixture.advance_time(DEADLINE / 2);
    fixture.apply_ok(Command::LeaderStart { node: "n2".into(), incarnation: incarnation("n2", 1, 1), term: 2 });
    let wall_ms = fixture.state.now_ms + 6 * 3_600_000;
    fixture.apply_ok(Command::Tick { leader: fixture.leader(), elapsed_ms: 0, wall_ms });
    assert!(matches!(fixture.try_apply(fixture.overdue_command("2")), Err(Refusal::NotAllowed { .. })));
    fixture.tick(DEADLINE.as_millis() as u64 / 2);
    fixture.apply_ok(fixture.overdue_command("2"));
}

#[test]
fn rolled_back_manifests_are_refused_until_their_hold_is_released() {
    let mut fixture = cluster_on_trial(ConfirmedBy::Health);
    fixture.advance_time(DEADLINE);
    fixture.apply_ok(fixture.overdue_command("2"));
    // Push a commit whose manifests differ from the rolled-back ones only in their line numbers.
    let kind = Kind::Resource;
    let name = "db".to_owned();
    let moved_origin = Origin { file: "db.yaml".into(), line: 9, column: 1 };
    fixture.manifests.spec.origins.insert(DocumentRef { kind, name }, moved_origin);
    let (digest, chunks) = spec_to_chunks(&fixture.manifests.spec);
    for (number, bytes) in chunks.into_iter().enumerate() {
        fixture.apply_ok(Command::SpecChunk { digest, number: number as u32, total: 1, bytes });
    }
    let set_target =
        Command::SetTarget { revision: revision("3"), parent: Some(revision("1")), spec: digest, by: "b".into() };
    assert_eq!(
        fixture.try_apply(set_target.clone()),
        Err(Refusal::RolledBack { revision: revision("2"), reason: "db is down".into() })
    );
    let allow_again = Command::AllowRolledBackCommit { revision: revision("2"), by: "b".into() };
    fixture.apply_ok(allow_again.clone());
    assert_eq!(fixture.try_apply(allow_again), Err(Refusal::NothingToDo));
    fixture.apply_ok(set_target);
    assert_eq!((fixture.target_revision(), fixture.state.git_tip().unwrap().as_str()), ("3", "3"));
    assert!(matches!(fixture.state.rollout.trial, Trial::On { .. }), "it is tried anew");
}

#[test]
fn the_manifests_to_which_a_rollback_returns_are_not_held() {
    let mut fixture = StateFixture::new();
    fixture.state.feature_level = FEATURE_LEVEL;
    let moved_origin = Origin { file: "db.yaml".into(), line: 9, column: 1 };
    fixture.manifests.spec.origins.insert(DocumentRef { kind: Kind::Resource, name: "db".to_owned() }, moved_origin);
    fixture.push("comment");
    fixture.apply_ok(Command::Rollback { from: revision("comment"), by: "ann".into(), reason: String::new() });
    assert_eq!(fixture.state.rollout.rolled_back, []);
    fixture.push("revert");
    assert_eq!(fixture.target_revision(), "revert");
}

#[test]
fn a_confirmed_commit_is_never_rolled_back_automatically() {
    let mut fixture = cluster_on_trial(ConfirmedBy::Operator);
    let operator_confirm = Command::Confirm { leader: None, revision: revision("2"), by: "ann".into() };
    fixture.apply_ok(operator_confirm.clone());
    assert_eq!(fixture.try_apply(operator_confirm), Err(Refusal::NothingToDo));
    fixture.advance_time(DEADLINE);
    assert_eq!(fixture.try_apply(fixture.overdue_command("2")), Err(Refusal::NothingToDo));
    assert_eq!((fixture.target_revision(), fixture.state.next_expiry_ms()), ("2", None));
}

#[test]
fn one_rollback_never_leads_to_another() {
    let mut fixture = cluster_on_trial(ConfirmedBy::Health);
    fixture.manifests.resource_mut("db").priority = 8;
    fixture.push("3");
    assert_eq!(fixture.state.last_good.as_ref().unwrap().revision.as_str(), "1", "2 was never good");
    fixture.manifests.spec.cluster.confirmation = None;
    fixture.advance_time(DEADLINE);
    fixture.apply_ok(fixture.overdue_command("3"));
    assert_eq!(fixture.target_revision(), "1");
    assert_eq!(fixture.state.rollout.trial, Trial::Off, "as 1 asks for");
    let rollback_command = |bad_revision: &str| Command::Rollback {
        from: revision(bad_revision),
        by: "ann".into(),
        reason: "why not".into(),
    };
    assert!(matches!(fixture.try_apply(rollback_command("1")), Err(Refusal::NotAllowed { .. })));
}

#[test]
fn an_unhealthy_rollback_target_raises_an_alarm_and_stays() {
    let mut fixture = cluster_on_trial(ConfirmedBy::Operator);
    fixture.apply_ok(fixture.confirm_command("2"));
    fixture.apply_ok(Command::TargetTookEffect { leader: fixture.leader(), revision: revision("2") });
    fixture.manifests.resource_mut("db").priority = 8;
    fixture.push("3");
    fixture.advance_time(DEADLINE);
    fixture.apply_ok(fixture.overdue_command("3"));
    let is_confirmed_by_health =
        matches!(fixture.state.rollout.trial, Trial::On { is_rollback: true, by: ConfirmedBy::Health, .. });
    assert!(is_confirmed_by_health, "a person who was not there for the commit is not there for the return");
    assert!(fixture.state.alarms.is_empty());
    fixture.advance_time(DEADLINE);
    fixture.apply_ok(fixture.overdue_command("2"));
    assert_eq!((fixture.target_revision(), fixture.state.alarms.len()), ("2", 1));
    // If the next push is not good, the cluster still returns to `2`.
    fixture.manifests.resource_mut("db").priority = 9;
    fixture.push("4");
    assert_eq!(fixture.state.last_good.as_ref().unwrap().revision.as_str(), "2");
}

#[test]
fn without_a_last_good_target_an_overdue_commit_stays_and_may_be_confirmed() {
    let mut fixture = cluster_on_trial(ConfirmedBy::Health);
    fixture.state.last_good = None;
    fixture.advance_time(DEADLINE);
    fixture.apply_ok(fixture.overdue_command("2"));
    assert_eq!((fixture.target_revision(), fixture.state.alarms.len()), ("2", 1));
    assert!(matches!(fixture.state.rollout.trial, Trial::Failed { .. }));
    assert_eq!(fixture.try_apply(fixture.overdue_command("2")), Err(Refusal::NothingToDo));
    fixture.apply_ok(fixture.confirm_command("2"));
    assert!(matches!(fixture.state.rollout.trial, Trial::Passed { .. }));
}

#[test]
fn unchanged_resources_that_did_not_run_before_are_excused_from_the_trial() {
    let fixture = cluster_on_trial(ConfirmedBy::Health);
    let excused_resources = fixture.state.rollout.excused().unwrap();
    assert!(
        excused_resources.contains("web") && excused_resources.contains("drbd"),
        "nothing ran: {excused_resources:?}"
    );
    assert!(!excused_resources.contains("db"), "it was changed");
}

#[test]
fn an_operator_rolls_back_without_a_trial_and_may_reset_main() {
    let mut fixture = StateFixture::new();
    fixture.manifests.resource_mut("db").priority = 7;
    fixture.push("2");
    let spec = fixture.state.last_good.as_ref().unwrap().spec;
    let rollback_command = |bad_revision: &str| Command::Rollback {
        from: revision(bad_revision),
        by: "ann".into(),
        reason: "slow".into(),
    };
    assert!(matches!(fixture.try_apply(rollback_command("1")), Err(Refusal::TargetMoved { .. })));
    fixture.apply_ok(rollback_command("2"));
    assert_eq!((fixture.target_revision(), fixture.state.git_tip().unwrap().as_str()), ("1", "2"));
    let reset_to_target =
        Command::SetTarget { revision: revision("1"), parent: Some(revision("1")), spec, by: "b".into() };
    fixture.apply_ok(reset_to_target);
    assert_eq!(fixture.state.git_tip().unwrap().as_str(), "1");
}

#[test]
fn only_the_newest_rolled_back_commits_are_remembered() {
    let mut fixture = StateFixture::new();
    for number in 0..40 {
        fixture.manifests.resource_mut("db").priority = 100 + number;
        fixture.push(&format!("bad-{number}"));
        let bad_revision = revision(&format!("bad-{number}"));
        fixture.apply_ok(Command::Rollback { from: bad_revision, by: "ann".into(), reason: String::new() });
    }
    let rolled_back_commits: Vec<&RolledBackRevision> = fixture.state.rollout.rolled_back.iter().collect();
    assert_eq!(rolled_back_commits.len(), 16);
    assert_eq!(rolled_back_commits.last().unwrap().revision.as_str(), "bad-39");
}

#[test]
fn no_new_target_is_accepted_while_changes_are_suspended() {
    let mut fixture = StateFixture::new();
    let override_command = |kind| Command::SetOverride {
        scope: OverrideScope::Cluster,
        kind,
        by: "ann".into(),
        reason: "audit".into(),
        expires_ms: None,
    };
    fixture.apply_ok(override_command(OverrideKind::Suspend));
    let spec = fixture.state.target.as_ref().unwrap().spec;
    let set_target = Command::SetTarget { revision: revision("2"), parent: Some(revision("1")), spec, by: "b".into() };
    assert_not_allowed(
        fixture.try_apply(set_target),
        expect!["ann has suspended deployments: audit; run `hafen resume` to allow them again"],
    );
}

#[test]
fn the_deadline_counts_from_the_push_and_not_from_the_last_tick() {
    let mut fixture = cluster_on_trial(ConfirmedBy::Health);
    fixture.tick(0);
    let now_ms = fixture.state.now_ms;
    let delay_ms = 29_000;
    fixture.manifests.resource_mut("db").priority = 8;
    let (spec, chunks) = spec_to_chunks(&fixture.manifests.spec);
    let chunk_command =
        |(number, bytes)| Command::SpecChunk { digest: spec, number, total: chunks.len() as u32, bytes };
    let mut commands: Vec<Command> = (0..).zip(chunks.clone()).map(chunk_command).collect();
    commands.push(Command::SetTarget { revision: revision("3"), parent: Some(revision("2")), spec, by: "b".into() });
    let index = LogIndex(fixture.state.index.0 + 1);
    fixture.state.apply(index, &Entry { at_ms: now_ms + delay_ms, commands });
    assert_eq!(fixture.target_revision(), "3");
    assert_eq!(fixture.state.rollout.until_ms(), Some(now_ms + delay_ms + DEADLINE.as_millis() as u64));
}

#[test]
fn a_push_through_a_node_with_a_wrong_clock_changes_no_deadline() {
    const MONTH_MS: u64 = 30 * 24 * 3_600_000;
    let mut fixture = cluster_on_trial(ConfirmedBy::Health);
    fixture.manifests.resource_mut("db").priority = 8;
    let (spec, chunks) = spec_to_chunks(&fixture.manifests.spec);
    let chunk_command =
        |(number, bytes)| Command::SpecChunk { digest: spec, number, total: chunks.len() as u32, bytes };
    let mut commands: Vec<Command> = (0..).zip(chunks.clone()).map(chunk_command).collect();
    commands.push(Command::SetTarget { revision: revision("3"), parent: Some(revision("2")), spec, by: "b".into() });
    fixture
        .state
        .apply(LogIndex(fixture.state.index.0 + 1), &Entry { at_ms: fixture.state.now_ms + MONTH_MS, commands });
    fixture.tick(0);
    assert_eq!(fixture.state.rollout.until_ms(), Some(fixture.state.now_ms + DEADLINE.as_millis() as u64));
}

#[test]
fn a_confirmed_commit_that_never_ran_is_not_the_last_good_one() {
    let mut fixture = cluster_on_trial(ConfirmedBy::Operator);
    fixture.apply_ok(fixture.confirm_command("2"));
    fixture.manifests.resource_mut("db").priority = 8;
    fixture.push("3");
    assert_eq!(fixture.state.last_good.as_ref().unwrap().revision.as_str(), "1");
}

#[test]
fn a_rollback_is_judged_by_the_services_that_its_commit_has_broken() {
    for is_confirmed in [false, true] {
        let mut fixture = cluster_on_trial(ConfirmedBy::Health);
        fixture.manifests.add_order("db", "web");
        fixture.run("web@n1");
        for (text, port) in [("good", "1"), ("bad", "2")] {
            fixture.manifests.resource_mut("db").params.insert("port".into(), port.into());
            fixture.push(text);
            if text == "good" || is_confirmed {
                fixture.apply_ok(fixture.confirm_command(text));
                fixture.apply_ok(Command::TargetTookEffect { leader: fixture.leader(), revision: revision(text) });
            }
        }
        fixture.stop("web@n1");
        fixture.apply_ok(Command::Rollback { from: revision("bad"), by: "ann".into(), reason: String::new() });
        let excused_resources = fixture.state.rollout.excused().unwrap();
        assert_eq!(Vec::from_iter(excused_resources), [&ResourceId::from("drbd")], "confirmed: {is_confirmed}");
    }
}
