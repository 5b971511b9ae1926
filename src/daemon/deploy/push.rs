//! Makes a pushed revision the target: checks it, stores it and proposes it.
//!
//! The whole commit is accepted or refused. It is proposed to the log only after a quorum of voters has stored its git
//! objects. If the outcome of the proposal is unknown, the daemon waits briefly for the commit to become the target
//! before it tells the user that the outcome is unknown.

use super::check::{
    CheckedRevision, check_pushed_revision, repo_with_pushed_objects, silent_node_refusal, target_revision,
};
use super::git::{GitError, run_git};
use super::node_checks::check_on_nodes;
use super::refusal::PushRefusal;
use super::sync::store_commit_on_quorum;
use crate::shared::Daemon;
use hafen_api::types::{CheckView, PushAnswer, PushRequest, PushView};
use hafen_api::{ApiError, Caller};
use hafen_model::{Digest, Revision, Severity, Spec};
use hafen_state::deploy::target::spec_to_chunks;
use hafen_state::port::{Log, ProposeError};
use hafen_state::{Command, clear_unsupported_fields};
use std::time::Duration;

/// How long to wait for a pushed commit to become the target if the outcome of its proposal is unknown.
const UNANSWERED_PROPOSAL_WAIT: Duration = Duration::from_secs(5);

/// The outcome of a push, with the diagnostics and warnings of its checks.
pub(crate) struct PushReport {
    pub outcome: PushOutcome,
    pub revision: Revision,
    pub check: CheckView,
    /// Problems on the nodes that are not serious enough to refuse the push.
    pub warnings: Vec<String>,
}

pub(crate) enum PushOutcome {
    Accepted,
    Refused(PushRefusal),
    /// It is unknown whether the log has committed the push. The revision may still become the target.
    Unknown {
        reason: String,
    },
}

impl PushReport {
    /// The first error in the manifests, or else the reason for the outcome, as one line.
    pub fn first_error_line(&self) -> String {
        match self.check.diagnostics.iter().find(|diagnostic| diagnostic.severity == Severity::Error) {
            Some(error) => format!("{}:{}:{}: {}", error.file, error.line, error.column, error.message),
            None => self.outcome.reason().unwrap_or_else(|| "no reason given".into()),
        }
    }

    pub fn into_view(self) -> PushView {
        let answer = match self.outcome {
            PushOutcome::Accepted => PushAnswer::Accepted,
            PushOutcome::Refused(_) => PushAnswer::Refused,
            PushOutcome::Unknown { .. } => PushAnswer::Unknown,
        };
        PushView {
            api_version: Default::default(),
            kind: Default::default(),
            revision: self.revision.to_string(),
            answer,
            reason: self.outcome.reason(),
            check: Some(self.check),
            warnings: self.warnings,
        }
    }
}

impl PushOutcome {
    fn reason(&self) -> Option<String> {
        match self {
            Self::Accepted => None,
            Self::Refused(refusal) => Some(refusal.to_string()),
            Self::Unknown { reason } => Some(reason.clone()),
        }
    }
}

/// Makes a revision of the local repository the target.
pub(crate) async fn push_revision(
    daemon: &Daemon,
    request: PushRequest,
    caller: Caller,
) -> Result<PushReport, ApiError> {
    let push_guard = daemon.push_lock().lock().await;
    let mut report = check_and_propose(daemon, &request, &caller).await?;
    // The `main` or the log of this node may have lagged behind a push that the user already had.
    if matches!(report.outcome, PushOutcome::Refused(PushRefusal::TargetMoved { .. }))
        && let Some(tip) = daemon.log().state().git_tip().cloned()
        && builds_on(daemon, &request, tip.clone()).await
    {
        let request = PushRequest { parent: Some(tip.to_string()), ..request };
        report = check_and_propose(daemon, &request, &caller).await?;
    }
    drop(push_guard);
    if matches!(report.outcome, PushOutcome::Accepted) {
        report.warnings.extend(sole_voter_warning(daemon));
        advance_main_branch(daemon, report.revision.clone()).await;
    }
    Ok(report)
}

