//! Counts how many nodes may fail now without the loss of the quorum or of a service.
//!
//! A resource with one eligible node is not meant to fail over, so it does not count.

use super::MetricsInput;
use crate::report::overview::losses::SimulationCacheKey;
use crate::types::MapView;
use hafen_model::{DeviceId, NodeId, Spec};
use hafen_state::State;
use hafen_whatif::{ComponentKind, SurveyOptions, run_sequentially, survey};
use std::collections::BTreeSet;

/// Larger clusters are checked for single losses only, because the number of pairs grows with the square of their size.
const MAX_NODES_FOR_TWO_LOSSES: usize = 9;

/// Keeps the count until the cluster changes, because it takes one plan for each loss.
#[derive(Default)]
pub struct SurvivalCache {
    key: Option<SimulationCacheKey>,
    count: u32,
}

impl SurvivalCache {
    /// None before the first push.
    pub fn survivable_losses(&mut self, input: &MetricsInput) -> Option<u32> {
        let MetricsInput { state, status, map } = input;
        let spec = state.spec()?;
        // The simulation takes its voters from the manifests, and would miss that one node of a pair has no vote now.
        if status.leader.is_none() || status.voters.len() == 1 {
            return Some(0);
        }
        let key = SimulationCacheKey::of(state);
        if self.key != key {
            *self = Self { key, count: simulate_losses(spec, state, map)? };
        }
        Some(self.count)
    }
}

fn simulate_losses(spec: &Spec, state: &State, map: &MapView) -> Option<u32> {
    let max_losses = if spec.nodes.len() <= MAX_NODES_FOR_TWO_LOSSES { 2 } else { 1 };
    let options =
        SurveyOptions { component_kinds: [ComponentKind::Nodes].into(), ..SurveyOptions::all_kinds(max_losses) };
    let report = survey(&without_unusable_fencing(spec, state), state, &options, &run_sequentially).ok()?;

    let pinned_rows = map.rows.iter().filter(|row| row.homes.as_ref().is_some_and(|nodes| nodes.len() <= 1));
    let pinned_resources: BTreeSet<&str> = pinned_rows.map(|row| row.name.as_str()).collect();
    let mut count = max_losses;
    for lost_nodes in &report.quorum_losses {
        count = count.min(lost_nodes.len() - 1);
    }
    for loss in &report.harmful_losses {
        if loss.unplaced.iter().any(|unplaced| !pinned_resources.contains(unplaced.resource.as_str())) {
            count = count.min(loss.lost_components.len() - 1);
        }
    }
    Some(count as u32)
}

fn without_unusable_fencing(spec: &Spec, state: &State) -> Spec {
    let mut spec = spec.clone();
    for (name, node) in &mut spec.nodes {
        node.fencing.retain(|level| has_executor(state, name, level));
    }
    spec
}

/// Whether another node can use all devices of a fencing level.
fn has_executor(state: &State, target: &NodeId, level: &[DeviceId]) -> bool {
    let mut other_nodes = state.nodes.iter().filter(|(name, _)| *name != target && state.is_online(name));
    other_nodes.any(|(_, node)| !level.iter().any(|device| node.bad_devices.contains_key(device)))
}
