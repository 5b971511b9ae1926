//! Notifications for people: changes of the cluster's health, and fencing. (`claims::notices` notifies agents.)
//!
//! A fencing is queued by the entry that records it, so no change of the leader can lose it. Health is not a part of
//! the state, so the leader proposes each change.
//!
//! Invariant: no text quotes a program, because receivers are outside the cluster.

mod outbox;
#[cfg(test)]
mod tests;

pub use outbox::{Batch, DeliveryAttempt, Notification, NotificationKind, NotificationOutbox};

use crate::apply::ApplyContext;
use crate::{EventKind, OverrideKind, OverrideScope, Refusal, State};
use hafen_model::{BootId, NodeId, Spec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Notifications {
    pub outbox: NotificationOutbox,
    /// The subjects of the problems in the last notification about health. Empty if the cluster was healthy.
    pub reported_problems: BTreeSet<String>,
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
}

impl State {
    pub(crate) fn apply_notification_command(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        command: &NotificationCommand,
    ) -> Result<(), Refusal> {
        let Notifications { outbox, reported_problems, .. } = &mut self.notifications;
        match command {
            NotificationCommand::HealthChanged { problems, text } => {
                if problems == reported_problems || !outbox.has_receivers() {
                    return Err(Refusal::NothingToDo);
                }
                let kind = if problems.is_empty() { NotificationKind::Healthy } else { NotificationKind::Degraded };
                outbox.queue(ctx.at_ms, kind, None, text);
                reported_problems.clone_from(problems);
            }
            NotificationCommand::Attempted(attempt) => {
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
            NotificationCommand::RetryNow { receiver } => outbox.retry_now(receiver),
        }
        Ok(())
    }

    /// Gives the outbox the receivers of the next target. The commit may be the fix for one that fails.
    pub(crate) fn update_receivers(&mut self, next_spec: &Spec) {
        let receivers = &next_spec.cluster.notify.receivers;
        if receivers.is_empty() {
            self.notifications.reported_problems.clear();
        }
        self.notifications.outbox.set_receivers(receivers.keys());
        for receiver in receivers.keys() {
            self.notifications.outbox.retry_now(receiver);
        }
    }

    pub(crate) fn notify_of_failed_fencing(&mut self, ctx: &ApplyContext<'_>, node: &NodeId, boot: &BootId) {
        let has_boot_ended = self.nodes.get(node).is_none_or(|member| member.has_boot_ended(boot));
        // A failed test must not hide a real failure, which may come months later in the same boot.
        let scope = OverrideScope::Node(node.clone());
        let is_test = self
            .overrides
            .values()
            .any(|entry| entry.scope == scope && matches!(entry.kind, OverrideKind::TestFence { .. }));
        let Notifications { outbox, failed_fencing, .. } = &mut self.notifications;
        if has_boot_ended || is_test || !outbox.has_receivers() || failed_fencing.get(node) == Some(boot) {
            return;
        }
        failed_fencing.insert(node.clone(), boot.clone());
        let text = format!("an attempt to fence {node} has not succeeded. Next: run `hafen status`");
        outbox.queue(ctx.at_ms, NotificationKind::FencingFailed, Some(node), &text);
    }

    pub(crate) fn notify_of_ended_boot(&mut self, ctx: &ApplyContext<'_>, node: &NodeId, text: &str) {
        self.notifications.failed_fencing.remove(node);
        // The text may quote an operator, whose line breaks would imitate further problems.
        self.notifications.outbox.queue(ctx.at_ms, NotificationKind::Fenced, Some(node), &text.replace('\n', " "));
    }
}
