//! Checks boots that were proven off: such a boot starts nothing once it knows this, and it gets no claims.

use super::{CheckedAction, Invariant};
use crate::world::Sim;
use hafen_model::ActionKind;
use hafen_state::{Membership, State};

impl Sim {
    pub(super) fn check_fenced_boot_action(&mut self, action: &CheckedAction<'_>) {
        let boot = &action.incarnation.boot;
        let knows_it_is_fenced =
            action.local_state.nodes.get(&action.key.node).is_some_and(|node| node.fenced_boots.contains(boot));
        let is_stop_or_demote = matches!(action.request.kind, ActionKind::Stop | ActionKind::Demote);
        if knows_it_is_fenced && !is_stop_or_demote {
            self.report_violation(
                Invariant::FencedBoots,
                format!("{} by {boot}, which knows that it was proven off", action.description),
            );
        }
    }

    /// Checks that a fenced boot never becomes a member again.
    pub(super) fn check_no_fenced_members(&mut self, state: &State) {
        let fenced_member = state.nodes.iter().find(|(_, node)| {
            matches!(node.membership, Membership::Online | Membership::Joining)
                && node.fenced_boots.contains(&node.incarnation.boot)
        });
        if let Some((name, node)) = fenced_member {
            let message = format!("{} of {name} was proven off, and is a member again", node.incarnation.boot);
            self.report_violation(Invariant::FencedBoots, message);
        }
    }
}
