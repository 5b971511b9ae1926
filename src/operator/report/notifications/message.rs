//! Writes notifications as a mail, as JSON, or as the variables of Pacemaker's alert agents.
//!
//! Invariant: the text of a notification, which may quote an operator, adds no header to a mail, does not end it, and
//! mentions nobody in a chat.

use crate::format::{format_timestamp, single_line};
use crate::report::overview::outages::describe_outages;
use crate::types::{NotificationView, NotificationsView};
use hafen_model::NodeId;
use hafen_state::notifications::{Batch, Notification, NotificationKind};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy)]
pub struct Message<'a> {
    pub cluster: &'a str,
    pub sender: &'a NodeId,
    pub batch: &'a Batch,
}

impl<'a> Message<'a> {
    pub fn to_mail(self) -> String {
        let headers = "MIME-Version: 1.0\nContent-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: 8bit\n\
                       Auto-Submitted: auto-generated\n";
        format!("Subject: {}\n{headers}\n{}", self.title(), self.body())
    }

    pub fn to_view(self) -> NotificationsView {
        // Slack reads `<!channel>` even inside a code block.
        let text = code_block(&format!("{}\n{}", self.title(), self.body())).replace('<', "&lt;");
        NotificationsView {
            cluster: self.cluster.to_owned(),
            sender: self.sender.to_string(),
            title: self.title(),
            text,
            dropped: self.batch.dropped_count,
            notifications: self.batch.notifications.iter().map(notification_view).collect(),
            ..NotificationsView::default()
        }
    }

    /// The environment of an alert agent. Pacemaker has no alerts for health, so those are alerts about a node.
    pub fn alert_variables(self, notification: &Notification) -> BTreeMap<String, String> {
        let has_failed = notification.kind == NotificationKind::FencingFailed;
        let variables = [
            ("kind", if notification.kind.is_about_fencing() { "fencing" } else { "node" }.to_owned()),
            ("version", concat!("hafen-", env!("CARGO_PKG_VERSION")).to_owned()),
            ("node_sequence", notification.number.to_string()),
            ("timestamp", format_timestamp(notification.at_ms)),
            ("timestamp_epoch", (notification.at_ms / 1000).to_string()),
            ("timestamp_usec", (notification.at_ms % 1000 * 1000).to_string()),
            ("node", notification.node.as_ref().unwrap_or(self.sender).to_string()),
            ("desc", single_line(&notification.text.replace('\n', "; "))),
            ("rc", u8::from(has_failed).to_string()),
        ];
        variables.map(|(name, value)| (format!("CRM_alert_{name}"), value)).into()
    }

    /// The notification that names the message: an outage that has not ended, or else the newest one. A
    /// warning names it only if there is nothing else.
    pub(super) fn main_notification(self) -> Option<&'a Notification> {
        use NotificationKind::{Degraded, Down, Healthy, Warning, WarningsEnded};
        let notifications = &self.batch.notifications;
        let health = notifications.iter().rfind(|notification| matches!(notification.kind, Down | Degraded | Healthy));
        let newest = notifications.iter().rfind(|notification| !matches!(notification.kind, Warning | WarningsEnded));
        health.filter(|notification| notification.kind == Down).or(newest).or(notifications.last())
    }

    /// The title consists of names and hafen's own words.
    pub(super) fn title(self) -> String {
        let notifications = &self.batch.notifications;
        let title = format!("hafen {}: {}", self.cluster, self.main_notification().map(headline).unwrap_or_default());
        match notifications.len() {
            0 | 1 => title,
            count if self.main_notification() == notifications.last() => format!("{title} (and {} earlier)", count - 1),
            count => format!("{title} (and {} more)", count - 1),
        }
    }

    /// Texts are indented, because mail programs act on a line that begins with `.` or `~`.
    pub(super) fn body(self) -> String {
        let mut body = String::new();
        if self.batch.dropped_count > 0 {
            body += &format!("earlier notifications dropped: {}; see `hafen events`\n", self.batch.dropped_count);
        }
        for notification in &self.batch.notifications {
            body += &format!("{} {}\n", format_timestamp(notification.at_ms), headline(notification));
            for line in notification.text.lines() {
                body += &format!("  {}\n", single_line(line));
            }
        }
        body
    }
}

