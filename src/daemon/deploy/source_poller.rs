//! Follows `source.url`: fetches new commits and makes them the target.
//!
//! Only the leader fetches. It does so at the configured interval, after a hint, and at once if the URL is a local path
//! that has changed. It pushes a new commit under the same rules as a person's push. A hint comes from a webhook, or
//! from another node that noticed a change, and only starts a fetch.
//!
//! Invariants: if the source cannot be read, or a commit is refused, the target stays as it is, and every node's
//! `status` shows the reason. A refused commit is not tried again until there is a new commit or a new target.

use super::push;
use crate::shared::{Daemon, run_blocking_git};
use hafen_api::types::{PushAnswer, PushRequest};
use hafen_api::{Access, Backend, Caller};
use hafen_model::text::redact::redact;
use hafen_model::{ChangeWindow, CommitState, GitSource, Revision};
use hafen_net::RequestRetry;
use hafen_source::{LocalWatch, watch_local};
use hafen_state::port::Log;
use hafen_state::{Command, OUTBOX_LEVEL};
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

#[derive(Default)]
struct SourceFollower {
    source: Option<GitSource>,
    watch: Option<LocalWatch>,
    /// The refused revision, the target at that time, and the reason.
    last_refusal: Option<(Revision, Option<Revision>, String)>,
    /// A revision that must wait, and whose status was already noted as waiting.
    pending_revision: Option<Revision>,
    unreadable_since: Option<jiff::Timestamp>,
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
        let source = states.borrow_and_update().spec().and_then(|spec| spec.cluster.source.clone());
        let source = source.filter(|source| source.url.is_some());
        let is_leader = raft_status.borrow_and_update().leadership.is_self;
        if follower.source != source {
            if source.is_none() {
                daemon.set_condition(SOURCE_CONDITION, None);
            }
            follower = SourceFollower { source: source.clone(), ..SourceFollower::default() };
        }
        let mut pause = None;
        if let Some((source, url)) = source.as_ref().and_then(|source| Some((source, source.url.as_deref()?))) {
            if follower.watch.is_none() {
                // If the URL is not a local path, or cannot be watched, only the interval starts fetches.
                follower.watch = watch_local(url, hint_sender.clone()).unwrap_or(None);
            }
            if is_leader {
                poll_source(&daemon, url, &source.branch, &mut follower).await;
                last_fetch = Some(Instant::now());
                let is_unreadable = follower.unreadable_since.is_some();
                pause = Some(
                    source
                        .interval
                        .min(if is_unreadable { RETRY_INTERVAL } else { source.interval })
                        .max(MIN_FETCH_INTERVAL),
                );
                if is_unreadable {
                    // The watch belongs to the old folder, which may have been moved away. Create a new watch.
                    follower.watch = None;
                }
            } else if got_hint {
                forward_hint_to_leader(&daemon).await;
                last_fetch = Some(Instant::now());
            }
        }
        let (known_source, was_leader) = (follower.source.clone(), is_leader);
        got_hint = tokio::select! {
            () = daemon.shutdown_token().cancelled() => return,
            hint = hints.recv() => hint.is_some(),
            changed = states.wait_for(|state| followed_source(state) != known_source) => if changed.is_err() { return } else { false },
            changed = raft_status.wait_for(|status| status.leadership.is_self != was_leader) => {
                if changed.is_err() { return } else { false }
            }
            () = tokio::time::sleep(pause.unwrap_or(Duration::MAX)), if pause.is_some() => false,
        };
        if let Some(earliest) = last_fetch.filter(|_| got_hint).map(|fetched_at| fetched_at + MIN_FETCH_INTERVAL) {
            tokio::time::sleep_until(earliest).await;
        }
    }
}

fn followed_source(state: &hafen_state::State) -> Option<GitSource> {
    state.spec().and_then(|spec| spec.cluster.source.clone()).filter(|source| source.url.is_some())
}

