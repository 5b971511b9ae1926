//! The turns of a rolling update in the log, and what begins and ends a halt.

use super::*;
use std::sync::Arc;
use std::time::Duration;

/// A clone on n1 and n2, with a commit that changes its parameter.
fn outdated_clone(confirmation: Option<CommitConfirmation>) -> StateFixture {
    let mut fixture = StateFixture::new();
    fixture.manifests.add_resources(&["api"]).add_clone("apis", "api");
    fixture.push("2");
    for node in ["n1", "n2", "n3"] {
        fixture.apply_ok(fixture.probe_command("api", node, MonitorResult::Stopped));
    }
    fixture.run("api:0@n1");
    fixture.run("api:1@n2");
    fixture.state.feature_level = FEATURE_LEVEL;
    fixture.manifests.spec.cluster.confirmation = confirmation;
    fixture.manifests.spec.updates.insert("apis".into(), UpdatePolicy::DEFAULT);
    fixture.push_version("3");
    fixture
}

pub(super) fn halted_clone(confirmation: Option<CommitConfirmation>) -> StateFixture {
    let mut fixture = outdated_clone(confirmation);
    fixture.stop_first_instance(MonitorResult::Stopped);
    fixture.claim("api:0@n1").unwrap();
    fixture.report("api:0@n1", ActionKind::Start, 1).unwrap();
    fixture.stop("api:0@n1");
    fixture
}

impl StateFixture {
    fn push_version(&mut self, version: &str) {
        self.manifests.resource_mut("api").params.insert("version".into(), version.into());
        self.push(version);
    }

    fn set_health_check(&mut self, address: &str) {
        let method = HealthCheckMethod::Tcp(address.into());
        let health = Some(HealthCheck { failures: 1, ..HealthCheck::new(method) });
        let sets = &mut Arc::make_mut(&mut self.manifests.spec.files).sets;
        sets.insert(FileSetId::Resource("api".into()), FileSet { health, ..FileSet::default() });
    }

    fn has_health_check(&self, key_text: &str) -> bool {
        self.state.health_check_for(&claim_key(key_text), ActionKind::Monitor).is_some()
    }

    fn restart_second_instance(&mut self) {
        self.stop("api:1@n2");
        for node in ["n1", "n2", "n3"] {
            self.apply_ok(self.probe_command("api", node, MonitorResult::Stopped));
        }
        self.run("api:1@n2");
    }

    fn pause_for_maintenance(&mut self, scope: OverrideScope) {
        let kind = OverrideKind::Maintenance;
        self.apply_ok(Command::SetOverride { scope, kind, by: "ann".into(), reason: String::new(), expires_ms: None });
    }

    fn let_target_take_effect(&mut self) {
        self.state.rollout.excused_until_effective = None;
    }

    fn begin_turn_command(&self, key_text: &str) -> Command {
        let Claim { epoch, incarnation, .. } = self.claim_at(key_text).clone();
        let key = claim_key(key_text);
        Command::AdvanceIfCurrent { key, epoch, incarnation, seen_index: self.state.index, to: Phase::Stopping }
    }

    fn stop_first_instance(&mut self, probe_result: MonitorResult) {
        self.apply_ok(self.begin_turn_command("api:0@n1"));
        self.release("api:0@n1").unwrap();
        self.apply_ok(self.probe_command("api", "n3", probe_result));
        assert_eq!(self.halt_cause(), None, "n3 has no part in the update");
        self.apply_ok(self.probe_command("api", "n1", probe_result));
    }

    fn halt_cause(&self) -> Option<UpdateHaltCause> {
        self.state.update_halt(&"apis".into()).map(|halt| halt.cause)
    }
}

#[test]
fn a_turn_is_refused_if_another_one_has_begun_since_it_was_planned() {
    let mut fixture = outdated_clone(None);
    let late_command = fixture.begin_turn_command("api:1@n2");
    fixture.apply_ok(fixture.begin_turn_command("api:0@n1"));
    assert_eq!(fixture.try_apply(late_command.clone()), Err(Refusal::StaleObservation));
    fixture.release("api:0@n1").unwrap();
    assert_eq!(fixture.try_apply(late_command), Err(Refusal::StaleObservation));
}

hafen_model::found_by!(
    planted_update_accepts_stale_turn,
    UpdateAcceptsStaleTurn,
    a_turn_is_refused_if_another_one_has_begun_since_it_was_planned
);

#[test]
fn a_halt_outlasts_its_failure_and_unrelated_commits() {
    let mut fixture = halted_clone(None);
    assert!(fixture.state.alarms[0].text.contains("`hafen rollback`"));
    fixture.tick(3_600_000);
    fixture.manifests.resource_mut("db").priority = 7;
    fixture.push("4");
    assert_eq!(fixture.halt_cause(), Some(UpdateHaltCause::Failed));
    fixture.push_version("5");
    assert_eq!(fixture.halt_cause(), None);
}

