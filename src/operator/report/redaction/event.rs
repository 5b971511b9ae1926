//! Removes the output of programs from events.

use super::{redact_message, redact_reason};
use hafen_state::{Event, EventKind};

/// The event as a viewer may read it.
pub fn redacted_event(event: &Event) -> Event {
    let mut event = event.clone();
    let has_quoting_reason = event.reason.as_mut().is_some_and(redact_reason);
    if has_quoting_reason || may_quote_program(&event) {
        redact_message(&mut event.text);
    }
    event
}

fn may_quote_program(event: &Event) -> bool {
    match event.kind {
        EventKind::Failed | EventKind::FenceFailed | EventKind::FenceCheck | EventKind::Files => true,
        // A newer version has written this event into the history before a downgrade.
        EventKind::Other => true,
        // A failure can be the reason for a fencing, a rollback, an alarm or the status of a commit.
        EventKind::FenceStarted | EventKind::Target | EventKind::Alarm | EventKind::Report => true,
        // Without a node, the event is an operator's decision about a disk.
        EventKind::Disk => event.node.is_some(),
        EventKind::Assigned
        | EventKind::Claimed
        | EventKind::Started
        | EventKind::Stopped
        | EventKind::Promoted
        | EventKind::Demoted
        | EventKind::Found
        | EventKind::Joined
        | EventKind::Left
        | EventKind::Suspected
        | EventKind::Cleared
        | EventKind::FenceSucceeded
        | EventKind::Evidence
        | EventKind::Override
        | EventKind::Cleanup
        | EventKind::Leader
        | EventKind::Announced
        | EventKind::Reloaded
        | EventKind::InSync
        | EventKind::Job
        | EventKind::Console => false,
    }
}
