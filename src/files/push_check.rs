//! Checks the file sets of a commit that is being pushed.

use crate::job::is_service_address_bind_error;
use crate::{FileError, FileHost, FileResult, Installer, PathChanges, Renderer};
use hafen_model::{FileSet, FileSetId, FileSets, NodeId, ServicePlacements};
use std::sync::Arc;

/// Why a node could not use a file set of a commit that is being pushed.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct FileSetProblem {
    pub set: FileSetId,
    #[serde(rename = "why")]
    pub reason: String,
    /// The problem is that a file which hafen does not manage already exists at a path of the file set.
    #[serde(rename = "in_the_way")]
    pub is_path_conflict: bool,
}

/// Renders and checks the file sets for one node without installing them, and returns their problems. Skips the
/// remaining file sets once `is_past_deadline` returns true.
pub fn check_file_sets(
    host: &mut impl FileHost,
    sets: &Arc<FileSets>,
    node: &NodeId,
    placements: &Arc<ServicePlacements>,
    is_past_deadline: impl Fn() -> bool,
) -> Vec<FileSetProblem> {
    let mut checker = FileSetChecker {
        renderer: Renderer::new(sets),
        node,
        placements,
        changes_without_resource: PathChanges::new(),
    };
    let mut problems = Vec::new();
    for (id, set) in &sets.sets {
        if !set.eligible_nodes.contains_key(node) || set.files().any(|(_, file)| file.below_mount) {
            continue;
        }
        if is_past_deadline() {
            break;
        }
        if let Err(error) = checker.check_file_set(host, id, set)
            && !is_service_address_bind_error(sets, id, &error)
        {
            let is_path_conflict = matches!(error, FileError::PathConflict { .. });
            problems.push(FileSetProblem { set: id.clone(), reason: error.to_string(), is_path_conflict });
        }
    }
    problems
}

struct FileSetChecker<'a> {
    renderer: Renderer,
    node: &'a NodeId,
    placements: &'a Arc<ServicePlacements>,
    /// The changes of the file sets that belong to no resource. These are installed first, so the check commands of
    /// services may rely on them.
    changes_without_resource: PathChanges,
}

impl FileSetChecker<'_> {
    fn check_file_set(&mut self, host: &mut impl FileHost, id: &FileSetId, set: &FileSet) -> FileResult {
        let mut installer = Installer::open(host, id.clone())?;
        let version = installer.render(&self.renderer, set, self.node, self.placements)?;
        let changes = installer.changes_needed_to_install(&version.start_files)?;
        let conflicting_path = installer.find_path_conflict(&version)?;
        let is_checked = installer.ledger.is_newest_checked && installer.ledger.newest.as_ref() == Some(&version);
        if conflicting_path.is_none() && !is_checked {
            installer.run_checks(&version, &self.changes_without_resource)?;
        }
        if id.resource().is_none() {
            self.changes_without_resource.extend(changes);
        }
        match conflicting_path {
            Some(path) => Err(FileError::PathConflict { path }),
            None => Ok(()),
        }
    }
}
