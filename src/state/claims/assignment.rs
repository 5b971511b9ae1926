//! The assignment: on which node and in which role the leader wants each instance to run.

use crate::apply::ApplyContext;
use crate::{AssignChange, Assignment, EventKind, Refusal, State};
use hafen_model::{Incarnation, LogIndex};

impl State {
    /// Refuses a plan that was made before a node joined: the plan does not know what runs on that node.
    pub(crate) fn check_no_join_since(&self, seen_index: LogIndex) -> Result<(), Refusal> {
        match self.nodes.values().any(|node| node.joined_at > seen_index) {
            true => Err(Refusal::StaleObservation),
            false => Ok(()),
        }
    }

    pub(crate) fn apply_assign(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        changes: &[AssignChange],
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        for change in changes {
            match &change.to {
                None => {
                    if let Some(old) = self.assignment.remove(&change.instance) {
                        let text = format!("{} is to stop on {}", change.instance, old.to.node);
                        ctx.emit_event(EventKind::Assigned, Some(&old.to.node), Some(&change.instance), text);
                    }
                }
                Some(placement) => {
                    let has_moved = self
                        .assignment
                        .get(&change.instance)
                        .is_none_or(|old| old.to.node != placement.node || old.to.role != placement.role);
                    if has_moved {
                        let text = format!(
                            "{} is to be {} on {}: {}",
                            change.instance, placement.role, placement.node, placement.reason
                        );
                        ctx.emit_event(EventKind::Assigned, Some(&placement.node), Some(&change.instance), text);
                        ctx.attach_reason(&placement.reason);
                    }
                    let since_ms = match self.assignment.get(&change.instance) {
                        Some(old) if !has_moved => old.since_ms,
                        _ => ctx.at_ms,
                    };
                    let assignment = Assignment { to: placement.clone(), index: ctx.index, since_ms };
                    self.assignment.insert(change.instance.clone(), assignment);
                }
            }
        }
        Ok(())
    }
}
