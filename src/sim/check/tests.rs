//! What the checkers must not report, because no node could have known better. Each test asserts that its situation
//! has come about.

use crate::commits::{ManifestChange, cluster_spec};
use crate::faults::{FOREVER_MS, Fault};
use crate::schedule::make_migratable;
use crate::testing::{
    phase_on, run_for, run_in_small_steps, run_until_committed, run_until_condition, running_request, settled_sim,
    spec_with,
};
use crate::world::Sim;
use crate::world::agents::SimulatedBehavior;
use hafen_model::{ActionKind, AgentRequest, AgentTraits, ReloadSupport};
use hafen_state::{Command, Membership, OverrideKind, OverrideScope, Phase};
use std::sync::Arc;

/// Runs until an agent on n1 carries out this action.
fn await_request(sim: &mut Sim, resource: &str, kind: ActionKind) -> AgentRequest {
    let behavior = SimulatedBehavior::Hangs;
    sim.inject_fault(Fault::AgentMisbehaves { host: 0, resource: resource.into(), kind, behavior });
    run_in_small_steps(sim, |sim| running_request(sim, 0, resource, kind).is_some());
    running_request(sim, 0, resource, kind).unwrap()
}

#[test]
fn the_stop_after_a_migration_need_not_wait_for_dependants() {
    let mut spec = spec_with(&[("db", "n1"), ("web", "n3")]);
    spec.add_order("db", "web");
    make_migratable(spec.resources.get_mut("db").unwrap());
    let mut sim = settled_sim(spec, |_| {});
    sim.inject_fault(Fault::Move { resource: "db".into(), host: 1 });
    run_until_committed(&mut sim, |state| phase_on(state, "db", "n1") == Some(Phase::Stopping));
    sim.crash(1);
    await_request(&mut sim, "db", ActionKind::Stop);
    assert!(sim.hosts_running(&"/run/db".into()).is_empty());
    assert_eq!(sim.hosts_running(&"/run/web".into()), [2]);
}

#[test]
fn a_start_follows_the_orders_under_which_it_was_granted() {
    let mut sim = settled_sim(spec_with(&[("db", "n2"), ("web", "n1")]), |_| {});
    let (scope, kind) = (OverrideScope::Resource("db".into()), OverrideKind::Stop);
    sim.inject_fault(Fault::Override { scope, kind, duration_ms: FOREVER_MS });
    run_until_committed(&mut sim, |state| !state.has_claims(&"db".into()));
    sim.inject_fault(Fault::ServiceDies { resource: "web".into() });
    let start = await_request(&mut sim, "web", ActionKind::Start);
    sim.spec.add_order("db", "web");
    sim.push();
    run_in_small_steps(&mut sim, |sim| !sim.states[sim.hosts[0].applied_index].spec().unwrap().orders.is_empty());
    sim.hosts[0].running_actions.clear();
    sim.check_agent_action(0, &start);
    run_for(&mut sim, 500);
}

#[test]
fn a_falsely_fenced_node_reloads_with_the_parameters_that_it_knows() {
    let mut spec = spec_with(&[("db", "n1")]);
    let reload = Some(ReloadSupport { uses_legacy_action: false, params: ["size".to_owned()].into() });
    let unique = [("state".to_owned(), ["state".to_owned()].into())].into();
    spec.agents.insert(spec.resources["db"].agent.clone(), AgentTraits { unique, reload });
    let mut sim = settled_sim(spec, |_| {});
    sim.inject_fault(Fault::ParameterChangePushed { resource: "db".into() });
    let reload = await_request(&mut sim, "db", ActionKind::Reload);
    let behavior = SimulatedBehavior::ReportsFalsely;
    sim.inject_fault(Fault::DeviceMisbehaves { host: 0, behavior, duration_ms: FOREVER_MS });
    sim.inject_fault(Fault::MachinePaused { host: 0, duration_ms: FOREVER_MS });
    run_until_committed(&mut sim, |state| state.nodes["n1"].membership == Membership::Fenced);
    assert!(sim.hosts[0].is_up);
    sim.check_agent_action(0, &reload);
    run_for(&mut sim, 500);
}

