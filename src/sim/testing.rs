//! Runs a simulated cluster step by step, for tests that inject their own faults.

use crate::world::Sim;

#[track_caller]
pub fn run_until_condition(sim: &mut Sim, mut is_done: impl FnMut(&mut Sim) -> bool) {
    let deadline_ms = sim.now_ms + 60_000;
    while !is_done(sim) {
        assert!(sim.now_ms < deadline_ms, "{:?}", sim.convergence_problem());
        run_for(sim, 100);
    }
}

#[track_caller]
pub fn run_for(sim: &mut Sim, duration_ms: u64) {
    sim.run_until(sim.now_ms + duration_ms).unwrap();
}
