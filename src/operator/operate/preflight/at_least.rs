//! Refuses to take an instance of a clone off its node if fewer than `update.atLeast` others would keep running.

use super::unsafe_operation_error;
use crate::error::ApiError;
use hafen_model::{NodeId, ResourceId, Spec};
use hafen_state::State;

/// Checks the clones with a member that `must_leave` the node. An instance that then starts on another node does not
/// count, because it stops first.
pub(super) fn ensure_enough_instances_remain(
    spec: &Spec,
    state: &State,
    node: &NodeId,
    refusal_prefix: &str,
    must_leave: impl Fn(&ResourceId) -> bool,
) -> Result<(), ApiError> {
    for (clone, policy) in &spec.updates {
        let members = spec.primitives_of(clone);
        let Some(last_member) = members.last() else { continue };
        let mut serving_nodes: Vec<&NodeId> = state.serving_nodes(last_member).collect();
        serving_nodes.retain(|node| state.drain_override(node).is_none());
        if !serving_nodes.contains(&node) || !members.iter().any(|member| must_leave(member)) {
            continue;
        }
        let remaining = serving_nodes.iter().filter(|other| **other != node).count();
        let at_least = policy.at_least as usize;
        if remaining < at_least {
            let message =
                format!("{refusal_prefix}: {clone} has `atLeast: {at_least}`, and only {remaining} would keep running");
            return Err(unsafe_operation_error(message)
                .hint(format!("`hafen why {clone}` shows its instances"))
                .hint("add `--force` to do it anyway"));
        }
    }
    Ok(())
}
