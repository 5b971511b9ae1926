//! Refuses to move a running service to a node on which it would fail because of its config files, secrets or link.

use super::unsafe_operation_error;
use crate::error::ApiError;
use crate::report::secrets::{REKEY_ADVICE, cannot_decrypt};
use hafen_model::{FileSetId, FileStatus, InstanceId, NodeId, Role, Spec};
use hafen_plan as plan;
use hafen_state::{AssignedPlacement, State};

const FORCE_HINT: &str = "add `--force` to move it anyway";

/// `next_state` is `state` after the commands of the operation.
pub(super) fn ensure_destinations_usable(spec: &Spec, state: &State, next_state: &State) -> Result<(), ApiError> {
    for (InstanceId { resource, .. }, placement) in &plan::assign(spec, next_state).placements {
        let Some(AssignedPlacement { node, role, .. }) = placement else { continue };
        // The files of a primary may differ from those of a replica, so a promotion counts like an arrival.
        let is_arriving = match state.claim_on(resource, node) {
            Some(claim) => *role == Role::Promoted && claim.role != Role::Promoted,
            None => state.claims_of(resource).next().is_some(),
        };
        if !is_arriving {
            continue;
        }
        if state.is_link_down(resource, node)
            && state.claims_of(resource).any(|(key, _)| !state.is_link_down(resource, &key.node))
        {
            let message = format!("{resource} would move to {node}, where clients cannot reach it");
            return Err(unsafe_operation_error(message).hint("`hafen status` names the lost link").hint(FORCE_HINT));
        }
        let mut secrets = spec.resources.get(resource).into_iter().flat_map(|resource| resource.secrets.values());
        if secrets.any(|secret| cannot_decrypt(state, node, secret)) {
            let message = format!("{resource} would move to {node}, which cannot decrypt one of its secrets");
            return Err(unsafe_operation_error(message).hint(REKEY_ADVICE).hint(FORCE_HINT));
        }
        for file_set in spec.files.read_by(resource) {
            let error = if let Some(reason) = state.file_error(spec, file_set, node) {
                unsafe_operation_error(format!(
                    "{resource} would move to {node}, where its config files have an error: {reason}"
                ))
                .hint(format!("push a fix, or fix the cause on {node} and run `hafen cleanup {}`", file_set.name()))
            } else if let Some(failed_node) = node_that_rolled_back(spec, state, file_set, node) {
                unsafe_operation_error(format!(
                    "{resource} would move to {node}, which has the new config that failed on {failed_node}"
                ))
                .hint(format!("push a fix for the config of {resource}, then repeat this command"))
            } else {
                continue;
            };
            return Err(error.hint(FORCE_HINT));
        }
    }
    Ok(())
}

/// A node on which the service has failed with the version of a file set that `destination` has. None if `destination`
/// has rolled that version back itself.
fn node_that_rolled_back<'a>(
    spec: &'a Spec,
    state: &State,
    file_set: &FileSetId,
    destination: &NodeId,
) -> Option<&'a NodeId> {
    let has_rolled_back =
        |node: &NodeId| matches!(state.last_file_status(spec, file_set, node), Some(FileStatus::Refused(_)));
    // Every node goes back to the previous files of a Files document as soon as they have failed on one.
    if has_rolled_back(destination) || file_set.resource().is_none() {
        return None;
    }
    spec.nodes.keys().find(|node| has_rolled_back(node))
}
