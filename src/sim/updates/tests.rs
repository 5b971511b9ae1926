//! Tests rolling updates together with maintenance and the verification of their commit.

use crate::faults::Fault;
use crate::schedule::Schedule;
use crate::testing::{run_for, run_until_condition};
use crate::world::Sim;
use crate::world::agents::SimulatedBehavior;
use hafen_model::{ActionKind, CommitConfirmation, ConfirmedBy, Spec, UpdatePolicy};
use hafen_reconcile::NodeEvent;
use hafen_state::deploy::rollout::Trial;
use hafen_state::{OverrideKind, OverrideScope, Phase, Symptom, SymptomKind, UpdateHaltCause};
use std::time::Duration;

/// A clone with `update` that runs on n1 to n3.
fn running_clone(confirmation: Option<CommitConfirmation>) -> Sim {
    running_clone_with_min_healthy(confirmation, Duration::ZERO)
}

fn running_clone_with_min_healthy(confirmation: Option<CommitConfirmation>, min_healthy: Duration) -> Sim {
    let mut spec = Spec::with_voters(&["n1", "n2", "n3"]);
    spec.add_resource("api");
    spec.add_resource("other");
    spec.add_clone("apis", "api");
    spec.updates.insert("apis".into(), UpdatePolicy::DEFAULT);
    spec.min_healthy_times.insert("apis".into(), min_healthy);
    spec.cluster.confirmation = confirmation;
    let mut sim = Sim::new(&Schedule::without_faults(0, spec));
    run_until_condition(&mut sim, |sim| sim.convergence_problem().is_none());
    run_for(&mut sim, 1_000);
    sim
}

fn push_new_version(sim: &mut Sim) {
    sim.inject_fault(Fault::ParameterChangePushed { resource: "api".into() });
}

#[test]
fn a_commit_that_halts_at_the_last_instance_does_not_become_the_last_good_one() {
    let mut sim = running_clone(None);
    let good_target = sim.newest_state().target.clone();
    let service_id = sim.spec_service_id(&"api".into()).unwrap();
    sim.hosts[2].permanent_action_faults.insert((service_id, ActionKind::Start), SimulatedBehavior::Fails);
    for _ in 0..2 {
        push_new_version(&mut sim);
        run_for(&mut sim, 10_000);
        assert_eq!(sim.newest_state().update_halt(&"apis".into()).unwrap().node.as_str(), "n3");
    }
    assert_eq!(sim.newest_state().last_good, good_target);
}

#[test]
fn an_update_and_its_verification_wait_for_a_turn_that_a_maintenance_has_interrupted() {
    let (deadline, healthy_duration) = (Duration::from_secs(30), Duration::from_secs(1));
    let mut sim = running_clone(Some(CommitConfirmation { deadline, healthy_duration, by: ConfirmedBy::Health }));
    let (kind, behavior) = (ActionKind::Stop, SimulatedBehavior::Slow);
    sim.inject_fault(Fault::AgentMisbehaves { host: 0, resource: "api".into(), kind, behavior });
    push_new_version(&mut sim);
    run_until_condition(&mut sim, |sim| sim.newest_state().claims.values().any(|claim| claim.phase == Phase::Stopping));
    let start_count_before = sim.stats.start_count;
    let (scope, kind) = (OverrideScope::Node("n1".into()), OverrideKind::Maintenance);
    sim.inject_fault(Fault::Override { scope, kind, duration_ms: 70_000 });
    run_for(&mut sim, 60_000);
    assert_eq!(sim.stats.start_count, start_count_before);

    run_until_condition(&mut sim, |sim| matches!(sim.newest_state().rollout.trial, Trial::Passed { .. }));
    assert_eq!(sim.stats.start_count, start_count_before + 3);
    assert!(sim.newest_state().rollout.rolled_back.is_empty());
}

