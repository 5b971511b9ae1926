//! Describes the progress of rolling updates, and why one does not continue.

use crate::types::{ProblemKind, UpdateView};
use hafen_model::{NodeId, UpdateObstacle};
use hafen_plan::RollingUpdate;
use hafen_state::deploy::rollout::reason_with_failure;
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
    if halt.cause != UpdateHaltCause::Failed {
        return None;
    }
    let (_, record) = state.last_failure(&halt.resource, Some(&halt.node))?;
    Some(crate::single_line(record.failure_text()))
}

/// The problem of an update that does not continue by itself.
pub(super) fn update_problem(state: &State, update: &RollingUpdate) -> Option<ProblemKind> {
    let clone = update.clone.clone();
    if let Some(halt) = state.update_halt(&clone) {
        let can_roll_back = state.would_rollback_change(&clone);
        return Some(ProblemKind::UpdateHalted { clone, halt: halt.clone(), can_roll_back });
    }
    match update.obstacle.as_ref()? {
        UpdateObstacle::TooFewInstances { at_least } => Some(ProblemKind::UpdateStalled { clone, at_least: *at_least }),
        UpdateObstacle::Busy { .. } | UpdateObstacle::Halted { .. } => None,
    }
}

fn names(nodes: &[NodeId]) -> Vec<String> {
    nodes.iter().map(NodeId::to_string).collect()
}
