//! Loads manifests to simulate with, and the scenarios among them.
//!
//! Input → output: a path, or files → a spec. Problems in the manifests are printed on stderr. They are loaded for
//! planning: an error that would only prevent a cluster from following them counts as a warning.

use crate::author::plan;
use crate::error::{CliError, CliErrorKind};
use crate::input::manifest_dir;
use crate::print::term;
use hafen_manifest::{self as manifest, Purpose, SourceFile};
use hafen_model::scenario::Scenario;
use hafen_model::{AgentCatalogue, Severity, Spec};
use std::path::Path;

pub fn read_spec(path: &Path) -> Result<Spec, CliError> {
    let files =
        manifest_dir::read_tree(path).map_err(|error| CliError::new(CliErrorKind::CouldNotTell, error.to_string()))?;
    load(&files, path).map(|(spec, _)| spec)
}

/// Loads the files. `path` is for messages: they name it in the command that shows details.
pub fn load(files: &[SourceFile], path: &Path) -> Result<(Spec, Vec<Scenario>), CliError> {
    let loaded = manifest::load_for(Purpose::Plan, files, &AgentCatalogue::default());
    let Some(spec) = loaded.spec else {
        let errors = loaded.diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Error);
        errors.for_each(|diagnostic| term::print_stderr(&plan::format_diagnostic(diagnostic)));
        return Err(CliError::new(
            CliErrorKind::CouldNotTell,
            "the manifests are not valid, so there is nothing to simulate",
        )
        .hint("`hafen explain CODE` says more about a finding"));
    };
    let warnings = loaded.diagnostics.iter().filter(|diagnostic| diagnostic.severity == Severity::Warning).count();
    if warnings > 0 {
        let warnings = term::pluralize(warnings, "warning", "warnings");
        term::print_stderr(&format!("{}: `hafen validate {}`", term::dim(&warnings), path.display()));
    }
    Ok((spec, loaded.scenarios))
}
