//! Follows `source.url`: fetches new commits and makes them the target.
//!
//! Only the leader fetches. It does so at the configured interval, on request, and at once if the URL is a local path
//! that has changed. A fetched commit must pass the same checks as a commit that a user pushes. A request to fetch
//! comes from a webhook, or from another node that noticed a change. It carries no data and only starts a fetch.
//!
//! Invariants: if the source cannot be read, or a commit is refused, the target stays as it is, and every node's
//! `status` shows the reason. A refused commit is not tried again until there is a new commit or a new target. The
//! exception is a commit that only has to wait, for a quorum or a change window: it is tried at every fetch.

use super::git::{GitError, run_git};
use super::push::{PushOutcome, push_revision};
use super::refusal::PushRefusal;
use crate::peer::{self, PeerCall, PeerMethod};
use crate::shared::Daemon;
use hafen_api::types::{PushRequest, RefusedCommitView};
use hafen_api::{Access, Caller};
use hafen_model::text::output::Message;
use hafen_model::text::redact::redact;
use hafen_model::{CommitState, GitSource, Revision};
use hafen_net::RequestRetryPolicy;
use hafen_source::{LocalRepoWatcher, watch_local_repo};
use hafen_state::port::Log;
use hafen_state::{Command, Feature, State};
use hyper::body::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The key under which `hafen status` shows a problem with `source.url`. See [`Daemon::set_status_problem`].
const GIT_SOURCE_PROBLEM_KEY: &str = "source";

/// The route on which the leader is asked to fetch `source.url`.
pub(crate) const FETCH_REQUEST_ROUTE: &str = "/node/source/hint";
/// The route on which the leader tells the other nodes of a problem with `source.url`.
pub(crate) const SOURCE_PROBLEM_ROUTE: &str = "/node/source/condition";

/// A commit was pushed directly to a node, or the history on the git server was rewritten.
const SOURCE_IS_BEHIND: &str =
    "it lacks the deployed commit; run `git pull --no-rebase cluster main`, and push the result to the git server";

/// How many undeployed commits the status lists, for pipelines that still wait for them.
const MAX_REFUSED_COMMITS: usize = 100;
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum time between two fetches. It limits the rate, because anybody can request a fetch through the webhook.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(1);
/// A source that cannot be read is tried again after this time, or after its interval if that is shorter.
const FETCH_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The timeout for sending a fetch request or a status message to another node. A lost status message does no harm,
/// because it is sent again after the next fetch.
const PEER_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of polling the remote git repository (`source.url`). It is reset when the `source` settings change.
#[derive(Default)]
struct GitSourcePoller {
    source: Option<GitSource>,
    /// Watches the source repository for changes, if it is a local path.
    local_repo_watcher: Option<LocalRepoWatcher>,
    rejected_commit: Option<RejectedRevision>,
    /// A fetched commit that cannot become the target yet, and that was already reported to the forge as pending.
    pending_revision: Option<Revision>,
    fetch_failing_since: Option<jiff::Timestamp>,
}

/// A fetched commit that was refused. `tip` is the commit at which the cluster's `main` was at that time. The refused
/// commit is tried again only after `main` has changed.
struct RejectedRevision {
    revision: Revision,
    tip: Option<Revision>,
    /// The message about the refusal that `hafen status` shows.
    status_message: String,
}

impl GitSourcePoller {
    /// The time until the next regular fetch.
    fn poll_interval(&self, source: &GitSource) -> Duration {
        let mut interval = source.interval;
        if self.fetch_failing_since.is_some() {
            interval = interval.min(FETCH_RETRY_INTERVAL);
        }
        interval.max(MIN_FETCH_INTERVAL)
    }

    /// The status message for a commit that was refused and must not be tried again. `None` if the commit may be tried.
    fn rejection_message(&self, state: &State, revision: &Revision) -> Option<&str> {
        let rejected_commit = self.rejected_commit.as_ref()?;
        if rejected_commit.revision != *revision || rejected_commit.tip.as_ref() != state.git_tip() {
            return None;
        }
        Some(&rejected_commit.status_message)
    }