/// Only a run of backticks could end the block early.
pub(super) fn code_block(lines: &str) -> String {
    format!("```\n{}```", lines.replace("``", "''"))
}

pub(super) fn headline(notification: &Notification) -> String {
    let node = notification.node.as_ref().map_or("", NodeId::as_str);
    match notification.kind {
        NotificationKind::Healthy => "healthy".to_owned(),
        NotificationKind::Degraded => "degraded".to_owned(),
        NotificationKind::Warning => "warning".to_owned(),
        NotificationKind::WarningsEnded => "no warnings".to_owned(),
        NotificationKind::Down => describe_outages(&notification.services).unwrap_or_default(),
        NotificationKind::FencingTested => format!("fencing of {node} was tested"),
        NotificationKind::Fenced => format!("{node} went down"),
        NotificationKind::FencingFailed => format!("fencing of {node} failed"),
        NotificationKind::QuorumLost => format!("{node} has no quorum"),
        NotificationKind::QuorumRestored => format!("{node} has a quorum again"),
        NotificationKind::Test => format!("test from {node}"),
    }
}

fn notification_view(notification: &Notification) -> NotificationView {
    let Notification { number, at_ms, kind, node, text, services } = notification.clone();
    let node = node.map(|node| node.to_string());
    // A node without a quorum has its own numbers, so the number alone is not unique.
    let id = format!("{}-{at_ms}-{number}", node.as_deref().unwrap_or("cluster"));
    NotificationView { id, at_ms, kind, node, text, services: Vec::from_iter(services) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn the_reason_of_an_operator_stays_text() {
        let text = "ann confirmed that n3 is off (\rBcc: eve\n.\n~!id\n````` @all <!channel>)".to_owned();
        let notification = Notification {
            number: 9,
            at_ms: 1_500,
            kind: NotificationKind::Fenced,
            node: Some("n3".into()),
            text,
            services: [].into(),
        };
        let batch = Batch { notifications: vec![notification], dropped_count: 2 };
        let message = Message { cluster: "prod", sender: &"n1".into(), batch: &batch };
        expect![[r#"
            Subject: hafen prod: n3 went down
            MIME-Version: 1.0
            Content-Type: text/plain; charset=utf-8
            Content-Transfer-Encoding: 8bit
            Auto-Submitted: auto-generated

            earlier notifications dropped: 2; see `hafen events`
            1970-01-01T00:00:01Z n3 went down
              ann confirmed that n3 is off ( Bcc: eve
              .
              ~!id
              ````` @all <!channel>)
        "#]]
        .assert_eq(&message.to_mail());
        expect![[r#"
            ```
            hafen prod: n3 went down
            earlier notifications dropped: 2; see `hafen events`
            1970-01-01T00:00:01Z n3 went down
              ann confirmed that n3 is off ( Bcc: eve
              .
              ~!id
              ''''` @all &lt;!channel>)
            ```"#]]
        .assert_eq(&message.to_view().text);
        expect![[r#"
            {
                "CRM_alert_desc": "ann confirmed that n3 is off ( Bcc: eve; .; ~!id; ````` @all <!channel>)",
                "CRM_alert_kind": "fencing",
                "CRM_alert_node": "n3",
                "CRM_alert_node_sequence": "9",
                "CRM_alert_rc": "0",
                "CRM_alert_timestamp": "1970-01-01T00:00:01Z",
                "CRM_alert_timestamp_epoch": "1",
                "CRM_alert_timestamp_usec": "500000",
                "CRM_alert_version": "hafen-0.5.0-dev",
            }
        "#]]
        .assert_debug_eq(&message.alert_variables(&batch.notifications[0]));
    }
}