#[test]
fn a_cleanup_ends_a_halt_and_its_alarm() {
    let mut fixture = halted_clone(None);
    fixture.apply_ok(Command::ClearFailures { resource: Some("apis".into()), node: None, by: "ann".into() });
    assert_eq!(fixture.state.alarm_end_reason(&fixture.state.alarms[0]), Some(AlarmEndReason::UpdateNoLongerHalted));
}

#[test]
fn a_missing_agent_halts_the_update() {
    let mut fixture = outdated_clone(None);
    fixture.stop_first_instance(MonitorResult::NotInstalled);
    assert_eq!(fixture.halt_cause(), Some(UpdateHaltCause::NotInstalled));
}

#[test]
fn a_failure_of_the_previous_version_does_not_halt_the_update() {
    let mut fixture = outdated_clone(None);
    fixture.monitor("api:1@n2", MonitorResult::Stopped).unwrap();
    assert_eq!(fixture.halt_cause(), None);
}

#[test]
fn a_halt_ends_the_trial_at_once() {
    let deadline = Duration::from_secs(600);
    let mut fixture =
        halted_clone(Some(CommitConfirmation { deadline, healthy_duration: deadline, by: ConfirmedBy::Health }));
    fixture.apply_ok(Command::TrialOverdue { leader: fixture.leader(), revision: "3".into(), reason: "halted".into() });
    assert_eq!(fixture.state.target.as_ref().unwrap().revision.as_str(), "2");
    assert_eq!(fixture.halt_cause(), None);
}

#[test]
fn a_requested_restart_outlasts_a_halt() {
    let mut fixture = halted_clone(None);
    fixture.apply_ok(Command::RollingRestart { resource: "apis".into(), by: "ann".into(), reason: String::new() });
    fixture.apply_ok(Command::ClearFailures { resource: None, node: None, by: "ann".into() });
    assert_eq!(fixture.halt_cause(), None);
    assert!(fixture.state.is_restart_requested(&claim_key("api:1@n2"), fixture.claim_at("api:1@n2")));
}

#[test]
fn a_crash_halts_nothing_while_the_update_only_waits_for_a_maintenance() {
    let mut fixture = outdated_clone(None);
    fixture.pause_for_maintenance(OverrideScope::Node("n2".into()));
    fixture.stop_first_instance(MonitorResult::Stopped);
    fixture.run("api:0@n1");
    fixture.monitor("api:0@n1", MonitorResult::Stopped).unwrap();
    assert_eq!(fixture.halt_cause(), None);
}

#[test]
fn an_instance_that_reloads_does_not_serve() {
    let mut fixture = outdated_clone(None);
    fixture.state.claims.get_mut(&claim_key("api:0@n1")).unwrap().phase = Phase::Reloading;
    assert_eq!(fixture.state.serving_nodes(&"api".into()).collect::<Vec<_>>(), [&NodeId::new("n2")]);
}

#[test]
fn a_cleanup_that_repairs_nothing_halts_at_the_same_instance() {
    let mut fixture = outdated_clone(None);
    fixture.stop_first_instance(MonitorResult::NotInstalled);
    fixture.apply_ok(Command::ClearFailures { resource: None, node: None, by: "ann".into() });
    assert_eq!(fixture.halt_cause(), None);
    fixture.apply_ok(fixture.probe_command("api", "n1", MonitorResult::NotInstalled));
    assert_eq!(fixture.halt_cause(), Some(UpdateHaltCause::NotInstalled));
}

#[test]
fn another_agent_is_judged_by_its_own_probe() {
    let mut fixture = outdated_clone(None);
    fixture.stop_first_instance(MonitorResult::NotInstalled);
    fixture.manifests.resource_mut("api").agent = "systemd:api".parse().unwrap();
    fixture.push("4");
    assert_eq!(fixture.halt_cause(), None);
    fixture.apply_ok(fixture.probe_command("api", "n1", MonitorResult::NotInstalled));
    assert_eq!(fixture.halt_cause(), Some(UpdateHaltCause::NotInstalled));
}

#[test]
fn a_halt_outlasts_a_new_name_and_a_new_member() {
    let mut fixture = halted_clone(None);
    fixture.manifests.spec.clones.remove("apis");
    fixture.manifests.spec.updates = [("stacks".into(), UpdatePolicy::DEFAULT)].into();
    fixture.manifests.add_resources(&["cache"]).add_group("stack", &["api", "cache"]).add_clone("stacks", "stack");
    fixture.push("4");
    assert!(fixture.state.update_halt(&"stacks".into()).is_some());
}

#[test]
fn a_later_commit_waits_for_a_halt_only_if_a_rollback_would_end_it() {
    for has_taken_effect in [false, true] {
        let mut fixture = halted_clone(None);
        if has_taken_effect {
            fixture.let_target_take_effect();
        }
        fixture.push("4");
        assert_eq!(fixture.state.rollout.excused().unwrap().contains("api"), has_taken_effect);
    }
}