    /// Records that a fetched commit was refused, either for good or only for now. Returns the commit status to report
    /// to the forge, or `None` if it was already reported.
    fn record_refusal(
        &mut self,
        state: &State,
        revision: &Revision,
        refusal: &PushRefusal,
        status_message: &str,
    ) -> Option<CommitState> {
        if !refusal.is_transient() {
            let tip = state.git_tip().cloned();
            self.rejected_commit =
                Some(RejectedRevision { revision: revision.clone(), tip, status_message: status_message.to_owned() });
            return Some(CommitState::Failure);
        }
        if self.pending_revision.as_ref() == Some(revision) {
            return None;
        }
        self.pending_revision = Some(revision.clone());
        Some(CommitState::Pending)
    }
}

/// Polls the remote git repository (`source.url`) and applies its new commits, for as long as the daemon runs.
pub(crate) async fn poll_git_source_forever(daemon: Arc<Daemon>) {
    let (fetch_request_sender, mut fetch_requests) = mpsc::channel(1);
    daemon.set_fetch_request_sender(fetch_request_sender.clone());
    let mut poller = GitSourcePoller::default();
    let mut states = daemon.log().watch_state();
    let mut raft_status = daemon.log().watch_view();
    let mut last_fetch_at: Option<Instant> = None;
    let mut is_fetch_requested = false;
    loop {
        let source = remote_git_source(&states.borrow_and_update());
        let is_leader = raft_status.borrow_and_update().leadership.is_self;
        if poller.source != source {
            if source.is_none() {
                daemon.set_status_problem(GIT_SOURCE_PROBLEM_KEY, None);
                daemon.collected_facts().refused_source_commit = None;
            }
            poller = GitSourcePoller { source: source.clone(), ..GitSourcePoller::default() };
        }
        let mut next_poll_delay = None;
        if let Some(source) = &source
            && let Some(url) = &source.url
        {
            if poller.local_repo_watcher.is_none() {
                // If the URL is not a local path, or cannot be watched, only the interval starts fetches.
                poller.local_repo_watcher = watch_local_repo(url, fetch_request_sender.clone()).unwrap_or(None);
            }
            if is_leader {
                fetch_and_apply_commit(&daemon, url, &source.branch, &mut poller).await;
                announce_refused_commit(&daemon, &poller).await;
                last_fetch_at = Some(Instant::now());
                next_poll_delay = Some(poller.poll_interval(source));
                if poller.fetch_failing_since.is_some() {
                    // The watched directory may have been moved away, so create a new watch.
                    poller.local_repo_watcher = None;
                }
            } else if is_fetch_requested {
                ask_leader_to_fetch(&daemon).await;
                last_fetch_at = Some(Instant::now());
            }
        }
        is_fetch_requested = false;
        tokio::select! {
            fetch_request = fetch_requests.recv() => is_fetch_requested = fetch_request.is_some(),
            changed = states.wait_for(|state| remote_git_source(state) != source) => if changed.is_err() { return },
            changed = raft_status.wait_for(|status| status.leadership.is_self != is_leader) => if changed.is_err() { return },
            () = tokio::time::sleep(next_poll_delay.unwrap_or(Duration::MAX)), if next_poll_delay.is_some() => {}
        }
        if is_fetch_requested && let Some(fetched_at) = last_fetch_at {
            tokio::time::sleep_until(fetched_at + MIN_FETCH_INTERVAL).await;
        }
    }
}

/// The `source` settings of the target, if they have a URL to fetch from.
fn remote_git_source(state: &State) -> Option<GitSource> {
    state.spec()?.cluster.source.clone().filter(|source| source.url.is_some())
}

/// Fetches the remote branch. If it has a new commit, tries to make that commit the target.
async fn fetch_and_apply_commit(daemon: &Daemon, url: &str, branch: &str, poller: &mut GitSourcePoller) {
    let revision = match fetch(daemon, url.to_owned(), branch.to_owned()).await {
        Ok(revision) => revision,
        Err(error) => {
            let failing_since = poller.fetch_failing_since.get_or_insert_with(jiff::Timestamp::now);
            let failing_since = failing_since.strftime("%Y-%m-%dT%H:%M:%SZ");
            broadcast_source_problem(
                daemon,
                Some(format!("fetching from {url} has been failing since {failing_since}: {error}")),
            );
            return;
        }
    };
    poller.fetch_failing_since = None;
    let state = daemon.log().state();
    if state.git_tip() == Some(&revision) {
        broadcast_source_problem(daemon, rollback_message(&state, &revision, url));
    } else if let Some(status_message) = poller.rejection_message(&state, &revision) {
        broadcast_source_problem(daemon, Some(status_message.to_owned()));
    } else {
        propose_fetched_commit(daemon, &state, &revision, url, poller).await;
    }
}

