//! Runs scenarios: sequences of faults with an expected result.
//!
//! Running a [`Scenario`] returns the events, the final state of the cluster, and how that state differs from the
//! expected result. Fields without an expectation are not checked.

use crate::events::SimulationEvent;
use crate::simulation::{FaultSimulation, SimulationResult};
use crate::unplaced::RunningResources;
use hafen_model::scenario::{Scenario, ScenarioExpectation};
use hafen_model::{NodeId, ResourceId, Role, Spec};
use hafen_state::State;
use std::collections::BTreeSet;

/// The result of a scenario.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScenarioResult {
    /// The events of each step.
    pub events_by_step: Vec<Vec<SimulationEvent>>,
    pub result: SimulationResult,
    /// How the result differs from the scenario's expectation, as text. Empty: the result is as expected.
    pub differences: Vec<String>,
}

/// Runs a scenario and compares the result with the expected one.
pub fn run_scenario(spec: &Spec, state: &State, scenario: &Scenario) -> ScenarioResult {
    let mut simulation = FaultSimulation::new(spec, state.clone());
    let events_by_step = scenario.steps.iter().map(|step| simulation.step(step)).collect();
    let result = simulation.result();
    let differences = compare_with_expected(spec, &scenario.expect, &result);
    ScenarioResult { events_by_step, result, differences }
}

fn compare_with_expected(spec: &Spec, expect: &ScenarioExpectation, result: &SimulationResult) -> Vec<String> {
    let mut differences = Vec::new();
    for (name, expected) in &expect.placed {
        for member in spec.primitives_of(name) {
            let actual = nodes_in_role(&result.running, member, |_| true);
            if actual != *expected {
                differences.push(format!(
                    "{member} runs {}, expected {}",
                    describe_nodes(&actual),
                    describe_nodes(expected)
                ));
            }
        }
    }
    for (name, expected) in &expect.promoted {
        for member in spec.primitives_of(name) {
            let actual = nodes_in_role(&result.running, member, |role| role == Role::Promoted);
            if actual != *expected {
                differences.push(format!(
                    "{member} is promoted {}, expected {}",
                    describe_nodes(&actual),
                    describe_nodes(expected)
                ));
            }
        }
    }
    if let Some(expected) = &expect.unplaced {
        let expected: BTreeSet<&ResourceId> = expected.iter().flat_map(|name| spec.primitives_of(name)).collect();
        let actual: BTreeSet<&ResourceId> =
            result.newly_unplaced.iter().chain(&result.never_placed).map(|unplaced| &unplaced.resource).collect();
        differences.extend(
            actual.difference(&expected).map(|name| format!("{name} cannot run, but is not listed in `homeless`")),
        );
        differences
            .extend(expected.difference(&actual).map(|name| format!("{name} can run, but is listed in `homeless`")));
    }
    if let Some(expected) = &expect.fenced {
        differences
            .extend(result.fenced.difference(expected).map(|node| format!("{node} was fenced, expected no fencing")));
        differences
            .extend(expected.difference(&result.fenced).map(|node| format!("{node} was not fenced, expected fencing")));
    }
    if let Some(expected) = expect.quorum.filter(|expected| *expected != result.connectivity.has_quorum) {
        differences.push(
            if expected { "quorum is lost, expected quorum" } else { "quorum is kept, expected no quorum" }.to_owned(),
        );
    }
    differences
}

fn nodes_in_role(
    running: &RunningResources,
    resource: &ResourceId,
    role_matches: impl Fn(Role) -> bool,
) -> BTreeSet<NodeId> {
    running
        .nodes_of(resource)
        .iter()
        .filter(|(_, actual_role)| role_matches(*actual_role))
        .map(|(node, _)| node.clone())
        .collect()
}

fn describe_nodes(nodes: &BTreeSet<NodeId>) -> String {
    if nodes.is_empty() {
        return "on no node".to_owned();
    }
    format!("on {}", nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", "))
}
