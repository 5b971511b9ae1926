//! Turns `hafen confirm` and `hafen rollback` into commands. This module does no I/O.

use super::PreparedOperation;
use crate::error::{ApiError, ErrorCode};
use crate::types::{OperateRequest, WaitFor};
use hafen_model::Revision;
use hafen_plan::{TargetProposal, WaivedChecks, check_target};
use hafen_state::{Command, State};

/// The minimum length of an abbreviated commit hash.
const MIN_REVISION_DIGITS: usize = 4;

/// Prepares the command that confirms the target commit, which ends its trial.
pub(super) fn confirm(state: &State, revision: Option<&str>, operator: &str) -> Result<PreparedOperation, ApiError> {
    let revision = target_revision(state, revision)?;
    let summary = format!("revision {} is confirmed", revision.short());
    let command = Command::Confirm { leader: None, revision, by: operator.to_owned() };
    Ok(PreparedOperation::new(vec![command], WaitFor::Nothing, summary))
}

/// Prepares the command that rolls the cluster back to the last good commit.
pub(super) fn rollback(state: &State, request: &OperateRequest, operator: &str) -> Result<PreparedOperation, ApiError> {
    let current_revision = target_revision(state, None)?;
    let Some(last_good_target) = &state.last_good else {
        return Err(ApiError::new(ErrorCode::NoSuchObject, "there is no earlier good revision to roll back to")
            .hint("`git push --force -o allow-rewind` can deploy any earlier commit"));
    };
    let waived_checks = if request.force { WaivedChecks::ALL } else { WaivedChecks::default() };
    ensure_rollback_allowed(state, waived_checks)?;
    let summary = if request.dry_run {
        format!("would roll back from {} to {}", current_revision.short(), last_good_target.revision.short())
    } else {
        format!("rolling back from {} to {}", current_revision.short(), last_good_target.revision.short())
    };
    let reason = if request.reason.is_empty() { "an operator ran `hafen rollback`" } else { &request.reason };
    let command = Command::Rollback { from: current_revision, by: operator.to_owned(), reason: reason.to_owned() };
    Ok(PreparedOperation::new(vec![command], WaitFor::Nothing, summary))
}

/// A rollback must pass the same checks as a push.
fn ensure_rollback_allowed(state: &State, waived_checks: WaivedChecks) -> Result<(), ApiError> {
    let Some(spec) = state.last_good_spec() else { return Ok(()) };
    let proposal = TargetProposal { spec, waived: waived_checks.for_rollback(), proposer: None, now_ms: state.now_ms };
    let Err(refusal) = check_target(proposal, state) else { return Ok(()) };
    let message = format!("the rollback is refused: {refusal}");
    if refusal.can_be_waived() {
        return Err(ApiError::new(ErrorCode::Unsafe, message).hint("to roll back anyway, run `hafen rollback --force`"));
    }
    Err(ApiError::refused(message))
}

/// The revision of the target. If the request names a revision, it must be the target.
fn target_revision(state: &State, requested_revision: Option<&str>) -> Result<Revision, ApiError> {
    let target = state.target.as_ref().ok_or_else(ApiError::no_manifests)?;
    if let Some(requested_revision) = requested_revision
        && (requested_revision.len() < MIN_REVISION_DIGITS || !target.revision.as_str().starts_with(requested_revision))
    {
        let message = format!("the deployed revision is {}, not `{requested_revision}`", target.revision.short());
        return Err(ApiError::new(ErrorCode::NoSuchObject, message).hint(format!(
            "give at least {MIN_REVISION_DIGITS} characters of the revision that `hafen status` shows"
        )));
    }
    Ok(target.revision.clone())
}
