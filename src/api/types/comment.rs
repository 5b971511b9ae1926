//! The result of `hafen comment`, which writes a comment on a merge request.

use super::{ApiVersion, CommentKind};
use hafen_model::Provider;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The comment now has the wanted text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CommentView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: CommentKind,
    pub provider: Provider,
    pub project: String,
    pub merge_request: u64,
    pub outcome: CommentOutcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum CommentOutcome {
    /// There was no comment yet.
    Created,
    /// The comment had another text.
    Updated,
    /// The comment already had this text.
    Unchanged,
}
