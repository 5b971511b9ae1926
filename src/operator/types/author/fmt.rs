//! The output of `hafen fmt -o json`: the result for each file.

use crate::types::{ApiVersion, FormattedKind};
use hafen_model::Diagnostic;
use schemars::JsonSchema;
use serde::Serialize;

/// The result of formatting files.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FormattedView {
    pub api_version: ApiVersion,
    pub kind: FormattedKind,
    pub files: Vec<FormattedFile>,
}

/// The result for one file.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FormattedFile {
    pub file: String,
    pub result: FormattedResult,
    /// Why the file was skipped, if the reason is not an error in the file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The errors in the file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub diagnostics: Vec<Diagnostic>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
pub enum FormattedResult {
    /// The file is now in its canonical form.
    Changed,
    /// The file is not in its canonical form, and `--check` was given.
    WouldChange,
    /// The file was already in its canonical form.
    Unchanged,
    /// The file cannot be read or written, or cannot be formatted without changing its meaning.
    LeftAlone,
}
