//! Reads the status of resources that run inside the containers of bundles.
//!
//! Input: the histories and attributes of the nodes inside bundles. Output: the same, as if the hosts had reported
//! them: items with the number of the replica, and promotion scores with this number in their name.
//!
//! Deliberately absent: guests, which are nodes of their own.

use super::nodes::ImportedNode;
use super::{ResourceHistory, StatusReader};
use crate::config::bundles::BundleLayout;
use crate::xml::XmlElement;
use hafen_model::{BundlePart, NodeId};
use std::collections::BTreeMap;

impl<'a> StatusReader<'_, 'a> {
    /// Copies the promotion scores of resources inside containers to the hosts of the containers.
    pub(crate) fn copy_container_scores(&mut self, histories: &[ResourceHistory<'a>]) {
        let states = || self.context.status.into_iter().flat_map(|status| status.children_named("node_state"));
        let mut scores = Vec::new();
        for layout in self.context.bundles {
            let Some(child) = layout.part_id(BundlePart::Inner) else { continue };
            let attribute_name = format!("master-{child}");
            for (number, replica) in (0_u32..).zip(&layout.replicas) {
                let host = self.container_host(histories, layout, number);
                let pairs = states().filter(|state| state.id() == replica.inner_node);
                let pairs = pairs.filter_map(|state| state.child("transient_attributes"));
                let pairs = pairs
                    .flat_map(|transient| transient.children_named("instance_attributes"))
                    .flat_map(|block| block.children_named("nvpair"));
                let value =
                    pairs.filter(|pair| pair.attr("name") == Some(&attribute_name)).find_map(|pair| pair.attr("value"));
                if let (Some(host), Some(value)) = (host, value) {
                    scores.push((host, attribute_name.clone(), number, value));
                }
            }
        }
        for (host, name, number, value) in scores {
            let node = NodeId::new(self.context.facts[self.nodes[host].facts_index].name);
            if let Some(node) = self.state.nodes.get_mut(&node) {
                node.attributes.insert(format!("{name}:{number}"), value.to_owned());
            }
        }
    }

    /// Adds the histories of resources inside containers. The CIB keeps them under separate nodes.
    pub(crate) fn add_container_histories(&self, histories: &mut Vec<ResourceHistory<'a>>) {
        let states: BTreeMap<&str, XmlElement<'a>> = self
            .context
            .status
            .into_iter()
            .flat_map(|status| status.children_named("node_state"))
            .map(|el| (el.id(), el))
            .collect();
        for layout in self.context.bundles {
            for (number, replica) in (0_u32..).zip(&layout.replicas) {
                let Some(host) = self.container_host(histories, layout, number) else { continue };
                let lrm = states
                    .get(replica.inner_node.as_str())
                    .and_then(|state| state.child("lrm")?.child("lrm_resources"));
                for el in lrm.into_iter().flat_map(|resources| resources.children_named("lrm_resource")) {
                    let (primitive_id, _, _) = self.split_id(el.id());
                    if layout.part_id(BundlePart::Inner).is_some_and(|inner| inner.as_str() == primitive_id) {
                        histories.push(self.read_resource_history(el, host, Some(number)));
                    }
                }
            }
        }
    }

    /// If this is the history of the resource inside a removed replica, the number of that replica.
    pub(crate) fn removed_replica(&self, el: XmlElement<'a>, node: &ImportedNode<'a>) -> Option<u32> {
        if node.is_configured {
            return None;
        }
        let (primitive_id, _, _) = self.split_id(el.id());
        let inner = |layout: &&BundleLayout| {
            layout.part_id(BundlePart::Inner).is_some_and(|inner| inner.as_str() == primitive_id)
        };
        let layout = self.context.bundles.iter().find(inner)?;
        let name = self.context.facts[node.facts_index].name;
        name.strip_prefix(layout.id.as_str())?.strip_prefix('-')?.parse().ok()
    }

    /// Whether this resource runs inside the containers of a bundle.
    pub(crate) fn is_in_container(&self, primitive_id: &str) -> bool {
        self.context
            .bundles
            .iter()
            .any(|layout| layout.part_id(BundlePart::Inner).is_some_and(|inner| inner.as_str() == primitive_id))
    }

    /// Whether the connection of a remote node runs and, for a guest, also its container.
    pub(crate) fn is_connected(&self, histories: &[ResourceHistory<'a>], node: &ImportedNode<'a>) -> bool {
        let name = self.context.facts[node.facts_index].name;
        let is_running = |primitive_id: &str| {
            histories.iter().any(|history| history.primitive_id == primitive_id && history.summary.role.is_some())
        };
        let container = self.spec.resources.get(name).and_then(|connection| connection.inside.as_ref());
        is_running(name) && container.is_none_or(|container| is_running(container.as_str()))
    }

    /// The node on which the container of a replica runs, according to the histories.
    fn container_host(&self, histories: &[ResourceHistory<'a>], layout: &BundleLayout, number: u32) -> Option<usize> {
        let container = layout.part_id(BundlePart::Container)?;
        let is_running_container = |history: &&ResourceHistory<'a>| {
            history.instance_number == Some(number)
                && history.primitive_id == container.as_str()
                && history.summary.role.is_some()
        };
        histories.iter().find(is_running_container).map(|history| history.node_index)
    }
}
