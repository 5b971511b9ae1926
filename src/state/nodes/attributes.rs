//! What agents store in the cluster and read from it: attributes, and the numbers of nodes.

use crate::{Refusal, SECTIONS_LEVEL, State};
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
        let state = self.nodes.get_mut(node).ok_or_else(|| Refusal::UnknownNode { node: node.clone() })?;
        let Some(boot) = boot else {
            return set_attribute(&mut state.permanent_attributes, node.as_str(), name, value);
        };
        // Otherwise the next boot would inherit an attribute that a peer sets for a fenced boot.
        let is_fenced = self.feature_level >= SECTIONS_LEVEL && state.fenced_boots.contains(boot);
        if *boot != state.incarnation.boot || is_fenced {
            return Err(Refusal::StaleIncarnation { node: node.clone() });
        }
        set_attribute(&mut state.attributes, node.as_str(), name, value)
    }

    /// A boot that was proven off may not write: databases keep the name of their primary here.
    pub(crate) fn apply_set_cluster_attribute(
        &mut self,
        node: &NodeId,
        boot: &BootId,
        name: &str,
        value: Option<&str>,
    ) -> Result<(), Refusal> {
        self.check_cluster_attributes()?;
        self.check_boot(node, boot)?;
        set_attribute(&mut self.cluster_attributes, "the cluster", name, value)
    }

    /// Whether every member can store attributes of the whole cluster.
    pub fn check_cluster_attributes(&self) -> Result<(), Refusal> {
        if self.feature_level < SECTIONS_LEVEL {
            return Err(Refusal::not_allowed(
                "attributes of the whole cluster need this version of hafen on every node",
            ));
        }
        Ok(())
    }

    /// The number of a node, from 1. Agents use it as the key of SCSI reservations, so it never changes.
    pub fn node_number(&self, name: &NodeId) -> Option<u32> {
        if let Some(number) = self.node_numbers.get(name) {
            return Some(*number);
        }
        let position = self.nodes.keys().position(|other| other == name)?;
        Some(position as u32 + 1)
    }

    /// Stores the numbers before this node is added or removed. Until the first such change, a node's number is its
    /// place in the order of names, as in release 0.1. No other name ever gets the number of a removed node.
    pub(crate) fn pin_node_numbers(&mut self, changed_node: &NodeId) {
        if self.feature_level < SECTIONS_LEVEL {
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
