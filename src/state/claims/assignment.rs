//! The assignment: on which node and in which role the leader wants each instance to run.

use crate::apply::ApplyContext;
use crate::{AssignedPlacement, Assignment, AssignmentChange, ClaimKey, EventKind, Feature, Refusal, State};
use hafen_model::{Incarnation, InstanceId, LogIndex, Reason, ResourceId, Role};

impl State {
    /// Refuses a plan that was made before a node joined: the plan does not know what runs on that node.
    pub(crate) fn check_no_node_joined_since(&self, seen_index: LogIndex) -> Result<(), Refusal> {
        if self.nodes.values().any(|node| node.joined_at > seen_index) {
            return Err(Refusal::StaleObservation);
        }
        Ok(())
    }

    /// Refuses a plan that would undo a start or promotion of which it did not know. With that knowledge, the leader
    /// would usually keep it.
    pub(crate) fn check_undoes_nothing_since(
        &self,
        seen_index: LogIndex,
        changes: &[AssignmentChange],
    ) -> Result<(), Refusal> {
        if !self.has(Feature::GrantsInvalidatePlans) {
            return Ok(());
        }
        for change in changes {
            let (Some(current), Some(next)) = (self.assignment.get(&change.instance), &change.to) else { continue };
            let key = ClaimKey { instance: change.instance.clone(), node: current.to.node.clone() };
            let Some(claim) = self.claims.get(&key) else { continue };
            let undoes_start = next.node != key.node && claim.granted_at > seen_index;
            let demotes = current.to.role == Role::Promoted && next.role != Role::Promoted;
            let undoes_promotion = demotes && claim.may_be_promoted() && claim.changed_at > seen_index;
            if undoes_start || undoes_promotion {
                return Err(Refusal::StaleObservation);
            }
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
        if self.assignment_with_same_node_and_role(instance, placement).is_none() {
            let text = format!("decided to {}", self.describe_assignment(instance, placement));
            ctx.emit_event(EventKind::Assigned, Some(&placement.node), Some(instance), text);
            ctx.attach_reason_to_last_event(&placement.reason);
        }
        self.store_assignment(ctx, instance.clone(), placement.clone());
    }

    pub(crate) fn store_assignment(&mut self, ctx: &ApplyContext<'_>, instance: InstanceId, to: AssignedPlacement) {
        let since_ms = self.assignment_with_same_node_and_role(&instance, &to).map_or(ctx.at_ms, |old| old.since_ms);
        self.assignment.insert(instance, Assignment { to, index: ctx.index, since_ms });
    }

    fn assignment_with_same_node_and_role(&self, instance: &InstanceId, to: &AssignedPlacement) -> Option<&Assignment> {
        self.assignment.get(instance).filter(|old| old.to.node == to.node && old.to.role == to.role)
    }

    fn unassign(&mut self, ctx: &mut ApplyContext<'_>, instance: &InstanceId) {
        if let Some(old_assignment) = self.assignment.remove(instance) {
            let key = ClaimKey { instance: instance.clone(), node: old_assignment.to.node };
            let text = if !self.claims.contains_key(&key) {
                format!(
                    "the start of {instance} on {} is postponed, because it or a service that it needs cannot run",
                    key.node
                )
            } else if self.is_suspect(&key.node) {
                format!("{instance} has no other node to run on, now that {} is lost", key.node)
            } else {
                format!("decided to stop {instance} on {}", key.node)
            };
            ctx.emit_claim_event(EventKind::Assigned, &key, text);
        }
    }

    /// The action that a new assignment asks for and its reason, such as "move db from n1 to n2: n1 is lost".
    fn describe_assignment(&self, instance: &InstanceId, placement: &AssignedPlacement) -> String {
        let AssignedPlacement { node, role, reason, .. } = placement;
        let is_primary = *role == Role::Promoted;
        let role_suffix = if is_primary { " as primary" } else { "" };
        let other_node = self
            .claims_of(&instance.resource)
            .find_map(|(key, _)| (key.instance == *instance && key.node != *node).then_some(&key.node));
        let action = match (self.claims.get(&ClaimKey { instance: instance.clone(), node: node.clone() }), other_node) {
            (None, None) => format!("start {instance} on {node}{role_suffix}"),
            (None, Some(other_node)) => format!("move {instance} from {other_node} to {node}{role_suffix}"),
            (Some(claim), _) if is_primary && claim.role != Role::Promoted => {
                let action = format!("promote {instance} on {node}");
                if *reason == Reason::InPlace
                    && let Some(cause) = self.describe_missing_primary(&instance.resource)
                {
                    return format!("{action}: {cause}");
                }
                action
            }
            (Some(claim), _) if !is_primary && claim.role == Role::Promoted => format!("demote {instance} on {node}"),
            (Some(claim), _) if claim.failure.is_some() => format!("recover {instance} on {node}{role_suffix}"),
            (Some(_), _) => format!("keep {instance} on {node}{role_suffix}"),
        };
        // `InPlace` only says that the instance stays on its node, which explains none of these actions.
        if *reason == Reason::InPlace { action } else { format!("{action}: {reason}") }
    }

    /// Why a clone needs a new primary. None if all its primaries are on nodes that respond.
    fn describe_missing_primary(&self, resource: &ResourceId) -> Option<String> {
        let mut primaries = self.claims_of(resource).filter(|(_, claim)| claim.role == Role::Promoted).peekable();
        if primaries.peek().is_none() {
            return Some(format!("{resource} has no primary"));
        }
        primaries.find_map(|(key, claim)| {
            if self.is_suspect(&key.node) {
                Some(format!("the primary on {} is lost", key.node))
            } else {
                claim.failure.as_ref().map(|_| format!("the primary on {} has failed", key.node))
            }
        })
    }

    /// Whether `key.instance` is assigned to `key.node`.
    pub(super) fn is_assigned(&self, key: &ClaimKey) -> bool {
        self.assignment.get(&key.instance).is_some_and(|assignment| assignment.to.node == key.node)
    }
}
