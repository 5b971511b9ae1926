//! Runs a simulated cluster step by step, for tests that inject their own faults.

use crate::rng::Rng;
use crate::schedule::Schedule;
use crate::world::Sim;
use hafen_model::{ActionKind, AgentRequest, Spec, Strength};
use hafen_state::{Phase, State};

#[track_caller]
pub fn run_until_condition(sim: &mut Sim, is_done: impl FnMut(&mut Sim) -> bool) {
    run_in_steps(sim, 100, is_done);
}

/// Like [`run_until_condition`], but looks often enough to see the result of each action of an agent.
#[track_caller]
pub fn run_in_small_steps(sim: &mut Sim, is_done: impl FnMut(&mut Sim) -> bool) {
    run_in_steps(sim, 5, is_done);
}

/// Like [`run_until_condition`], but returns before any daemon has received a state that meets the condition.
#[track_caller]
pub fn run_until_committed(sim: &mut Sim, mut is_done: impl FnMut(&State) -> bool) {
    run_in_steps(sim, 1, |sim| is_done(sim.newest_state()));
}

/// The phase of the claim on a resource on a node, if there is one.
pub fn phase_on(state: &State, resource: &str, node: &str) -> Option<Phase> {
    state.claim_on(&resource.into(), &node.into()).map(|claim| claim.phase)
}

/// The request that an agent is carrying out on this host.
pub fn running_request(sim: &Sim, host: usize, resource: &str, kind: ActionKind) -> Option<AgentRequest> {
    let mut requests = sim.hosts[host].running_actions.values().map(|action| &action.request);
    requests.find(|request| request.kind == kind && request.instance.resource.as_str() == resource).cloned()
}

/// Three nodes. Each of these resources prefers the node beside it.
pub fn spec_with(resources: &[(&str, &str)]) -> Spec {
    let mut spec = Spec::with_voters(&["n1", "n2", "n3"]);
    for (name, node) in resources {
        spec.add_resource(name);
        spec.add_location(name, node, Strength::Preferred, 1_000);
    }
    spec
}

#[track_caller]
fn run_in_steps(sim: &mut Sim, step_ms: u64, mut is_done: impl FnMut(&mut Sim) -> bool) {
    let deadline_ms = sim.now_ms + 60_000;
    while !is_done(sim) {
        assert!(sim.now_ms < deadline_ms, "{:?}", sim.convergence_problem());
        run_for(sim, step_ms);
    }
}

#[track_caller]
pub fn run_for(sim: &mut Sim, duration_ms: u64) {
    sim.run_until(sim.now_ms + duration_ms).unwrap();
}

/// Checks a property on copies of a cluster. Each copy has its own random numbers, and begins at another moment.
pub fn for_each_seed(sim: &Sim, seed_count: u64, mut check: impl FnMut(&mut Sim, &mut Rng)) {
    for seed in 1..=seed_count {
        let mut copy = sim.clone();
        let mut rng = Rng::new(seed);
        copy.rng = Rng::new(!seed);
        run_for(&mut copy, rng.range(0, 3_000));
        check(&mut copy, &mut rng);
    }
}

/// A cluster that has reached its plan, and whose nodes have checked their fencing devices.
pub fn settled_sim(spec: Spec, prepare: impl FnOnce(&mut Sim)) -> Sim {
    let mut sim = Sim::new(&Schedule::without_faults(0, spec));
    prepare(&mut sim);
    run_for(&mut sim, 25_000);
    assert_eq!(sim.convergence_problem(), None);
    sim
}
