//! Notifications for people: changes of the cluster's health, and fencing. (`claims::notices` notifies agents.)
//!
//! A fencing is queued by the entry that records it, so no change of the leader can lose it. Health is not a part of
//! the state, so the leader proposes each change.
//!
//! Invariant: no text quotes a program, because receivers are outside the cluster.

mod outbox;
#[cfg(test)]
mod tests;

pub use hafen_model::notify::NotificationKind;
pub use outbox::{Batch, DeliveryAttempt, Notification, NotificationOutbox};

use crate::apply::ApplyContext;
use crate::{EventKind, Feature, OverrideKind, OverrideScope, Refusal, State};
use hafen_model::{BootId, NodeId, Spec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Notifications {
    pub outbox: NotificationOutbox,
    /// The subjects of the problems in the last notification about health. Empty if the cluster was healthy.
    pub reported_problems: BTreeSet<String>,
    /// The services that were down at that time.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub reported_outages: BTreeSet<String>,
    /// The subjects of the warnings that the receivers know of.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub reported_warnings: BTreeSet<String>,
    /// The boots whose fencing has failed. Attempts are repeated, and only the first failure is reported.
    failed_fencing: BTreeMap<NodeId, BootId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotificationCommand {
    HealthChanged {
        problems: BTreeSet<String>,
        text: String,
    },
    Attempted(DeliveryAttempt),
    /// A test has reached this receiver, so the next attempt need not wait.
    RetryNow {
        receiver: String,
    },
    /// Like `HealthChanged`, while these services are down.
    OutageChanged {
        problems: BTreeSet<String>,
        services: BTreeSet<String>,
        text: String,
    },
    /// `text` describes the warnings that are new.
    WarningsChanged {
        subjects: BTreeSet<String>,
        text: String,
    },
}

impl NotificationCommand {
    pub(crate) fn required_format(&self) -> u8 {
        match self {
            Self::HealthChanged { .. } | Self::Attempted(_) | Self::RetryNow { .. } => 4,
            Self::OutageChanged { .. } => 5,
            Self::WarningsChanged { .. } => 6,
        }
    }
}

impl Notifications {
    pub fn has_reported(&self, problems: &BTreeSet<String>, outages: &BTreeSet<String>) -> bool {
        *problems == self.reported_problems && *outages == self.reported_outages
    }

    fn report_health(
        &mut self,
        at_ms: u64,
        problems: &BTreeSet<String>,
        outages: &BTreeSet<String>,
        text: &str,
    ) -> Result<(), Refusal> {
        if self.has_reported(problems, outages) || !self.outbox.has_receivers() {
            return Err(Refusal::NothingToDo);
        }
        if !outages.is_empty() {
            self.outbox.queue_outage(at_ms, outages, text);
        } else if problems.is_empty() {
            self.outbox.queue(at_ms, NotificationKind::Healthy, None, text);
        } else {
            self.outbox.queue(at_ms, NotificationKind::Degraded, None, text);
        }
        self.reported_problems.clone_from(problems);
        self.reported_outages.clone_from(outages);
        Ok(())
    }

    fn report_warnings(&mut self, at_ms: u64, subjects: &BTreeSet<String>, text: &str) -> Result<(), Refusal> {
        if *subjects == self.reported_warnings || !self.outbox.has_receivers() {
            return Err(Refusal::NothingToDo);
        }
        if subjects.is_empty() {
            self.outbox.queue(at_ms, NotificationKind::WarningsEnded, None, "the last warning has ended");
        } else if !subjects.is_subset(&self.reported_warnings) {
            self.outbox.queue(at_ms, NotificationKind::Warning, None, text);
        }
        self.reported_warnings.clone_from(subjects);
        Ok(())
    }
}

impl State {
    pub(crate) fn apply_notification_command(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        command: &NotificationCommand,
    ) -> Result<(), Refusal> {
        match command {
            NotificationCommand::HealthChanged { problems, text } => {
                self.notifications.report_health(ctx.at_ms, problems, &BTreeSet::new(), text)?;
            }
            NotificationCommand::OutageChanged { problems, services, text } => {
                self.notifications.report_health(ctx.at_ms, problems, services, text)?;
            }
            NotificationCommand::WarningsChanged { subjects, text } => {
                if !self.has(Feature::WarningNotifications) {
                    return Err(Refusal::NothingToDo);
                }
                self.notifications.report_warnings(ctx.at_ms, subjects, text)?;
            }
            NotificationCommand::Attempted(attempt) => {
                let outbox = &mut self.notifications.outbox;
                let receiver = &attempt.receiver;
                let was_failing = outbox.lasting_error(receiver).is_some();
                outbox.record_attempt(attempt);
                let text = match outbox.lasting_error(receiver) {
                    Some(error) if !was_failing => format!("notifications to {receiver} fail: {error}"),
                    None if was_failing => format!("notifications reach {receiver} again"),
                    Some(_) | None => return Ok(()),
                };
                ctx.emit_event(EventKind::Report, None, None, text);
            }
            NotificationCommand::RetryNow { receiver } => self.notifications.outbox.retry_now(receiver),
        }
        Ok(())
    }

    /// Gives the outbox the receivers of the next target. The commit may be the fix for one that fails.
    pub(crate) fn update_receivers(&mut self, next_spec: &Spec) {
        let receivers = &next_spec.cluster.notify.receivers;
        if receivers.is_empty() {
            self.notifications.reported_problems.clear();
            self.notifications.reported_outages.clear();
            self.notifications.reported_warnings.clear();
        }
        self.notifications.outbox.set_receivers(receivers.keys());
        for receiver in receivers.keys() {
            self.notifications.outbox.retry_now(receiver);
        }
    }

    pub(crate) fn notify_of_failed_fencing(&mut self, ctx: &ApplyContext<'_>, node: &NodeId, boot: &BootId) {
        let has_boot_ended = self.nodes.get(node).is_none_or(|member| member.has_boot_ended(boot));
        // A failed test must not hide a real failure, which may come months later in the same boot.
        let is_test = self.has_fencing_test(node);
        let Notifications { outbox, failed_fencing, .. } = &mut self.notifications;
        if has_boot_ended || is_test || !outbox.has_receivers() || failed_fencing.get(node) == Some(boot) {
            return;
        }
        failed_fencing.insert(node.clone(), boot.clone());
        let text = format!("an attempt to fence {node} has not succeeded. Next: run `hafen status`");
        outbox.queue(ctx.at_ms, NotificationKind::FencingFailed, Some(node), &text);
    }

    fn has_fencing_test(&self, node: &NodeId) -> bool {
        let scope = OverrideScope::Node(node.clone());
        self.overrides
            .values()
            .any(|entry| entry.scope == scope && matches!(entry.kind, OverrideKind::TestFence { .. }))
    }

    /// The kind of the notification if the boot of this node ends now.
    pub(crate) fn kind_of_boot_end(&self, node: &NodeId) -> NotificationKind {
        if self.has(Feature::OutageNotifications) && self.has_fencing_test(node) {
            return NotificationKind::FencingTested;
        }
        NotificationKind::Fenced
    }

    pub(crate) fn notify_of_ended_boot(
        &mut self,
        ctx: &ApplyContext<'_>,
        kind: NotificationKind,
        node: &NodeId,
        text: &str,
    ) {
        self.notifications.failed_fencing.remove(node);
        // The node may be back before the leader has reported a problem. With this one, it still reports the health.
        if kind == NotificationKind::Fenced
            && self.has(Feature::OutageNotifications)
            && self.notifications.outbox.has_receivers()
        {
            self.notifications.reported_problems.insert(format!("lost {node}"));
        }
        // The text may quote an operator, whose line breaks would imitate further problems.
        self.notifications.outbox.queue(ctx.at_ms, kind, Some(node), &text.replace('\n', " "));
    }
}
