//! The logs of services (`hafen logs`).

use super::{ApiVersion, LogsKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a resource, or the members of a group or clone, have logged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LogsView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: LogsKind,
    /// One log for each resource and node. The members of a group are in start order.
    pub logs: Vec<ResourceLog>,
    /// The nodes on which the resource has failed, and whose logs are not in this document.
    pub also_failed_on: Vec<String>,
}

/// The log of one resource on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ResourceLog {
    pub resource: String,
    pub node: String,
    /// The systemd unit whose journal this is. Null if the resource is not a systemd unit: the lines are then the last
    /// output of its agent.
    pub unit: Option<String>,
    /// The lines, the oldest first.
    pub lines: Vec<LogLine>,
    /// Why the log could not be read.
    pub error: Option<String>,
}

/// One entry of a journal, or one line of an agent's output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LogLine {
    pub at_ms: u64,
    /// The process that wrote the line, such as `nginx[812]`, or the action of the agent, such as `start`.
    pub source: String,
    pub text: String,
}

impl LogsView {
    /// The number of lines of each log if the request names none.
    pub const DEFAULT_LINE_COUNT: u16 = 50;
    /// The most lines of one log that a request may ask for.
    pub const MAX_LINE_COUNT: u16 = 2_000;
}
