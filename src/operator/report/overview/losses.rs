//! Simulates the loss of each single node, rack, link and fencing device, as `hafen simulate` does. The results are
//! cached until the cluster changes.

use super::map::{resource_statuses_by_node, start_orderings};
use crate::report::planned::estimate_view;
use crate::report::planned::simulation::unplaced_views;
use crate::report::text::{describe_downtime, join_names_with_phrase, join_names_with_verb};
use crate::types::{EstimateView, LackView, LossAnswer, LossesView, Mark, Marks, compat};
use hafen_model::scenario::ScenarioFault;
use hafen_model::{Digest, MonitorResult, Role, Spec};
use hafen_plan::{PredictedOutage, TimeEstimate};
use hafen_state::State;
use hafen_whatif::{FaultSimulation, single_component_losses};
use std::collections::{BTreeMap, BTreeSet};

/// Caches what would happen if one node, rack, link or fencing device were lost.
#[derive(Default)]
pub struct FailureSimulationCache {
    key: Option<SimulationCacheKey>,
    /// The result of each simulation, keyed by the label of the lost component, such as `node n1`.
    results_by_component: BTreeMap<String, LossAnswer>,
}

/// The digests of everything on which the result of a simulation depends.
#[derive(PartialEq)]
pub(crate) struct SimulationCacheKey {
    spec: Digest,
    /// The digest of `hafen_plan::situation`, which summarizes the state for the planner.
    planner_state: Digest,
    failover_inputs: Digest,
}

impl SimulationCacheKey {
    /// None before the first push.
    pub fn of(state: &State) -> Option<Self> {
        Some(Self {
            spec: state.target.as_ref()?.spec,
            planner_state: Digest::of(&hafen_plan::situation(state)),
            failover_inputs: failover_inputs_digest(state),
        })
    }
}

impl FailureSimulationCache {
    /// Returns the effect of losing each component of the cluster. Results that are not cached are simulated while
    /// `has_time` returns true. The component `required_component` is always simulated.
    pub fn simulate_component_failures(
        &mut self,
        state: &State,
        required_component: Option<&str>,
        has_time: impl Fn() -> bool,
    ) -> LossesView {
        let mut view = LossesView::default();
        let Some(spec) = state.spec() else { return view };
        let key = SimulationCacheKey::of(state);
        if self.key != key {
            *self = Self { key, results_by_component: BTreeMap::new() };
        }
        for (component, faults) in single_component_losses(spec) {
            let component_label = compat::component_label(&component);
            if let Some(loss) = self.results_by_component.get(&component_label) {
                view.losses.push(loss.clone());
            } else if required_component == Some(&component_label) || has_time() {
                let loss = simulate_component_failure(spec, state, component_label.clone(), &faults);
                self.results_by_component.insert(component_label, loss.clone());
                view.losses.push(loss);
            } else {
                view.untried.push(component_label);
            }
        }
        view
    }
}

/// A digest of the state that decides where and how fast a resource fails over, such as node attributes and measured
/// durations. It complements `hafen_plan::situation`, which does not cover these.
fn failover_inputs_digest(state: &State) -> Digest {
    let node_attributes: Vec<_> =
        state.nodes.values().map(|node| (&node.attributes, &node.permanent_attributes, &node.bad_devices)).collect();
    let missing_agent_probes: Vec<_> =
        state.probes.iter().filter(|(_, probe)| probe.reading == MonitorResult::NotInstalled).collect();
    let primaries: Vec<_> = state
        .primaries
        .iter()
        .map(|(name, primary)| (name, &primary.node, &primary.in_sync, &primary.joined, &primary.diverged))
        .collect();
    let inputs =
        (node_attributes, missing_agent_probes, primaries, &state.file_reports, &state.durations, &state.disks);
    Digest::of(format!("{inputs:?}").as_bytes())
}

fn simulate_component_failure(
    spec: &Spec,
    state: &State,
    component_label: String,
    faults: &[ScenarioFault],
) -> LossAnswer {
    let mut simulation = FaultSimulation::new(spec, state.clone());
    let outages = simulation.clone().outages(faults);
    simulation.step(faults);
    let result = simulation.result();
    let mut loss = LossAnswer {
        part: component_label,
        homeless: unplaced_views(spec, &result.newly_unplaced),
        unreachable: result.unreachable.iter().map(ToString::to_string).collect(),
        keeps_quorum: result.connectivity.has_quorum,
        ..LossAnswer::default()
    };
    for fault in faults {
        if let ScenarioFault::NodeDown(node) = fault {
            loss.nodes.push(node.to_string());
        }
    }
    loss.nodes.extend(result.connectivity.cut_off.iter().map(ToString::to_string));

    let mut statuses_after_failure = resource_statuses_by_node(simulation.state());
    let mut interrupted_resources = BTreeMap::new();
    for (resource, statuses_before) in resource_statuses_by_node(state) {
        let statuses_after = statuses_after_failure.remove(&resource).unwrap_or_default();
        let resource_outages: Vec<&PredictedOutage> =
            outages.iter().filter(|outage| outage.instance.resource.as_str() == resource).collect();
        if is_service_interrupted(&statuses_before, &statuses_after, &resource_outages) {
            interrupted_resources.insert(resource.clone(), resource_outages);
        }
        if statuses_after != statuses_before {
            loss.marks.insert(resource, mark_vacated_nodes_gone(statuses_before, statuses_after));
        }
    }
    loss.outages = outage_durations(spec, &interrupted_resources);
    loss.answer = describe_worst_consequence(&loss);
    loss
}