/// Whether a rollback of three new services, which is one more than `maxRemovals`, is reported.
fn is_rollback_reported(decides_before_starts: bool, stops_anyway: bool) -> bool {
    let mut sim = settled_sim(cluster_spec(11, 3), |_| {});
    sim.commit_changes(&[ManifestChange::AddServices]);
    let leader = sim.log.leader.unwrap();
    let rollback = Command::TrialOverdue {
        leader: sim.hosts[leader].daemon.as_ref().unwrap().incarnation.clone(),
        revision: sim.newest_state().target.as_ref().unwrap().revision.clone(),
        reason: String::new(),
    };
    if decides_before_starts {
        sim.record_rollback_decision(leader, std::slice::from_ref(&rollback));
    }
    run_until_committed(&mut sim, |state| {
        ["extra1", "extra2", "extra3"]
            .iter()
            .all(|name| state.claims_of(&(*name).into()).any(|(_, claim)| claim.is_running()))
    });
    if stops_anyway {
        let (scope, kind) = (OverrideScope::Resource("extra1".into()), OverrideKind::Stop);
        sim.inject_fault(Fault::Override { scope, kind, duration_ms: FOREVER_MS });
        run_until_committed(&mut sim, |state| !state.overrides.is_empty());
    }
    let state = Arc::clone(sim.newest_state());
    sim.check_commit_trial_decision(&state, &rollback);
    sim.run_until(sim.now_ms + 500).is_err()
}

#[test]
fn a_rollback_is_judged_by_the_services_that_the_leader_knew_it_would_stop() {
    assert!(is_rollback_reported(false, false));
    assert!(!is_rollback_reported(true, false));
    assert!(!is_rollback_reported(false, true));
}

#[test]
fn promote_if_does_not_judge_a_promotion_that_was_granted_before() {
    let mut sim = settled_sim(cluster_spec(2, 3), |_| {});
    sim.commit_changes(&[ManifestChange::DropPromoteIf]);
    sim.inject_fault(Fault::ReplicasLag { duration_ms: FOREVER_MS, does_sync_check_hang: false });
    run_for(&mut sim, 20_000);
    assert!(sim.missing_write_count(&"/run/pg".into(), 1) > 40);
    sim.spec.locations.get_mut("first").unwrap().nodes = hafen_model::NodeSelector::Names(vec!["n2".into()]);
    sim.spec.locations.get_mut("first").unwrap().weight = 1_000;
    sim.push();
    run_until_committed(&mut sim, |state| phase_on(state, "pg", "n2") == Some(Phase::Promoting));
    // The next daemon takes the claim over, and runs the agent under the next commit.
    sim.inject_fault(Fault::DaemonKilled { host: 1, duration_ms: 2_500 });
    sim.commit_changes(&[ManifestChange::DropPromoteIf]);
    run_in_small_steps(&mut sim, |sim| running_request(sim, 1, "pg", ActionKind::Promote).is_some());
    assert!(sim.newest_state().spec().unwrap().files.tracks_replicas(&"pg".into()));
    run_for(&mut sim, 500);
}

#[test]
fn a_manual_move_is_not_found_on_a_node_without_a_vote_that_is_cut_off_at_once() {
    let mut spec = spec_with(&[("db", "n1")]);
    make_migratable(spec.resources.get_mut("db").unwrap());
    let mut sim = settled_sim(spec, |_| {});
    sim.inject_fault(Fault::BecomesLearner { host: 2, duration_ms: FOREVER_MS });
    run_for(&mut sim, 3_000);
    sim.inject_fault(Fault::MovedByHand { host: 2, resource: "db".into() });
    sim.inject_fault(Fault::DeviceMisbehaves { host: 2, behavior: SimulatedBehavior::Fails, duration_ms: FOREVER_MS });
    sim.inject_fault(Fault::Isolated { host: 2, duration_ms: FOREVER_MS });
    run_until_condition(&mut sim, |sim| sim.hosts[2].services["/run/db"].is_ignored_by_checkers);
    run_for(&mut sim, 30_000);
}
