//! Tells the program of each built-in database which primary it may follow.
//!
//! Invariant: a file is at least as new as the state in which an action was decided, and never goes back to an older one.

use hafen_fs::FileMode;
use hafen_model::{Incarnation, LogIndex, NodeId, ResourceId};
use hafen_state::{PrimaryToFollow, State};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

pub(crate) struct PrimaryFiles {
    node: NodeId,
    incarnation: Incarnation,
    written: Mutex<WrittenFiles>,
}

#[derive(Default)]
struct WrittenFiles {
    index: LogIndex,
    text_by_path: BTreeMap<String, String>,
}

impl PrimaryFiles {
    pub fn new(node: NodeId, incarnation: Incarnation) -> Self {
        Self { node, incarnation, written: Mutex::default() }
    }

    /// Before this daemon has joined, its state may be older than the one that the previous daemon has seen.
    pub fn is_current(&self, state: &State) -> bool {
        state.nodes.get(&self.node).is_some_and(|record| record.incarnation == self.incarnation)
    }

    pub fn update(&self, state: &State) {
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        if state.index <= written.index || !self.is_current(state) {
            return;
        }
        let Some(spec) = state.spec() else { return };
        written.index = state.index;
        for (id, file_set) in &spec.files.sets {
            let (Some(resource), Some(database)) = (id.resource(), &file_set.database) else { continue };
            if !file_set.eligible_nodes.contains_key(&self.node) && state.claim_on(resource, &self.node).is_none() {
                continue;
            }
            let (path, text) = (database.primary_file(), self.addresses_to_follow(state, resource) + "\n");
            if written.text_by_path.get(&path) == Some(&text) {
                continue;
            }
            if let Err(error) = hafen_fs::replace_unsynced(Path::new(&path), text.as_bytes(), FileMode::Exact(0o644)) {
                tracing::warn!(%error, "failed to write {path}, so the replica of {resource} follows no primary");
                let _ = std::fs::remove_file(&path);
                written.text_by_path.remove(&path);
                continue;
            }
            written.text_by_path.insert(path, text);
        }
    }

    fn addresses_to_follow(&self, state: &State, resource: &ResourceId) -> String {
        match state.primary_to_follow(resource) {
            PrimaryToFollow::Any => "any".to_owned(),
            PrimaryToFollow::On(node) if node != self.node => {
                let manifest = state.nodes.get(&node).and_then(|record| record.document.as_ref());
                let addresses = manifest.iter().flat_map(|manifest| &manifest.node.addresses);
                Vec::from_iter(addresses.map(ToString::to_string)).join(" ")
            }
            PrimaryToFollow::On(_) | PrimaryToFollow::Nobody => String::new(),
        }
    }
}
