//! Checks that a state and its export give the same plan, for the states that simulated clusters pass through.

use crate::schedule::{SEEDS_PER_CLUSTER, Schedule};
use crate::world::Sim;
use hafen_model::{InstanceDefinition, ManifestListing, ResourceId, Spec};
use hafen_state::{State, StateDocument};

/// `tests` runs seeds below this one.
const FIRST_SEED: u64 = 1_000;
const CLUSTER_COUNT: usize = 60;
/// Neighbouring states differ little, and an export takes longer than a step of the simulation.
const STATES_PER_SEED: usize = 12;

#[test]
fn a_state_and_its_export_give_the_same_plan() {
    let mut step_count = 0;
    let mut exports_with_sections = 0;
    for seed in (FIRST_SEED..).step_by(SEEDS_PER_CLUSTER as usize).take(CLUSTER_COUNT) {
        let schedule = Schedule::from_seed(seed);
        let mut sim = Sim::new(&schedule);
        sim.schedule_faults(&schedule);
        sim.run().unwrap();
        for state in sim.states.iter().step_by(sim.states.len().div_ceil(STATES_PER_SEED)) {
            let Some(spec) = state.spec() else { continue };
            let json = StateDocument::export(state, &ManifestListing::default()).unwrap().to_json();
            let exported_state = StateDocument::parse(&json).unwrap().to_state(spec);
            assert_eq!(plan(spec, &exported_state), plan(spec, state), "seed {seed}, entry {:?}", state.index);
            for name in state.primaries.keys().filter(|name| !spec.resources.contains_key(*name)) {
                assert_eq!(last_definition(&exported_state, name), last_definition(state, name), "seed {seed}");
            }
            step_count += hafen_plan::order(spec, state).steps().count();
            exports_with_sections += usize::from(json.contains("\"sections\""));
        }
    }
    assert!(step_count > 1_000 && exports_with_sections > 0, "{step_count} steps, {exports_with_sections} exports");
}

fn plan(spec: &Spec, state: &State) -> String {
    format!("{:?}\n{:?}", hafen_plan::assign(spec, state), hafen_plan::order(spec, state))
}

/// By this a later commit recognises a removed database under another name.
fn last_definition<'a>(state: &'a State, name: &ResourceId) -> Option<&'a InstanceDefinition> {
    Some(state.definitions.get(&state.primaries[name].definition?)?)
}
