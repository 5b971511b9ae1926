//! The local repository that contains a given path. Commands compare the cluster with it.
//!
//! This module finds the [`Repo`] that contains a path, and resolves the name of a revision to a commit. It changes
//! nothing, and does not use the network.

use crate::read::LFS_POINTER;
use crate::unreadable::UnreadableRepoCause;
use crate::{Repo, SourceError};
use hafen_model::Revision;
use hafen_model::git::files::{self, FileSkipReason};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The mode of a submodule in the index.
const SUBMODULE_MODE: u32 = 0o160_000;
/// The limit of the specification of Git LFS.
const MAX_LFS_POINTER_BYTES: usize = 1024;

/// A directory or a file inside a working tree.
#[derive(Debug, Clone)]
pub struct PathInWorkingTree {
    pub repo: Repo,
    /// The path from the root of the working tree, with `/` between its parts; empty for the root itself.
    pub path: String,
}

impl PathInWorkingTree {
    /// Searches for the repository in `path` and then upwards, like git.
    pub fn discover(path: &Path) -> Result<Self, SourceError> {
        let to_source_error = |error: git2::Error| match error.code() {
            git2::ErrorCode::NotFound => SourceError::NoRepository { path: path.to_owned() },
            _ => SourceError::git("looking for the repository of a directory", path, error),
        };
        let absolute_path =
            std::fs::canonicalize(path).map_err(|error| SourceError::io("finding the manifests", path, error))?;
        let git = git2::Repository::discover(&absolute_path).map_err(to_source_error)?;
        let root = git.workdir().and_then(|root| std::fs::canonicalize(root).ok());
        let relative_path = root.as_ref().and_then(|root| absolute_path.strip_prefix(root).ok());
        let path = relative_path.map(|path| path.to_string_lossy().into_owned()).unwrap_or_default();
        Ok(Self { repo: Repo::open(git.path())?, path })
    }
}

/// The files below a directory of a working tree whose content a commit would not have, by their paths from that
/// directory. Empty outside of a readable repository.
pub fn paths_with_content_elsewhere(dir: &Path) -> BTreeMap<PathBuf, FileSkipReason> {
    find_content_elsewhere(dir).unwrap_or_default()
}

fn find_content_elsewhere(dir: &Path) -> Option<BTreeMap<PathBuf, FileSkipReason>> {
    let dir = std::fs::canonicalize(dir).ok()?;
    let git = git2::Repository::discover(&dir).ok()?;
    let prefix = dir.strip_prefix(std::fs::canonicalize(git.workdir()?).ok()?).ok()?;
    let mut paths = BTreeMap::new();
    for entry in git.index().ok()?.iter() {
        let Ok(path) = Path::new(OsStr::from_bytes(&entry.path)).strip_prefix(prefix) else { continue };
        if entry.mode == SUBMODULE_MODE {
            paths.insert(path.to_owned(), FileSkipReason::Submodule);
        } else if files::is_manifest(&entry.path) && is_lfs_pointer(&git, entry.id) {
            paths.insert(path.to_owned(), FileSkipReason::LfsPointer);
        }
    }
    Some(paths)
}

/// Whether a file of the working tree at `root` is in a submodule or in Git LFS.
pub fn is_content_elsewhere(root: &Path, file: &Path) -> bool {
    let (Ok(git), Ok(relative_path)) = (git2::Repository::open(root), file.strip_prefix(root)) else { return false };
    let Ok(index) = git.index() else { return false };
    for path in relative_path.ancestors().filter(|path| !path.as_os_str().is_empty()) {
        if let Some(entry) = index.get_path(path, 0) {
            return entry.mode == SUBMODULE_MODE || is_lfs_pointer(&git, entry.id);
        }
    }
    false
}

fn is_lfs_pointer(git: &git2::Repository, id: git2::Oid) -> bool {
    let is_small = git.odb().and_then(|odb| odb.read_header(id)).is_ok_and(|(size, _)| size <= MAX_LFS_POINTER_BYTES);
    is_small && git.find_blob(id).is_ok_and(|blob| blob.content().starts_with(LFS_POINTER))
}

/// Whether git ignores this path, so that it would be missing from a push. False outside of a repository.
pub fn is_ignored(path: &Path) -> bool {
    check_ignored(path).unwrap_or(false)
}

/// Like [`is_ignored`], but returns None if the path is in no readable repository.
fn check_ignored(path: &Path) -> Option<bool> {
    let parent = path.parent()?;
    let directory = if parent == Path::new("") { Path::new(".") } else { parent };
    // Only the directory is resolved, because the path itself may be a link.
    let real_path = std::fs::canonicalize(directory).ok()?.join(path.file_name()?);
    let git = git2::Repository::discover(real_path.parent()?).ok()?;
    let root = std::fs::canonicalize(git.workdir()?).ok()?;
    let relative_path = real_path.strip_prefix(root).ok()?;
    let is_tracked = git.index().ok()?.get_path(relative_path, 0).is_some();
    Some(!is_tracked && git.is_path_ignored(relative_path).ok()?)
}

impl Repo {
    /// The commit with this name: a branch, a tag, `HEAD~1`, or the first digits of its id.
    pub fn resolve(&self, name: &str) -> Result<Revision, SourceError> {
        let git = self.open_libgit2()?;
        let commit = git
            .revparse_single(name)
            .and_then(|object| object.peel_to_commit())
            .map_err(|_| SourceError::UnknownCommitName { name: name.to_owned() })?;
        Ok(Revision::new(commit.id().to_string()))
    }

    /// If this repository is a partial clone, replaces an error about a missing object with one that names this cause.
    /// Returns other errors unchanged.
    pub fn explain_partial_clone_error(&self, error: SourceError) -> SourceError {
        let is_missing_object = matches!(error, SourceError::Git { .. } | SourceError::Incomplete { .. });
        if is_missing_object && self.is_partial_clone() {
            UnreadableRepoCause::PartialClone.into_error(self.path().display())
        } else {
            error
        }
    }

    /// Whether a remote has promised objects that this repository lacks. False if its settings cannot be read.
    fn is_partial_clone(&self) -> bool {
        let Ok(git) = self.open_libgit2() else { return false };
        let Ok(config) = git.config() else { return false };
        config.entries(Some(r"\.promisor$")).is_ok_and(|mut entries| entries.next().is_some())
    }
}
