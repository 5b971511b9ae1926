//! Describes the progress of rolling updates, and why one does not continue.

use crate::types::{ProblemKind, RollbackBy, UpdateView};
use hafen_model::{NodeId, ResourceId, UpdateObstacle};
use hafen_plan::RollingUpdate;
use hafen_state::deploy::changed_fields::with_changed_fields;
use hafen_state::deploy::rollout::{Trial, reason_with_failure};
use hafen_state::{State, UpdateHalt, UpdateHaltCause};

pub(super) fn update_view(state: &State, update: &RollingUpdate) -> UpdateView {
    let halt = state.update_halt(&update.clone);
    let mut view = UpdateView {
        clone: update.clone.to_string(),
        updated: names(&update.updated),
        in_progress: names(&update.in_progress),
        queued: names(&update.queued),
        halted_on: halt.map(|halt| halt.node.to_string()),
        halt_reason: halt.map(|halt| reason_with_failure(halt.to_string(), failure_behind(state, halt))),
    };
    // The failed instance may have no placement, or may run again with its previous files.
    if let Some(node) = &view.halted_on
        && !view.in_progress.contains(node)
        && !view.queued.contains(node)
    {
        view.updated.retain(|updated| updated != node);
        view.in_progress.push(node.clone());
    }
    view
}

fn failure_behind(state: &State, halt: &UpdateHalt) -> Option<String> {
    let failure = match halt.cause {
        UpdateHaltCause::Failed | UpdateHaltCause::FilesRejected | UpdateHaltCause::BothVersionsFail => {
            state.describe_last_failure(&halt.resource).map(|failure| crate::single_line(&failure))
        }
        UpdateHaltCause::Unhealthy(_) => state.check_failure(&halt.resource).map(str::to_owned),
        UpdateHaltCause::NotInstalled => None,
    }?;
    if state.halt_caused_by_target() != Some(halt) {
        return Some(failure);
    }
    Some(with_changed_fields(&failure, &state.changed_fields(&halt.resource)))
}

/// The problem of an update that does not continue by itself.
pub(super) fn update_problem(state: &State, update: &RollingUpdate) -> Option<ProblemKind> {
    let clone = update.clone.clone();
    if let Some(halt) = state.update_halt(&clone) {
        let (failure, rollback) = (failure_behind(state, halt), rollback_after_halt(state, &clone));
        return Some(ProblemKind::UpdateHalted { clone, halt: halt.clone(), failure, rollback });
    }
    match update.obstacle.as_ref()? {
        UpdateObstacle::TooFewInstances { at_least } => Some(ProblemKind::UpdateStalled { clone, at_least: *at_least }),
        UpdateObstacle::Busy { .. } | UpdateObstacle::Halted { .. } => None,
    }
}

fn rollback_after_halt(state: &State, clone: &ResourceId) -> Option<RollbackBy> {
    if !state.would_rollback_change(clone) {
        return None;
    }
    Some(if matches!(state.rollout.trial, Trial::On { .. }) { RollbackBy::Cluster } else { RollbackBy::Operator })
}

fn names(nodes: &[NodeId]) -> Vec<String> {
    nodes.iter().map(NodeId::to_string).collect()
}
