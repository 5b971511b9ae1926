//! Tries each single loss on the present state, as `hafen simulate` does. It keeps the answers until the cluster changes.

use super::map::current_marks;
use crate::report::planned::estimate_view;
use crate::report::planned::simulation::unplaced_view;
use crate::report::text::{format_estimate, names_with_verb};
use crate::types::{EstimateView, LackView, LossAnswer, LossesView, Mark, Marks};
use hafen_model::scenario::ScenarioFault;
use hafen_model::{Digest, MonitorResult, Spec};
use hafen_state::State;
use hafen_whatif::{FaultSimulation, single_losses};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct LossCache {
    /// The digests of the target, of the situation, and of what else a takeover depends on.
    input_digests: Option<[Digest; 3]>,
    results: BTreeMap<String, LossAnswer>,
}

impl LossCache {
    /// Tries `wanted`, and other parts while `has_time` says so.
    pub fn view(&mut self, state: &State, required_part: Option<&str>, has_time: impl Fn() -> bool) -> LossesView {
        let mut view = LossesView::default();
        let Some((spec, target)) = state.spec().zip(state.target.as_ref()) else { return view };
        let nodes: Vec<_> = state
            .nodes
            .values()
            .map(|node| (&node.attributes, &node.permanent_attributes, &node.bad_devices))
            .collect();
        let not_installed: Vec<_> =
            state.probes.iter().filter(|(_, probe)| probe.reading == MonitorResult::NotInstalled).collect();
        let primaries = state
            .primaries
            .iter()
            .map(|(name, primary)| (name, &primary.node, &primary.in_sync, &primary.joined, &primary.diverged));
        let primaries: Vec<_> = primaries.collect();
        let other_inputs = format!("{:?}", (nodes, not_installed, primaries, &state.file_reports, &state.durations));
        let input_digests =
            Some([target.spec, Digest::of(&hafen_plan::situation(state)), Digest::of(other_inputs.as_bytes())]);
        if self.input_digests != input_digests {
            *self = Self { input_digests, results: BTreeMap::new() };
        }
        for (part, faults) in single_losses(spec).into_iter().map(|(part, faults)| (part.to_string(), faults)) {
            if self.results.contains_key(&part) || required_part == Some(&part) || has_time() {
                view.losses.push(
                    self.results
                        .entry(part.clone())
                        .or_insert_with(|| simulate_loss(spec, state, part, &faults))
                        .clone(),
                );
            } else {
                view.untried.push(part);
            }
        }
        view
    }
}

fn simulate_loss(spec: &Spec, state: &State, part: String, faults: &[ScenarioFault]) -> LossAnswer {
    let mut simulation = FaultSimulation::new(spec, state.clone());
    let outages = simulation.clone().outages(faults);
    simulation.step(faults);
    let (ending, mut marks_after) = (simulation.result(), current_marks(simulation.state()));
    let down_nodes =
        faults.iter().filter_map(|fault| if let ScenarioFault::NodeDown(node) = fault { Some(node) } else { None });
    let nodes = down_nodes.chain(&ending.connectivity.cut_off).map(ToString::to_string).collect();
    let unplaced = ending.newly_unplaced.iter().map(|entry| unplaced_view(spec, entry)).collect();
    let mut loss = LossAnswer {
        part,
        nodes,
        homeless: unplaced,
        keeps_quorum: ending.connectivity.has_quorum,
        ..LossAnswer::default()
    };
    let detection_ms = spec.cluster.detection.suspect_after.as_millis() as u64;
    for (name, old_marks) in current_marks(state) {
        let new_marks = marks_after.remove(&name).unwrap_or_default();
        let duration = outages
            .iter()
            .filter(|outage| outage.instance.resource.as_str() == name)
            .filter_map(|outage| outage.lasts)
            .max();
        let serving_mark =
            if old_marks.values().any(|mark| *mark == Mark::Promoted) { Mark::Promoted } else { Mark::Runs };
        let restarts_on = |node: &str| {
            outages.iter().any(|outage| outage.instance.resource.as_str() == name && outage.node.as_str() == node)
        };
        let keeps_serving = old_marks
            .iter()
            .any(|(node, mark)| *mark == serving_mark && new_marks.get(node) == Some(mark) && !restarts_on(node));
        if !keeps_serving && new_marks.values().any(|mark| *mark == serving_mark) {
            loss.outages.insert(
                name.clone(),
                duration.map(|duration| EstimateView { ms: duration.ms + detection_ms, ..estimate_view(duration) }),
            );
        }
        if new_marks != old_marks {
            let vacated = old_marks.into_iter().filter(|(_, mark)| mark.serves()).map(|(node, _)| (node, Mark::Gone));
            loss.marks.insert(name, vacated.chain(new_marks).collect::<Marks>());
        }
    }
    LossAnswer { answer: describe_loss(&loss), ..loss }
}

fn describe_loss(loss: &LossAnswer) -> String {
    let clause_for = |kind, singular, plural| {
        names_with_verb(
            loss.homeless.iter().filter(|unplaced| unplaced.lack == kind).map(|unplaced| &unplaced.resource),
            singular,
            plural,
        )
    };
    let duration_text = loss.longest().map_or("a while".to_owned(), format_estimate);
    (!loss.keeps_quorum)
        .then(|| "there is no quorum".to_owned())
        .or_else(|| clause_for(LackView::Nowhere, "stays off", "stay off"))
        .or_else(|| clause_for(LackView::NotPromoted, "is promoted nowhere", "are promoted nowhere"))
        .or_else(|| clause_for(LackView::TooFewCopies, "has too few copies", "have too few copies"))
        .or_else(|| {
            names_with_verb(loss.outages.keys(), "is", "are")
                .map(|subject| format!("{subject} down for {duration_text}"))
        })
        .unwrap_or_else(|| "nothing stops".to_owned())
}
