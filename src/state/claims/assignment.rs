//! The assignment: on which node and in which role the leader wants each instance to run.

use crate::apply::ApplyContext;
use crate::{AssignedPlacement, Assignment, AssignmentChange, ClaimKey, EventKind, Refusal, State};
use hafen_model::{Incarnation, InstanceId, LogIndex};

impl State {
    /// Refuses a plan that was made before a node joined: the plan does not know what runs on that node.
    pub(crate) fn check_no_node_joined_since(&self, seen_index: LogIndex) -> Result<(), Refusal> {
        if self.nodes.values().any(|node| node.joined_at > seen_index) {
            return Err(Refusal::StaleObservation);
        }
        Ok(())
    }

    pub(crate) fn apply_assign(
        &mut self,
        ctx: &mut ApplyContext<'_>,
        leader: &Incarnation,
        changes: &[AssignmentChange],
    ) -> Result<(), Refusal> {
        self.check_leader(leader)?;
        for change in changes {
            match &change.to {
                Some(placement) => self.assign(ctx, &change.instance, placement),
                None => self.unassign(ctx, &change.instance),
            }
        }
        Ok(())
    }

    /// Stores where an instance is to run. Only a change of its node or role becomes an event.
    fn assign(&mut self, ctx: &mut ApplyContext<'_>, instance: &InstanceId, placement: &AssignedPlacement) {
        let mut assignment = Assignment { to: placement.clone(), index: ctx.index, since_ms: ctx.at_ms };
        if let Some(old_assignment) = self.assignment.get(instance)
            && old_assignment.to.node == placement.node
            && old_assignment.to.role == placement.role
        {
            assignment.since_ms = old_assignment.since_ms;
        } else {
            let text = format!("{instance} is to be {} on {}: {}", placement.role, placement.node, placement.reason);
            ctx.emit_event(EventKind::Assigned, Some(&placement.node), Some(instance), text);
            ctx.attach_reason_to_last_event(&placement.reason);
        }
        self.assignment.insert(instance.clone(), assignment);
    }

    fn unassign(&mut self, ctx: &mut ApplyContext<'_>, instance: &InstanceId) {
        if let Some(old_assignment) = self.assignment.remove(instance) {
            let text = format!("{instance} is to stop on {}", old_assignment.to.node);
            ctx.emit_event(EventKind::Assigned, Some(&old_assignment.to.node), Some(instance), text);
        }
    }

    /// Whether `key.instance` is assigned to `key.node`.
    pub(super) fn is_assigned(&self, key: &ClaimKey) -> bool {
        self.assignment.get(&key.instance).is_some_and(|assignment| assignment.to.node == key.node)
    }
}
