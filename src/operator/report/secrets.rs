//! Which nodes need which secrets, and which of them cannot decrypt one, as after the replacement of a node.

use hafen_model::{NodeId, SecretRef, Spec};
use hafen_state::State;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const REKEY_ADVICE: &str = "run `hafen secret rekey` in your repository, commit and push";

/// Whether a secret is certainly not encrypted for a node. Only SOPS files name their recipients.
pub(crate) fn cannot_decrypt(state: &State, node: &NodeId, secret: &SecretRef) -> bool {
    let Some(key) = state.nodes.get(node).and_then(|node| node.recipient.as_deref()) else { return false };
    let recipients = secret.sops_recipients();
    !recipients.is_empty() && !recipients.contains(&key)
}

/// The nodes that may need a secret that they cannot decrypt.
pub(crate) fn nodes_that_cannot_decrypt(spec: &Spec, state: &State) -> BTreeSet<NodeId> {
    let lacks_a_node = |secret: &SecretRef| state.nodes.keys().any(|node| cannot_decrypt(state, node, secret));
    let mut affected_nodes = BTreeSet::new();
    for (secret, nodes) in secrets_with_nodes(spec, lacks_a_node) {
        affected_nodes.extend(nodes.into_iter().filter(|node| cannot_decrypt(state, node, secret)));
    }
    affected_nodes
}

/// The selected secrets, each with the nodes that may need it.
pub fn secrets_with_nodes(
    spec: &Spec,
    is_selected: impl Fn(&SecretRef) -> bool,
) -> Vec<(&SecretRef, BTreeSet<NodeId>)> {
    let mut uses = Vec::new();
    for secret in spec.devices.values().flat_map(|device| device.secrets.values()).filter(|secret| is_selected(secret))
    {
        uses.push((secret, spec.nodes.keys().cloned().collect()));
    }
    for file_set in spec.files.sets.values() {
        for secret in file_set.parts.iter().flat_map(|part| part.secrets.values()).filter(|secret| is_selected(secret))
        {
            uses.push((secret, file_set.eligible_nodes.keys().cloned().collect()));
        }
    }
    // Finding the eligible nodes of all services is the costly part, and most clusters do not need it.
    if !spec.resources.values().flat_map(|resource| resource.secrets.values()).any(&is_selected) {
        return uses;
    }
    for (name, service) in hafen_files::template_nodes_and_services(spec, &BTreeMap::new()).services {
        let Some(resource) = spec.resources.get(&name) else { continue };
        for secret in resource.secrets.values().filter(|secret| is_selected(secret)) {
            uses.push((secret, service.eligible_nodes.iter().cloned().collect()));
        }
    }
    uses
}
