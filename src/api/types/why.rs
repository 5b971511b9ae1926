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
    /// The commits that last changed the lines that the links name, and the commits that the links name themselves.
    pub commits: Vec<LineCommit>,
    /// True if the cluster followed another revision at that time. The lines are those of the present revision.
    pub manifests_changed_since: bool,
}

/// One event of a chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ChainLink {
    pub event: EventView,
    /// True if the log does not name this event as the cause of the event before it in the list. It is then only the
    /// latest event that could be the cause.
    pub likely: bool,
    /// The part of the manifests that explains the event.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub rule: Option<RuleView>,
    /// For a `Target` event: the first digits of the new target's revision.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub revision: Option<String>,
}

/// A part of the manifests, and its place.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RuleView {
    pub what: String,
    /// `file:line:column`
    pub at: String,
}

/// The commit that last changed a line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LineCommit {
    /// `file:line:column` as in the answer, or the digits of a revision that the answer names.
    pub at: String,
    pub revision: String,
    /// `Name <address>`, as the commit says. Only a signature proves it.
    pub author: String,
    /// The first line of the message.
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
    /// The target.
    pub revision: String,
    /// Whether all nodes that get the file report that it is as the target says.
    pub as_desired: bool,
    /// More than one only if they have no node in common.
    pub owners: Vec<FileOwner>,
}

/// The set that a file belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FileOwner {
    /// Such as `Resource/ldap`.
    pub of: String,
    /// `file:line:column` of that document.
    pub at: Option<String>,
    /// The template, or the manifest that holds its text.
    pub template: String,
    /// How the set stands on each of its nodes, in a sentence.
    pub nodes: Vec<String>,
}
