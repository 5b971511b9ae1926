//! Follows `source.url`: fetches new commits and makes them the target.
//!
//! Only the leader fetches. It does so at the configured interval, after a hint, and at once if the URL is a local path
//! that has changed. It pushes a new commit under the same rules as a person's push. A hint comes from a webhook, or
//! from another node that noticed a change, and only starts a fetch.
//!
//! Invariants: if the source cannot be read, or a commit is refused, the target stays as it is, and every node's
//! `status` shows the reason. A refused commit is not tried again until there is a new commit or a new target.

use super::push;
use crate::shared::{Daemon, blocking};
use hafen_api::types::{PushAnswer, PushRequest};
use hafen_api::{Access, Backend, Caller};
use hafen_model::text::redact::covered;
use hafen_model::{ChangeWindow, CommitState, Revision, Source};
use hafen_net::Repeat;
use hafen_source::{LocalWatch, watch_local};
use hafen_state::port::Log;
use hafen_state::{Command, OUTBOX_LEVEL};
use hyper::body::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The key of the source's problem among the daemon's conditions.
pub(crate) const CONDITION: &str = "source";

const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The shortest time between two fetches, no matter how many hints arrive, because anybody may send hints.
const BETWEEN_LOOKS: Duration = Duration::from_secs(1);
/// A source that cannot be read is tried again after this time, or after its interval if that is shorter.
const RETRY: Duration = Duration::from_secs(30);
/// Time-out for messages to other nodes. The next fetch sends them again.
const TELL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Following {
    source: Option<Source>,
    watch: Option<LocalWatch>,
    /// The refused revision, the target at that time, and the reason.
    refused: Option<(Revision, Option<Revision>, String)>,
    /// A revision that must wait, and whose status was already noted as waiting.
    waiting: Option<Revision>,
    unreadable_since: Option<jiff::Timestamp>,
}

/// Follows the source for as long as the daemon runs.
pub(crate) async fn follow_source(daemon: Arc<Daemon>) {
    let (hint_in, mut hints) = mpsc::channel(1);
    daemon.set_fetch_hint(hint_in.clone());
    let mut following = Following::default();
    let mut states = daemon.log().states();
    let mut standing = daemon.log().standing();
    let mut looked: Option<Instant> = None;
    let mut hinted = false;
    loop {
        let source = states.borrow_and_update().spec().and_then(|spec| spec.cluster.source.clone());
        let source = source.filter(|source| source.url.is_some());
        let leads = standing.borrow_and_update().leadership.is_self;
        if following.source != source {
            if source.is_none() {
                daemon.set_condition(CONDITION, None);
            }
            following = Following { source: source.clone(), ..Following::default() };
        }
        let mut pause = None;
        if let Some((source, url)) = source.as_ref().and_then(|source| Some((source, source.url.as_deref()?))) {
            if following.watch.is_none() {
                // If the URL is not a local path, or cannot be watched, only the interval starts fetches.
                following.watch = watch_local(url, hint_in.clone()).unwrap_or(None);
            }
            if leads {
                look(&daemon, url, &source.branch, &mut following).await;
                looked = Some(Instant::now());
                let ailing = following.unreadable_since.is_some();
                pause = Some(source.interval.min(if ailing { RETRY } else { source.interval }).max(BETWEEN_LOOKS));
                if ailing {
                    // The watch belongs to the old folder, which may have been moved away. Create a new watch.
                    following.watch = None;
                }
            } else if hinted {
                tell_leader(&daemon).await;
                looked = Some(Instant::now());
            }
        }
        let (known, led) = (following.source.clone(), leads);
        hinted = tokio::select! {
            () = daemon.end().cancelled() => return,
            hint = hints.recv() => hint.is_some(),
            changed = states.wait_for(|state| url_of(state) != known) => if changed.is_err() { return } else { false },
            changed = standing.wait_for(|now| now.leadership.is_self != led) => {
                if changed.is_err() { return } else { false }
            }
            () = tokio::time::sleep(pause.unwrap_or(Duration::MAX)), if pause.is_some() => false,
        };
        if let Some(earliest) = looked.filter(|_| hinted).map(|at| at + BETWEEN_LOOKS) {
            tokio::time::sleep_until(earliest).await;
        }
    }
}

fn url_of(state: &hafen_state::State) -> Option<Source> {
    state.spec().and_then(|spec| spec.cluster.source.clone()).filter(|source| source.url.is_some())
}

