//! Commit statuses that must be sent to the git hosting service (the forge). They are in the replicated state, so that
//! a new leader continues to send them.
//!
//! The outbox holds the newest status of each recent commit, and whether it was delivered. It changes when a commit
//! becomes the target, when the leader sets a status (`QueueCommitStatus`), and when the leader has tried to send one
//! (`StatusSent`).
//!
//! Invariants:
//! - a status is forgotten when there is a newer one for the same commit. If there are too many commits, an event names
//!   the unsent status that is dropped;
//! - the result of sending an older status changes nothing about a newer one;
//! - the number of statuses and their length are bounded, whatever is proposed.
//!
//! The crate `reconcile` decides which statuses to set, and `forge` sends them. Nothing else in the cluster depends on
//! this module.

use crate::apply::{ApplyContext, truncate};
use crate::{EventKind, Feature, Refusal, State};
use hafen_model::{CommitState, ForgeStatusDestination, Incarnation, Revision, StatusDelivery};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// For how many commits the outbox stores a status. These are the target, earlier targets, and refused commits.
const MAX_STORED_COMMIT_STATUSES: usize = 8;
/// The maximum length of a status text or an error message, in characters. Git hosting services show 140.
pub const MAX_COMMIT_STATUS_CHARS: usize = 200;

/// The statuses of commits, and whether sending them works.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Default)]
pub struct CommitStatusOutbox {
    /// The sequence number of the newest status. Numbers are never reused.
    #[serde(rename = "last")]
    pub last_number: u64,
    #[serde(rename = "words")]
    pub statuses: BTreeMap<Revision, CommitStatusEntry>,
    /// Since when and why sending statuses fails. None while sending works.
    pub failing: Option<StatusDeliveryFailure>,
}

