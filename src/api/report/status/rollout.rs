//! The state of the target's trial, and the revisions from which the cluster returned, for `status`. Pure.

use crate::types::{HeldView, RolloutView, TrialView};
use hafen_state::State;
use hafen_state::deploy::rollout::{Held, Trial};

/// The part of a status that concerns the trial of the target.
pub fn view(state: &State) -> RolloutView {
    let rollout = &state.rollout;
    let held = |held: &Held| HeldView { revision: held.revision.to_string(), at_ms: held.at_ms, why: held.why.clone() };
    let (trial, by) = match &rollout.trial {
        Trial::Off => (TrialView::Off, None),
        Trial::On { by, returned, .. } => {
            (if *returned { TrialView::Returned } else { TrialView::On }, Some(format!("{by:?}")))
        }
        Trial::Passed { by, .. } => (TrialView::Passed, Some(by.clone())),
        Trial::Failed { .. } => (TrialView::Failed, None),
    };
    RolloutView {
        trial,
        until_ms: rollout.until_ms(),
        by,
        tip: rollout.tip.as_ref().map(ToString::to_string),
        held: rollout.held.iter().rev().map(held).collect(),
    }
}

/// A problem with the trial of the target that an operator must know about.
pub fn problem(state: &State) -> Option<String> {
    let rollout = &state.rollout;
    match (&rollout.trial, &rollout.tip) {
        (Trial::Failed { why, .. }, _) if state.last_good.is_some() => Some(format!(
            "the target is not confirmed: {why}; push a fix, or see what `hafen rollback --force --dry-run` would do"
        )),
        (Trial::Failed { why, .. }, _) => {
            Some(format!("the target is not confirmed, and there was no good one to return to: {why}"))
        }
        (_, Some(tip)) => {
            let why = rollout.held.iter().find(|held| held.revision == *tip).map_or("", |held| held.why.as_str());
            Some(format!("the cluster returned from {}, which is still `main`: {why}", tip.short()))
        }
        (Trial::Off | Trial::On { .. } | Trial::Passed { .. }, None) => None,
    }
}
