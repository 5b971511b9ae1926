//! Finds the nodes that may run a resource, judged only by Location constraints.
//!
//! Input → output: a [`DocumentTree`] and its [`ResourceTopology`] → for each resource the nodes that are not
//! forbidden. In a cluster with `symmetric: false`: the nodes that a constraint allows.
//!
//! Deliberately absent: colocation, capacity and scores (`plan`).

use crate::document::{Doc, DocumentTree};
use crate::resolve::topology::ResourceTopology;
use crate::schema::raw::{RawLocation, RawNode, RawSelector};
use hafen_model::{NodeRole, Strength};
use std::collections::BTreeMap;

pub struct NodeEligibility<'a> {
    /// The nodes that can run resources.
    pub nodes: Vec<(&'a Doc, &'a RawNode)>,
    locations: BTreeMap<&'a str, Vec<&'a RawLocation>>,
    symmetric: bool,
}

impl<'a> NodeEligibility<'a> {
    pub fn from_tree(tree: &'a DocumentTree) -> Self {
        let mut locations: BTreeMap<&str, Vec<&RawLocation>> = BTreeMap::new();
        for (_, location) in tree.locations() {
            locations.entry(&location.resource.0).or_default().push(location);
        }
        let runs_resources = |node: &RawNode| node.role.unwrap_or(NodeRole::Voter).runs_resources();
        let symmetric = tree.clusters().next().and_then(|(_, cluster)| cluster.symmetric).unwrap_or(true);
        Self { nodes: tree.nodes().filter(|(_, node)| runs_resources(node)).collect(), locations, symmetric }
    }

    /// The nodes that may run this resource, as positions in `nodes`.
    pub fn eligible_nodes(&self, topology: &ResourceTopology, resource: &str) -> Vec<usize> {
        let clone = topology.enclosing_clone(resource).map(|(name, _)| name);
        let names = [Some(resource), topology.group_of(resource), clone, topology.bundle_of(resource)];
        let locations: Vec<&RawLocation> = names
            .iter()
            .flatten()
            .filter_map(|name| self.locations.get(name))
            .flatten()
            // A constraint for one role does not forbid the node for other roles.
            .filter(|location| location.role.is_none())
            .copied()
            .collect();
        let is_eligible = |doc: &Doc| {
            let is_selected_with = |strengths: &[Strength]| {
                let has_strength =
                    |location: &&&RawLocation| strengths.contains(&location.strength.unwrap_or(Strength::Required));
                // The result of a rule can change. So assume that it allows the node, and that it does not forbid it.
                let result_of_rule = !strengths.contains(&Strength::Forbidden);
                locations
                    .iter()
                    .filter(has_strength)
                    .any(|location| selects_node(&location.nodes, doc).unwrap_or(result_of_rule))
            };
            !is_selected_with(&[Strength::Forbidden])
                && (self.symmetric || is_selected_with(&[Strength::Required, Strength::Preferred, Strength::Avoid]))
        };
        (0..self.nodes.len()).filter(|index| is_eligible(self.nodes[*index].0)).collect()
    }
}

/// Whether a Location selects a node. None: a rule decides that, and its result can change.
pub fn selects_node(selector: &RawSelector, node: &Doc) -> Option<bool> {
    match selector {
        RawSelector::Names(names) => Some(names.iter().any(|name| name.0 == node.name)),
        RawSelector::Nodes(nodes) => {
            let labels = nodes.match_labels.as_ref()?;
            Some(labels.iter().all(|(key, value)| node.labels.get(key) == Some(&value.0)))
        }
    }
}
