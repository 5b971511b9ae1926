//! The local repository that contains a given path. Commands compare the cluster with it.
//!
//! Input → output: a path → its [`Repo`] and the path inside it; the name of a revision → the commit. Changes nothing,
//! and does not use the network.

use crate::unreadable::UnreadableRepoCause;
use crate::{Repo, SourceError};
use hafen_model::Revision;
use std::path::Path;

/// A folder or a file inside a working tree.
#[derive(Debug, Clone)]
pub struct RepoLocation {
    pub repo: Repo,
    /// The path from the root of the working tree, with `/` between its parts; empty for the root itself.
    pub path: String,
}

impl RepoLocation {
    /// Searches for the repository in `path` and then upwards, like git.
    pub fn discover(path: &Path) -> Result<Self, SourceError> {
        let to_error = |error: git2::Error| match error.code() {
            git2::ErrorCode::NotFound => SourceError::NoRepository { path: path.to_owned() },
            _ => SourceError::git("looking for the repository of a folder", path, error),
        };
        let absolute =
            std::fs::canonicalize(path).map_err(|error| SourceError::io("finding the manifests", path, error))?;
        let git = git2::Repository::discover(&absolute).map_err(to_error)?;
        let root = git.workdir().and_then(|root| std::fs::canonicalize(root).ok());
        let relative_path = root.as_ref().and_then(|root| absolute.strip_prefix(root).ok());
        let path = relative_path.map(|path| path.to_string_lossy().into_owned()).unwrap_or_default();
        Ok(Self { repo: Repo::open(git.path())?, path })
    }
}

/// Whether git leaves this path out, so that no push has it. False outside of a repository.
pub fn is_ignored(path: &Path) -> bool {
    let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else { return false };
    let directory = if directory == Path::new("") { Path::new(".") } else { directory };
    let check_ignored = || {
        // Only the folder is resolved, because the path itself may be a link.
        let real_path = std::fs::canonicalize(directory).ok()?.join(name);
        let git = git2::Repository::discover(real_path.parent()?).ok()?;
        let root = std::fs::canonicalize(git.workdir()?).ok()?;
        let path = real_path.strip_prefix(root).ok()?;
        let is_tracked = git.index().ok()?.get_path(path, 0).is_some();
        Some(!is_tracked && git.is_path_ignored(path).ok()?)
    };
    check_ignored().unwrap_or(false)
}

impl Repo {
    /// The commit with this name: a branch, a tag, `HEAD~1`, or the first digits of its id.
    pub fn resolve(&self, name: &str) -> Result<Revision, SourceError> {
        let git = self.open_libgit2()?;
        let unknown_name = |_| SourceError::NoSuchName { name: name.to_owned() };
        let commit = git.revparse_single(name).and_then(|object| object.peel_to_commit()).map_err(unknown_name)?;
        Ok(Revision::new(commit.id().to_string()))
    }

    /// Names the cause of a missing object, if this repository is a partial clone.
    pub fn explain_missing_object(&self, error: SourceError) -> SourceError {
        let has_promisor_remote =
            || Some(self.open_libgit2().ok()?.config().ok()?.entries(Some(r"\.promisor$")).ok()?.next().is_some());
        let is_missing_object = matches!(error, SourceError::Git { .. } | SourceError::Incomplete { .. });
        if is_missing_object && has_promisor_remote() == Some(true) {
            UnreadableRepoCause::PartialClone.into_error(self.path().display())
        } else {
            error
        }
    }
}
