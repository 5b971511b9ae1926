//! Loads manifests to simulate with, and the scenarios among them.
//!
//! Input → output: a path, or files → a spec. Problems in the manifests are printed on stderr. They are loaded for
//! planning: an error that would only prevent a cluster from following them counts as a warning.

use crate::error::CliError;
use crate::input::{manifest_dir, offline};
use hafen_manifest::SourceFile;
use hafen_model::Spec;
use hafen_model::scenario::Scenario;
use std::path::Path;

pub fn read_spec(path: &Path) -> Result<Spec, CliError> {
    let files = manifest_dir::read_tree(path).map_err(CliError::could_not_tell)?;
    let (spec, _) = load(&files, path)?;
    Ok(spec)
}

/// Loads the files. Messages name `path` in the command that shows details.
pub fn load(files: &[SourceFile], path: &Path) -> Result<(Spec, Vec<Scenario>), CliError> {
    offline::load_for_planning(files, path, "there is nothing to simulate")
}
