//! Clone notifications. Before this node operates on a replica of a clone with `notify: true`, it announces the
//! operation in the log (a notice). The agents of the replicas are then called with `notify`.
//!
//! A replica counts as notified when its agent's `notify` has ended, with any result. A failure is shown to operators
//! and delays nothing. The time-out of `notify` limits the wait. A node that does not answer at all becomes suspect,
//! and then no operation waits for it.

use crate::context::Context;
use crate::output::Output;
use crate::proposals::ProposalTag;
use hafen_model::ActionKind;
use hafen_state::{CloneNotificationRequest, Command, NotifiedOperationProgress};

/// Proposes a notice for each clone operation of this node that is ready but not yet announced.
pub(super) fn propose_clone_notifications(cx: &Context, out: &mut Output) {
    for unannounced in cx.graph.pending_clone_notifications(cx.node()) {
        // A node that is leaving starts nothing.
        if unannounced.operation == ActionKind::Start && cx.is_leaving() {
            continue;
        }
        let tag = ProposalTag::Announce(unannounced.resource.clone(), unannounced.operation);
        let announcement = CloneNotificationRequest {
            node: cx.node().clone(),
            incarnation: cx.incarnation().clone(),
            resource: unannounced.resource,
            operation: unannounced.operation,
            keys: unannounced.keys,
            planned: unannounced.planned,
        };
        out.propose_unless_pending(tag, Command::RequestNotification(announcement));
    }
}

/// Withdraws the notices of clone operations that this node has announced but will no longer carry out.
pub(super) fn withdraw_obsolete_notifications(cx: &Context, out: &mut Output) {
    for (notice_id, notice) in &cx.state.notices {
        for (key, progress) in &notice.members {
            if key.node != *cx.node() || !matches!(progress, NotifiedOperationProgress::Pending(_)) {
                continue;
            }
            let is_cancelled_start =
                notice.operation == ActionKind::Start && cx.is_leaving() && cx.own_claim(key).is_none();
            if is_cancelled_start || !cx.graph.has(notice.operation, key) {
                let command = Command::WithdrawNotification {
                    notice: *notice_id,
                    key: key.clone(),
                    incarnation: cx.incarnation().clone(),
                };
                out.propose_unless_pending(ProposalTag::Withdraw(*notice_id, key.clone()), command);
            }
        }
    }
}