/// Fetches the source, and pushes a new commit.
async fn look(daemon: &Arc<Daemon>, url: &str, branch: &str, following: &mut Following) {
    let (repo, from, name) = (daemon.repo().clone(), url.to_owned(), branch.to_owned());
    let fetched = blocking(move || {
        let revision = repo.fetch(&from, &name, FETCH_TIMEOUT)?;
        repo.keep(&revision)?;
        Ok(revision)
    })
    .await;
    let revision = match fetched {
        Ok(revision) => revision,
        Err(error) => {
            let since = *following.unreadable_since.get_or_insert_with(jiff::Timestamp::now);
            let since = since.strftime("%Y-%m-%dT%H:%M:%SZ");
            return say(daemon, Some(format!("the source {url} cannot be read since {since}: {error}")));
        }
    };
    following.unreadable_since = None;
    let (state, held) =
        (daemon.log().state(), |why: &str| format!("{} of {url} was returned from: {why}", revision.short()));
    let target = state.tip().cloned();
    if target.as_ref() == Some(&revision) {
        let why =
            state.rollout.held.iter().find(|held| held.revision == revision).filter(|_| state.rollout.tip.is_some());
        return say(daemon, why.map(|found| held(&found.why)));
    }
    if let Some((refused, against, why)) = &following.refused
        && *refused == revision
        && *against == target
    {
        return say(daemon, Some(why.clone()));
    }
    let request = PushRequest {
        revision: revision.to_string(),
        parent: target.as_ref().map(ToString::to_string),
        options: Vec::new(),
        quarantine: None,
    };
    let by = Caller { name: format!("source {url}"), access: Access::Local };
    match Backend::push(daemon.as_ref(), request, by).await {
        Ok(view) => match view.answer {
            PushAnswer::Accepted => say(daemon, None),
            PushAnswer::Refused => {
                let first = push::first_words(&view);
                let why = format!("{} of {url} is refused: {first}", revision.short());
                // If changes are suspended or no change window is open, the commit only has to wait, so try it again.
                let now = jiff::Timestamp::now();
                let closed =
                    state.spec().is_some_and(|spec| ChangeWindow::any_open(&spec.cluster.change_windows, now).is_err());
                if state.suspended().is_none() && !closed {
                    note(daemon, &revision, CommitState::Failure, &format!("refused: {first}")).await;
                    following.refused = Some((revision, target, why.clone()));
                } else if following.waiting.as_ref() != Some(&revision) {
                    note(daemon, &revision, CommitState::Pending, &format!("it waits: {first}")).await;
                    following.waiting = Some(revision);
                }
                say(daemon, Some(why));
            }
            PushAnswer::Unknown => {}
        },
        Err(error) => say(daemon, Some(format!("{} of {url}: {error}", revision.short()))),
    }
}

/// Shows a condition on this node and on all others, because an operator may ask any of them.
fn say(daemon: &Arc<Daemon>, condition: Option<String>) {
    let body = Bytes::from(serde_json::to_vec(&condition).unwrap_or_else(|_| b"null".to_vec()));
    daemon.set_condition(CONDITION, condition);
    for peer in daemon.peers().known().into_keys() {
        let (peers, body) = (daemon.peers().clone(), body.clone());
        tokio::spawn(async move {
            // A node that misses this message gets it after the next fetch.
            let _ = peers.post(&peer, "/node/source/condition", body, TELL_TIMEOUT, Repeat::Harmless).await;
        });
    }
}

async fn tell_leader(daemon: &Daemon) {
    if let Some(leader) = daemon.log().leadership().leader {
        let told = daemon.peers().post(&leader, "/node/source/hint", Bytes::new(), TELL_TIMEOUT, Repeat::Harmless);
        if let Err(error) = told.await {
            tracing::info!(%leader, %error, "the leader was not told of a change of the source");
        }
    }
}

/// Notes that a commit of the source was refused or must wait. Such a commit never becomes the target, so no other
/// report would mention it.
///
/// If this node is no longer the leader, it notes nothing: the new leader fetches the source itself.
async fn note(daemon: &Daemon, revision: &Revision, is: CommitState, why: &str) {
    let state = daemon.log().state();
    let leader = state.leader.as_ref().filter(|leader| leader.node == daemon.facts().name);
    let (Some(leader), Some(_)) = (leader, state.report_to()) else { return };
    if state.feature_level < OUTBOX_LEVEL {
        return;
    }
    let command = Command::NoteStatus {
        leader: leader.incarnation.clone(),
        revision: revision.clone(),
        state: is,
        text: covered(why),
    };
    if let Err(error) = daemon.log().propose_as_leader(leader.term, vec![command]).await {
        tracing::info!(%error, "what became of a commit could not be noted");
    }
}
