//! Keeps the git repository of this node up to date with the log.
//!
//! The log determines the revision of `main`: it is the target, or the newest commit if the cluster returned from it.
//! This node's repository is a cache of that revision and its history. A node that was off gets missing objects from
//! the others. No running service depends on them.

use crate::shared::{Daemon, run_blocking_git};
use hafen_api::Backend;
use hafen_model::{NodeId, Revision};
use hafen_source::PackProgress;
use hafen_state::port::Log;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Pause between two tries to get objects.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The timeout of one request. If packing takes longer, the other node finishes the pack all the same, and a later request
/// gets it.
const PACK_TIMEOUT: Duration = Duration::from_secs(60);

/// Keeps `main` at the revision that the log names, for as long as the daemon runs. Publishes each revision in `held` once
/// its objects are here.
pub(crate) async fn follow_target(daemon: Arc<Daemon>, local_revision: watch::Sender<Option<Revision>>) {
    let mut states = daemon.log().watch_state();
    let mut prefetched = None;
    loop {
        let state = states.borrow_and_update().clone();
        let target = state.git_tip().cloned();
        if let Some(revision) = &target
            && let Err(error) = update_main(&daemon, revision).await
        {
            tracing::warn!(revision = %revision.short(), %error, "the target's objects are not here yet");
            tokio::select! {
                () = daemon.shutdown_token().cancelled() => return,
                () = tokio::time::sleep(RETRY_PAUSE) => {}
            }
            continue;
        }
        if prefetched != target {
            daemon.prefetch_metadata().await;
            local_revision.send_replace(target.clone());
            prefetched = target;
        }
        tokio::select! {
            () = daemon.shutdown_token().cancelled() => return,
            changed = states.changed() => if changed.is_err() { return },
        }
    }
}

/// Sets `main` to this revision. Gets missing objects from any peer that has them.
async fn update_main(daemon: &Arc<Daemon>, revision: &Revision) -> Result<(), String> {
    let repo = daemon.repo().clone();
    let needed_revision = revision.clone();
    let local = run_blocking_git(move || {
        if repo.main_tip()?.as_ref() == Some(&needed_revision) {
            return Ok((true, repo.main_tip()?));
        }
        let has_objects = repo.has_commit(&needed_revision)? && repo.protect_from_gc(&needed_revision).is_ok();
        Ok((has_objects, repo.main_tip()?))
    })
    .await?;
    let (has_objects, main) = local;
    if !has_objects {
        let have = main.map(|main| main.to_string()).unwrap_or_default();
        let mut errors = Vec::new();
        let mut installed = false;
        for peer in daemon.peers().addresses().into_keys() {
            match fetch_from_peer(daemon, &peer, revision, &have).await {
                Ok(()) => {
                    installed = true;
                    break;
                }
                Err(error) => errors.push(format!("{peer}: {error}")),
            }
        }
        if !installed {
            return Err(errors.join("; "));
        }
    }
    let (repo, needed_revision) = (daemon.repo().clone(), revision.clone());
    run_blocking_git(move || {
        if repo.main_tip()?.as_ref() != Some(&needed_revision) {
            repo.set_main(&needed_revision)?;
        }
        Ok(())
    })
    .await
}

/// Gets the objects of a revision from this peer, in as many parts as it takes. After an error the parts stay here, and
/// the next call asks for the rest.
async fn fetch_from_peer(daemon: &Daemon, peer: &NodeId, revision: &Revision, have: &str) -> Result<(), String> {
    while !daemon.shutdown_token().is_cancelled() {
        let repo = daemon.repo().clone();
        let PackProgress { pack, bytes } = run_blocking_git(move || Ok(repo.pack_progress())).await?;
        // Nodes of release 0.1 pass over `pack` and `from`, and send the whole pack.
        let path = format!("/node/git/pack?revision={revision}&have={have}&pack={pack}&from={bytes}");
        let response = daemon.peers().get(peer, &path, PACK_TIMEOUT).await.map_err(|error| error.to_string())?;
        let (repo, needed_revision) = (daemon.repo().clone(), revision.clone());
        if run_blocking_git(move || repo.receive_part(&response, &needed_revision)).await? {
            return Ok(());
        }
    }
    Err("this daemon stops".to_owned())
}

/// Stores a pushed revision on enough voters for a quorum. This node counts if it is a voter.
pub(crate) async fn store_on_quorum(
    daemon: &Daemon,
    revision: &Revision,
    have: Option<&Revision>,
) -> Result<(), String> {
    let leadership = daemon.log().leadership();
    let this_node = daemon.node();
    let quorum = leadership.voters.len() / 2 + 1;
    let local_copies = usize::from(leadership.voters.contains(&this_node));
    if local_copies >= quorum {
        return Ok(());
    }
    let (repo, needed_revision, base) = (daemon.repo().clone(), revision.clone(), have.cloned());
    let pack = run_blocking_git(move || repo.pack(&needed_revision, base.as_slice())).await?;
    let pack = hyper::body::Bytes::from(pack);
    let mut sends = futures_util::stream::FuturesUnordered::new();
    for voter in leadership.voters.into_iter().filter(|voter| *voter != this_node) {
        let pack = pack.clone();
        sends.push(async move { send_pack(daemon, &voter, pack, revision).await.map_err(|error| (voter, error)) });
    }
    let mut stored = local_copies;
    let mut errors = Vec::new();
    while let Some(result) = futures_util::StreamExt::next(&mut sends).await {
        match result {
            Ok(()) => stored += 1,
            Err((voter, error)) => errors.push(format!("{voter}: {error}")),
        }
        if stored >= quorum {
            return Ok(());
        }
    }
    Err(format!("only {stored} of {quorum} voters could store it ({})", errors.join("; ")))
}

async fn send_pack(
    daemon: &Daemon,
    voter: &NodeId,
    pack: hyper::body::Bytes,
    revision: &Revision,
) -> Result<(), String> {
    let path = format!("/node/git/pack?revision={revision}");
    let result = daemon.peers().post(voter, &path, pack, PACK_TIMEOUT, hafen_net::RequestRetry::Idempotent).await;
    match result {
        Ok(_) => Ok(()),
        // The voter lacks the objects on which this pack is based, so send all of them.
        Err(hafen_net::NetError::Status { .. }) => {
            let (repo, needed_revision) = (daemon.repo().clone(), revision.clone());
            let full_pack = run_blocking_git(move || repo.pack(&needed_revision, &[])).await?;
            let retry =
                daemon.peers().post(voter, &path, full_pack.into(), PACK_TIMEOUT, hafen_net::RequestRetry::Idempotent);
            retry.await.map(|_| ()).map_err(|error| error.to_string())
        }
        Err(error) => Err(error.to_string()),
    }
}
