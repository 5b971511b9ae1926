//! Follows `source.url`: fetches new commits and makes them the target.
//!
//! Only the leader fetches. It does so at the configured interval, after a hint, and at once if the URL is a local path
//! that has changed. It pushes a new commit under the same rules as a person's push. A hint comes from a webhook, or
//! from another node that noticed a change, and only starts a fetch.
//!
//! Invariants: if the source cannot be read, or a commit is refused, the target stays as it is, and every node's
//! `status` shows the reason. A refused commit is not tried again until there is a new commit or a new target. The
//! exception is a commit that only has to wait, for a quorum or a change window: it is tried at every fetch.

use super::git::{GitError, run_git};
use super::push::{PushOutcome, push_revision};
use super::refusal::PushRefusal;
use crate::shared::Daemon;
use hafen_api::types::PushRequest;
use hafen_api::{Access, Caller};
use hafen_model::text::redact::redact;
use hafen_model::{ChangeWindow, CommitState, GitSource, Revision};
use hafen_net::RequestRetry;
use hafen_source::{LocalWatch, watch_local};
use hafen_state::port::Log;
use hafen_state::{Command, OUTBOX_LEVEL, State};
use hyper::body::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The key of the source's problem among the daemon's conditions.
pub(crate) const SOURCE_CONDITION: &str = "source";

const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The shortest time between two fetches, no matter how many hints arrive, because anybody may send hints.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(1);
/// A source that cannot be read is tried again after this time, or after its interval if that is shorter.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Time-out for messages to other nodes. The next fetch sends them again.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// What this node remembers about the source. It is reset when the source changes.
#[derive(Default)]
struct SourceFollower {
    source: Option<GitSource>,
    watch: Option<LocalWatch>,
    rejected: Option<RejectedRevision>,
    /// A revision that must wait, and that was already reported to the forge as pending.
    pending_revision: Option<Revision>,
    unreadable_since: Option<jiff::Timestamp>,
}

/// A revision that is not tried again as long as the tip of the cluster stays the same.
struct RejectedRevision {
    revision: Revision,
    tip: Option<Revision>,
    /// The line that `status` shows.
    condition: String,
}

impl SourceFollower {
    /// The time until the next regular fetch.
    fn poll_interval(&self, source: &GitSource) -> Duration {
        let mut interval = source.interval;
        if self.unreadable_since.is_some() {
            interval = interval.min(RETRY_INTERVAL);
        }
        interval.max(MIN_FETCH_INTERVAL)
    }

    /// The condition to show if this revision was rejected and must not be tried again.
    fn rejection(&self, state: &State, revision: &Revision) -> Option<&str> {
        let rejected = self.rejected.as_ref()?;
        if rejected.revision != *revision || rejected.tip.as_ref() != state.git_tip() {
            return None;
        }
        Some(&rejected.condition)
    }

    /// Decides whether a refused revision is tried again. Returns the status that the forge has yet to get, if any.
    fn record_refusal(
        &mut self,
        state: &State,
        revision: &Revision,
        refusal: &PushRefusal,
        condition: &str,
    ) -> Option<CommitState> {
        if accepts_changes_now(state) && !refusal.is_transient() {
            let tip = state.git_tip().cloned();
            self.rejected = Some(RejectedRevision { revision: revision.clone(), tip, condition: condition.to_owned() });
            return Some(CommitState::Failure);
        }
        if self.pending_revision.as_ref() == Some(revision) {
            return None;
        }
        self.pending_revision = Some(revision.clone());
        Some(CommitState::Pending)
    }
}

