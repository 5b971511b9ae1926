//! Checks that a node which has proposed to release a claim runs no agent action under that claim until it knows
//! whether the release was committed.

use super::{CheckedAction, Invariant};
use crate::world::Sim;

impl Sim {
    pub(super) fn check_no_action_during_release(&mut self, action: &CheckedAction<'_>) {
        let release_key = (action.host, action.key.clone());
        let Some(&release) = self.checker.pending_claim_releases.get(&release_key) else { return };
        let knows_outcome = release.committed_at.is_some_and(|index| action.local_state.index >= index);
        let has_claim_ended =
            action.local_state.claims.get(&action.key).is_none_or(|claim| claim.epoch != release.epoch);
        if !knows_outcome && !has_claim_ended {
            return self.report_violation(
                Invariant::NoActionDuringRelease,
                format!("{} while its release is under way", action.description),
            );
        }
        self.checker.pending_claim_releases.remove(&release_key);
    }
}