/// Fetches a branch, and returns its tip.
async fn fetch(daemon: &Daemon, url: String, branch: String) -> Result<Revision, GitError> {
    run_git(daemon.repo(), move |repo| {
        let revision = repo.fetch(&url, &branch, FETCH_TIMEOUT)?;
        repo.protect_from_gc(&revision)?;
        Ok(revision)
    })
    .await
}

/// The status message to show while the tip of the remote branch is a commit that the cluster has rolled back.
fn rollback_message(state: &State, revision: &Revision, url: &str) -> Option<String> {
    state.rollout.git_tip.as_ref()?;
    let rolled_back_commit =
        state.rollout.rolled_back.iter().find(|rolled_back_commit| rolled_back_commit.revision == *revision)?;
    Some(format!("commit {} from {url} was rolled back: {}", revision.short(), rolled_back_commit.reason))
}

/// Tries to make a fetched commit the target. A refusal is shown in `hafen status` and reported to the forge.
async fn propose_fetched_commit(
    daemon: &Daemon,
    state: &State,
    revision: &Revision,
    url: &str,
    poller: &mut GitSourcePoller,
) {
    let request = PushRequest {
        revision: revision.to_string(),
        parent: state.git_tip().map(ToString::to_string),
        options: Vec::new(),
        quarantine: None,
    };
    let caller = Caller { name: format!("source {url}"), access: Access::Local };
    let report = match push_revision(daemon, request, caller).await {
        Ok(report) => report,
        Err(error) => {
            broadcast_source_problem(
                daemon,
                Some(format!("commit {} from {url} could not be deployed: {error}", revision.short())),
            );
            return;
        }
    };
    match &report.outcome {
        PushOutcome::Accepted => broadcast_source_problem(daemon, None),
        PushOutcome::Refused(refusal) => {
            let first_error = match refusal {
                PushRefusal::Rewind => SOURCE_IS_BEHIND.to_owned(),
                _ => report.first_error_line(),
            };
            let status_message = format!("commit {} from {url} was refused: {first_error}", revision.short());
            if let Some(commit_state) = poller.record_refusal(state, revision, refusal, &status_message) {
                let description_prefix = if commit_state == CommitState::Pending { "waiting" } else { "refused" };
                record_commit_status(daemon, revision, commit_state, &format!("{description_prefix}: {first_error}"))
                    .await;
            }
            broadcast_source_problem(daemon, Some(status_message));
        }
        PushOutcome::Unknown { .. } => {}
    }
}

/// The details come from git, from the manifests or from their checks, so viewers may not read them.
pub(crate) fn set_source_problem(daemon: &Daemon, status_message: Option<&str>) {
    daemon.set_status_problem(GIT_SOURCE_PROBLEM_KEY, status_message.map(Message::with_details_after_colon));
}

/// Sets or clears the status message about `source.url` on all nodes, because an operator may run `hafen status` on any
/// of them.
fn broadcast_source_problem(daemon: &Daemon, status_message: Option<String>) {
    let body = Bytes::from(serde_json::to_vec(&status_message).unwrap_or_else(|_| b"null".to_vec()));
    set_source_problem(daemon, status_message.as_deref());
    for peer in daemon.peers().addresses().into_keys() {
        let peers = daemon.peers().clone();
        let body = body.clone();
        daemon.parts.tasks.spawn("git source", async move {
            // A node that misses this message gets it after the next fetch.
            let _ = peers
                .post(&peer, SOURCE_PROBLEM_ROUTE, body, PEER_REQUEST_TIMEOUT, RequestRetryPolicy::Idempotent)
                .await;
        });
    }
}

/// Tells every node which commit was refused, so that `hafen wait` can give up on it.
async fn announce_refused_commit(daemon: &Arc<Daemon>, poller: &GitSourcePoller) {
    let state = daemon.log().state();
    let commit = poller.rejected_commit.as_ref().filter(|commit| commit.tip.as_ref() == state.git_tip());
    let view = match commit {
        Some(commit) => Some(describe_refused_commit(daemon, commit).await),
        None => None,
    };
    let sender = Arc::clone(daemon);
    daemon.parts.tasks.spawn("git source", async move {
        peer::ask_all::<RecordRefusedCommit>(&sender, state.nodes.keys().collect(), &view).await;
    });
}

