//! Reads the status of resources that run inside the containers of bundles.
//!
//! Pacemaker represents the inside of each container as a bundle node. This module assigns the operation histories and
//! attributes of each bundle node to the container's host. Each history gets its replica number, and each promotion
//! score attribute gets that number as a suffix.
//!
//! Pacemaker's guest nodes are not handled here, because they are imported as separate nodes.

use super::nodes::ImportedNode;
use super::sections::{lrm_resources, node_states};
use super::{ResourceOperationHistory, StatusReader};
use crate::config::bundles::BundleLayout;
use crate::xml::XmlElement;
use hafen_model::{BundlePart, NodeId};
use std::collections::BTreeMap;

impl<'a> StatusReader<'_, 'a> {
    /// Copies the promotion scores of resources inside containers to the hosts of the containers.
    pub(crate) fn copy_promotion_scores_to_hosts(&mut self, histories: &[ResourceOperationHistory<'a>]) {
        for layout in self.context.bundles {
            let Some(inner_resource) = layout.part_id(BundlePart::Inner) else { continue };
            let attribute = format!("master-{inner_resource}");
            for (replica_number, replica) in (0_u32..).zip(&layout.replicas) {
                let Some(host) = self.container_host_index(histories, layout, replica_number) else { continue };
                let Some(score) = self.transient_attribute(&replica.bundle_node_name, &attribute) else { continue };
                let host = NodeId::new(self.node_name(host));
                if let Some(node) = self.state.nodes.get_mut(&host) {
                    node.attributes.insert(format!("{attribute}:{replica_number}"), score.to_owned());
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

    /// Adds the operation histories of resources inside containers, and assigns each to the container's host. The CIB
    /// stores them under the bundle nodes.
    pub(crate) fn add_container_histories(&self, histories: &mut Vec<ResourceOperationHistory<'a>>) {
        let node_state_by_id: BTreeMap<&str, XmlElement<'a>> =
            node_states(self.context.status).map(|element| (element.id(), element)).collect();
        for layout in self.context.bundles {
            for (replica_number, replica) in (0_u32..).zip(&layout.replicas) {
                let Some(host) = self.container_host_index(histories, layout, replica_number) else { continue };
                for element in lrm_resources(node_state_by_id.get(replica.bundle_node_name.as_str()).copied()) {
                    if layout.is_primitive_inside_container(self.resolve_lrm_resource_id(element.id()).primitive_id) {
                        histories.push(self.read_resource_history(element, host, Some(replica_number)));
                    }
                }
            }
        }
    }

    /// If an operation history is on a bundle node that is no longer configured, returns the replica number from that
    /// node's name (`BUNDLE-N`). Returns `None` for any other history.
    pub(crate) fn replica_number_of_removed_bundle_node(
        &self,
        element: XmlElement<'a>,
        node: &ImportedNode<'a>,
    ) -> Option<u32> {
        if node.is_configured {
            return None;
        }
        let primitive_id = self.resolve_lrm_resource_id(element.id()).primitive_id;
        let layout = self.context.bundles.iter().find(|layout| layout.is_primitive_inside_container(primitive_id))?;
        let name = self.context.node_properties[node.node_properties_index].name;
        name.strip_prefix(layout.id.as_str())?.strip_prefix('-')?.parse().ok()
    }

    /// Whether this resource runs inside the containers of a bundle.
    pub(crate) fn is_in_container(&self, primitive_id: &str) -> bool {
        self.context.bundles.iter().any(|layout| layout.is_primitive_inside_container(primitive_id))
    }

    /// Whether the connection of a remote node runs and, for a Pacemaker guest node, also its container.
    pub(crate) fn is_remote_node_connected(
        &self,
        histories: &[ResourceOperationHistory<'a>],
        node: &ImportedNode<'a>,
    ) -> bool {
        let name = self.context.node_properties[node.node_properties_index].name;
        let container = self.spec.resources.get(name).and_then(|connection| connection.inside.as_ref());
        is_running(histories, name) && container.is_none_or(|container| is_running(histories, container.as_str()))
    }

    /// The index of the node that runs the container of a bundle replica, according to the operation histories.
    fn container_host_index(
        &self,
        histories: &[ResourceOperationHistory<'a>],
        layout: &BundleLayout,
        replica_number: u32,
    ) -> Option<usize> {
        let container = layout.part_id(BundlePart::Container)?;
        let history = histories.iter().find(|history| {
            history.instance_number == Some(replica_number)
                && history.primitive_id == container.as_str()
                && history.summary.role.is_some()
        })?;
        Some(history.node_index)
    }
}

/// Whether a primitive runs on any node.
fn is_running(histories: &[ResourceOperationHistory<'_>], primitive_id: &str) -> bool {
    histories.iter().any(|history| history.primitive_id == primitive_id && history.summary.role.is_some())
}
