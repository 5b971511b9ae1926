//! The names that earlier releases gave to the entry points of this crate, and to their types.

pub use crate::{
    DryRun as Dream, DryRunRound as Round, InstanceVerdict as Verdict, NodeRoles as Roles,
    PendingCloneNotification as ToAnnounce, ProposedAssignment as Assignment, SequencedEntry as Turn,
    TransitionAction as Action, TransitionOp as Op, TransitionOutcome as Outcome, situation as standing,
};

use crate::{Graph, PendingCloneNotification, Step};
use hafen_model::{InstanceId, NodeId, renamed_methods};
use std::collections::BTreeSet;

impl Graph {
    renamed_methods! {
        to_announce => pending_clone_notifications(self: &Self, node: &NodeId) -> Vec<PendingCloneNotification>;
        waiting_for => predecessors_of(self: &Self, step: &Step) -> Vec<&Step>;
        stuck => instances_with_blocked_start(self: &Self) -> BTreeSet<InstanceId>;
    }
}
