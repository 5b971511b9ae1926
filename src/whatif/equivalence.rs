//! Finds losses with the same effect, so that only one of them must be planned.
//!
//! Each loss of components is reduced to a [`LossEffect`], which is computed from the lost nodes. Losses with equal
//! effects have the same result.
//!
//! There are two reasons why losses are equal. First, a plan depends only on the lost nodes, and on which of them
//! cannot be proven off. So the loss of a fencing device alone changes nothing, and the loss of a rack with one node
//! equals the loss of that node. Second, some neighbouring nodes can replace each other: they have the same role,
//! labels, capacity, constraints, attributes and running replicas. For such a class only the number of lost nodes
//! matters. They must be neighbours in order of name, because the planner breaks ties by name: only then does it take
//! the remaining nodes in the same order.
//!
//! A resource with a single replica runs on one node only. A node that runs such a resource is therefore in a class of
//! its own.

use crate::connectivity::Connectivity;
use hafen_model::{MonitorResult, NodeId, NodeRole, NodeSelector, ResourceId, Role, Spec};
use hafen_state::State;
use std::collections::{BTreeMap, BTreeSet};

/// What a loss of components means for the plan. Losses with equal effects lead to the same plan.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LossEffect {
    /// The number of lost nodes in each class of equivalent nodes. All lost nodes can be proven off.
    LostCountsByNodeClass(BTreeMap<usize, usize>),
    /// The lost nodes, and those of them that cannot be proven off.
    NamedNodes(BTreeSet<NodeId>, BTreeSet<NodeId>),
}

/// Maps each node to the id of its equivalence class. Nodes in the same class can replace each other.
pub(super) struct EquivalentNodes(BTreeMap<NodeId, usize>);

impl EquivalentNodes {
    pub fn new(spec: &Spec, state: &State) -> Self {
        let mut class_by_node = BTreeMap::new();
        let mut previous_node: Option<&NodeId> = None;
        let mut class_id = 0;
        let is_comparable = can_detect_equivalent_nodes(spec, state);
        for name in spec.nodes.keys() {
            if !(is_comparable
                && previous_node.is_some_and(|previous_node| are_nodes_equivalent(spec, state, previous_node, name)))
            {
                class_id += 1;
            }
            class_by_node.insert(name.clone(), class_id);
            previous_node = Some(name);
        }
        Self(class_by_node)
    }

    pub fn effect_of(&self, connectivity: &Connectivity) -> LossEffect {
        if !connectivity.unfenceable.is_empty() {
            return LossEffect::NamedNodes(
                connectivity.lost_nodes().cloned().collect(),
                connectivity.unfenceable.keys().cloned().collect(),
            );
        }
        let mut counts = BTreeMap::new();
        for class_id in connectivity.lost_nodes().filter_map(|node| self.0.get(node)) {
            *counts.entry(*class_id).or_insert(0) += 1;
        }
        LossEffect::LostCountsByNodeClass(counts)
    }
}

/// Whether [`are_nodes_equivalent`] is reliable for this cluster. It does not compare Location rules, remote nodes,
/// overrides or fencing attempts, so the cluster must have none of them.
fn can_detect_equivalent_nodes(spec: &Spec, state: &State) -> bool {
    let has_rules = spec.locations.values().any(|location| matches!(location.nodes, NodeSelector::Rule(_)));
    let has_remote_nodes = spec.nodes.values().any(|node| node.role == NodeRole::Remote);
    !has_rules && !has_remote_nodes && state.overrides.is_empty() && state.attempts.is_empty()
}

fn are_nodes_equivalent(spec: &Spec, state: &State, a: &NodeId, b: &NodeId) -> bool {
    let Some(spec_a) = spec.nodes.get(a) else { return false };
    let Some(spec_b) = spec.nodes.get(b) else { return false };
    let Some(state_a) = state.nodes.get(a) else { return false };
    let Some(state_b) = state.nodes.get(b) else { return false };
    let have_same_documents =
        (spec_a.role, &spec_a.labels, &spec_a.capacity) == (spec_b.role, &spec_b.labels, &spec_b.capacity);
    let have_same_state = (state_a.membership, &state_a.attributes, &state_a.permanent_attributes)
        == (state_b.membership, &state_b.attributes, &state_b.permanent_attributes);
    let have_same_locations = spec.locations.values().all(|location| match &location.nodes {
        NodeSelector::Names(names) => names.contains(a) == names.contains(b),
        NodeSelector::Labels(_) | NodeSelector::Rule(_) => true,
    });
    let have_no_history = state.history.keys().all(|key| &key.node != a && &key.node != b);

    have_same_documents
        && have_same_state
        && have_same_locations
        && have_no_history
        && missing_agents_on(state, a) == missing_agents_on(state, b)
        && run_same_instances(spec, state, a, b)
}

/// Whether both nodes run replicas of the same clones in the same roles, and nothing else.
fn run_same_instances(spec: &Spec, state: &State, a: &NodeId, b: &NodeId) -> bool {
    let counts_on_a = instance_counts_on(state, a);
    counts_on_a == instance_counts_on(state, b)
        && counts_on_a
            .keys()
            .all(|(resource, _)| spec.clone_of(resource).is_some_and(|(_, clone)| !clone.globally_unique))
}

fn instance_counts_on<'a>(state: &'a State, node: &NodeId) -> BTreeMap<(&'a ResourceId, Role), usize> {
    let mut counts = BTreeMap::new();
    for (key, claim) in state.claims.iter().filter(|(key, _)| &key.node == node) {
        *counts.entry((&key.instance.resource, claim.role)).or_insert(0) += 1;
    }
    counts
}

fn missing_agents_on<'a>(state: &'a State, node: &NodeId) -> BTreeSet<&'a ResourceId> {
    let probes =
        state.probes.iter().filter(|(key, probe)| &key.node == node && probe.reading == MonitorResult::NotInstalled);
    probes.map(|(key, _)| &key.resource).collect()
}
