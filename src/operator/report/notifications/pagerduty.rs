//! Turns a message into events of PagerDuty's Events API v2.
//!
//! PagerDuty merges a trigger into the open alert with the same key, and pages nobody for it. So an outage has another
//! key than the problems before it.

use super::message::{Message, headline};
use hafen_model::NodeId;
use hafen_state::notifications::{Notification, NotificationKind};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const OUTAGE: &str = "outage";
const PROBLEMS: &str = "problems";
const WARNINGS: &str = "warnings";
const TEST: &str = "test";

struct Events<'a> {
    message: Message<'a>,
    routing_key: &'a str,
    /// Only the last event of each alert is sent, so that nobody is woken for something that has ended.
    by_alert: BTreeMap<String, Value>,
}

pub(super) fn events(message: Message<'_>, routing_key: &str) -> Vec<Value> {
    let mut events = Events { message, routing_key, by_alert: BTreeMap::new() };
    for notification in &message.batch.notifications {
        let quorum = format!("quorum/{}", notification.node.as_ref().map_or("", NodeId::as_str));
        match notification.kind {
            NotificationKind::Down => events.trigger(OUTAGE, "critical", notification),
            NotificationKind::Degraded => {
                events.resolve(OUTAGE);
                events.trigger(PROBLEMS, "warning", notification);
            }
            NotificationKind::Healthy => {
                events.resolve(OUTAGE);
                events.resolve(PROBLEMS);
            }
            NotificationKind::Warning => events.trigger(WARNINGS, "warning", notification),
            NotificationKind::WarningsEnded => events.resolve(WARNINGS),
            NotificationKind::QuorumLost => events.trigger(&quorum, "critical", notification),
            // A node that was off has forgotten that it must report its quorum again.
            NotificationKind::QuorumRestored | NotificationKind::Fenced => events.resolve(&quorum),
            NotificationKind::Test => events.trigger(TEST, "info", notification),
            // Nothing would resolve these. What lasts of them is reported as a change of health.
            NotificationKind::FencingFailed | NotificationKind::FencingTested => {}
        }
    }
    events.by_alert.into_values().collect()
}

impl Events<'_> {
    fn trigger(&mut self, alert: &str, severity: &str, notification: &Notification) {
        let mut event = self.event(alert, "trigger");
        event["payload"] = json!({
            "summary": format!("hafen {}: {}", self.message.cluster, headline(notification)),
            "source": self.message.cluster,
            "severity": severity,
            "custom_details": { "text": notification.text },
        });
        self.by_alert.insert(alert.to_owned(), event);
    }

    fn resolve(&mut self, alert: &str) {
        self.by_alert.insert(alert.to_owned(), self.event(alert, "resolve"));
    }

    fn event(&self, alert: &str, action: &str) -> Value {
        let key = format!("hafen/{}/{alert}", self.message.cluster);
        json!({ "routing_key": self.routing_key, "event_action": action, "dedup_key": key })
    }
}
