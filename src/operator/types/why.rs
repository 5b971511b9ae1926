//! The causes of events (`hafen why --event`), and the lines and commits behind the answers of `hafen why`.

use super::{ApiVersion, EventView, EventWhyKind, FileWhyKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The causes of the events in one log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventWhyView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: EventWhyKind,
    /// The index of the log entry.
    pub index: u64,
    /// One chain for each event of the entry: the event, its cause, the cause of that, and so on.
    pub stories: Vec<Vec<ChainLink>>,
    /// The commits behind the chains of causes: those that last changed the referenced manifest lines, and those that
    /// the events name.
    pub commits: Vec<LineCommit>,
    /// Whether another revision was deployed since the event. Positions always refer to the current manifests.
    pub manifests_changed_since: bool,
}

/// One event in a chain of causes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ChainLink {
    pub event: EventView,
    /// Whether this event is only the likely cause of the previous list entry. The log records no cause for that entry,
    /// so the latest event that could be the cause was chosen.
    pub likely: bool,
    /// The part of the manifests that explains the event.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub rule: Option<RuleView>,
    /// For a `Target` event: the abbreviated hash of the deployed revision.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub revision: Option<String>,
}

/// A reference to a part of the manifests: its description and its position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RuleView {
    pub what: String,
    /// The position in the manifests, as `file:line:column`.
    pub at: String,
}

/// The commit that last changed a line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LineCommit {
    /// What the commit was looked up for: a `file:line:column`, or an abbreviated commit hash.
    pub at: String,
    pub revision: String,
    /// The author of the commit, as `Name <address>`. It is not verified unless the commit is signed.
    pub author: String,
    /// The first line of the commit message.
    pub subject: String,
    /// Time of the change in seconds since 1970, by the clock of its author.
    pub time: i64,
}

/// Where a rendered file comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FileWhyView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: FileWhyKind,
    pub path: String,
    /// The deployed revision.
    pub revision: String,
    /// Whether all nodes that get the file report that it matches the deployed revision.
    pub as_desired: bool,
    /// The manifests that define the path. There are several only if they apply to different nodes.
    pub owners: Vec<FileOwner>,
}

/// The manifest to which a rendered file belongs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FileOwner {
    /// The manifest that defines the file, such as `Resource/ldap`.
    pub of: String,
    /// `file:line:column` of the manifest that defines the file.
    pub at: Option<String>,
    /// The path of the template file. For an inline template, the path of the manifest that contains it.
    pub template: String,
    /// The status of the manifest's config files on each of its nodes, as one sentence per node.
    pub nodes: Vec<String>,
}
