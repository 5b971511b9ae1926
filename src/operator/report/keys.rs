//! Describes the pinned keys of the members, and a renewal that is under way.

use crate::types::{KeysView, NodeKeyView, SecretUseView};
use hafen_state::State;
use hafen_state::keys::{KeyTask, SecretUse, secret_uses};

pub fn keys_view(state: &State) -> KeysView {
    let mut view = KeysView { renewing: state.keys.is_renewing(), ..KeysView::default() };
    for node in state.admitted.keys() {
        view.nodes.push(NodeKeyView { name: node.to_string(), key: state.keys.pin(node).map(ToString::to_string) });
    }
    view.awaited_nodes = awaited_nodes(state);
    for SecretUse { name, location } in state.spec().map(|spec| secret_uses(spec)).unwrap_or_default() {
        view.secrets.push(SecretUseView { name, location });
    }
    view
}

/// Says where a key that should be revoked would still work.
pub fn key_warnings(state: &State) -> Vec<String> {
    let mut warnings = Vec::new();
    let awaited_nodes = awaited_nodes(state);
    if !awaited_nodes.is_empty() {
        warnings.push(format!(
            "the renewal of keys waits for {}; until then the previous keys work too",
            awaited_nodes.join(", ")
        ));
    }
    for node in state.admitted.keys() {
        if state.key_task(node) == Some(KeyTask::Pin) && !state.is_online(node) {
            warnings.push(format!(
                "the key of {node} is not pinned, so the disk of any former node can act as {node}; \
                 start it, or remove it from git"
            ));
        }
    }
    warnings
}

fn awaited_nodes(state: &State) -> Vec<String> {
    state.nodes_awaited_by_key_renewal().into_iter().map(ToString::to_string).collect()
}
