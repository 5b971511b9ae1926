//! Reads what several commands take as input: directories of manifests, State documents, CIBs, and a cluster's members.

pub(crate) mod cib;
pub(crate) mod git_remote;
pub(crate) mod manifest_dir;
pub(crate) mod members;
pub(crate) mod offline;
mod transition_view;

use crate::error::CliError;
use std::path::Path;

fn unreadable_file_error(file: &Path, reason: impl std::fmt::Display) -> CliError {
    CliError::result_unknown(format!("`{}`: {reason}", file.display()))
}
pub mod working_tree;
