//! Finds the services that could not start while a lost node is not confirmed off.
//!
//! A dry run stops everything, and sees what comes back. So no rule of the planner is repeated here.

use crate::explain::dry_run::{DryRun, LostNodes};
use hafen_model::{NodeId, ResourceId, Role, Spec};
use hafen_state::{OverrideKind, State};
use std::collections::{BTreeMap, BTreeSet};

/// Each resource whose next start or promotion would wait for a lost node, with that node. It may be running now.
pub fn starts_awaiting_lost_nodes(spec: &Spec, state: &State) -> BTreeMap<ResourceId, NodeId> {
    let mut awaited_nodes = BTreeMap::new();
    let lost_nodes = state.suspect_nodes();
    if lost_nodes.is_empty() {
        return awaited_nodes;
    }
    let mut dry_run = DryRun::new(spec, state);
    dry_run.lost_nodes = LostNodes::NeverProvenOff;
    let mut hypothesis = dry_run.state.suppose();
    // A maintenance only delays what the manifests ask for.
    hypothesis.ignore_overrides(|_, entry| entry.kind == OverrideKind::Maintenance);
    for key in state.claims.keys().filter(|key| !lost_nodes.contains(&key.node)) {
        hypothesis.stop(spec, key);
    }
    dry_run.finish();
    let started_resources = serving_resources(&dry_run.state);
    for node in lost_nodes {
        dry_run.state.suppose().prove_off(&node);
        dry_run.finish();
        for resource in &serving_resources(&dry_run.state) - &started_resources {
            awaited_nodes.entry(resource).or_insert_with(|| node.clone());
        }
    }
    awaited_nodes
}

/// The resources that run on an online node. Of a promotable one, only the primary counts.
pub fn serving_resources(state: &State) -> BTreeSet<ResourceId> {
    let mut resources = BTreeSet::new();
    for (key, claim) in &state.claims {
        if claim.is_running() && claim.role != Role::Unpromoted && state.is_online(&key.node) {
            resources.insert(key.instance.resource.clone());
        }
    }
    resources
}
