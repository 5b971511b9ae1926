//! Loads the manifests for a simulation, including their Scenario documents.
//!
//! Problems in the manifests are printed on stderr. An error that blocks only deployment, not planning, counts as a
//! warning.

use crate::error::CliError;
use crate::input::{manifest_dir, offline};
use hafen_manifest::SourceFile;
use hafen_model::Spec;
use hafen_model::scenario::Scenario;
use std::path::Path;

pub fn read_spec(path: &Path) -> Result<Spec, CliError> {
    let files = manifest_dir::read_tree(path).map_err(CliError::result_unknown)?;
    let (spec, _) = load(&files, path)?;
    Ok(spec)
}

/// Loads the spec and the scenarios from manifest files. `path` is only used in the hint `hafen validate PATH`.
pub fn load(files: &[SourceFile], path: &Path) -> Result<(Spec, Vec<Scenario>), CliError> {
    offline::load_for_planning(files, path, "there is nothing to simulate")
}
