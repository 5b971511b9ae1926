//! Predicts whether a resource stays on its new node when its move is complete.

use super::{OperationPredictor, placed_instances_in_role, unsafe_operation_error};
use crate::error::ApiError;
use hafen_model::{NodeId, ResourceId, Role, Spec};
use hafen_plan::{self as plan, DryRun, ProposedAssignment};
use hafen_state::{OverrideKind, OverrideScope, State};

impl OperationPredictor<'_> {
    /// Refuses a move that the manifests would reverse at once. A move override without an expiry is removed as soon as
    /// the resource has arrived.
    pub(super) fn ensure_move_is_not_reverted(
        &self,
        resource: &ResourceId,
        destination: &NodeId,
    ) -> Result<(), ApiError> {
        let mut dry_run = DryRun::new(&self.spec, self.next_state);
        let has_settled = dry_run.finish();
        let state = &mut dry_run.state;
        let members = self.spec.primitives_of(resource);
        let has_arrived = members.iter().all(|member| state.claims_of(member).any(|(key, _)| &key.node == destination));
        if !has_settled || !has_arrived {
            return Ok(());
        }
        let scope = OverrideScope::Resource(resource.clone());
        let mut hypothesis = state.suppose();
        hypothesis.ignore_overrides(|_, entry| entry.scope == scope && matches!(entry.kind, OverrideKind::Move { .. }));
        hypothesis.find_replicas_in_sync();
        self.clear_promotion_scores_of_stopped_replicas(state, &members);
        let next_assignment = plan::assign(&self.spec, state);
        let spec_without_constraints =
            Spec { locations: Default::default(), colocations: Default::default(), ..Spec::clone(&self.spec) };
        let unconstrained_assignment = plan::assign(&spec_without_constraints, state);
        for member in &members {
            // An agent's scores may change with the move, so only what the manifests add to them counts.
            if let Some(preferred_node) = sole_primary_node(&next_assignment, member)
                && preferred_node != destination
                && sole_primary_node(&unconstrained_assignment, member) == Some(destination)
            {
                let cause = format!("the manifests prefer {preferred_node} for {member}");
                return Err(reverted_move_error(resource, destination, member, preferred_node.as_str(), &cause));
            }
        }
        let leaves = |assignment: &ProposedAssignment, member: &ResourceId| {
            !self.moved_instances(assignment, member).any(|(_, node)| node == destination)
        };
        let Some(member) = members.iter().find(|member| leaves(&next_assignment, member)) else { return Ok(()) };
        // Of the nodes of a clone, name the one that gains an instance.
        let preferred_node = self
            .moved_instances(&next_assignment, member)
            .min_by_key(|(_, node)| state.claims_of(member).any(|(key, _)| &key.node == *node))
            .map_or("no node".to_owned(), |(_, node)| node.to_string());
        let cause = if leaves(&unconstrained_assignment, member) {
            format!("{preferred_node} has a higher score for {member}")
        } else {
            format!("the manifests prefer {preferred_node} for {member}")
        };
        Err(reverted_move_error(resource, destination, member, &preferred_node, &cause))
    }

    /// An agent deletes its promotion score when it stops, and a dry run does not. The stale score would attract the
    /// replica back to its previous node.
    fn clear_promotion_scores_of_stopped_replicas(&self, state: &mut State, members: &[&ResourceId]) {
        for &member in members {
            for (key, _) in self.current_state.claims_of(member) {
                if state.claim_on(member, &key.node).is_some() {
                    continue;
                }
                for number in [None, key.instance.number] {
                    state.suppose().set_attribute(&key.node, &plan::promotion_attribute_name(member, number), None);
                }
            }
        }
    }
}

fn reverted_move_error(
    resource: &ResourceId,
    destination: &NodeId,
    member: &ResourceId,
    preferred_node: &str,
    cause: &str,
) -> ApiError {
    unsafe_operation_error(format!("{resource} would not stay on {destination}: {cause}"))
        .hint(format!("`hafen move {resource} --to {destination} --until 2h` keeps it there for 2 hours"))
        .hint(format!("`hafen why {member}` shows why {preferred_node} is preferred"))
}

fn sole_primary_node<'p>(assignment: &'p ProposedAssignment, name: &'p ResourceId) -> Option<&'p NodeId> {
    let mut primaries = placed_instances_in_role(assignment, name, |role| role == Role::Promoted);
    let (_, node) = primaries.next()?;
    primaries.next().is_none().then_some(node)
}
