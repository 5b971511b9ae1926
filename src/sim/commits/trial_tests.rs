//! Tests that a leader judges a commit only by what it has seen.

use crate::faults::Fault;
use crate::schedule::Schedule;
use crate::testing::{run_for, run_until_condition};
use crate::world::Sim;
use crate::world::agents::SimulatedBehavior;
use hafen_model::{ActionKind, CommitConfirmation, ConfirmedBy, Spec};
use hafen_state::deploy::rollout::Trial;
use std::time::Duration;

const HEALTHY_MS: u64 = 30_000;
const OUTAGE_MS: u64 = 60_000;

/// The first commit is on trial, and has been healthy for a moment.
fn sim_on_trial(nodes: &[&str]) -> Sim {
    let mut spec = Spec::with_voters(nodes);
    spec.add_resource("db");
    spec.cluster.confirmation = Some(CommitConfirmation {
        deadline: Duration::from_secs(45),
        healthy_duration: Duration::from_millis(HEALTHY_MS),
        by: ConfirmedBy::Health,
    });
    let mut sim = Sim::new(&Schedule::without_faults(0, spec));
    run_for(&mut sim, 15_000);
    assert!(is_on_trial(&sim));
    sim
}

fn is_on_trial(sim: &Sim) -> bool {
    matches!(sim.newest_state().rollout.trial, Trial::On { .. })
}

/// How long after the end of the fault the commit is confirmed.
fn confirmation_delay_ms(mut sim: Sim, fault: Fault) -> u64 {
    sim.inject_fault(fault);
    run_for(&mut sim, OUTAGE_MS);
    let fault_end_ms = sim.now_ms;
    run_until_condition(&mut sim, |sim| !is_on_trial(sim));
    assert!(matches!(sim.newest_state().rollout.trial, Trial::Passed { .. }));
    sim.now_ms - fault_end_ms
}

#[test]
fn time_without_a_quorum_counts_neither_for_a_commit_nor_against_it() {
    // Either node may lead afterwards, also the one that has seen the commit healthy.
    for extra_ms in [0, 200, 400, 600] {
        let cut =
            Fault::LinkCut { host: 0, other_host: 1, cuts_both_directions: true, duration_ms: OUTAGE_MS + extra_ms };
        assert!(confirmation_delay_ms(sim_on_trial(&["n1", "n2"]), cut) >= HEALTHY_MS);
    }
}

#[test]
fn a_leader_that_has_stalled_looks_again_before_it_confirms() {
    let stall = Fault::DaemonStalled { host: 0, duration_ms: OUTAGE_MS };
    assert!(confirmation_delay_ms(sim_on_trial(&["n1"]), stall) >= HEALTHY_MS);
}

#[test]
fn a_rollback_during_a_start_names_that_start_and_what_has_changed() {
    let mut sim = sim_on_trial(&["n1"]);
    run_until_condition(&mut sim, |sim| !is_on_trial(sim));
    sim.hosts[0].permanent_action_faults.insert(("/run/db".into(), ActionKind::Start), SimulatedBehavior::Hangs);
    sim.spec.resources.get_mut("db").unwrap().params.insert("version".into(), "2".into());
    // It passes before the start times out.
    sim.spec.cluster.confirmation.as_mut().unwrap().deadline = Duration::from_secs(1);
    sim.push();
    run_for(&mut sim, OUTAGE_MS);
    assert_eq!(
        sim.newest_state().rollout.rolled_back[0].reason,
        "not healthy in time (db: its start on n1 has not ended); the commit has changed the parameter `version` of db"
    );
}