async fn check_and_propose(daemon: &Daemon, request: &PushRequest, caller: &Caller) -> Result<PushReport, ApiError> {
    let checked_revision = check_pushed_revision(daemon, request).await?;
    let revision = checked_revision.revision.clone();
    let check = checked_revision.manifests.view();
    let expected_tip = request.parent.as_deref().map(Revision::from);
    let mut warnings = Vec::new();
    let outcome = propose_checked_revision(daemon, checked_revision, expected_tip, &caller.name, &mut warnings).await?;
    Ok(PushReport { outcome, revision, check, warnings })
}

/// False also if the repository lacks that commit, which the pushed one would have brought.
async fn builds_on(daemon: &Daemon, request: &PushRequest, ancestor: Revision) -> bool {
    let revision = Revision::from(request.revision.as_str());
    let repo = repo_with_pushed_objects(daemon, request);
    run_git(&repo, move |repo| repo.is_ancestor(&ancestor, &revision)).await.unwrap_or(false)
}

/// Says that only one disk is certain to have an accepted commit, if a node of a pair is alone.
fn sole_voter_warning(daemon: &Daemon) -> Option<String> {
    let voters = daemon.log().leadership().voters;
    let [node] = voters.as_slice() else { return None };
    let peer = daemon.log().state().pair_peer(node)?.clone();
    Some(format!("{node} is alone, so this commit may be on its disk only until {peer} votes again"))
}

/// Stores a checked revision on a quorum of voters, and proposes it as the new target. `expected_tip` is the commit at
/// which the pushing user saw `main`.
async fn propose_checked_revision(
    daemon: &Daemon,
    checked_revision: CheckedRevision,
    expected_tip: Option<Revision>,
    pusher_name: &str,
    warnings: &mut Vec<String>,
) -> Result<PushOutcome, ApiError> {
    let CheckedRevision { manifests, revision, options, target_at_check, .. } = checked_revision;
    if let Some(refusal) = manifests.refusal {
        return Ok(PushOutcome::Refused(refusal));
    }
    let Some(spec) = manifests.spec else { return Ok(PushOutcome::Refused(PushRefusal::InvalidManifests)) };
    let state = daemon.log().state();
    let current_target = target_revision(&state);
    // The tip of `main` can differ from the target: after an automatic rollback, `main` still points to the commit that
    // was rolled back.
    let tip = state.git_tip().cloned();
    if current_target.as_ref() == Some(&revision) && tip == current_target {
        return Ok(PushOutcome::Accepted);
    }
    if target_at_check != current_target {
        // Another push has changed the target since the check. The new target may have other rules, so the check is no
        // longer valid.
        return Ok(PushOutcome::Refused(PushRefusal::TargetMoved { current: current_target }));
    }
    if expected_tip != tip && !options.allow_rewind {
        return Ok(PushOutcome::Refused(PushRefusal::TargetMoved { current: tip }));
    }
    if options.dry_run {
        return Ok(PushOutcome::Refused(PushRefusal::DryRun));
    }

    match check_on_nodes(daemon, &spec, &state).await {
        Ok(node_warnings) => *warnings = node_warnings,
        Err(error) => return Ok(PushOutcome::Refused(error.into())),
    }
    if let Some(refusal) = silent_node_refusal(daemon, &spec, &options) {
        return Ok(PushOutcome::Refused(refusal));
    }
    protect_from_gc(daemon, revision.clone()).await?;
    if let Err(error) = store_commit_on_quorum(daemon, &revision, current_target.as_ref()).await {
        return Ok(PushOutcome::Refused(error.into()));
    }

    let mut commands = Vec::new();
    if options.allow_held
        && let Some(rolled_back_commit) = state.rollout.matching_rolled_back_revision(&spec)
    {
        commands.push(Command::AllowRolledBackCommit {
            revision: rolled_back_commit.revision.clone(),
            by: pusher_name.to_owned(),
        });
    }
    let digest = match write_spec_to_log(daemon, spec).await {
        Ok(digest) => digest,
        Err(refusal) => return Ok(PushOutcome::Refused(refusal)),
    };
    commands.push(Command::SetTarget {
        revision: revision.clone(),
        parent: current_target,
        spec: digest,
        by: pusher_name.to_owned(),
    });
    Ok(propose_target(daemon, &revision, commands).await)
}