/// Whether a simulated failure interrupts a resource temporarily: the resource runs afterwards, but no node runs it
/// without a break. For a promotable resource only the promoted instance counts. `statuses_before` and `statuses_after`
/// are the resource's status on each node before and after the failure.
fn is_service_interrupted(statuses_before: &Marks, statuses_after: &Marks, outages: &[&PredictedOutage]) -> bool {
    let active_status =
        if statuses_before.values().any(|mark| *mark == Mark::Promoted) { Mark::Promoted } else { Mark::Runs };
    for (node, mark) in statuses_before {
        let has_outage_on_node = outages.iter().any(|outage| outage.node.as_str() == node);
        if *mark == active_status && statuses_after.get(node) == Some(&active_status) && !has_outage_on_node {
            return false;
        }
    }
    statuses_after.values().any(|mark| *mark == active_status)
}

/// How long each of the interrupted resources is down, including the time that the cluster needs to detect a failed
/// node. None if none of its outages has a known duration.
fn outage_durations(
    spec: &Spec,
    interrupted_resources: &BTreeMap<String, Vec<&PredictedOutage>>,
) -> BTreeMap<String, Option<EstimateView>> {
    let mut dependents = BTreeSet::new();
    for ordering in start_orderings(spec) {
        if interrupted_resources.contains_key(ordering.first.as_str()) {
            dependents.insert(ordering.then.as_str());
        }
    }
    let detection = TimeEstimate { ms: spec.cluster.detection.suspect_after.as_millis() as u64, ..Default::default() };
    let mut durations = BTreeMap::new();
    for (resource, outages) in interrupted_resources {
        // A promotable resource is back with its primary, however long a new replica takes.
        let loses_primary = outages.iter().any(|outage| outage.role == Role::Promoted);
        let mut longest = None;
        for outage in outages.iter().filter(|outage| !loses_primary || outage.role == Role::Promoted) {
            let Some(mut duration) = outage.duration else { continue };
            // A dependent is stopped only after the fencing, but it lacks what it needs from the moment of the failure.
            if dependents.contains(resource.as_str()) {
                duration = duration.plus(outage.begins_after);
            }
            longest = longest.max(Some(duration));
        }
        durations.insert(resource.clone(), longest.map(|duration| estimate_view(duration.plus(detection))));
    }
    durations
}

/// Returns the status per node after a loss (`statuses_after`), with `Mark::Gone` added for each node on which the
/// resource ran only before the loss.
fn mark_vacated_nodes_gone(statuses_before: Marks, mut statuses_after: Marks) -> Marks {
    for (node, mark) in statuses_before {
        if mark.serves() {
            statuses_after.entry(node).or_insert(Mark::Gone);
        }
    }
    statuses_after
}

/// The worst consequence of losing a node, rack, link or fencing device, in a few words.
fn describe_worst_consequence(loss: &LossAnswer) -> String {
    if !loss.keeps_quorum {
        return "the cluster loses quorum".to_owned();
    }
    let mut clauses = Vec::new();
    for (lack, singular, plural) in [
        (LackView::NotPromoted, "has no primary", "have no primary"),
        (LackView::Nowhere, "cannot run", "cannot run"),
        (LackView::TooFewCopies, "has too few instances", "have too few instances"),
    ] {
        let affected_resources = loss.homeless.iter().filter(|unplaced| unplaced.lack == lack);
        clauses.extend(join_names_with_verb(affected_resources.map(|unplaced| &unplaced.resource), singular, plural));
    }
    clauses.extend(join_names_with_phrase(&loss.unreachable, "cannot be reached"));
    if !clauses.is_empty() {
        return clauses.join("; ");
    }
    describe_downtime(loss.outages.keys(), loss.longest()).unwrap_or_else(|| "no service stops".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{give_files, report_files, state_with_target};
    use hafen_model::{FileSet, FileStatus};
    use hafen_state::testing::TestCluster;

    #[test]
    fn a_node_that_cannot_use_the_config_files_does_not_count_as_a_standby() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["db"]).add_running(&["db@n1"]).store_definitions();
        give_files(&mut cluster, "db", FileSet::default());
        for (node, survives) in [("n2", true), ("n3", false)] {
            report_files(&mut cluster, "db", node, FileStatus::Unfit("no key".into()));
            let faults = [ScenarioFault::NodeDown("n1".into())];
            let loss = simulate_component_failure(&cluster.spec, &state_with_target(&cluster), String::new(), &faults);
            assert_eq!(loss.homeless.is_empty(), survives, "{node}");
        }
    }

    #[test]
    fn a_service_is_down_for_longer_than_what_it_waits_for() {
        let mut cluster = TestCluster::new(&["n1", "n2", "n3"]);
        cluster.add_resources(&["db", "app"]).add_running(&["db@n1", "app@n2"]).add_order("db", "app");
        let state = state_with_target(&cluster);
        let faults = [ScenarioFault::NodeDown("n1".into())];
        let loss = simulate_component_failure(&cluster.spec, &state, "node n1".into(), &faults);
        let [db, app] = ["db", "app"].map(|name| loss.outages[name].expect("it comes back").ms);
        assert!(app > db, "{:?}", loss.outages);
    }
}
