//! The differences between two trees of manifests: `hafen diff`, and the beginning of a plan.

use super::{ApiVersion, DiffKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// All documents and fields that differ. Secrets are hidden.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiffView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: DiffKind,
    /// The revision of the old side. None if there was none.
    pub from: Option<String>,
    /// The revision of the new side. None for files that were never committed.
    pub to: Option<String>,
    /// Sorted by kind and name.
    pub changes: Vec<Change>,
    /// Fields that are hidden on the old side, such as `Resource/db params.password`. It is unknown whether they
    /// differ.
    pub not_compared: Vec<String>,
}

/// A document that differs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Change {
    pub change: ChangeKind,
    /// `Resource/db`.
    pub object: String,
    /// `file:line:column` on the new side. None if the document was removed.
    pub at: Option<String>,
    /// `file:line:column` on the old side. None if the document was added.
    pub was_at: Option<String>,
    /// The fields that differ. For an added or removed document: all its fields.
    pub fields: Vec<FieldChange>,
}

/// A field that differs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FieldChange {
    pub change: ChangeKind,
    /// The path below `spec`, such as `params.ip`, or a path that begins with `metadata`.
    pub path: String,
    /// The value as written, or `(hidden)` for a secret. None if the field did not exist.
    pub from: Option<String>,
    pub to: Option<String>,
    pub at: Option<String>,
    pub was_at: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub enum ChangeKind {
    Added,
    Changed,
    Removed,
}

impl ChangeKind {
    /// The kind of change between two versions of something, of which at least one exists.
    pub(crate) fn between<T>(old: Option<T>, new: Option<T>) -> Self {
        match (old, new) {
            (None, _) => Self::Added,
            (Some(_), None) => Self::Removed,
            (Some(_), Some(_)) => Self::Changed,
        }
    }
}
