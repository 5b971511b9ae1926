//! Keeps the git repository of this node up to date with the log.
//!
//! The log determines the revision of `main`: it is the target, or the newest commit if the cluster returned from it.
//! This node's repository is a cache of that revision and its history. A node that was off gets missing objects from
//! the others. No running service depends on them.

use crate::shared::{Daemon, blocking};
use hafen_api::Backend;
use hafen_model::{NodeId, Revision};
use hafen_source::Arrived;
use hafen_state::port::Log;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Pause between two tries to get objects.
const RETRY: Duration = Duration::from_secs(1);
/// The timeout of one request. If packing takes longer, the other node finishes the pack all the same, and a later request
/// gets it.
const PACK_TIMEOUT: Duration = Duration::from_secs(60);

/// Keeps `main` at the revision that the log names, for as long as the daemon runs. Publishes each revision in `held` once
/// its objects are here.
pub(crate) async fn follow_target(daemon: Arc<Daemon>, held: watch::Sender<Option<Revision>>) {
    let mut states = daemon.log().states();
    let mut prefetched = None;
    loop {
        let state = states.borrow_and_update().clone();
        let target = state.tip().cloned();
        if let Some(revision) = &target
            && let Err(error) = take(&daemon, revision).await
        {
            tracing::warn!(revision = %revision.short(), %error, "the target's objects are not here yet");
            tokio::select! {
                () = daemon.end().cancelled() => return,
                () = tokio::time::sleep(RETRY) => {}
            }
            continue;
        }
        if prefetched != target {
            daemon.prefetch_metadata().await;
            held.send_replace(target.clone());
            prefetched = target;
        }
        tokio::select! {
            () = daemon.end().cancelled() => return,
            changed = states.changed() => if changed.is_err() { return },
        }
    }
}

/// Sets `main` to this revision. Gets missing objects from any peer that has them.
async fn take(daemon: &Arc<Daemon>, revision: &Revision) -> Result<(), String> {
    let repo = daemon.repo().clone();
    let wanted = revision.clone();
    let here = blocking(move || {
        if repo.main()?.as_ref() == Some(&wanted) {
            return Ok((true, repo.main()?));
        }
        let has = repo.has(&wanted)? && repo.keep(&wanted).is_ok();
        Ok((has, repo.main()?))
    })
    .await?;
    let (has, main) = here;
    if !has {
        let have = main.map(|main| main.to_string()).unwrap_or_default();
        let mut reasons = Vec::new();
        let mut installed = false;
        for peer in daemon.peers().known().into_keys() {
            match take_from(daemon, &peer, revision, &have).await {
                Ok(()) => {
                    installed = true;
                    break;
                }
                Err(error) => reasons.push(format!("{peer}: {error}")),
            }
        }
        if !installed {
            return Err(reasons.join("; "));
        }
    }
    let (repo, wanted) = (daemon.repo().clone(), revision.clone());
    blocking(move || {
        if repo.main()?.as_ref() != Some(&wanted) {
            repo.set_main(&wanted)?;
        }
        Ok(())
    })
    .await
}

/// Gets the objects of a revision from this peer, in as many parts as it takes. After an error the parts stay here, and
/// the next call asks for the rest.
async fn take_from(daemon: &Daemon, peer: &NodeId, revision: &Revision, have: &str) -> Result<(), String> {
    while !daemon.end().is_cancelled() {
        let repo = daemon.repo().clone();
        let Arrived { pack, bytes } = blocking(move || Ok(repo.arrived())).await?;
        // Nodes of release 0.1 pass over `pack` and `from`, and send the whole pack.
        let path = format!("/node/git/pack?revision={revision}&have={have}&pack={pack}&from={bytes}");
        let answer = daemon.peers().get(peer, &path, PACK_TIMEOUT).await.map_err(|error| error.to_string())?;
        let (repo, wanted) = (daemon.repo().clone(), revision.clone());
        if blocking(move || repo.take_part(&answer, &wanted)).await? {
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
    let me = daemon.node();
    let needed = leadership.voters.len() / 2 + 1;
    let own = usize::from(leadership.voters.contains(&me));
    if own >= needed {
        return Ok(());
    }
    let (repo, wanted, known) = (daemon.repo().clone(), revision.clone(), have.cloned());
    let pack = blocking(move || repo.pack(&wanted, known.as_slice())).await?;
    let pack = hyper::body::Bytes::from(pack);
    let mut sends = futures_util::stream::FuturesUnordered::new();
    for voter in leadership.voters.into_iter().filter(|voter| *voter != me) {
        let pack = pack.clone();
        sends.push(async move { send_pack(daemon, &voter, pack, revision).await.map_err(|why| (voter, why)) });
    }
    let mut stored = own;
    let mut reasons = Vec::new();
    while let Some(result) = futures_util::StreamExt::next(&mut sends).await {
        match result {
            Ok(()) => stored += 1,
            Err((voter, why)) => reasons.push(format!("{voter}: {why}")),
        }
        if stored >= needed {
            return Ok(());
        }
    }
    Err(format!("only {stored} of {needed} voters could store it ({})", reasons.join("; ")))
}

async fn send_pack(
    daemon: &Daemon,
    voter: &NodeId,
    pack: hyper::body::Bytes,
    revision: &Revision,
) -> Result<(), String> {
    let path = format!("/node/git/pack?revision={revision}");
    let sent = daemon.peers().post(voter, &path, pack, PACK_TIMEOUT, hafen_net::Repeat::Harmless).await;
    match sent {
        Ok(_) => Ok(()),
        // The voter lacks the objects on which this pack is based, so send all of them.
        Err(hafen_net::NetError::Status { .. }) => {
            let (repo, wanted) = (daemon.repo().clone(), revision.clone());
            let whole = blocking(move || repo.pack(&wanted, &[])).await?;
            let again = daemon.peers().post(voter, &path, whole.into(), PACK_TIMEOUT, hafen_net::Repeat::Harmless);
            again.await.map(|_| ()).map_err(|error| error.to_string())
        }
        Err(error) => Err(error.to_string()),
    }
}
