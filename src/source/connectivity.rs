//! Checks that all objects of a revision are in the repository.

use super::error::SourceError;
use super::repo::parse_oid;
use git2::{ErrorCode, ObjectType, Oid, Repository};
use hafen_model::Revision;
use std::collections::BTreeSet;
use std::path::Path;

/// Walks everything that is reachable from `revision` but not from the commits in `ref_target_commits`, and fails at
/// the first missing object.
///
/// `ref_target_commits` are commits that were checked before. Objects are only looked up and not read again, because
/// their content was checked when they were indexed.
pub(super) fn check_all_objects_present(
    git: &Repository,
    revision: &Revision,
    ref_target_commits: &[Oid],
    path: &Path,
) -> Result<(), SourceError> {
    let to_source_error = |id: Oid, error: git2::Error| match error.code() {
        ErrorCode::NotFound => SourceError::Incomplete { revision: revision.clone(), missing_object: id.to_string() },
        _ => SourceError::git("checking that a revision is complete", path, error),
    };
    let tip_id = parse_oid(revision)?;
    let odb = git.odb().map_err(|error| to_source_error(tip_id, error))?;
    let mut visited_ids: BTreeSet<Oid> = ref_target_commits.iter().copied().collect();
    let mut pending_commits = vec![tip_id];
    let mut pending_trees = Vec::new();
    while let Some(id) = pending_commits.pop() {
        if !visited_ids.insert(id) {
            continue;
        }
        let commit = git.find_commit(id).map_err(|error| to_source_error(id, error))?;
        pending_commits.extend(commit.parent_ids());
        pending_trees.push(commit.tree_id());
        while let Some(id) = pending_trees.pop() {
            if !visited_ids.insert(id) {
                continue;
            }
            let tree = git.find_tree(id).map_err(|error| to_source_error(id, error))?;
            for entry in &tree {
                match entry.kind() {
                    Some(ObjectType::Tree) => pending_trees.push(entry.id()),
                    // The commit of a submodule is in another repository.
                    Some(ObjectType::Commit) => {}
                    Some(ObjectType::Blob | ObjectType::Tag | ObjectType::Any) | None => {
                        if visited_ids.insert(entry.id()) && !odb.exists(entry.id()) {
                            let missing_object = entry.id().to_string();
                            return Err(SourceError::Incomplete { revision: revision.clone(), missing_object });
                        }
                    }
                }
            }
        }
    }
    Ok(())
}
