//! Finds the nodes that may run a resource, judged only by Location constraints.
//!
//! By default a resource may run on every node that no Location forbids. In a cluster with `symmetric: false`, a
//! Location must also allow the node.
//!
//! Deliberately absent: colocation, capacity and scores (`plan`).

use crate::document::{DocumentTree, ManifestDoc};
use crate::resolve::topology::ResourceTopology;
use crate::schema::raw::{RawLocation, RawNode, RawSelector};
use hafen_model::Strength;
use std::collections::BTreeMap;

pub struct NodeEligibility<'a> {
    /// The nodes that can run resources.
    pub nodes: Vec<(&'a ManifestDoc, &'a RawNode)>,
    locations: BTreeMap<&'a str, Vec<&'a RawLocation>>,
    is_symmetric_cluster: bool,
}

impl<'a> NodeEligibility<'a> {
    pub fn from_tree(tree: &'a DocumentTree) -> Self {
        let mut locations: BTreeMap<&str, Vec<&RawLocation>> = BTreeMap::new();
        for (_, location) in tree.locations() {
            locations.entry(&location.resource.0).or_default().push(location);
        }
        let nodes = tree.nodes().filter(|(_, node)| node.role().runs_resources()).collect();
        Self { nodes, locations, is_symmetric_cluster: tree.is_symmetric() }
    }

    /// The nodes that may run this resource, as positions in `nodes`.
    pub fn eligible_nodes(&self, topology: &ResourceTopology, resource: &str) -> Vec<usize> {
        let mut locations: Vec<&RawLocation> = Vec::new();
        for name in topology.resource_and_containers(resource) {
            // Skip Locations that have a `role`: they do not forbid the node for the resource's other roles.
            locations.extend(self.locations.get(name).into_iter().flatten().filter(|location| location.role.is_none()));
        }
        (0..self.nodes.len()).filter(|index| self.is_eligible(self.nodes[*index].0, &locations)).collect()
    }

    fn is_eligible(&self, node: &ManifestDoc, locations: &[&RawLocation]) -> bool {
        let mut is_allowed = self.is_symmetric_cluster;
        for location in locations {
            // A Location's `rule` is evaluated at run time, so its result is unknown here. Assume the result that lets
            // the resource run on the node.
            let is_selected = selects_node(&location.nodes, node);
            if location.strength() != Strength::Forbidden {
                is_allowed |= is_selected != Some(false);
            } else if is_selected == Some(true) {
                return false;
            }
        }
        is_allowed
    }
}

/// Whether the `nodes` of a Location select this node. Returns `None` if they are given by a `rule`, which is evaluated
/// only at run time.
pub fn selects_node(selector: &RawSelector, node: &ManifestDoc) -> Option<bool> {
    match selector {
        RawSelector::Names(names) => Some(names.iter().any(|name| name.0 == node.name)),
        RawSelector::Nodes(nodes) => {
            let labels = nodes.match_labels.as_ref()?;
            Some(labels.iter().all(|(key, value)| node.labels.get(key) == Some(&value.0)))
        }
    }
}
