//! The result of `hafen comment`, which writes a comment on a merge request.

use crate::types::{ApiVersion, CommentKind};
use hafen_model::Provider;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of `hafen comment`, after it has created or updated its comment on a merge request.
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
    /// The merge request had no comment from hafen, so one was created.
    Created,
    /// The existing comment had a different text, and was updated.
    Updated,
    /// The existing comment already had the requested text.
    Unchanged,
}
