//! The document of `hafen events`.

use crate::types::{ApiVersion, EventsKind};
use hafen_state::{Event, EventKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Events in the order of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventsView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: EventsKind,
    pub events: Vec<EventView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventView {
    pub index: u64,
    pub at_ms: u64,
    pub kind: EventKind,
    pub node: Option<String>,
    pub instance: Option<String>,
    pub text: String,
    /// Boot ids, epochs, counts of claims and exact durations, as `hafen events -v` shows them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<String>,
    /// Whether the event only completes an earlier one, such as the stop on the old node after a live migration.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bookkeeping: bool,
}

impl From<&Event> for EventView {
    fn from(event: &Event) -> Self {
        Self {
            index: event.index.0,
            at_ms: event.at_ms,
            kind: event.kind,
            node: event.node.as_ref().map(ToString::to_string),
            instance: event.instance.as_ref().map(ToString::to_string),
            text: event.text.clone(),
            details: event.details.clone(),
            bookkeeping: event.bookkeeping,
        }
    }
}
