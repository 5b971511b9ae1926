//! Notices: this node announces its operations on clones with `notify`, so that the other instances are notified.
//!
//! An instance has answered when its agent's `notify` has ended, with any result. A failure is shown to people and
//! delays nothing. The time-out of `notify` limits the wait. A node that does not answer at all becomes suspect, and
//! then no operation waits for it.

use crate::context::Context;
use crate::output::Output;
use crate::proposals::ProposalTag;
use hafen_model::ActionKind;
use hafen_state::{Announcement, Command, NoticeProgress};

/// Announces the operations that wait only for their announcement.
pub(super) fn announce_operations(cx: &Context, out: &mut Output) {
    for pending in cx.graph.to_announce(cx.node()) {
        // A node that is leaving starts nothing.
        if pending.operation == ActionKind::Start && cx.is_leaving() {
            continue;
        }
        let tag = ProposalTag::Announce(pending.resource.clone(), pending.operation);
        let announcement = Announcement {
            node: cx.node().clone(),
            incarnation: cx.incarnation().clone(),
            resource: pending.resource,
            operation: pending.operation,
            keys: pending.keys,
            planned: pending.planned,
        };
        out.propose_once(tag, Command::Announce(announcement));
    }
}

/// Withdraws the announced operations of this node that will not take place.
pub(super) fn withdraw_obsolete(cx: &Context, out: &mut Output) {
    for (notice_id, notice) in &cx.state.notices {
        for (key, progress) in &notice.members {
            if key.node != *cx.node() || !matches!(progress, NoticeProgress::Pending(_)) {
                continue;
            }
            let is_cancelled_start =
                notice.operation == ActionKind::Start && cx.is_leaving() && cx.own_claim(key).is_none();
            if is_cancelled_start || !cx.graph.has(notice.operation, key) {
                let command =
                    Command::Withdraw { notice: *notice_id, key: key.clone(), incarnation: cx.incarnation().clone() };
                out.propose_once(ProposalTag::Withdraw(*notice_id, key.clone()), command);
            }
        }
    }
}
