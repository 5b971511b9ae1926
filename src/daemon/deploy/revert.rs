//! Deals with the commits that stay on `main` after a rollback: reverts them, and finds out whether a commit fixes them.
//!
//! A revert restores only this cluster's files, because other clusters may share the repository. Its commit passes the
//! same checks as an edit, and takes the same way to the cluster or the forge.

use super::check::manifest_dir;
use super::edit::{CommitSubmission, commit_header, state_for_commit, submit_commit};
use super::git::{GitError, run_git};
use super::revision::read_manifests;
use crate::shared::Daemon;
use hafen_api::report::overview::commit_steps::UndoableCommits;
use hafen_api::report::text::join_names_with_verb;
use hafen_api::transport::backend::{ClusterBackend, EditOutcome};
use hafen_api::transport::sessions::default_git_author;
use hafen_api::types::RevertRequest;
use hafen_api::{ApiError, Caller, ErrorCode, differences};
use hafen_manifest::{self as manifest, SourceFile};
use hafen_model::git::files::{is_ignore_file, is_manifest};
use hafen_model::{Digest, Revision};
use hafen_source::{Repo, SourceError};
use hafen_state::State;
use std::collections::BTreeSet;

/// The commits on `main` after the last good one. None if there are none.
pub(crate) async fn read_undoable_commits(daemon: &Daemon, state: &State) -> Result<Option<UndoableCommits>, GitError> {
    let Some((good, tip)) = UndoableCommits::range(state) else { return Ok(None) };
    let (good, tip) = (good.clone(), tip.clone());
    run_git(daemon.repo(), move |repo| {
        let count = repo.count_commits_since(&good, &tip)?;
        let subject = repo.commit_info(&tip)?.subject;
        Ok(Some(UndoableCommits { tip, subject, count }))
    })
    .await
}

/// Creates a commit that restores the files of the target, and checks it. If the request has an approval and the checks
/// pass, this also pushes the commit.
pub(crate) async fn apply_revert(
    daemon: &Daemon,
    request: RevertRequest,
    caller: Caller,
) -> Result<EditOutcome, ApiError> {
    let state = state_for_commit(daemon)?;
    let nothing_to_revert = || {
        ApiError::new(ErrorCode::NoSuchObject, "nothing to revert: git contains no commit that was rolled back")
            .hint("to roll back the deployed revision, run `hafen rollback`")
    };
    let rollback = Rollback::of(&state).ok_or_else(nothing_to_revert)?;
    let commits = read_undoable_commits(daemon, &state).await.map_err(ApiError::internal)?;
    let message = format!(
        "Revert {}\n\nThis restores the manifests of commit {}.\n\n{}",
        commits.ok_or_else(nothing_to_revert)?.name(),
        rollback.target,
        request.reason
    );
    let author = request.author.unwrap_or_else(|| default_git_author(&caller.name, &daemon.node()));
    let header = commit_header(daemon, &rollback.tip, &author, &message)?;
    let request_digest = Digest::of(rollback.tip.as_str().as_bytes());
    let commit = run_git(daemon.repo(), move |repo| {
        repo.commit_restored_files(&header, &rollback.target, &rollback.changed_paths(repo)?)
    });
    let revision = commit.await.map_err(ApiError::internal)?;
    let submission = CommitSubmission { revision, request_digest, options: request.options, approval: request.plan };
    submit_commit(daemon, &state, submission, caller).await
}

/// Compares a new commit on top of `main` with the commits that were rolled back.
pub(super) async fn overlap_with_rollback(
    repo: &Repo,
    state: &State,
    revision: &Revision,
) -> Result<RollbackOverlap, GitError> {
    let Some(rollback) = Rollback::of(state) else { return Ok(RollbackOverlap::default()) };
    let revision = revision.clone();
    run_git(repo, move |repo| {
        let read_files = |revision| read_manifests(repo, revision, &rollback.manifest_dir).map(|tree| tree.files);
        Ok(RollbackOverlap::new(&read_files(&rollback.target)?, &read_files(&rollback.tip)?, &read_files(&revision)?))
    })
    .await
}

/// A rollback that git does not reflect yet.
struct Rollback {
    target: Revision,
    /// The commit that was rolled back, to which `main` still points.
    tip: Revision,
    manifest_dir: String,
}

