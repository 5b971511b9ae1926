//! Reads what several commands take as input: directories of manifests, State documents and CIBs.

pub(crate) mod cib;
pub(crate) mod manifest_dir;
pub(crate) mod offline;
mod transition_view;

use crate::error::CliError;
use std::path::Path;

fn unreadable_file_error(file: &Path, reason: impl std::fmt::Display) -> CliError {
    CliError::result_unknown(format!("`{}`: {reason}", file.display()))
}
