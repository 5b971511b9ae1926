//! Builds the part of the status that shows the trial of the target and the commits that were rolled back.

use crate::types::{HeldView, RolloutView, TrialView, compat};
use hafen_state::State;
use hafen_state::deploy::rollout::{RolledBackRevision, Trial};

pub(super) fn rollout_view(state: &State) -> RolloutView {
    let rollout = &state.rollout;
    RolloutView {
        trial: match rollout.trial {
            Trial::Off => TrialView::Off,
            Trial::On { is_rollback: false, .. } => TrialView::On,
            Trial::On { is_rollback: true, .. } => TrialView::Returned,
            Trial::Passed { .. } => TrialView::Passed,
            Trial::Failed { .. } => TrialView::Failed,
        },
        until_ms: rollout.until_ms(),
        by: match &rollout.trial {
            Trial::On { by, .. } => Some(compat::confirmed_by_label(*by).to_owned()),
            Trial::Passed { by, .. } => Some(by.clone()),
            Trial::Off | Trial::Failed { .. } => None,
        },
        tip: rollout.git_tip.as_ref().map(ToString::to_string),
        held: rollout.rolled_back.iter().rev().map(rolled_back_commit_view).collect(),
        follows_source: Some(
            state.spec().and_then(|spec| spec.cluster.source.as_ref()).is_some_and(|source| source.url.is_some()),
        ),
        refused: None,
    }
}

fn rolled_back_commit_view(commit: &RolledBackRevision) -> HeldView {
    HeldView { revision: commit.revision.to_string(), at_ms: commit.at_ms, why: commit.reason.clone() }
}
