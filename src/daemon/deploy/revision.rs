//! Reads the manifests of a revision: those below the configured path, and the bases that their overlays use.
//!
//! Input → output: a repository, a revision, a folder → files with paths from the root of the repository. Bases may be
//! anywhere in the same revision. A base outside the repository has no files, and `manifest::load` reports it at the
//! line that names it.

use hafen_manifest::{self as manifest, SourceFile, SourceTree};
use hafen_model::Revision;
use hafen_source::{ReadLimits, Repo, SourceError};

/// Reads the manifests. The limits apply to all folders together.
pub fn read_manifests(repo: &Repo, revision: &Revision, subdir: &str) -> Result<SourceTree, SourceError> {
    let source_file = |(path, bytes)| SourceFile { path, bytes };
    let mut remaining = ReadLimits::default();
    let mut skipped = Vec::new();
    let mut read_dir = |dir: &str| -> Result<Vec<SourceFile>, SourceError> {
        let (files, skipped_here) = repo.read_manifests(revision, dir, remaining)?;
        remaining.files = remaining.files.saturating_sub(files.len());
        remaining.total_bytes =
            remaining.total_bytes.saturating_sub(files.iter().map(|(_, bytes)| bytes.len() as u64).sum());
        skipped.extend(skipped_here);
        Ok(files.into_iter().map(source_file).collect())
    };
    let own_files = read_dir(subdir)?;
    let files = manifest::with_bases(own_files, |dir| match dir.split('/').any(|part| part == "..") {
        true => Ok(Vec::new()),
        false => match read_dir(dir) {
            Err(SourceError::NoSuchDirectory { .. }) => Ok(Vec::new()),
            result => result,
        },
    })?;
    let read_named_file = repo.file_reader(revision, hafen_files::MAX_TEMPLATE_BYTES as u64)?;
    let files = manifest::with_templates(files, read_named_file)?;
    // A base may be a folder that was read already.
    skipped.sort();
    skipped.dedup();
    Ok(SourceTree { files, skipped })
}