#[test]
fn a_commit_and_a_maintenance_during_the_stop_of_a_failed_instance_take_no_other_instance_down() {
    let mut sim = running_clone(None);
    let service_id = sim.spec_service_id(&"api".into()).unwrap();
    sim.hosts[0].permanent_action_faults.insert((service_id.clone(), ActionKind::Start), SimulatedBehavior::Fails);
    sim.hosts[0].permanent_action_faults.insert((service_id, ActionKind::Stop), SimulatedBehavior::Slow);
    push_new_version(&mut sim);
    run_until_condition(&mut sim, |sim| {
        sim.newest_state().claims.values().any(|claim| claim.failure.is_some() && claim.phase == Phase::Stopping)
    });
    let start_count_before = sim.stats.start_count;
    push_new_version(&mut sim);
    let (scope, kind) = (OverrideScope::Node("n1".into()), OverrideKind::Maintenance);
    sim.inject_fault(Fault::Override { scope, kind, duration_ms: 70_000 });
    run_for(&mut sim, 60_000);
    assert_eq!(sim.newest_state().update_halt(&"apis".into()), None);
    assert_eq!(sim.stats.start_count, start_count_before);
}

fn confirmation(deadline_seconds: u64, stable_seconds: u64) -> Option<CommitConfirmation> {
    let (deadline, healthy_duration) = (Duration::from_secs(deadline_seconds), Duration::from_secs(stable_seconds));
    Some(CommitConfirmation { deadline, healthy_duration, by: ConfirmedBy::Health })
}

fn is_confirmed(sim: &Sim) -> bool {
    matches!(sim.newest_state().rollout.trial, Trial::Passed { .. })
}

/// Lets n2 report a symptom of the instance on `node` for a second.
fn show_symptom(sim: &mut Sim, node: &str, kind: SymptomKind) {
    let state = sim.newest_state();
    let key = state.claims.keys().find(|key| key.node.as_str() == node).unwrap().clone();
    let symptom = Symptom { since: state.verification_start(&key).unwrap(), key, kind };
    sim.step_daemon(1, [NodeEvent::Symptoms([symptom].into())]);
    run_for(sim, 1_000);
    sim.step_daemon(1, [NodeEvent::Symptoms([].into())]);
}

#[test]
fn a_failed_check_restarts_the_healthy_time_of_a_turn() {
    let mut sim = running_clone_with_min_healthy(None, Duration::from_secs(10));
    let start_count_before = sim.stats.start_count;
    push_new_version(&mut sim);
    run_for(&mut sim, 8_000);
    show_symptom(&mut sim, "n1", SymptomKind::CheckFailed);
    run_for(&mut sim, 9_000);
    assert_eq!(sim.stats.start_count, start_count_before + 1);
    run_for(&mut sim, 30_000);
    assert_eq!(sim.stats.start_count, start_count_before + 3);
    assert!(sim.newest_state().updates.is_empty());
}

#[test]
fn failing_requests_halt_an_update_also_after_the_turn_and_in_the_last_one() {
    for (node, after_ms, start_count) in [("n1", 5_000, 1), ("n1", 15_000, 2), ("n3", 27_000, 3)] {
        let mut sim = running_clone_with_min_healthy(None, Duration::from_secs(10));
        let start_count_before = sim.stats.start_count;
        push_new_version(&mut sim);
        run_for(&mut sim, after_ms);
        show_symptom(&mut sim, node, SymptomKind::RequestsFail);
        run_for(&mut sim, 30_000);
        assert_eq!(sim.newest_state().halt_caused_by_target().unwrap().node.as_str(), node);
        assert_eq!(sim.stats.start_count, start_count_before + start_count);
    }
}

#[test]
fn a_short_outage_of_a_dependency_in_the_last_turn_rolls_nothing_back() {
    let cases = [
        ("n3", 27_000, SymptomKind::CheckKeepsFailing, false),
        ("n3", 27_000, SymptomKind::RequestsFail, true),
        ("n2", 15_000, SymptomKind::CheckKeepsFailing, true),
    ];
    for (node, after_ms, symptom, is_rolled_back) in cases {
        let mut sim = running_clone_with_min_healthy(confirmation(30, 1), Duration::from_secs(10));
        run_until_condition(&mut sim, |sim| is_confirmed(sim));
        push_new_version(&mut sim);
        run_for(&mut sim, after_ms);
        show_symptom(&mut sim, node, symptom);
        run_until_condition(&mut sim, |sim| is_confirmed(sim));
        assert_eq!(!sim.newest_state().rollout.rolled_back.is_empty(), is_rolled_back, "{symptom:?} on {node}");
    }
}

