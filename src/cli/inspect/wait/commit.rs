//! Finds the commit that `hafen wait` waits for, and notices when it will never be deployed.

use super::{is_awaited_target, rollback_reason};
use crate::error::{CliError, CliErrorKind};
use crate::input::git_remote::run_git;
use crate::input::manifest_dir;
use crate::operate::effect::SustainedConditionTimer;
use crate::print::term;
use hafen_api::types::{Health, RefusedCommitView, StatusView};
use hafen_api::{Client, endpoints};
use std::path::Path;
use std::time::Duration;

/// The node that answers may learn of a push a moment after the node that has accepted it.
const MAX_REPLICATION_DELAY: Duration = Duration::from_secs(2);

/// How far the deployed revision may be ahead of the awaited commit.
const MAX_LATER_COMMITS: usize = 500;

pub(super) struct AwaitedCommit {
    /// The id of the commit, or of a deployed one that builds on it.
    pub revision: String,
    is_head: bool,
    was_deployed: bool,
    /// The deployed revision whose history is known to lack the commit.
    searched_revision: Option<String>,
    missing_timer: SustainedConditionTimer,
}

impl AwaitedCommit {
    pub fn named(revision: &str) -> Self {
        let missing_timer = SustainedConditionTimer::new(MAX_REPLICATION_DELAY);
        Self {
            revision: revision.to_owned(),
            is_head: false,
            was_deployed: false,
            searched_revision: None,
            missing_timer,
        }
    }

    /// `HEAD`, if the working directory is in the cluster's repository. On a node it may be in another one, such as /etc.
    pub fn head(client: &Client, status: &StatusView) -> Option<Self> {
        let dir = Path::new(".");
        let head = run_git(dir, &["rev-parse", "--verify", "HEAD"]).ok()?;
        let has_deployed_commit =
            status.target.as_ref().is_some_and(|target| run_git(dir, &["cat-file", "-e", &target.revision]).is_ok());
        let is_of_cluster = has_deployed_commit
            || !crate::remote::cluster_remotes(dir).is_empty()
            || (client.is_remote() && has_cluster_document(dir));
        is_of_cluster.then(|| Self { is_head: true, ..Self::named(head.trim()) })
    }

    /// Fails if the commit was refused or rolled back.
    pub async fn follow(&mut self, client: &Client, status: &StatusView) -> Result<(), CliError> {
        let refused_commit = status.rollout.refused.as_ref().filter(|commit| self.is_part_of(commit));
        if !is_awaited_target(status, Some(&self.revision)) {
            let reason =
                rollback_reason(status, Some(&self.revision)).or(refused_commit.map(|commit| commit.message.clone()));
            if let Some(reason) = reason {
                let is_superseded = refused_commit.is_none() && status.rollout.tip.is_none();
                let hint = if is_superseded {
                    "a later commit is deployed; `git pull` fetches it"
                } else if refused_commit.is_none() {
                    "push a fix, or run `hafen revert`, which adds a commit that undoes it"
                } else {
                    "push a new commit that fixes or reverts it"
                };
                return Err(CliError::new(CliErrorKind::Failed, reason).hint(hint));
            }
            self.continue_with_later_commit(client, status).await;
        }
        let is_deployed = is_awaited_target(status, Some(&self.revision));
        self.was_deployed |= is_deployed;
        let needs_push =
            self.is_head && status.rollout.follows_source == Some(false) && status.health != Health::NoQuorum;
        if self.missing_timer.has_expired(needs_push && !is_deployed) {
            let message =
                format!("HEAD ({:.10}) is not deployed: it was not pushed, or the push was refused", self.revision);
            return Err(CliError::new(CliErrorKind::Failed, message)
                .hint("run `git push`; or wait outside of the repository, for whatever is deployed"));
        }
        Ok(())
    }

    fn is_part_of(&self, refused: &RefusedCommitView) -> bool {
        refused.ancestors.iter().chain([&refused.revision]).any(|revision| revision.starts_with(&self.revision))
    }

    /// A script on a node may name the aim of a rollback, so there a later commit counts only after it.
    async fn continue_with_later_commit(&mut self, client: &Client, status: &StatusView) {
        let Some(target) = &status.target else { return };
        if !(self.is_head || self.was_deployed || client.is_remote())
            || self.searched_revision.as_ref() == Some(&target.revision)
        {
            return;
        }
        // The node may still be fetching the commit. The next status then leads here again.
        let Ok(history) = client.call(endpoints::HISTORY.query(&[("limit", MAX_LATER_COMMITS.to_string())])).await
        else {
            return;
        };
        self.searched_revision = history.commits.first().map(|commit| commit.revision.clone());
        if history.commits.iter().any(|commit| commit.revision.starts_with(&self.revision)) {
            self.revision.clone_from(&history.commits[0].revision);
            term::print_stderr(&format!("the later commit {:.10} is deployed, and is judged instead", self.revision));
        }
    }
}

/// The shallow clone of a CI job has neither the deployed commit nor a remote for the cluster.
fn has_cluster_document(dir: &Path) -> bool {
    let files =
        manifest_dir::repository_root(dir).and_then(|root| manifest_dir::read_without_overlay_bases(&root).ok());
    files.is_some_and(|files| hafen_manifest::has_cluster_document(&files))
}