impl Rollback {
    fn of(state: &State) -> Option<Self> {
        Some(Self {
            target: state.target.as_ref()?.revision.clone(),
            tip: state.rollout.git_tip.clone()?,
            manifest_dir: manifest_dir(state.spec()?),
        })
    }

    /// The files that differ between the target and `main`, and that the cluster reads in one of them. Other files
    /// of the same commits, such as a runbook, stay as they are.
    fn changed_paths(&self, repo: &Repo) -> Result<Vec<String>, SourceError> {
        let mut used_paths = BTreeSet::new();
        for revision in [&self.target, &self.tip] {
            used_paths
                .extend(read_manifests(repo, revision, &self.manifest_dir)?.files.into_iter().map(|file| file.path));
        }
        let mut paths = repo.diff_files(Some(&self.target), &self.tip)?;
        paths.retain(|path| used_paths.contains(path) || is_ignore_file(path.as_bytes()));
        Ok(paths)
    }
}

/// The documents and templates that the rolled-back commits have changed, divided by what a new commit does to them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct RollbackOverlap {
    changed_again: BTreeSet<String>,
    applied_again: BTreeSet<String>,
}

impl RollbackOverlap {
    fn new(target: &[SourceFile], rolled_back: &[SourceFile], new: &[SourceFile]) -> Self {
        let changed_by_new_commit = changed_documents_and_templates(rolled_back, new);
        let (changed_again, applied_again) = changed_documents_and_templates(target, rolled_back)
            .into_iter()
            .partition(|name| changed_by_new_commit.contains(name));
        Self { changed_again, applied_again }
    }

    /// Whether the new commit does not even try to fix what was rolled back.
    pub fn applies_all_again(&self) -> bool {
        self.changed_again.is_empty() && !self.applied_again.is_empty()
    }

    pub fn warning(&self) -> Option<String> {
        let names_with_verb = join_names_with_verb(&self.applied_again, "gets", "get")?;
        Some(format!("{names_with_verb} the rolled-back changes again"))
    }
}

fn changed_documents_and_templates(old_files: &[SourceFile], new_files: &[SourceFile]) -> BTreeSet<String> {
    let diff = differences(&manifest::listing(old_files), &manifest::listing(new_files));
    let mut names: BTreeSet<String> = diff.changes.into_iter().map(|change| change.object).collect();
    for file in new_files {
        if !is_manifest(file.path.as_bytes()) && !old_files.contains(file) {
            names.insert(file.path.clone());
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One manifest file with the resources a and b, and a template.
    fn files([a, b, template]: [&str; 3]) -> Vec<SourceFile> {
        let document = |name, value| {
            let header = format!("apiVersion: {}\nkind: Resource\nmetadata: {{ name: {name} }}", manifest::API_VERSION);
            format!("---\n{header}\nspec: {{ agent: 'ocf:heartbeat:Dummy', params: {{ state: {value} }} }}\n")
        };
        vec![
            SourceFile { path: "all.yaml".into(), bytes: (document("a", a) + &document("b", b)).into() },
            SourceFile { path: "a.conf.j2".into(), bytes: template.into() },
        ]
    }

    #[test]
    fn an_edit_counts_as_a_fix_if_it_changes_something_that_was_rolled_back() {
        let target = files(["good", "good", "good"]);
        for (rolled_back, new, is_refused, has_warning) in [
            (["bad", "good", "good"], ["fixed", "good", "good"], false, false),
            (["bad", "good", "good"], ["good", "good", "good"], false, false),
            (["bad", "good", "good"], ["bad", "other", "good"], true, true),
            (["bad", "bad", "good"], ["fixed", "bad", "good"], false, true),
            (["good", "good", "bad"], ["good", "good", "fixed"], false, false),
            (["good", "good", "bad"], ["other", "good", "bad"], true, true),
        ] {
            let overlap = RollbackOverlap::new(&target, &files(rolled_back), &files(new));
            assert_eq!(
                (overlap.applies_all_again(), overlap.warning().is_some()),
                (is_refused, has_warning),
                "{overlap:?}"
            );
        }
    }
}
