//! The differences between two trees of manifests: `hafen diff`, and the beginning of a plan.

use super::{ApiVersion, DiffKind};
use hafen_model::open_enum::allow_other_values;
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
    /// The commit of the old manifests. Null if they have no commit.
    pub from: Option<String>,
    /// The commit of the new manifests. Null for files that were never committed.
    pub to: Option<String>,
    /// The documents that differ, sorted by kind and name.
    pub changes: Vec<Change>,
    /// Fields that could not be compared, because their old value is a hidden secret. An example is
    /// `Resource/db params.password`.
    pub not_compared: Vec<String>,
    /// How the rendered files change. Only a comparison with the running cluster has them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<super::FileChange>,
}

/// A manifest that was added, changed or removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Change {
    pub change: ChangeKind,
    /// The kind and the name of the document, such as `Resource/db`.
    pub object: String,
    /// `file:line:column` of the document in the new manifests. Null if the document was removed.
    pub at: Option<String>,
    /// `file:line:column` of the document in the old manifests. Null if the document was added.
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
    /// The old value as written, or `(hidden)` for a secret. Null if the field did not exist.
    pub from: Option<String>,
    /// The new value as written, or `(hidden)` for a secret. Null if the field was removed.
    pub to: Option<String>,
    /// `file:line:column` of the field in the new manifests.
    pub at: Option<String>,
    /// `file:line:column` of the field in the old manifests.
    pub was_at: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum ChangeKind {
    Added,
    Changed,
    Removed,
    /// A value of a newer version.
    #[serde(other)]
    Other,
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