/// Follows the source for as long as the daemon runs.
pub(crate) async fn follow_source(daemon: Arc<Daemon>) {
    let (hint_sender, mut hints) = mpsc::channel(1);
    daemon.set_fetch_hint_sender(hint_sender.clone());
    let mut follower = SourceFollower::default();
    let mut states = daemon.log().watch_state();
    let mut raft_status = daemon.log().watch_view();
    let mut last_fetch: Option<Instant> = None;
    let mut got_hint = false;
    loop {
        let source = followed_source(&states.borrow_and_update());
        let is_leader = raft_status.borrow_and_update().leadership.is_self;
        if follower.source != source {
            if source.is_none() {
                daemon.set_condition(SOURCE_CONDITION, None);
            }
            follower = SourceFollower { source: source.clone(), ..SourceFollower::default() };
        }
        let mut pause = None;
        if let Some(source) = &source
            && let Some(url) = &source.url
        {
            if follower.watch.is_none() {
                // If the URL is not a local path, or cannot be watched, only the interval starts fetches.
                follower.watch = watch_local(url, hint_sender.clone()).unwrap_or(None);
            }
            if is_leader {
                poll_source(&daemon, url, &source.branch, &mut follower).await;
                last_fetch = Some(Instant::now());
                pause = Some(follower.poll_interval(source));
                if follower.unreadable_since.is_some() {
                    // The watched directory may have been moved away, so create a new watch.
                    follower.watch = None;
                }
            } else if got_hint {
                forward_hint_to_leader(&daemon).await;
                last_fetch = Some(Instant::now());
            }
        }
        got_hint = false;
        tokio::select! {
            () = daemon.shutdown_token().cancelled() => return,
            hint = hints.recv() => got_hint = hint.is_some(),
            changed = states.wait_for(|state| followed_source(state) != source) => if changed.is_err() { return },
            changed = raft_status.wait_for(|status| status.leadership.is_self != is_leader) => if changed.is_err() { return },
            () = tokio::time::sleep(pause.unwrap_or(Duration::MAX)), if pause.is_some() => {}
        }
        if got_hint && let Some(fetched_at) = last_fetch {
            tokio::time::sleep_until(fetched_at + MIN_FETCH_INTERVAL).await;
        }
    }
}

/// The source of the target, if it has a URL to fetch from.
fn followed_source(state: &State) -> Option<GitSource> {
    state.spec()?.cluster.source.clone().filter(|source| source.url.is_some())
}

/// Whether changes are not suspended, and a change window is open.
fn accepts_changes_now(state: &State) -> bool {
    let now = jiff::Timestamp::now();
    let is_window_open =
        state.spec().is_none_or(|spec| ChangeWindow::check_any_open(&spec.cluster.change_windows, now).is_ok());
    is_window_open && state.suspension_reason().is_none()
}

/// Fetches the source, and pushes a new commit.
async fn poll_source(daemon: &Daemon, url: &str, branch: &str, follower: &mut SourceFollower) {
    let revision = match fetch(daemon, url.to_owned(), branch.to_owned()).await {
        Ok(revision) => revision,
        Err(error) => {
            let since = follower.unreadable_since.get_or_insert_with(jiff::Timestamp::now);
            let since = since.strftime("%Y-%m-%dT%H:%M:%SZ");
            broadcast_condition(daemon, Some(format!("the source {url} cannot be read since {since}: {error}")));
            return;
        }
    };
    follower.unreadable_since = None;
    let state = daemon.log().state();
    if state.git_tip() == Some(&revision) {
        broadcast_condition(daemon, rollback_condition(&state, &revision, url));
    } else if let Some(condition) = follower.rejection(&state, &revision) {
        broadcast_condition(daemon, Some(condition.to_owned()));
    } else {
        push_fetched(daemon, &state, &revision, url, follower).await;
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

/// The condition to show while the newest commit of the source is one that the cluster has rolled back.
fn rollback_condition(state: &State, revision: &Revision, url: &str) -> Option<String> {
    state.rollout.git_tip.as_ref()?;
    let hold = state.rollout.held.iter().find(|hold| hold.revision == *revision)?;
    Some(format!("{} of {url} was returned from: {}", revision.short(), hold.reason))
}

/// Pushes a new commit of the source, and reports a refusal in `status` and to the forge.
async fn push_fetched(daemon: &Daemon, state: &State, revision: &Revision, url: &str, follower: &mut SourceFollower) {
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
            broadcast_condition(daemon, Some(format!("{} of {url}: {error}", revision.short())));
            return;
        }
    };
    match &report.outcome {
        PushOutcome::Accepted => broadcast_condition(daemon, None),
        PushOutcome::Refused(refusal) => {
            let first_error = report.first_error_line();
            let condition = format!("{} of {url} is refused: {first_error}", revision.short());
            if let Some(commit_state) = follower.record_refusal(state, revision, refusal, &condition) {
                let prefix = if commit_state == CommitState::Pending { "it waits" } else { "refused" };
                record_commit_status(daemon, revision, commit_state, &format!("{prefix}: {first_error}")).await;
            }
            broadcast_condition(daemon, Some(condition));
        }
        PushOutcome::Unknown { .. } => {}
    }
}

