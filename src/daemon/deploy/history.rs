//! The commits that the cluster followed and their signatures, for `hafen history` and `status`.
//!
//! Input → output: this node's repository and the rules of the target → commits with their signatures. Every node
//! checks the signatures itself. The log does not contain them.
//!
//! Invariants: `status` only shows signatures that were already checked, and never waits for a program. A checked
//! signature is remembered until the rules change.

use super::push::signature_rules;
use crate::shared::{Daemon, run_blocking_git};
use hafen_api::types::{HistoryCommit, HistoryView, SignatureState, SignatureView, Standing};
use hafen_api::{ApiError, ErrorCode};
use hafen_model::Revision;
use hafen_model::compat;
use hafen_source::{CommitInfo, SignatureStatus};
use hafen_state::port::Log;
use hafen_state::{EventKind, State};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Time-out for all signatures of one answer. The client waits for 10 s.
const SIGNATURE_TIME_BUDGET: Duration = Duration::from_secs(5);
/// The largest number of commits in one answer.
const MAX_COMMITS: usize = 500;

/// The target and the commits before it, newest first.
pub(crate) async fn commit_history(daemon: &Daemon, limit: usize) -> Result<HistoryView, ApiError> {
    let state = daemon.log().state();
    let Some(target) = state.target.as_ref().map(|target| target.revision.clone()) else {
        return Ok(HistoryView::default());
    };
    let (repo, newest) = (daemon.repo().clone(), target.clone());
    let commits: Vec<CommitInfo> = run_blocking_git(move || repo.log(&newest, limit.min(MAX_COMMITS)))
        .await
        .map_err(|error| ApiError::new(ErrorCode::Internal, format!("the history cannot be read here: {error}")))?;
    verify_signatures(daemon, &state, commits.iter().map(|commit| commit.revision.clone()).collect()).await;
    let accepted_times: BTreeMap<String, u64> = daemon
        .event_store
        .newest(usize::MAX)
        .iter()
        .filter(|event| event.kind == EventKind::Target)
        .filter_map(|event| Some((compat::revision_of_new_target_event(&event.text)?.to_owned(), event.at_ms)))
        .collect();
    let last_good = state.last_good.as_ref().map(|target| &target.revision);
    let history_commits = commits.into_iter().map(|commit| HistoryCommit {
        standing: match &commit.revision {
            revision if *revision == target => Standing::Target,
            revision if Some(revision) == last_good => Standing::LastGood,
            _ => Standing::Past,
        },
        accepted_ms: accepted_times.get(commit.revision.short()).copied(),
        signature: daemon.signatures().get(&commit.revision),
        revision: commit.revision.to_string(),
        author: commit.author,
        subject: commit.subject,
        time: commit.time,
    });
    Ok(HistoryView { commits: history_commits.collect(), ..HistoryView::default() })
}

/// Checks the signature of each target whose objects are here, so that `status` can show it.
pub(crate) async fn verify_target_signatures(
    daemon: Arc<Daemon>,
    mut local_revision: watch::Receiver<Option<Revision>>,
) {
    while local_revision.changed().await.is_ok() {
        let revision = local_revision.borrow_and_update().clone();
        let state = daemon.log().state();
        verify_signatures(&daemon, &state, revision.into_iter().collect()).await;
    }
}

/// Checks the signatures of these revisions by the rules of the target, until the time is up.
async fn verify_signatures(daemon: &Daemon, state: &State, mut revisions: Vec<Revision>) {
    let (Some(target), Some(spec)) = (state.target.clone(), state.spec().cloned()) else { return };
    {
        let mut signatures = daemon.signatures();
        if signatures.spec() != Some(target.spec) {
            signatures.insert_all(target.spec, BTreeMap::new());
        }
        revisions.retain(|revision| signatures.get(revision).is_none());
    }
    if spec.cluster.signatures.is_empty() || revisions.is_empty() {
        return;
    }
    let repo = daemon.repo().clone();
    let verification = run_blocking_git(move || {
        let deadline = Instant::now() + SIGNATURE_TIME_BUDGET;
        let policy = repo.load_policy(&target.revision, signature_rules(&spec))?;
        let mut verified = BTreeMap::new();
        for revision in revisions {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                break;
            }
            match repo.commit_signature(&revision, &policy, remaining) {
                Ok(signature) => _ = verified.insert(revision, signature_view(signature)),
                Err(error) => tracing::info!(revision = %revision.short(), %error, "its signature was not looked at"),
            }
        }
        Ok((target.spec, verified))
    });
    match verification.await {
        Ok((spec, verified)) => daemon.signatures().insert_all(spec, verified),
        Err(why) => tracing::warn!(%why, "signatures cannot be looked at"),
    }
}

fn signature_view(signature: SignatureStatus) -> SignatureView {
    let without_signer = |state, reason| SignatureView { state, signer: None, key: None, why: reason };
    match signature {
        SignatureStatus::None => without_signer(SignatureState::Unsigned, None),
        SignatureStatus::Untrusted(reason) => without_signer(SignatureState::NotCounted, Some(reason)),
        SignatureStatus::Good(signer) => {
            SignatureView { state: SignatureState::Good, signer: Some(signer.name), key: Some(signer.key), why: None }
        }
    }
}
