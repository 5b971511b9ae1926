//! Finds the nodes that may run a resource, judged only by Location constraints.
//!
//! Input → output: a [`Tree`] and its [`Topology`] → for each resource the nodes that are not forbidden. In a cluster
//! with `symmetric: false`: the nodes that a constraint allows.
//!
//! Deliberately absent: colocation, capacity and scores (`plan`).

use crate::document::{Doc, Tree};
use crate::resolve::topology::Topology;
use crate::schema::raw::{RawLocation, RawNode, RawSelector};
use hafen_model::{NodeRole, Strength};
use std::collections::BTreeMap;

pub struct Eligibility<'a> {
    /// The nodes that can run resources.
    pub nodes: Vec<(&'a Doc, &'a RawNode)>,
    locations: BTreeMap<&'a str, Vec<&'a RawLocation>>,
    symmetric: bool,
}

impl<'a> Eligibility<'a> {
    pub fn of(tree: &'a Tree) -> Self {
        let mut locations: BTreeMap<&str, Vec<&RawLocation>> = BTreeMap::new();
        for (_, location) in tree.locations() {
            locations.entry(&location.resource.0).or_default().push(location);
        }
        let runs = |node: &RawNode| node.role.unwrap_or(NodeRole::Voter).runs_resources();
        let symmetric = tree.clusters().next().and_then(|(_, cluster)| cluster.symmetric).unwrap_or(true);
        Self { nodes: tree.nodes().filter(|(_, node)| runs(node)).collect(), locations, symmetric }
    }

    /// The nodes that may run this resource, as positions in `nodes`.
    pub fn of_resource(&self, topology: &Topology, resource: &str) -> Vec<usize> {
        let clone = topology.clone_around(resource).map(|(name, _)| name);
        let names = [Some(resource), topology.group_of(resource), clone, topology.bundle_of(resource)];
        let found: Vec<&RawLocation> = names
            .iter()
            .flatten()
            .filter_map(|name| self.locations.get(name))
            .flatten()
            // A constraint for one role does not forbid the node for other roles.
            .filter(|location| location.role.is_none())
            .copied()
            .collect();
        let may = |doc: &Doc| {
            let here = |wanted: &[Strength]| {
                let of_strength = |l: &&&RawLocation| wanted.contains(&l.strength.unwrap_or(Strength::Required));
                // The result of a rule can change. So assume that it allows the node, and that it does not forbid it.
                let may = !wanted.contains(&Strength::Forbidden);
                found.iter().filter(of_strength).any(|location| selects(&location.nodes, doc).unwrap_or(may))
            };
            !here(&[Strength::Forbidden])
                && (self.symmetric || here(&[Strength::Required, Strength::Preferred, Strength::Avoid]))
        };
        (0..self.nodes.len()).filter(|place| may(self.nodes[*place].0)).collect()
    }
}

/// Whether a Location selects a node. None: a rule decides that, and its result can change.
pub fn selects(selector: &RawSelector, node: &Doc) -> Option<bool> {
    match selector {
        RawSelector::Names(names) => Some(names.iter().any(|name| name.0 == node.name)),
        RawSelector::Nodes(nodes) => {
            let labels = nodes.match_labels.as_ref()?;
            Some(labels.iter().all(|(key, value)| node.labels.get(key) == Some(&value.0)))
        }
    }
}
