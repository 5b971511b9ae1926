//! Makes the copies of the state and of the events from which everything that a viewer reads is computed.
//!
//! The output of a program may quote parameters, which viewers may not see. Programs are resource agents, systemd
//! units, fence agents, the commands of files, and the tools for guests. Their output is removed here, before any
//! report is made, so that no report needs to know who reads it.
//!
//! Invariants: the planner decides the same for the copy as for the original, because it never reads these texts. The
//! fields of the state and the kinds of events are listed without a wildcard, so that a new one must be classified.

mod event;
mod state;
#[cfg(test)]
mod tests;

pub use event::redacted_event;
pub use state::redacted_state;

use crate::types::compat::without_details;
use hafen_model::Reason;
use hafen_model::text::output::HIDDEN;

/// Hides the details of a message that may quote a program. Released versions store such a message as one string: their
/// own words, a colon, and the quoted text.
pub fn redact_message(message: &mut String) {
    let summary = without_details(message);
    if summary.len() < message.trim_end_matches([':', ' ']).len() {
        *message = format!("{summary}: {HIDDEN}");
    }
}

/// Hides a text that may be a program's from its first word on.
pub fn redact_output(output: &mut String) {
    if !output.is_empty() {
        HIDDEN.clone_into(output);
    }
}

/// Hides what a reason of the planner quotes. Returns whether the reason has changed.
fn redact_reason(reason: &mut Reason) -> bool {
    let original = reason.clone();
    match reason {
        Reason::FencingFailed { why, .. } | Reason::NotProvenOff { why, .. } | Reason::ClaimRefused { why } => {
            redact_output(why);
        }
        Reason::NoNode { why: message } | Reason::FailedBlocked { what: message } => redact_message(message),
        Reason::InPlace
        | Reason::Placed
        | Reason::BetterNode { .. }
        | Reason::NodeLost { .. }
        | Reason::Draining { .. }
        | Reason::LinkDown { .. }
        | Reason::Override { .. }
        | Reason::Threshold { .. }
        | Reason::Recover { .. }
        | Reason::Changed
        | Reason::Follows { .. }
        | Reason::Removed
        | Reason::TargetRole
        | Reason::MultipleActive
        | Reason::Fencing { .. }
        | Reason::NotProbed { .. }
        | Reason::After { .. }
        | Reason::NoQuorum
        | Reason::Unmanaged
        | Reason::Backoff { .. }
        | Reason::SameAs { .. }
        | Reason::UpdateQueued { .. }
        | Reason::AwaitsSyncCheck { .. }
        | Reason::AwaitsReplica { .. }
        | Reason::RestartRequested
        | Reason::NoTicket { .. }
        | Reason::NotInThisVersion { .. }
        | Reason::AwaitsNotification { .. }
        | Reason::Drift { .. }
        | Reason::FilesChanged
        | Reason::Rejoins => {}
    }
    *reason != original
}
