//! Converts `notify` and `deadMansSwitch` of the Cluster.

use super::duration_or_default;
use crate::schema::notify::{RawDeadMansSwitch, RawReceiver};
use crate::schema::raw::RawCluster;
use hafen_model::notify::{DeadMansSwitch, NotifySettings, Receiver, Webhook, WebhookRequest, WebhookUrl};

pub fn notify_settings(raw: &RawCluster) -> NotifySettings {
    NotifySettings {
        receivers: raw.notify.iter().flatten().filter_map(named_receiver).collect(),
        dead_mans_switch: raw.dead_mans_switch.as_deref().and_then(dead_mans_switch),
    }
}

/// None unless the receiver has exactly one destination.
pub fn named_receiver(raw: &RawReceiver) -> Option<(String, Receiver)> {
    let receiver = match &raw.command {
        None => Receiver::Webhook(Webhook {
            url: webhook_url(&raw.url, &raw.url_file)?,
            ca: raw.ca.clone(),
            request: webhook_request(raw),
        }),
        Some(_) if raw.url.is_some() || raw.url_file.is_some() => return None,
        Some(command) => Receiver::Command {
            command: command.iter().map(|word| word.0.clone()).collect(),
            env: raw.env.iter().flatten().map(|(name, value)| (name.clone(), value.0.clone())).collect(),
            format: raw.format.unwrap_or_default(),
        },
    };
    let name = raw.name.as_ref().map_or(receiver.default_name(), |name| name.0.as_str());
    Some((name.to_owned(), receiver))
}

/// None unless the switch has exactly one URL.
pub fn dead_mans_switch(raw: &RawDeadMansSwitch) -> Option<DeadMansSwitch> {
    Some(DeadMansSwitch {
        webhook: Webhook {
            url: webhook_url(&raw.url, &raw.url_file)?,
            ca: raw.ca.clone(),
            request: WebhookRequest::default(),
        },
        interval: duration_or_default(raw.interval, DeadMansSwitch::DEFAULT_INTERVAL),
    })
}

fn webhook_request(raw: &RawReceiver) -> WebhookRequest {
    WebhookRequest {
        provider: raw.provider,
        body: raw.body.clone(),
        headers: raw.headers.iter().flatten().map(|(name, value)| (name.clone(), value.0.clone())).collect(),
        token_file: raw.token_file.clone(),
    }
}

fn webhook_url(url: &Option<String>, file: &Option<String>) -> Option<WebhookUrl> {
    match (url, file) {
        (Some(url), None) => Some(WebhookUrl::Text(url.clone())),
        (None, Some(path)) => Some(WebhookUrl::File(path.clone())),
        (Some(_), Some(_)) | (None, None) => None,
    }
}