#[test]
fn an_instance_that_awaits_its_turn_is_not_checked_as_another_version() {
    let mut fixture = outdated_clone(None);
    fixture.stop("api:0@n1");
    fixture.set_health_check("localhost:1");
    fixture.push("4");
    assert!(!fixture.has_health_check("api:1@n2"), "the check came with other parameters");
    fixture.restart_second_instance();
    fixture.let_target_take_effect();
    fixture.push_version("5");
    assert!(fixture.has_health_check("api:1@n2"), "the check is the same as that of its version");

    fixture.set_health_check("localhost:2");
    fixture.push_version("6");
    fixture.restart_second_instance();
    fixture.apply_ok(Command::Rollback { from: "6".into(), by: "ann".into(), reason: String::new() });
    assert!(!fixture.has_health_check("api:1@n2"), "the rollback has restored the check of the previous version");
}

#[test]
fn a_node_that_is_taken_out_of_the_clone_does_not_halt_it_again() {
    let mut fixture = outdated_clone(None);
    fixture.stop_first_instance(MonitorResult::NotInstalled);
    fixture.manifests.add_location("apis", "n1", Strength::Forbidden, 0);
    fixture.push("4");
    fixture.apply_ok(Command::ClearFailures { resource: None, node: None, by: "ann".into() });
    fixture.apply_ok(fixture.probe_command("api", "n1", MonitorResult::NotInstalled));
    assert_eq!(fixture.halt_cause(), None);
}

#[test]
fn a_failed_start_halts_although_a_restart_was_requested_during_it() {
    let mut fixture = outdated_clone(None);
    fixture.stop_first_instance(MonitorResult::Stopped);
    fixture.claim("api:0@n1").unwrap();
    fixture.apply_ok(Command::RollingRestart { resource: "apis".into(), by: "ann".into(), reason: String::new() });
    fixture.report("api:0@n1", ActionKind::Start, 1).unwrap();
    assert_eq!(fixture.halt_cause(), Some(UpdateHaltCause::Failed));
}

#[test]
fn a_reload_that_fails_during_a_maintenance_halts_the_update() {
    let mut fixture = outdated_clone(None);
    fixture.state.record_update_turn("apis".into(), &"n1".into());
    fixture.state.claims.get_mut(&claim_key("api:0@n1")).unwrap().phase = Phase::Reloading;
    fixture.pause_for_maintenance(OverrideScope::Cluster);
    fixture.report("api:0@n1", ActionKind::Reload, 1).unwrap();
    assert_eq!(fixture.halt_cause(), Some(UpdateHaltCause::Failed));
}

#[test]
fn a_commit_that_only_renames_the_clone_is_not_the_cause_of_a_halt() {
    let mut fixture = halted_clone(None);
    fixture.let_target_take_effect();
    fixture.manifests.spec.clones.remove("apis");
    fixture.manifests.add_clone("backends", "api");
    fixture.manifests.spec.updates = [("backends".into(), UpdatePolicy::DEFAULT)].into();
    fixture.push("4");
    assert!(!fixture.state.would_rollback_change(&"backends".into()));
}

#[test]
fn a_failed_instance_keeps_its_turn_through_a_cleanup_without_halting_the_update_again() {
    let mut fixture = outdated_clone(None);
    fixture.stop_first_instance(MonitorResult::Stopped);
    fixture.run("api:0@n1");
    fixture.monitor("api:0@n1", MonitorResult::Stopped).unwrap();
    assert_eq!(fixture.halt_cause(), Some(UpdateHaltCause::Failed));
    fixture.apply_ok(Command::ClearFailures { resource: None, node: None, by: "ann".into() });
    assert_eq!(fixture.halt_cause(), None);

    fixture.stop("api:0@n1");
    for node in ["n1", "n3"] {
        fixture.apply_ok(fixture.probe_command("api", node, MonitorResult::Stopped));
    }
    fixture.run("api:0@n1");
    fixture.monitor("api:0@n1", MonitorResult::Stopped).unwrap();
    assert_eq!(fixture.halt_cause(), Some(UpdateHaltCause::Failed));
}

#[test]
fn the_instance_that_has_failed_gets_a_fix_first() {
    let mut fixture = outdated_clone(None);
    // Later levels excuse the starts of all resources.
    fixture.state.feature_level = 5;
    fixture.stop_first_instance(MonitorResult::Stopped);
    fixture.claim("api:0@n1").unwrap();
    fixture.push_version("4");
    fixture.report("api:0@n1", ActionKind::Start, 1).unwrap();
    assert!(!fixture.state.history.contains_key(&claim_key("api:0@n1")));
    assert_eq!(fixture.halt_cause(), None);
}

#[test]
fn an_instance_that_is_stopping_keeps_its_turn_through_a_commit() {
    let mut fixture = outdated_clone(None);
    fixture.apply_ok(fixture.begin_turn_command("api:0@n1"));
    fixture.push_version("4");
    assert!(fixture.state.updates["apis"].turns.contains_key("n1"));
}
