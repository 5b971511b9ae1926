//! Lists the commits that the cluster has followed, with their signatures, for `hafen history` and `hafen status`.
//!
//! The commits come from this node's repository. Every node verifies their signatures itself, against the signature
//! rules of the target, because the Raft log does not contain the results.
//!
//! Invariants: `hafen status` shows only signatures that were already verified, so it never waits for a verification.
//! The result of a verification is cached until the signature rules change.

use super::check::{signature_rules, target_revision};
use super::git::run_git;
use super::revert::read_undoable_commits;
use crate::shared::Daemon;
use hafen_api::ApiError;
use hafen_api::report::overview::commit_steps::UndoableCommits;
use hafen_api::types::{HistoryCommit, HistoryView, SignatureState, SignatureView, Standing};
use hafen_model::Revision;
use hafen_model::compat;
use hafen_source::{CommitInfo, SignatureStatus};
use hafen_state::port::Log;
use hafen_state::{EventKind, State};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The total time for verifying signatures in one request. It must stay below the client's timeout of 10 s.
const SIGNATURE_TIME_BUDGET: Duration = Duration::from_secs(5);
/// The maximum number of commits that `hafen history` returns.
const MAX_HISTORY_COMMITS: usize = 500;

/// The target and the commits before it, newest first.
pub(crate) async fn commit_history(daemon: &Daemon, limit: usize) -> Result<HistoryView, ApiError> {
    let state = daemon.log().state();
    let Some(target) = target_revision(&state) else { return Ok(HistoryView::default()) };
    let (limit, tip) = (limit.min(MAX_HISTORY_COMMITS), state.rollout.git_tip.clone());
    let read_commits = run_git(daemon.repo(), move |repo| {
        // This node may not have fetched them yet.
        let undone_commits = tip.and_then(|tip| repo.log_since(Some(&target), &tip, limit).ok());
        Ok((undone_commits.unwrap_or_default(), repo.log(&target, limit)?))
    });
    let (undone_commits, commits) = read_commits
        .await
        .map_err(|error| ApiError::internal(format!("cannot read the git history on this node: {error}")))?;
    let undone_count = undone_commits.len();
    let mut view = history_view(daemon, &state, undone_commits.into_iter().chain(commits).collect()).await;
    view.undone_commits = view.commits.drain(..undone_count).collect();
    Ok(view)
}

pub(crate) async fn undoable_commits(daemon: &Daemon) -> Result<HistoryView, ApiError> {
    let state = daemon.log().state();
    let Some((good, tip)) = UndoableCommits::range(&state) else { return Ok(HistoryView::default()) };
    let (good, tip) = (good.clone(), tip.clone());
    let commits = run_git(daemon.repo(), move |repo| repo.log_since(Some(&good), &tip, MAX_HISTORY_COMMITS)).await;
    Ok(history_view(daemon, &state, commits.map_err(ApiError::internal)?).await)
}

async fn history_view(daemon: &Daemon, state: &State, commits: Vec<CommitInfo>) -> HistoryView {
    let mut view = HistoryView::default();
    verify_signatures(daemon, state, commits.iter().map(|commit| commit.revision.clone()).collect()).await;
    let commit_acceptance_times = commit_acceptance_times(daemon);
    for commit in commits {
        let rollback = state.rollout.rolled_back.iter().find(|rollback| rollback.revision == commit.revision);
        view.commits.push(HistoryCommit {
            rolled_back_ms: rollback.map(|rollback| rollback.at_ms),
            standing: commit_deployment_status(state, &commit.revision),
            accepted_ms: commit_acceptance_times.get(commit.revision.short()).copied(),
            signature: daemon.signatures().get(&commit.revision),
            revision: commit.revision.to_string(),
            author: commit.author,
            subject: commit.subject,
            time: commit.unix_seconds,
        });
    }
    view
}

