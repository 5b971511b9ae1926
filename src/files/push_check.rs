//! Tries the sets of a commit that is being pushed.

use crate::job::is_missing_address_error;
use crate::{FileHost, Installer, PathChanges, Renderer};
use hafen_model::{FileSetId, FileSets, NodeId, ServicePlacements};
use std::sync::Arc;

/// Why a node could not use a set of a commit that is being pushed.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct FileSetProblem {
    pub set: FileSetId,
    #[serde(rename = "why")]
    pub reason: String,
    /// A file of somebody else lies at one of its paths.
    #[serde(rename = "in_the_way")]
    pub is_path_conflict: bool,
}

/// Renders and checks sets on a node, and changes nothing. `is_late` ends the work early.
pub fn check_file_sets(
    host: &mut impl FileHost,
    sets: &Arc<FileSets>,
    node: &NodeId,
    placements: &Arc<ServicePlacements>,
    is_past_deadline: impl Fn() -> bool,
) -> Vec<FileSetProblem> {
    let (renderer, mut node_file_changes, mut problems) = (Renderer::new(sets), PathChanges::new(), Vec::new());
    let local_sets = sets
        .sets
        .iter()
        .filter(|(_, set)| set.eligible_nodes.contains_key(node) && set.files().all(|(_, file)| !file.below_mount));
    for (id, set) in local_sets.take_while(|_| !is_past_deadline()) {
        let result = Installer::open(host, id.clone()).and_then(|mut installer| {
            let version = installer.render(&renderer, set, node, placements)?;
            let changes = installer.required_changes(&version.start_files)?;
            let conflict = installer.find_path_conflict(&version)?;
            if conflict.is_none() && !(installer.ledger.checked && installer.ledger.newest.as_ref() == Some(&version)) {
                installer.run_checks(&version, &node_file_changes)?;
            }
            // The files of nodes are written first, so the checks of services may rely on them.
            node_file_changes.extend(changes.into_iter().filter(|_| id.resource().is_none()));
            Ok(conflict)
        });
        match result {
            Ok(Some(reason)) => problems.push(FileSetProblem { set: id.clone(), reason, is_path_conflict: true }),
            Err(reason) if !is_missing_address_error(sets, id, &reason) => {
                problems.push(FileSetProblem { set: id.clone(), reason, is_path_conflict: false })
            }
            Ok(None) | Err(_) => {}
        }
    }
    problems
}