async fn describe_refused_commit(daemon: &Daemon, commit: &RejectedRevision) -> RefusedCommitView {
    let mut ancestors = Vec::new();
    if let Some(base) = commit.tip.clone() {
        let tip = commit.revision.clone();
        match run_git(daemon.repo(), move |repo| repo.commits_since(&base, &tip, MAX_REFUSED_COMMITS)).await {
            Ok(commits) => ancestors.extend(commits.into_iter().skip(1)),
            Err(error) => tracing::info!(%error, "failed to list the commits before a refused one"),
        }
    }
    RefusedCommitView { revision: commit.revision.to_string(), ancestors, message: commit.status_message.clone() }
}

pub(crate) struct RecordRefusedCommit;

impl PeerCall for RecordRefusedCommit {
    const PATH: &str = "/node/source/refused";
    const METHOD: PeerMethod = PeerMethod::Post(RequestRetryPolicy::Idempotent);
    const TIMEOUT: Duration = PEER_REQUEST_TIMEOUT;
    type Request = Option<RefusedCommitView>;
    type Response = ();

    async fn answer(daemon: &Daemon, commit: Option<RefusedCommitView>) {
        daemon.collected_facts().refused_source_commit = commit;
    }
}

async fn ask_leader_to_fetch(daemon: &Daemon) {
    if let Some(leader) = daemon.log().leadership().leader {
        let request = daemon.peers().post(
            &leader,
            FETCH_REQUEST_ROUTE,
            Bytes::new(),
            PEER_REQUEST_TIMEOUT,
            RequestRetryPolicy::Idempotent,
        );
        if let Err(error) = request.await {
            tracing::info!(%leader, %error, "failed to notify the leader of a change in the git source");
        }
    }
}

/// Queues a report to the forge that a fetched commit was refused or must wait. The regular reports cover only commits
/// that became the target.
///
/// Does nothing if this node is no longer the leader, because the new leader fetches the commit itself.
async fn record_commit_status(daemon: &Daemon, revision: &Revision, commit_state: CommitState, reason: &str) {
    let state = daemon.log().state();
    let Some(leader) = &state.leader else { return };
    if leader.node != daemon.node_config().name
        || state.git_hosting_config().is_none()
        || !state.has(Feature::CommitStatuses)
    {
        return;
    }
    let command = Command::QueueCommitStatus {
        leader: leader.incarnation.clone(),
        revision: revision.clone(),
        state: commit_state,
        text: redact(reason),
    };
    if let Err(error) = daemon.log().propose_as_leader(leader.term, vec![command]).await {
        tracing::info!(%error, "failed to record the status of a commit");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deploy::sync::CommitReplicationError;
    use hafen_plan::TargetRefusal;
    use hafen_state::port::ProposeError;

    #[test]
    fn a_revision_that_lacked_a_quorum_is_tried_again() {
        let state = State::default();
        let revision = Revision::new("a".repeat(40));
        for refusal in [
            PushRefusal::CommitReplicationError(CommitReplicationError::TooFewVotersStored {
                stored_count: 1,
                quorum: 2,
                failures: Vec::new(),
            }),
            PushRefusal::SpecUploadFailed(ProposeError::NoLeader),
            PushRefusal::NotProposed(ProposeError::NoLeader),
            PushRefusal::Target(TargetRefusal::NoQuorum {
                reachable: 1,
                voters: 3,
                unreachable: vec!["n2".into(), "n3".into()],
            }),
        ] {
            let mut poller = GitSourcePoller::default();
            let first_status = poller.record_refusal(&state, &revision, &refusal, "refused");
            assert_eq!(poller.rejection_message(&state, &revision), None, "{refusal:?}");
            assert_eq!(first_status, Some(CommitState::Pending));
            assert_eq!(poller.record_refusal(&state, &revision, &refusal, "refused"), None, "the forge knows");
        }
    }

    #[test]
    fn a_revision_with_invalid_manifests_is_not_tried_again() {
        let state = State::default();
        let revision = Revision::new("a".repeat(40));
        let mut poller = GitSourcePoller::default();
        let status = poller.record_refusal(&state, &revision, &PushRefusal::InvalidManifests, "refused");
        assert_eq!(status, Some(CommitState::Failure));
        assert_eq!(poller.rejection_message(&state, &revision), Some("refused"));
        assert_eq!(poller.rejection_message(&state, &Revision::new("b".repeat(40))), None);
    }
}