/// Maps abbreviated commit ids to the time at which each commit last became the target. It covers only the events that
/// this node still stores.
fn commit_acceptance_times(daemon: &Daemon) -> BTreeMap<String, u64> {
    let mut accepted_ms_by_commit = BTreeMap::new();
    for event in daemon.event_store.newest(usize::MAX) {
        if event.kind == EventKind::Target
            && let Some(revision) = compat::revision_of_new_target_event(&event.text)
        {
            accepted_ms_by_commit.insert(revision.to_owned(), event.at_ms);
        }
    }
    accepted_ms_by_commit
}

/// Whether a commit is the target, the last good commit, or any other earlier commit.
fn commit_deployment_status(state: &State, revision: &Revision) -> Standing {
    if state.target.as_ref().is_some_and(|target| target.revision == *revision) {
        Standing::Target
    } else if state.last_good.as_ref().is_some_and(|target| target.revision == *revision) {
        Standing::LastGood
    } else {
        Standing::Past
    }
}

/// Reads the subject and verifies the signature of each new target as soon as the commit is in the local repository, so
/// that the overview and `hafen status` can show them.
pub(crate) async fn inspect_new_targets(daemon: Arc<Daemon>, mut local_revision: watch::Receiver<Option<Revision>>) {
    while local_revision.changed().await.is_ok() {
        let revision = local_revision.borrow_and_update().clone();
        let state = daemon.log().state();
        match read_undoable_commits(&daemon, &state).await {
            Ok(commits) => daemon.api_cache.set_undoable_commits(commits),
            Err(error) => tracing::info!(%error, "cannot read the latest commits"),
        }
        verify_signatures(&daemon, &state, revision.into_iter().collect()).await;
    }
}

/// Verifies the signatures of these commits against the signature rules of the target, and caches the results. Stops
/// after [`SIGNATURE_TIME_BUDGET`].
async fn verify_signatures(daemon: &Daemon, state: &State, mut revisions: Vec<Revision>) {
    let Some(target) = state.target.clone() else { return };
    let Some(spec) = state.spec().cloned() else { return };
    {
        let mut signatures = daemon.signatures();
        if signatures.spec_digest() != Some(target.spec) {
            signatures.insert_all(target.spec, BTreeMap::new());
        }
        revisions.retain(|revision| signatures.get(revision).is_none());
    }
    if spec.cluster.signatures.is_empty() || revisions.is_empty() {
        return;
    }
    let verification = run_git(daemon.repo(), move |repo| {
        let deadline = Instant::now() + SIGNATURE_TIME_BUDGET;
        let policy = repo.load_signature_policy(&target.revision, signature_rules(&spec))?;
        let mut verified_signatures = BTreeMap::new();
        for revision in revisions {
            let time_left = deadline.saturating_duration_since(Instant::now());
            if time_left.is_zero() {
                break;
            }
            match repo.commit_signature(&revision, &policy, time_left) {
                Ok(signature) => {
                    verified_signatures.insert(revision, signature_view(signature));
                }
                Err(error) => {
                    tracing::info!(revision = %revision.short(), %error, "cannot check the commit's signature")
                }
            }
        }
        Ok((target.spec, verified_signatures))
    });
    match verification.await {
        Ok((spec, verified_signatures)) => daemon.signatures().insert_all(spec, verified_signatures),
        Err(why) => tracing::warn!(%why, "cannot check commit signatures"),
    }
}

fn signature_view(signature: SignatureStatus) -> SignatureView {
    match signature {
        SignatureStatus::None => SignatureView { state: SignatureState::Unsigned, signer: None, key: None, why: None },
        SignatureStatus::Untrusted(reason) => {
            SignatureView { state: SignatureState::NotCounted, signer: None, key: None, why: Some(reason) }
        }
        SignatureStatus::Good(signer) => {
            SignatureView { state: SignatureState::Good, signer: Some(signer.name), key: Some(signer.key), why: None }
        }
    }
}
