//! Tests rolling updates together with maintenance and the verification of their commit.

use crate::faults::Fault;
use crate::schedule::Schedule;
use crate::testing::{run_for, run_until_condition};
use crate::world::Sim;
use crate::world::agents::SimulatedBehavior;
use hafen_model::{ActionKind, CommitConfirmation, ConfirmedBy, Spec, UpdatePolicy};
use hafen_state::deploy::rollout::Trial;
use hafen_state::{OverrideKind, OverrideScope, Phase};
use std::time::Duration;

/// A clone with `update` that runs on n1 to n3.
fn running_clone(confirmation: Option<CommitConfirmation>) -> Sim {
    let mut spec = Spec::with_voters(&["n1", "n2", "n3"]);
    spec.add_resource("api");
    spec.add_clone("apis", "api");
    spec.updates.insert("apis".into(), UpdatePolicy::DEFAULT);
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
