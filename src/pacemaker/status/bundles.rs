//! Reads the status of resources that run inside the containers of bundles.
//!
//! Input: the histories and attributes of the nodes inside bundles. Output: the same, as if the hosts had reported
//! them: histories with the number of the replica, and promotion scores with this number in their name.
//!
//! Deliberately absent: guests, which are nodes of their own.

use super::nodes::ImportedNode;
use super::sections::{lrm_resources, node_states};
use super::{ResourceHistory, StatusReader};
use crate::config::bundles::BundleLayout;
use crate::xml::XmlElement;
use hafen_model::{BundlePart, NodeId};
use std::collections::BTreeMap;

impl<'a> StatusReader<'_, 'a> {
    /// Copies the promotion scores of resources inside containers to the hosts of the containers.
    pub(crate) fn copy_container_scores(&mut self, histories: &[ResourceHistory<'a>]) {
        for layout in self.context.bundles {
            let Some(inner) = layout.part_id(BundlePart::Inner) else { continue };
            let attribute = format!("master-{inner}");
            for (number, replica) in (0_u32..).zip(&layout.replicas) {
                let Some(host) = self.container_host(histories, layout, number) else { continue };
                let Some(score) = self.transient_attribute(&replica.inner_node, &attribute) else { continue };
                let host = NodeId::new(self.node_name(host));
                if let Some(node) = self.state.nodes.get_mut(&host) {
                    node.attributes.insert(format!("{attribute}:{number}"), score.to_owned());
                }
            }
        }
    }

    /// The first value of a transient attribute of the node with this id.
    fn transient_attribute(&self, node_id: &str, name: &str) -> Option<&'a str> {
        node_states(self.context.status)
            .filter(|state| state.id() == node_id)
            .filter_map(|state| state.child("transient_attributes"))
            .flat_map(|attributes| attributes.children_named("instance_attributes"))
            .flat_map(|block| block.children_named("nvpair"))
            .filter(|pair| pair.attr("name") == Some(name))
            .find_map(|pair| pair.attr("value"))
    }

    /// Adds the histories of resources inside containers. The CIB keeps them under separate nodes.
    pub(crate) fn add_container_histories(&self, histories: &mut Vec<ResourceHistory<'a>>) {
        let states: BTreeMap<&str, XmlElement<'a>> = node_states(self.context.status).map(|el| (el.id(), el)).collect();
        for layout in self.context.bundles {
            for (number, replica) in (0_u32..).zip(&layout.replicas) {
                let Some(host) = self.container_host(histories, layout, number) else { continue };
                for el in lrm_resources(states.get(replica.inner_node.as_str()).copied()) {
                    if layout.runs_inside(self.resolve_id(el.id()).primitive_id) {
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
        let primitive_id = self.resolve_id(el.id()).primitive_id;
        let layout = self.context.bundles.iter().find(|layout| layout.runs_inside(primitive_id))?;
        let name = self.context.facts[node.facts_index].name;
        name.strip_prefix(layout.id.as_str())?.strip_prefix('-')?.parse().ok()
    }

    /// Whether this resource runs inside the containers of a bundle.
    pub(crate) fn is_in_container(&self, primitive_id: &str) -> bool {
        self.context.bundles.iter().any(|layout| layout.runs_inside(primitive_id))
    }

    /// Whether the connection of a remote node runs and, for a guest, also its container.
    pub(crate) fn is_connected(&self, histories: &[ResourceHistory<'a>], node: &ImportedNode<'a>) -> bool {
        let name = self.context.facts[node.facts_index].name;
        let container = self.spec.resources.get(name).and_then(|connection| connection.inside.as_ref());
        is_running(histories, name) && container.is_none_or(|container| is_running(histories, container.as_str()))
    }

    /// The node on which the container of a replica runs, according to the histories.
    fn container_host(&self, histories: &[ResourceHistory<'a>], layout: &BundleLayout, number: u32) -> Option<usize> {
        let container = layout.part_id(BundlePart::Container)?;
        let history = histories.iter().find(|history| {
            history.instance_number == Some(number)
                && history.primitive_id == container.as_str()
                && history.summary.role.is_some()
        })?;
        Some(history.node_index)
    }
}

/// Whether a primitive runs on any node.
fn is_running(histories: &[ResourceHistory<'_>], primitive_id: &str) -> bool {
    histories.iter().any(|history| history.primitive_id == primitive_id && history.summary.role.is_some())
}
