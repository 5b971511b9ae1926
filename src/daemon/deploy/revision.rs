//! Reads the manifests of a revision: those below the configured path, and those of other directories that they extend.
//!
//! An overlay modifies the manifests in another directory, which is called its base. That directory may be anywhere in
//! the same revision. A base outside the repository is read as empty, and `manifest::load` later reports an error at
//! the line that refers to it. All returned paths are relative to the root of the repository.

use hafen_manifest::{self as manifest, SourceFile, SourceTree};
use hafen_model::Revision;
use hafen_source::{ManifestReadLimits, Repo, SourceError};

/// Reads the manifests below `subdir` of a revision, with the templates that they use and the directories that they
/// extend. The limits on the number and size of manifests apply to all directories together.
pub fn read_manifests(repo: &Repo, revision: &Revision, subdir: &str) -> Result<SourceTree, SourceError> {
    let mut tree_reader =
        TreeReader { repo, revision, remaining_limits: ManifestReadLimits::default(), tree: SourceTree::default() };
    let own_files = tree_reader.read_dir(subdir)?;
    let files = manifest::add_overlay_base_files(own_files, |dir| tree_reader.read_overlay_base(dir))?;
    let read_template = repo.file_reader(revision, hafen_files::MAX_TEMPLATE_BYTES as u64)?;
    let mut tree = tree_reader.tree;
    tree.files = manifest::add_template_files(files, read_template)?;
    // An overlay's base may be a directory that was already read, so a skipped file may be listed twice.
    tree.skipped.sort();
    tree.skipped.dedup();
    Ok(tree)
}

/// Reads several directories of one revision. The limits on the number and size of files apply to all of them together.
struct TreeReader<'a> {
    repo: &'a Repo,
    revision: &'a Revision,
    remaining_limits: ManifestReadLimits,
    /// The source tree under construction. The reader fills in only its list of skipped files.
    tree: SourceTree,
}

impl TreeReader<'_> {
    fn read_dir(&mut self, dir: &str) -> Result<Vec<SourceFile>, SourceError> {
        let (entries, skipped) = self.repo.read_manifests(self.revision, dir, self.remaining_limits)?;
        self.tree.skipped.extend(skipped);
        let mut files = Vec::new();
        for (path, bytes) in entries {
            self.remaining_limits.files = self.remaining_limits.files.saturating_sub(1);
            self.remaining_limits.total_bytes = self.remaining_limits.total_bytes.saturating_sub(bytes.len() as u64);
            files.push(SourceFile { path, bytes });
        }
        Ok(files)
    }

    /// Reads a directory that other manifests extend (the base of an overlay). A base that is missing or outside the
    /// repository has no files.
    fn read_overlay_base(&mut self, dir: &str) -> Result<Vec<SourceFile>, SourceError> {
        if dir.split('/').any(|part| part == "..") {
            return Ok(Vec::new());
        }
        match self.read_dir(dir) {
            Err(SourceError::NoSuchDirectory { .. }) => Ok(Vec::new()),
            result => result,
        }
    }
}