/// Shows a condition on this node and on all others, because an operator may ask any of them.
fn broadcast_condition(daemon: &Daemon, condition: Option<String>) {
    let body = Bytes::from(serde_json::to_vec(&condition).unwrap_or_else(|_| b"null".to_vec()));
    daemon.set_condition(SOURCE_CONDITION, condition);
    for peer in daemon.peers().addresses().into_keys() {
        let peers = daemon.peers().clone();
        let body = body.clone();
        tokio::spawn(async move {
            // A node that misses this message gets it after the next fetch.
            let _ = peers.post(&peer, "/node/source/condition", body, PEER_TIMEOUT, RequestRetry::Idempotent).await;
        });
    }
}

async fn forward_hint_to_leader(daemon: &Daemon) {
    if let Some(leader) = daemon.log().leadership().leader {
        let request =
            daemon.peers().post(&leader, "/node/source/hint", Bytes::new(), PEER_TIMEOUT, RequestRetry::Idempotent);
        if let Err(error) = request.await {
            tracing::info!(%leader, %error, "the leader was not told of a change of the source");
        }
    }
}

/// Notes that a commit of the source was refused or must wait. Such a commit never becomes the target, so no other
/// report would mention it.
///
/// If this node is no longer the leader, it notes nothing: the new leader fetches the source itself.
async fn record_commit_status(daemon: &Daemon, revision: &Revision, commit_state: CommitState, reason: &str) {
    let state = daemon.log().state();
    let Some(leader) = &state.leader else { return };
    if leader.node != daemon.node_config().name || state.forge_config().is_none() || state.feature_level < OUTBOX_LEVEL
    {
        return;
    }
    let command = Command::NoteStatus {
        leader: leader.incarnation.clone(),
        revision: revision.clone(),
        state: commit_state,
        text: redact(reason),
    };
    if let Err(error) = daemon.log().propose_as_leader(leader.term, vec![command]).await {
        tracing::info!(%error, "what became of a commit could not be noted");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deploy::sync::TooFewCopies;
    use hafen_plan::TargetRefusal;
    use hafen_state::port::ProposeError;

    #[test]
    fn a_revision_that_lacked_a_quorum_is_tried_again() {
        let state = State::default();
        let revision = Revision::new("a".repeat(40));
        for refusal in [
            PushRefusal::TooFewCopies(TooFewCopies::VotersFailed { stored: 1, quorum: 2, failures: Vec::new() }),
            PushRefusal::UploadFailed(ProposeError::NoLeader),
            PushRefusal::NotProposed(ProposeError::NoLeader),
            PushRefusal::Target(TargetRefusal::NoQuorum { reachable: 1, voters: 3 }),
        ] {
            let mut follower = SourceFollower::default();
            let first_status = follower.record_refusal(&state, &revision, &refusal, "refused");
            assert_eq!(follower.rejection(&state, &revision), None, "{refusal:?}");
            assert_eq!(first_status, Some(CommitState::Pending));
            assert_eq!(follower.record_refusal(&state, &revision, &refusal, "refused"), None, "the forge knows");
        }
    }

    #[test]
    fn a_revision_with_invalid_manifests_is_not_tried_again() {
        let state = State::default();
        let revision = Revision::new("a".repeat(40));
        let mut follower = SourceFollower::default();
        let status = follower.record_refusal(&state, &revision, &PushRefusal::InvalidManifests, "refused");
        assert_eq!(status, Some(CommitState::Failure));
        assert_eq!(follower.rejection(&state, &revision), Some("refused"));
        assert_eq!(follower.rejection(&state, &Revision::new("b".repeat(40))), None);
    }
}