/// The newest status of a commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitStatusEntry {
    pub number: u64,
    pub state: CommitState,
    /// A one-line message for operators. It never contains a secret.
    pub text: String,
    /// When the commit became the target or was refused, by the cluster's shared clock.
    pub since_ms: u64,
    #[serde(rename = "told")]
    pub delivery: StatusDeliveryState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatusDeliveryState {
    #[serde(rename = "NotYet")]
    Unsent,
    /// The git hosting service confirmed that it has the status.
    #[serde(rename = "Yes")]
    Delivered,
    /// The git hosting service does not know the commit, so the status is not sent again.
    #[serde(rename = "Never")]
    GivenUp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusDeliveryFailure {
    pub since_ms: u64,
    #[serde(rename = "why")]
    pub reason: String,
}

impl CommitStatusOutbox {
    /// The statuses that are still to be sent, oldest first.
    pub fn unsent(&self) -> Vec<(&Revision, &CommitStatusEntry)> {
        let mut unsent_statuses: Vec<_> =
            self.statuses.iter().filter(|(_, status)| status.delivery == StatusDeliveryState::Unsent).collect();
        unsent_statuses.sort_by_key(|(_, status)| status.number);
        unsent_statuses
    }
}

impl State {
    /// The git hosting service that receives commit statuses, as the target's manifests configure it.
    pub fn git_hosting_config(&self) -> Option<&ForgeStatusDestination> {
        self.spec()?.cluster.source.as_ref()?.report.as_ref()
    }

    /// Updates the commit statuses after a change of the target. The new target becomes pending. The old target becomes
    /// failed if it was rolled back, or superseded if it was still pending.
    pub(crate) fn update_commit_statuses(&mut self, ctx: &mut ApplyContext<'_>, previous_revision: Option<&Revision>) {
        if !self.has(Feature::CommitStatuses) {
            return;
        }
        if self.git_hosting_config().is_none() {
            // Delete all stored statuses, but keep the last sequence number. A status may still be in flight, and its
            // result must not be mistaken for the result of a later status.
            self.outbox = CommitStatusOutbox { last_number: self.outbox.last_number, ..CommitStatusOutbox::default() };
            return;
        }
        let Some(current_revision) = self.target.as_ref().map(|target| target.revision.clone()) else { return };
        if let Some(previous_revision) = previous_revision {
            self.finalize_commit_status(ctx, previous_revision, &current_revision);
        }
        // After a rollback, the commit already has an old status. Remove it, so that `since_ms` starts again.
        self.outbox.statuses.remove(&current_revision);
        self.set_commit_status(ctx, &current_revision, CommitState::Pending, "deployment in progress");
    }

    /// Gives a commit that is no longer the target its final status, unless it has one.
    fn finalize_commit_status(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        previous_revision: &Revision,
        current_revision: &Revision,
    ) {
        let Some(status) = self.outbox.statuses.get(previous_revision) else { return };
        if let Some(rolled_back_commit) =
            self.rollout.rolled_back.iter().find(|rolled_back_commit| rolled_back_commit.revision == *previous_revision)
        {
            let reason = super::rollout::reason_without_failure(&rolled_back_commit.reason);
            let text = format!("rolled back to {}: {reason}", current_revision.short());
            self.set_commit_status(ctx, previous_revision, CommitState::Failure, &text);
        } else if status.state == CommitState::Pending {
            let text = format!("replaced by {} before the cluster was healthy", current_revision.short());
            self.set_commit_status(ctx, previous_revision, CommitState::Superseded, &text);
        }
    }

    pub(crate) fn apply_queue_commit_status(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        revision: &Revision,
        state: CommitState,
        text: &str,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        // A commit may have removed the setting `source.report` since the leader proposed this command.
        if self.git_hosting_config().is_some() && self.has(Feature::CommitStatuses) {
            self.set_commit_status(ctx, revision, state, text);
        }
        Ok(())
    }

    pub(crate) fn apply_commit_status_sent(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        revision: &Revision,
        number: u64,
        delivery: &StatusDelivery,
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        let now_ms = self.now_ms;
        let Some(provider) = self.git_hosting_config().map(|config| config.provider) else { return Ok(()) };
        // None if a newer status has replaced the one that was sent. Then the result only shows whether the git hosting
        // service is reachable.
        let status = self.outbox.statuses.get_mut(revision).filter(|status| status.number == number);
        match delivery {
            StatusDelivery::Failing(reason) => {
                let reason = truncate_text(reason);
                match &mut self.outbox.failing {
                    Some(delivery_failure) => delivery_failure.reason = reason,
                    None => {
                        let text = format!("cannot send commit statuses to {provider}: {reason}");
                        ctx.emit_event(EventKind::Report, None, None, text);
                        self.outbox.failing = Some(StatusDeliveryFailure { since_ms: now_ms, reason });
                    }
                }
                return Ok(());
            }
            StatusDelivery::Acknowledged => {
                if let Some(status) = status {
                    status.delivery = StatusDeliveryState::Delivered;
                }
            }
            StatusDelivery::GivenUp(reason) => {
                if let Some(status) = status.filter(|status| status.delivery == StatusDeliveryState::Unsent) {
                    status.delivery = StatusDeliveryState::GivenUp;
                    let text = format!(
                        "gave up sending the status of commit {} to {provider}: {}",
                        revision.short(),
                        truncate_text(reason)
                    );
                    ctx.emit_event(EventKind::Report, None, None, text);
                }
            }
        }
        if self.outbox.failing.take().is_some() {
            ctx.emit_event(EventKind::Report, None, None, format!("sending commit statuses to {provider} works again"));
        }
        Ok(())
    }

    /// Stores a new status of a commit, to be sent. Does nothing if the commit has this status already.
    fn set_commit_status(&mut self, ctx: &mut ApplyContext<'_>, revision: &Revision, state: CommitState, text: &str) {
        let text = truncate_text(text);
        let previous_status = self.outbox.statuses.get(revision);
        if previous_status.is_some_and(|status| status.state == state && status.text == text) {
            return;
        }
        let since_ms = previous_status.map_or(self.now_ms, |status| status.since_ms);
        self.outbox.last_number += 1;
        let status = CommitStatusEntry {
            number: self.outbox.last_number,
            state,
            text,
            since_ms,
            delivery: StatusDeliveryState::Unsent,
        };
        self.outbox.statuses.insert(revision.clone(), status);
        while self.outbox.statuses.len() > MAX_STORED_COMMIT_STATUSES {
            self.drop_oldest_status(ctx);
        }
    }

    /// Removes the oldest delivered status, or else the oldest unsent one. The target's status is never removed.
    fn drop_oldest_status(&mut self, ctx: &mut ApplyContext<'_>) {
        let target = self.target.as_ref().map(|target| &target.revision);
        let other_statuses = self.outbox.statuses.iter().filter(|(revision, _)| Some(*revision) != target);
        let oldest_status =
            other_statuses.min_by_key(|(_, status)| (status.delivery == StatusDeliveryState::Unsent, status.number));
        let Some(revision) = oldest_status.map(|(revision, _)| revision.clone()) else { return };
        let dropped_status = self.outbox.statuses.remove(&revision);
        if let Some(status) = dropped_status.filter(|status| status.delivery == StatusDeliveryState::Unsent) {
            let text = format!(
                "status `{}` of commit {} was never sent because too many newer ones are queued",
                status.state,
                revision.short()
            );
            ctx.emit_event(EventKind::Report, None, None, text);
        }
    }
}

fn truncate_text(text: &str) -> String {
    truncate(text, MAX_COMMIT_STATUS_CHARS)
}
