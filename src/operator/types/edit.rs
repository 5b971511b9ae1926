//! Requests and responses for reading a file from git, and for committing a changed version of it.

use super::{ApiVersion, CheckView, EditKind, LineCommit, TextKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The content of a file at one git commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TextView {
    pub api_version: ApiVersion,
    pub kind: TextKind,
    pub path: String,
    pub revision: String,
    pub text: String,
    /// The commits that last changed the requested lines in the deployed revision.
    pub commits: Vec<LineCommit>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EditRequest {
    pub path: String,
    /// The revision whose text was edited. The edit is refused if one of the edited documents has changed since.
    pub base: String,
    pub text: String,
    /// The author of the commit, as `NAME <MAIL>`.
    pub author: String,
    pub message: String,
    /// Push options such as `allow-removals`, the same as for `git push -o`.
    pub options: Vec<String>,
    /// The `approval` or the id of the plan that the user has seen. If it is null, the edit is only checked and
    /// planned.
    pub plan: Option<String>,
    /// Whether the file is a new manifest that is not in git yet.
    #[serde(default)]
    pub new: bool,
}

/// A request to revert the commits that were rolled back, with a new commit on `main`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RevertRequest {
    /// The author of the commit, as `NAME <MAIL>`. Null means the calling user at this node.
    pub author: Option<String>,
    /// Why the commits are reverted. It becomes the body of the commit message.
    pub reason: String,
    /// Push options such as `outside-window`, the same as for `git push -o`.
    pub options: Vec<String>,
    /// The `approval` that the user has seen. If it is null, the commit is only checked and planned.
    pub plan: Option<String>,
}

/// The result of an edit: its commit, and whether that was applied, only proposed, or refused.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EditView {
    pub api_version: ApiVersion,
    pub kind: EditKind,
    pub revision: String,
    /// The result of checking the commit. If it has errors or a refusal, the commit was neither applied nor proposed.
    pub check: CheckView,
    /// The value to send as `plan` to apply the commit. Unlike the id of the plan, it changes only if the commit would
    /// change other documents or cause other outages. Null if the manifests have errors.
    #[serde(default)]
    pub approval: Option<String>,
    /// Whether the cluster requires a signed commit for this file. hafen cannot sign, so the commit is then only
    /// proposed.
    pub needs_signature: bool,
    /// The URL of the git server to which the commit is pushed (`source.url`). Null if there is no such server.
    pub forge: Option<String>,
    /// Whether the commit was deployed, or was pushed to the branch that the cluster deploys from.
    pub applied: bool,
    /// If the commit is only proposed: the branch on the git server to which it was pushed.
    pub branch: Option<String>,
    /// If the commit is only proposed: the commit as a patch for `git am`.
    pub patch: Option<String>,
    pub warnings: Vec<String>,
}