async fn protect_from_gc(daemon: &Daemon, revision: Revision) -> Result<(), ApiError> {
    match run_git(daemon.repo(), move |repo| repo.protect_from_gc(&revision)).await {
        Ok(()) => Ok(()),
        Err(GitError::Source(error)) => Err(ApiError::internal(error)),
        Err(GitError::Aborted(error)) => Err(ApiError::internal(error)),
    }
}

/// Writes a spec to the Raft log in chunks, and returns its digest.
async fn write_spec_to_log(daemon: &Daemon, mut spec: Spec) -> Result<Digest, PushRefusal> {
    clear_unsupported_fields(&mut spec, daemon.log().state().feature_level);
    let (digest, chunks) = spec_to_chunks(&spec);
    let chunk_count = chunks.len() as u32;
    for (chunk_index, bytes) in (0..).zip(chunks) {
        let command = Command::SpecChunk { digest, number: chunk_index, total: chunk_count, bytes };
        // A chunk of the spec has no effect until a `SetTarget` command follows, and none is sent after an error. So it
        // is safe to report the push as refused, even if this chunk was committed after all.
        let applied_entry = daemon.log().propose(vec![command]).await.map_err(PushRefusal::SpecUploadFailed)?;
        if let Some(Err(refusal)) = applied_entry.answers.into_iter().next() {
            return Err(PushRefusal::Command(refusal));
        }
    }
    Ok(digest)
}

/// Proposes commands, the last of which makes `revision` the target.
async fn propose_target(daemon: &Daemon, revision: &Revision, commands: Vec<Command>) -> PushOutcome {
    match daemon.log().propose(commands).await {
        Ok(mut applied_entry) => match applied_entry.answers.pop() {
            Some(Err(refusal)) => PushOutcome::Refused(refusal.into()),
            Some(Ok(())) | None => PushOutcome::Accepted,
        },
        Err(error @ (ProposeError::NoLeader | ProposeError::TooLarge { .. } | ProposeError::Unreadable(_))) => {
            PushOutcome::Refused(PushRefusal::NotProposed(error))
        }
        Err(ProposeError::Unknown(reason)) => {
            if wait_until_revision_is_target(daemon, revision).await {
                return PushOutcome::Accepted;
            }
            PushOutcome::Unknown { reason }
        }
    }
}

/// Waits briefly for the revision to become the target, and returns whether it did. Used when the outcome of a proposal
/// is unknown.
async fn wait_until_revision_is_target(daemon: &Daemon, revision: &Revision) -> bool {
    let mut states = daemon.log().watch_state();
    let becomes_target =
        states.wait_for(|state| state.target.as_ref().is_some_and(|target| &target.revision == revision));
    tokio::time::timeout(UNANSWERED_PROPOSAL_WAIT, becomes_target).await.is_ok_and(|result| result.is_ok())
}

/// Moves the local branch `main` to the new commit at once, so that the pushing user's git shows the new tip. Otherwise
/// the background task in the module `sync` would move it a little later.
async fn advance_main_branch(daemon: &Daemon, revision: Revision) {
    if let Err(GitError::Source(error)) = run_git(daemon.repo(), move |repo| repo.set_main_branch(&revision)).await {
        tracing::warn!(%error, "cannot update the branch main yet");
    }
}
