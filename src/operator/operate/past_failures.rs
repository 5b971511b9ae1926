//! Lets a move, a ban or a drain clear the failures whose cause is gone, instead of being refused for them.
//!
//! A service that has failed on several nodes, and now runs on one of these, lacked something that they all need, such
//! as its database. A failure on only the other nodes may have a cause there, and still refuses the operation.

use super::preflight::{PredictedOperationEffects, preflight};
use crate::error::ApiError;
use crate::types::{OperateRequest, Operation};
use hafen_state::{ClaimKey, Command, OperationHistory, State};

/// Like [`preflight`], but first adds the cleanups without which the operation would be refused.
pub(super) fn preflight_with_cleanups(
    state: &State,
    request: &OperateRequest,
    commands: &mut Vec<Command>,
    operator: &str,
) -> Result<PredictedOperationEffects, ApiError> {
    let predict =
        |cleanups: &[Command]| preflight(state, &request.operation, &[cleanups, commands].concat(), request.force);
    let refusal = match predict(&[]) {
        Ok(prediction) => return Ok(prediction),
        Err(refusal) => refusal,
    };
    if !matches!(request.operation, Operation::Move { .. } | Operation::Ban { .. } | Operation::Drain { .. }) {
        return Err(refusal);
    }
    let mut cleanups = possible_cleanups(state, operator);
    if cleanups.is_empty() {
        return Err(refusal);
    }
    let mut prediction = predict(&cleanups)?;
    // A needless cleanup could move another service back to its preferred node.
    for position in (0..cleanups.len()).rev() {
        let mut fewer_cleanups = cleanups.clone();
        fewer_cleanups.remove(position);
        if let Ok(next_prediction) = predict(&fewer_cleanups) {
            cleanups = fewer_cleanups;
            prediction = next_prediction;
        }
    }
    commands.splice(..0, cleanups);
    Ok(prediction)
}

fn possible_cleanups(state: &State, operator: &str) -> Vec<Command> {
    let mut cleanups = Vec::new();
    for (key, history) in &state.history {
        if history.fail_count > 0 && state.is_online(&key.node) && is_cause_gone(state, key, history) {
            cleanups.push(Command::ClearFailures {
                resource: Some(key.instance.resource.clone()),
                node: Some(key.node.clone()),
                by: operator.to_owned(),
            });
        }
    }
    cleanups
}

/// Whether the service has started since this failure, on another node where it had failed too.
fn is_cause_gone(state: &State, failed_key: &ClaimKey, failure: &OperationHistory) -> bool {
    let resource = &failed_key.instance.resource;
    // A cleanup would also repeat a failed operation, and let a failed stop fence another node.
    if state.claims_of(resource).any(|(_, claim)| !claim.is_running()) || state.fenced_for_stop.contains_key(resource) {
        return false;
    }
    state.claims_of(resource).any(|(key, claim)| {
        key.node != failed_key.node
            && claim.since_ms > failure.last_failure_ms
            && state.history.get(key).is_some_and(|history| history.fail_count > 0)
    })
}
