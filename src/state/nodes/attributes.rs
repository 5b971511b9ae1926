//! Values that agents use: node and cluster attributes, and the numeric ids of nodes.

use crate::{Feature, Refusal, State};
use hafen_model::{BootId, NodeId};
use std::collections::BTreeMap;

/// The most attributes of one node, or of the cluster. Agents usually write only a few.
const MAX_ATTRIBUTES: usize = 1_000;
const MAX_ATTRIBUTE_BYTES: usize = 4_096;

impl State {
    /// Sets or deletes an attribute of a node. With a `boot`, the attribute lasts only as long as that boot.
    pub(crate) fn apply_set_attribute(
        &mut self,
        node: &NodeId,
        boot: Option<&BootId>,
        name: &str,
        value: Option<&str>,
    ) -> Result<(), Refusal> {
        let refuses_fenced_boots = self.has(Feature::AgentAttributes);
        let node_state = self.nodes.get_mut(node).ok_or_else(|| Refusal::UnknownNode { node: node.clone() })?;
        let Some(boot) = boot else {
            return set_attribute(&mut node_state.permanent_attributes, node.as_str(), name, value);
        };
        // Refuse an attribute for a boot that was fenced. Otherwise the node's next boot would inherit it.
        let is_fenced = refuses_fenced_boots && node_state.fenced_boots.contains(boot);
        if *boot != node_state.incarnation.boot || is_fenced {
            return Err(Refusal::StaleIncarnation { node: node.clone() });
        }
        set_attribute(&mut node_state.attributes, node.as_str(), name, value)
    }

    /// Sets or deletes a cluster-wide attribute. A boot that was proven off may not do that, because database agents
    /// store the name of their primary in these attributes.
    pub(crate) fn apply_set_cluster_attribute(
        &mut self,
        node: &NodeId,
        boot: &BootId,
        name: &str,
        value: Option<&str>,
    ) -> Result<(), Refusal> {
        self.check_cluster_attributes_supported()?;
        self.check_boot_is_live(node, boot)?;
        set_attribute(&mut self.cluster_attributes, "the cluster", name, value)
    }

    /// Fails unless every node of the cluster supports cluster-wide attributes.
    pub fn check_cluster_attributes_supported(&self) -> Result<(), Refusal> {
        if !self.has(Feature::AgentAttributes) {
            return Err(Refusal::not_allowed("cluster-wide attributes require this version of hafen on every node"));
        }
        Ok(())
    }

    /// The numeric id of a node, counted from 1. Agents use it as the key of SCSI reservations, so it never changes.
    pub fn node_number(&self, name: &NodeId) -> Option<u32> {
        if let Some(number) = self.node_numbers.get(name) {
            return Some(*number);
        }
        let position = self.nodes.keys().position(|other| other == name)?;
        Some(position as u32 + 1)
    }

    /// Stores the numeric ids of all nodes before `changed_node` is added or removed. Until the first such change, a
    /// node's id is its position in the sorted list of names, as in release 0.1. The id of a removed node is never
    /// given to another name.
    pub(crate) fn store_node_numbers(&mut self, changed_node: &NodeId) {
        if !self.has(Feature::AgentAttributes) {
            return;
        }
        for name in self.nodes.keys().chain([changed_node]) {
            let next_number = self.node_numbers.len() as u32 + 1;
            self.node_numbers.entry(name.clone()).or_insert(next_number);
        }
    }
}

fn set_attribute(
    attributes: &mut BTreeMap<String, String>,
    owner: &str,
    name: &str,
    value: Option<&str>,
) -> Result<(), Refusal> {
    let Some(value) = value else {
        attributes.remove(name);
        return Ok(());
    };
    let is_within_limit = name.len() + value.len() <= MAX_ATTRIBUTE_BYTES;
    if !is_within_limit || (attributes.len() >= MAX_ATTRIBUTES && !attributes.contains_key(name)) {
        return Err(Refusal::TooLarge { subject: format!("attribute `{name}` of {owner}") });
    }
    attributes.insert(name.to_owned(), value.to_owned());
    Ok(())
}