/// Fetches the source, and pushes a new commit.
async fn poll_source(daemon: &Arc<Daemon>, url: &str, branch: &str, follower: &mut SourceFollower) {
    let (repo, remote_url, branch_name) = (daemon.repo().clone(), url.to_owned(), branch.to_owned());
    let fetched = run_blocking_git(move || {
        let revision = repo.fetch(&remote_url, &branch_name, FETCH_TIMEOUT)?;
        repo.protect_from_gc(&revision)?;
        Ok(revision)
    })
    .await;
    let revision = match fetched {
        Ok(revision) => revision,
        Err(error) => {
            let since = *follower.unreadable_since.get_or_insert_with(jiff::Timestamp::now);
            let since = since.strftime("%Y-%m-%dT%H:%M:%SZ");
            return broadcast_condition(
                daemon,
                Some(format!("the source {url} cannot be read since {since}: {error}")),
            );
        }
    };
    follower.unreadable_since = None;
    let (state, rollback_message) =
        (daemon.log().state(), |reason: &str| format!("{} of {url} was returned from: {reason}", revision.short()));
    let target = state.git_tip().cloned();
    if target.as_ref() == Some(&revision) {
        let hold = state
            .rollout
            .held
            .iter()
            .find(|held| held.revision == revision)
            .filter(|_| state.rollout.git_tip.is_some());
        return broadcast_condition(daemon, hold.map(|entry| rollback_message(&entry.reason)));
    }
    if let Some((refused_revision, refused_against, reason)) = &follower.last_refusal
        && *refused_revision == revision
        && *refused_against == target
    {
        return broadcast_condition(daemon, Some(reason.clone()));
    }
    let request = PushRequest {
        revision: revision.to_string(),
        parent: target.as_ref().map(ToString::to_string),
        options: Vec::new(),
        quarantine: None,
    };
    let caller = Caller { name: format!("source {url}"), access: Access::Local };
    match Backend::push(daemon.as_ref(), request, caller).await {
        Ok(view) => match view.answer {
            PushAnswer::Accepted => broadcast_condition(daemon, None),
            PushAnswer::Refused => {
                let first_error = push::first_error_line(&view);
                let reason = format!("{} of {url} is refused: {first_error}", revision.short());
                // If changes are suspended or no change window is open, the commit only has to wait, so try it again.
                let now = jiff::Timestamp::now();
                let is_window_closed = state
                    .spec()
                    .is_some_and(|spec| ChangeWindow::check_any_open(&spec.cluster.change_windows, now).is_err());
                if state.suspension_reason().is_none() && !is_window_closed {
                    record_commit_status(daemon, &revision, CommitState::Failure, &format!("refused: {first_error}"))
                        .await;
                    follower.last_refusal = Some((revision, target, reason.clone()));
                } else if follower.pending_revision.as_ref() != Some(&revision) {
                    record_commit_status(daemon, &revision, CommitState::Pending, &format!("it waits: {first_error}"))
                        .await;
                    follower.pending_revision = Some(revision);
                }
                broadcast_condition(daemon, Some(reason));
            }
            PushAnswer::Unknown => {}
        },
        Err(error) => broadcast_condition(daemon, Some(format!("{} of {url}: {error}", revision.short()))),
    }
}

/// Shows a condition on this node and on all others, because an operator may ask any of them.
fn broadcast_condition(daemon: &Arc<Daemon>, condition: Option<String>) {
    let body = Bytes::from(serde_json::to_vec(&condition).unwrap_or_else(|_| b"null".to_vec()));
    daemon.set_condition(SOURCE_CONDITION, condition);
    for peer in daemon.peers().addresses().into_keys() {
        let (peers, body) = (daemon.peers().clone(), body.clone());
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
    let leader = state.leader.as_ref().filter(|leader| leader.node == daemon.node_config().name);
    let (Some(leader), Some(_)) = (leader, state.forge_config()) else { return };
    if state.feature_level < OUTBOX_LEVEL {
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
