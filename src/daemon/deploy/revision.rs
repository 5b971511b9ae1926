//! Reads the manifests of a revision: those below the configured path, and the bases that their overlays use.
//!
//! Input → output: a repository, a revision, a folder → files with paths from the root of the repository. Bases may be
//! anywhere in the same revision. A base outside the repository has no files, and `manifest::load` reports it at the
//! line that names it.

use hafen_manifest::{self as manifest, SourceFile, Tree};
use hafen_model::Revision;
use hafen_source::{ReadLimits, Repo, SourceError};

/// Reads the manifests. The limits apply to all folders together.
pub fn manifests(repo: &Repo, revision: &Revision, below: &str) -> Result<Tree, SourceError> {
    let file = |(path, bytes)| SourceFile { path, bytes };
    let mut left = ReadLimits::default();
    let mut passed_over = Vec::new();
    let mut read = |folder: &str| -> Result<Vec<SourceFile>, SourceError> {
        let (files, others) = repo.read_manifests(revision, folder, left)?;
        left.files = left.files.saturating_sub(files.len());
        left.total_bytes = left.total_bytes.saturating_sub(files.iter().map(|(_, bytes)| bytes.len() as u64).sum());
        passed_over.extend(others);
        Ok(files.into_iter().map(file).collect())
    };
    let own = read(below)?;
    let files = manifest::with_bases(own, |folder| match folder.split('/').any(|part| part == "..") {
        true => Ok(Vec::new()),
        false => match read(folder) {
            Err(SourceError::NoSuchDirectory { .. }) => Ok(Vec::new()),
            result => result,
        },
    })?;
    let named = repo.named_files(revision, hafen_files::MAX_TEMPLATE_BYTES as u64)?;
    let files = manifest::with_templates(files, named)?;
    // A base may be a folder that was read already.
    passed_over.sort();
    passed_over.dedup();
    Ok(Tree { files, passed_over })
}
