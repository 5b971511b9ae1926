//! Builds the state of a healthy cluster: every node is online, and everything runs where it should.
//!
//! The [`State`] is computed from the spec alone. A resource that can run on no node does not run in this state either;
//! callers must check for that.
//!
//! Invariant: a plan for this state has nothing to do.

use crate::agents::{EMPTY_REPLICA_PROMOTION_SCORE, SimulatedAttributes, score_running_replicas_in_sync};
use crate::connectivity::cluster_nodes;
use hafen_model::{BootId, Incarnation, LogIndex, NodeId, Spec};
use hafen_plan::DryRun;
use hafen_state::{Membership, NodeState, State, StateOrigin, StoredNodeManifest};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of rounds in which simulated agents update their node attributes. It ends an endless loop, in
/// which a Location rule stops the very agent whose attribute the rule reads.
const MAX_ATTRIBUTE_UPDATE_ROUNDS: usize = 10;

/// The state of a healthy cluster, with everything placed and started.
pub fn healthy_state(spec: &Spec) -> State {
    let mut nodes = BTreeMap::new();
    let scores = promotion_scores(spec);
    for (name, node) in cluster_nodes(spec) {
        let document = StoredNodeManifest { node: node.clone(), devices: spec.devices.clone() };
        let node_state = NodeState {
            document: Some(Arc::new(document)),
            attributes: scores.iter().cloned().collect(),
            addresses: node.addresses.clone(),
            ..online_node_state(name)
        };
        nodes.insert(name.clone(), node_state);
    }
    let mut state = State {
        index: LogIndex(1),
        feature_level: hafen_state::FEATURE_LEVEL,
        origin: StateOrigin::Hypothetical,
        nodes,
        ..State::default()
    };
    hafen_plan::mark_unsupported_resources(spec, &mut state);
    let mut state = run_to_completion(spec, state);
    let mut attributes = SimulatedAttributes::default();
    for _ in 0..MAX_ATTRIBUTE_UPDATE_ROUNDS {
        if !attributes.update(spec, &mut state) {
            break;
        }
        state = run_to_completion(spec, state);
    }
    score_running_replicas_in_sync(spec, &mut state);
    state
}

/// The state after all planned steps are done.
pub(super) fn run_to_completion(spec: &Spec, state: State) -> State {
    let mut dry_run = DryRun::new(spec, &state);
    dry_run.finish();
    dry_run.state
}

/// The initial promotion score attributes for every node, as name and value. They allow a promotion on any node before
/// the first replica runs.
fn promotion_scores(spec: &Spec) -> Vec<(String, String)> {
    let promotable_clones = spec.clones.iter().filter(|(_, clone)| clone.promotable.is_some());
    let mut names = Vec::new();
    for (name, clone) in promotable_clones {
        let instance_count =
            clone.max.unwrap_or(spec.nodes.len() as u32).min(spec.nodes.len() as u32 * clone.per_node.max(1));
        for member in spec.primitives_of(name) {
            if clone.globally_unique {
                names.extend(
                    (0..instance_count).map(|number| hafen_plan::promotion_attribute_name(member, Some(number))),
                );
            }
            names.push(hafen_plan::promotion_attribute_name(member, None));
        }
    }
    names.into_iter().map(|name| (name, EMPTY_REPLICA_PROMOTION_SCORE.to_owned())).collect()
}

/// The state of an online node in its first boot. All other fields have their defaults.
fn online_node_state(name: &NodeId) -> NodeState {
    let incarnation = Incarnation { boot: BootId::new(format!("boot-1-of-{name}")), counter: 1 };
    NodeState {
        membership: Membership::Online,
        joined_at: LogIndex(1),
        feature_level: hafen_state::FEATURE_LEVEL,
        listed: true,
        ..NodeState::new(&incarnation)
    }
}