#[test]
fn a_healthy_turn_may_outlast_the_deadline() {
    let mut sim = running_clone_with_min_healthy(confirmation(5, 1), Duration::from_secs(10));
    run_until_condition(&mut sim, |sim| is_confirmed(sim));
    push_new_version(&mut sim);
    run_for(&mut sim, 29_000);
    assert!(!is_confirmed(&sim));
    run_until_condition(&mut sim, |sim| is_confirmed(sim));
    assert!(sim.newest_state().rollout.rolled_back.is_empty());
}

#[test]
fn a_version_whose_check_fails_now_and_then_is_rolled_back() {
    let mut sim = running_clone(confirmation(30, 10));
    run_until_condition(&mut sim, |sim| is_confirmed(sim));
    push_new_version(&mut sim);
    for _ in 0..5 {
        run_for(&mut sim, 6_000);
        show_symptom(&mut sim, "n1", SymptomKind::CheckFailed);
    }
    assert!(sim.newest_state().rollout.rolled_back[0].reason.contains("fails its health check on n1"));
}

#[test]
fn an_unrelated_push_during_a_start_does_not_excuse_the_new_version() {
    let mut sim = running_clone(confirmation(30, 10));
    run_until_condition(&mut sim, |sim| is_confirmed(sim));
    let (kind, behavior) = (ActionKind::Start, SimulatedBehavior::Slow);
    sim.inject_fault(Fault::AgentMisbehaves { host: 0, resource: "api".into(), kind, behavior });
    push_new_version(&mut sim);
    run_until_condition(&mut sim, |sim| sim.newest_state().claims.values().any(|claim| claim.phase == Phase::Starting));
    let first_target = sim.newest_state().target.clone();
    sim.inject_fault(Fault::ParameterChangePushed { resource: "other".into() });
    run_until_condition(&mut sim, |sim| sim.newest_state().target != first_target);
    assert_eq!(sim.newest_state().rollout.excused(), Some(&[].into()));
}

#[test]
fn an_update_whose_start_fails_for_a_dependency_continues_when_that_is_back() {
    let mut sim = running_clone(confirmation(20, 1));
    run_until_condition(&mut sim, |sim| is_confirmed(sim));
    sim.inject_fault(Fault::DependencyAway { resource: "api".into(), duration_ms: 60_000 });
    run_for(&mut sim, 3_000);
    push_new_version(&mut sim);
    run_for(&mut sim, 50_000);
    assert_eq!(sim.newest_state().update_halt(&"apis".into()).unwrap().cause, UpdateHaltCause::BothVersionsFail);
    run_until_condition(&mut sim, |sim| is_confirmed(sim) && sim.newest_state().updates.is_empty());
    assert_eq!(sim.newest_state().rollout.rolled_back, []);
}

#[test]
fn a_version_that_fails_together_with_the_previous_one_twice_is_rolled_back() {
    let mut sim = running_clone(confirmation(20, 1));
    run_until_condition(&mut sim, |sim| is_confirmed(sim));
    sim.inject_fault(Fault::DependencyAway { resource: "api".into(), duration_ms: 10_000 });
    run_for(&mut sim, 3_000);
    push_new_version(&mut sim);
    run_until_condition(&mut sim, |sim| sim.newest_state().updates.values().any(|update| update.was_excused));
    sim.inject_fault(Fault::DependencyAway { resource: "api".into(), duration_ms: 60_000 });
    run_until_condition(&mut sim, |sim| !sim.newest_state().rollout.rolled_back.is_empty());
}
