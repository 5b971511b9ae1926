//! The state of the target's trial, and the revisions from which the cluster returned, for `status`. Pure.

use crate::types::{HeldView, RolloutView, TrialView};
use hafen_state::State;
use hafen_state::deploy::rollout::{HeldRevision, Trial};

/// The part of a status that concerns the trial of the target.
pub fn rollout_view(state: &State) -> RolloutView {
    let rollout = &state.rollout;
    let held_view = |held_view: &HeldRevision| HeldView {
        revision: held_view.revision.to_string(),
        at_ms: held_view.at_ms,
        why: held_view.reason.clone(),
    };
    let (trial, by) = match &rollout.trial {
        Trial::Off => (TrialView::Off, None),
        Trial::On { by, is_rollback: returned, .. } => {
            (if *returned { TrialView::Returned } else { TrialView::On }, Some(format!("{by:?}")))
        }
        Trial::Passed { by, .. } => (TrialView::Passed, Some(by.clone())),
        Trial::Failed { .. } => (TrialView::Failed, None),
    };
    RolloutView {
        trial,
        until_ms: rollout.until_ms(),
        by,
        tip: rollout.git_tip.as_ref().map(ToString::to_string),
        held: rollout.held.iter().rev().map(held_view).collect(),
    }
}

/// A problem with the trial of the target that an operator must know about.
pub fn rollout_problem(state: &State) -> Option<String> {
    let rollout = &state.rollout;
    match (&rollout.trial, &rollout.git_tip) {
        (Trial::Failed { reason, .. }, _) if state.last_good.is_some() => Some(format!(
            "the target is not confirmed: {reason}; push a fix, or see what `hafen rollback --force --dry-run` would do"
        )),
        (Trial::Failed { reason, .. }, _) => {
            Some(format!("the target is not confirmed, and there was no good one to return to: {reason}"))
        }
        (_, Some(tip)) => {
            let reason = rollout.held.iter().find(|held| held.revision == *tip).map_or("", |held| held.reason.as_str());
            Some(format!("the cluster returned from {}, which is still `main`: {reason}", tip.short()))
        }
        (Trial::Off | Trial::On { .. } | Trial::Passed { .. }, None) => None,
    }
}
