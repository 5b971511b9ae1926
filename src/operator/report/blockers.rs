//! Classifies the planner's reason why a service waits or is blocked.

use crate::types::HeldUp;
use hafen_model::Reason;

/// Classifies the planner's reason why an instance waits or is blocked.
pub fn classify_blocking_reason(reason: &Reason) -> HeldUp {
    if let Some(dependency) = reason.prerequisite() {
        return HeldUp::Dependency(dependency.to_string());
    }
    match reason {
        Reason::NodeLost { node }
        | Reason::Fencing { node }
        | Reason::FencingFailed { node, .. }
        | Reason::NotProvenOff { node, .. }
        | Reason::NotProbed { node }
        | Reason::Draining { node } => {
            HeldUp::Node { name: node.to_string(), unproven_reason: reason.missing_off_proof_message() }
        }
        Reason::NoNode { .. } => HeldUp::NoNode,
        Reason::FailedBlocked { what: description } => HeldUp::Failure(description.clone()),
        Reason::Threshold { .. } | Reason::Recover { .. } | Reason::Backoff { .. } => {
            HeldUp::Failure(reason.to_string())
        }
        Reason::InPlace
        | Reason::Placed
        | Reason::BetterNode { .. }
        | Reason::Override { .. }
        | Reason::Changed
        | Reason::FilesChanged
        | Reason::Follows { .. }
        | Reason::Removed
        | Reason::Rejoins
        | Reason::TargetRole
        | Reason::MultipleActive
        | Reason::After { .. }
        | Reason::NoQuorum
        | Reason::Unmanaged
        | Reason::SameAs { .. }
        | Reason::UpdateQueued { .. }
        | Reason::AwaitsSyncCheck { .. }
        | Reason::AwaitsReplica { .. }
        | Reason::LinkDown { .. }
        | Reason::RestartRequested
        | Reason::NoTicket { .. }
        | Reason::NotInThisVersion { .. }
        | Reason::AwaitsNotification { .. }
        | Reason::ClaimRefused { .. }
        | Reason::Drift { .. } => HeldUp::Unrelated,
    }
}
