//! What a webhook receives, and the result of `hafen notify test`.

use super::{ApiVersion, NotificationsKind, NotifyTestKind};
use hafen_state::notifications::NotificationKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One message to a receiver.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NotificationsView {
    pub api_version: ApiVersion,
    pub kind: NotificationsKind,
    pub cluster: String,
    /// The node that sends the message.
    pub sender: String,
    pub title: String,
    /// The whole message as a code block, for chat systems.
    pub text: String,
    /// How many earlier notifications were dropped, because too many were waiting.
    pub dropped: u64,
    /// The notifications, the oldest first.
    pub notifications: Vec<NotificationView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NotificationView {
    /// A notification that is delivered twice has the same id.
    pub id: String,
    pub at_ms: u64,
    pub kind: NotificationKind,
    /// The node that the notification is about. Null for the health of the cluster.
    pub node: Option<String>,
    /// Plain text, with one line for each problem.
    pub text: String,
    /// For the kind `Down`: the services that clients cannot use.
    #[serde(default)]
    pub services: Vec<String>,
}

/// Whether each node reaches each receiver.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NotifyTestView {
    pub api_version: ApiVersion,
    pub kind: NotifyTestKind,
    pub results: Vec<NotifyTestResult>,
    /// The nodes that did not answer, so that their results are unknown.
    pub silent_nodes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NotifyTestResult {
    pub node: String,
    /// The name of the receiver. Null for the dead man's switch.
    pub receiver: Option<String>,
    /// Null if the receiver has accepted the message.
    pub error: Option<String>,
}
