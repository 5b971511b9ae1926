//! Finds losses with the same effect, so that only one of them must be planned.
//!
//! Input: a spec, a state, and the nodes that remain after a loss. Output: the loss's [`Effect`]. Losses with equal
//! effects have the same result.
//!
//! There are two reasons why losses are equal. First, a plan depends only on the lost nodes, and on which of them
//! cannot be proven off. So the loss of a fencing device alone changes nothing, and the loss of a rack with one node
//! equals the loss of that node. Second, some neighbouring nodes can replace each other: they have the same role,
//! labels, capacity, constraints, attributes and running copies. For such a group only the number of lost nodes
//! matters. They must be neighbours in order of name, because the planner breaks ties by name: only then does it take
//! the remaining nodes in the same order.
//!
//! A resource with a single copy runs on one node only. So a node that runs such a resource equals no other node.

use super::links::Reach;
use hafen_model::{NodeId, NodeRole, NodeSelector, ResourceId, Role, Spec};
use hafen_state::State;
use std::collections::{BTreeMap, BTreeSet};

/// The effect of a loss.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effect {
    /// The number of lost nodes in each group of equal nodes. All lost nodes can be proven off.
    Counts(BTreeMap<usize, usize>),
    /// The lost nodes, and those of them that cannot be proven off.
    Names(BTreeSet<NodeId>, BTreeSet<NodeId>),
}

/// The number of each node's group. Nodes in the same group are equal.
pub(super) struct Classes(BTreeMap<NodeId, usize>);

impl Classes {
    pub fn of(spec: &Spec, state: &State) -> Self {
        let mut classes = BTreeMap::new();
        let mut last: Option<&NodeId> = None;
        let mut number = 0;
        let comparable = are_comparable(spec, state);
        for name in spec.nodes.keys() {
            if !(comparable && last.is_some_and(|last| are_equal(spec, state, last, name))) {
                number += 1;
            }
            classes.insert(name.clone(), number);
            last = Some(name);
        }
        Self(classes)
    }

    pub fn effect(&self, reach: &Reach) -> Effect {
        if !reach.unproven.is_empty() {
            return Effect::Names(reach.lost().cloned().collect(), reach.unproven.keys().cloned().collect());
        }
        let mut counts = BTreeMap::new();
        for class in reach.lost().filter_map(|node| self.0.get(node)) {
            *counts.entry(*class).or_insert(0) += 1;
        }
        Effect::Counts(counts)
    }
}

/// Whether [`are_equal`] looks at everything in which nodes can differ.
fn are_comparable(spec: &Spec, state: &State) -> bool {
    let by_rule = spec.locations.values().any(|location| matches!(location.nodes, NodeSelector::Rule(_)));
    let remote = spec.nodes.values().any(|node| node.role == NodeRole::Remote);
    !by_rule && !remote && state.overrides.is_empty() && state.attempts.is_empty()
}

fn are_equal(spec: &Spec, state: &State, a: &NodeId, b: &NodeId) -> bool {
    let (Some(one), Some(other)) = (spec.nodes.get(a), spec.nodes.get(b)) else { return false };
    let (Some(here), Some(there)) = (state.nodes.get(a), state.nodes.get(b)) else { return false };
    let documents = (one.role, &one.labels, &one.capacity) == (other.role, &other.labels, &other.capacity);
    let said = (here.membership, &here.attributes, &here.permanent_attributes)
        == (there.membership, &there.attributes, &there.permanent_attributes);
    let named = spec.locations.values().all(|location| match &location.nodes {
        NodeSelector::Names(names) => names.contains(a) == names.contains(b),
        NodeSelector::Labels(_) | NodeSelector::Rule(_) => true,
    });
    let clean = state.history.keys().all(|key| &key.node != a && &key.node != b);
    let installed = |node: &NodeId| -> BTreeSet<&ResourceId> {
        let lacks = |reading| reading == hafen_model::Reading::NotInstalled;
        let probes = state.probes.iter().filter(|(key, probe)| &key.node == node && lacks(probe.reading));
        probes.map(|(key, _)| &key.resource).collect()
    };
    documents && said && named && clean && installed(a) == installed(b) && runs_equal(spec, state, a, b)
}

/// Whether both nodes run copies of the same clones in the same roles, and nothing else.
fn runs_equal(spec: &Spec, state: &State, a: &NodeId, b: &NodeId) -> bool {
    let on = |node: &NodeId| -> BTreeMap<(ResourceId, Role), usize> {
        let mut counts = BTreeMap::new();
        for (key, claim) in state.claims.iter().filter(|(key, _)| &key.node == node) {
            *counts.entry((key.instance.resource.clone(), claim.role)).or_insert(0) += 1;
        }
        counts
    };
    let is_copy = |resource: &ResourceId| spec.clone_of(resource).is_some_and(|(_, clone)| !clone.globally_unique);
    let (here, there) = (on(a), on(b));
    here == there && here.keys().all(|(resource, _)| is_copy(resource))
}
