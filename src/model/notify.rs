//! Where a cluster sends its notifications: the fields `notify` and `deadMansSwitch` of the Cluster.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum NotificationKind {
    Healthy,
    /// The cluster has problems, and they differ from those that were reported last.
    Degraded,
    /// A node has been off without leaving the cluster: it was fenced, confirmed off, or has rebooted.
    Fenced,
    FencingFailed,
    QuorumLost,
    QuorumRestored,
    Test,
    /// Like `Degraded`, but clients cannot use some services.
    Down,
    /// `hafen fence test` has switched a node off.
    FencingTested,
    /// The status has a new warning.
    Warning,
    /// The last warning has ended.
    WarningsEnded,
}

impl NotificationKind {
    pub const ALL: [Self; 11] = [
        Self::Down,
        Self::Degraded,
        Self::Healthy,
        Self::Warning,
        Self::WarningsEnded,
        Self::Fenced,
        Self::FencingFailed,
        Self::FencingTested,
        Self::QuorumLost,
        Self::QuorumRestored,
        Self::Test,
    ];

    pub fn is_about_fencing(self) -> bool {
        matches!(self, Self::Fenced | Self::FencingFailed | Self::FencingTested)
    }

    pub fn is_urgent(self) -> bool {
        matches!(self, Self::Down | Self::Fenced | Self::FencingFailed)
    }
}

/// These settings are stored as JSON, so a new field needs only a default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NotifySettings {
    pub receivers: BTreeMap<String, Receiver>,
    pub dead_mans_switch: Option<DeadMansSwitch>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Receiver {
    Webhook(Webhook),
    Command { command: Vec<String>, env: BTreeMap<String, String>, format: MessageFormat },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhook {
    pub url: WebhookUrl,
    /// A PEM file with further CAs to trust.
    pub ca: Option<String>,
    #[serde(default, skip_serializing_if = "WebhookRequest::is_default")]
    pub request: WebhookRequest,
}

/// How the requests to a webhook differ from a POST of hafen's own document.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WebhookRequest {
    pub provider: Option<NotificationProvider>,
    /// A template.
    pub body: Option<String>,
    /// The values are templates.
    pub headers: BTreeMap<String, String>,
    pub token_file: Option<String>,
}

impl WebhookRequest {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum NotificationProvider {
    Slack,
    Teams,
    Discord,
    Ntfy,
    PagerDuty,
}

/// The URL of a webhook often contains its secret, so no message may quote it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WebhookUrl {
    Text(String),
    /// The path of a file on every node, whose first line is the URL.
    File(String),
}

/// How a command receives its notifications.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub enum MessageFormat {
    /// A mail with its headers on standard input, as `sendmail` reads it.
    #[default]
    Mail,
    /// The document of a webhook on standard input.
    Json,
    /// One run for each notification, with the `CRM_alert_` variables of Pacemaker's alert agents.
    Pacemaker,
}

/// A service outside the cluster that raises an alarm when the leader stops calling it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadMansSwitch {
    pub webhook: Webhook,
    pub interval: Duration,
}

impl DeadMansSwitch {
    pub const DEFAULT_INTERVAL: Duration = Duration::from_secs(60);
}

impl NotifySettings {
    pub fn is_empty(&self) -> bool {
        self.receivers.is_empty() && self.dead_mans_switch.is_none()
    }

    pub fn has_custom_requests(&self) -> bool {
        self.receivers
            .values()
            .any(|receiver| matches!(receiver, Receiver::Webhook(webhook) if !webhook.request.is_default()))
    }
}

impl Receiver {
    /// The host of the URL, or the name of the file or of the program.
    pub fn default_name(&self) -> &str {
        let path = match self {
            Self::Webhook(Webhook { url: WebhookUrl::Text(url), .. }) => {
                let authority = url.split(['/', '?', '#']).nth(2).unwrap_or_default();
                return authority.rsplit('@').next().unwrap_or_default();
            }
            Self::Webhook(Webhook { url: WebhookUrl::File(path), .. }) => path,
            Self::Command { command, .. } => command.first().map_or("", String::as_str),
        };
        path.rsplit('/').next().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_of_kinds_is_complete() {
        let mut kind_count = 0;
        for choice in schemars::schema_for!(NotificationKind).as_value()["oneOf"].as_array().unwrap() {
            kind_count += choice["enum"].as_array().map_or(1, Vec::len);
        }
        assert_eq!(NotificationKind::ALL.len(), kind_count);
    }
}
