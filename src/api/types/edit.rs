//! The text of a file in git, and a change of it as a commit.

use super::{ApiVersion, CheckView, EditKind, LineCommit, TextKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A file of a revision.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TextView {
    pub api_version: ApiVersion,
    pub kind: TextKind,
    pub path: String,
    pub revision: String,
    pub text: String,
    /// The commits that last changed the requested lines of the target.
    pub commits: Vec<LineCommit>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EditRequest {
    pub path: String,
    /// The revision whose text was edited. The edit is refused if the file has changed since.
    pub base: String,
    pub text: String,
    /// `NAME <MAIL>`
    pub author: String,
    pub message: String,
    /// As for `git push -o`.
    pub options: Vec<String>,
    /// The id of the plan that was shown. None: only check and plan.
    pub plan: Option<String>,
    /// The file is a manifest that git does not have yet.
    #[serde(default)]
    pub new: bool,
}

/// The commit of an edit, and what became of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EditView {
    pub api_version: ApiVersion,
    pub kind: EditKind,
    pub revision: String,
    /// Nothing was done if it has errors or a refusal.
    pub check: CheckView,
    /// Rules ask for a signature, so the commit is only proposed.
    pub needs_signature: bool,
    /// The `source.url` to which the commit goes.
    pub forge: Option<String>,
    /// Whether the cluster, or the branch that it follows, has taken the commit.
    pub applied: bool,
    /// The branch of the forge on which it is proposed.
    pub branch: Option<String>,
    /// The proposal for `git am`.
    pub patch: Option<String>,
    pub warnings: Vec<String>,
}
