//! Keeps the git repository of this node up to date with the log.
//!
//! The log determines the revision of `main`: it is the target, or after a rollback the commit that was rolled back.
//! This node's repository is a cache of that revision and its history. A node that was off downloads the missing git
//! objects from the other nodes. No running service depends on these objects.

use super::git::{GitError, run_git};
use crate::shared::Daemon;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hafen_model::{NodeId, Revision};
use hafen_net::{NetError, RequestRetryPolicy};
use hafen_source::PackDownloadProgress;
use hafen_state::port::Log;
use hyper::body::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The pause between two attempts to fetch missing git objects from other nodes.
const FETCH_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The timeout of one request for a git packfile. If building the packfile takes longer, the other node continues to
/// build it, so that a later request can download it.
const PACKFILE_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a voter has not stored a revision, or why a peer has not delivered one.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GitTransferError {
    #[error(transparent)]
    Git(#[from] GitError),
    #[error(transparent)]
    Net(#[from] NetError),
    #[error("the daemon is shutting down")]
    ShuttingDown,
}

/// Why a pushed revision is not stored on a quorum of voters.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommitReplicationError {
    #[error(transparent)]
    PackFailed(#[from] GitError),
    #[error(
        "the commit was stored on only {stored_count} of the {quorum} voters needed ({})",
        describe_failures(failures)
    )]
    TooFewVotersStored { stored_count: usize, quorum: usize, failures: Vec<(NodeId, GitTransferError)> },
}

/// Why `main` could not be moved to a revision.
#[derive(Debug, thiserror::Error)]
enum MainBranchUpdateError {
    #[error(transparent)]
    Git(#[from] GitError),
    #[error("{}", describe_failures(.0))]
    PeersFailed(Vec<(NodeId, GitTransferError)>),
}

/// Keeps the local branch `main` at the commit that the log names, for as long as the daemon runs. Sends each commit id
/// to `local_revision` once the local repository has its objects.
pub(crate) async fn sync_local_repo(daemon: Arc<Daemon>, local_revision: watch::Sender<Option<Revision>>) {
    let mut states = daemon.log().watch_state();
    let mut last_published_revision = None;
    let mut last_target = None;
    loop {
        let state = states.borrow_and_update().clone();
        let desired_tip = state.git_tip().cloned();
        if let Some(revision) = &desired_tip
            && let Err(error) = update_main_branch(&daemon, revision).await
        {
            tracing::warn!(
                revision = %revision.short(),
                %error,
                "the git objects of the deployed revision are not on this node yet"
            );
            tokio::time::sleep(FETCH_RETRY_PAUSE).await;
            continue;
        }
        let target = super::check::target_revision(&state);
        if last_target != target
            && let Some(revision) = &target
        {
            if let Err(error) = update_deployed_branch(&daemon, revision).await {
                tracing::warn!(revision = %revision.short(), %error, "cannot update the branch `deployed`");
            }
            last_target = target;
        }
        if last_published_revision != desired_tip {
            daemon.prefetch_fence_agent_metadata().await;
            local_revision.send_replace(desired_tip.clone());
            last_published_revision = desired_tip;
        }
        if states.changed().await.is_err() {
            return;
        }
    }
}

/// Keeps the repository small, by a check after each new revision. It runs beside [`sync_local_repo`], so that a slow
/// repack delays no later revision.
pub(crate) async fn collect_garbage(daemon: Arc<Daemon>, mut local_revision: watch::Receiver<Option<Revision>>) {
    while local_revision.changed().await.is_ok() {
        let state = daemon.log().state();
        let targets = state.target.iter().chain(&state.last_good);
        let needed_revisions: Vec<Revision> = targets.map(|target| target.revision.clone()).collect();
        if let Err(error) = run_git(daemon.repo(), move |repo| repo.collect_garbage(&needed_revisions)).await {
            tracing::warn!(%error, "cannot combine the packs of the git repository");
        }
    }
}

/// Sets `main` to this revision. Gets missing objects from any peer that has them.
async fn update_main_branch(daemon: &Daemon, revision: &Revision) -> Result<(), MainBranchUpdateError> {
    let main_tip_revision = run_git(daemon.repo(), |repo| repo.main_tip()).await?;
    if main_tip_revision.as_ref() == Some(revision) {
        return Ok(());
    }
    if !protect_commit_if_complete(daemon, revision.clone()).await? {
        fetch_from_any_peer(daemon, revision, main_tip_revision.as_ref()).await?;
    }
    let revision = revision.clone();
    run_git(daemon.repo(), move |repo| {
        if repo.main_tip()?.as_ref() != Some(&revision) {
            repo.set_main_branch(&revision)?;
        }
        Ok(())
    })
    .await?;
    Ok(())
}

/// After a rewind, a rollback can return to a commit that `main` does not contain, and that this node never had.
async fn update_deployed_branch(daemon: &Daemon, revision: &Revision) -> Result<(), MainBranchUpdateError> {
    if !protect_commit_if_complete(daemon, revision.clone()).await? {
        fetch_from_any_peer(daemon, revision, None).await?;
    }
    let revision = revision.clone();
    Ok(run_git(daemon.repo(), move |repo| repo.set_deployed_branch(&revision)).await?)
}

/// Protects the git objects of a commit from garbage collection. Returns false if some of them are missing from the
/// local repository.
async fn protect_commit_if_complete(daemon: &Daemon, revision: Revision) -> Result<bool, GitError> {
    run_git(daemon.repo(), move |repo| Ok(repo.has_commit(&revision)? && repo.protect_from_gc(&revision).is_ok())).await
}

/// Asks one peer after another for the objects of a revision. `base` is a revision that this node already has.
async fn fetch_from_any_peer(
    daemon: &Daemon,
    revision: &Revision,
    base: Option<&Revision>,
) -> Result<(), MainBranchUpdateError> {
    let base_revision = base.map(ToString::to_string).unwrap_or_default();
    let mut failures = Vec::new();
    for peer in daemon.peers().addresses().into_keys() {
        match fetch_from_peer(daemon, &peer, revision, &base_revision).await {
            Ok(()) => return Ok(()),
            Err(error) => failures.push((peer, error)),
        }
    }
    Err(MainBranchUpdateError::PeersFailed(failures))
}

/// Downloads the git objects of a commit from one peer, as a packfile in several parts. After an error, the received
/// parts stay on disk, and the next call resumes the download.
async fn fetch_from_peer(
    daemon: &Daemon,
    peer: &NodeId,
    revision: &Revision,
    base_revision: &str,
) -> Result<(), GitTransferError> {
    while !daemon.shutdown_token().is_cancelled() {
        let PackDownloadProgress { pack, bytes } =
            run_git(daemon.repo(), |repo| Ok(repo.pack_download_progress())).await?;
        // Nodes of release 0.1 ignore `pack` and `from`, and send the whole pack.
        let path = format!("/node/git/pack?revision={revision}&have={base_revision}&pack={pack}&from={bytes}");
        let pack_part = daemon.peers().get(peer, &path, PACKFILE_REQUEST_TIMEOUT).await?;
        let revision = revision.clone();
        let is_complete =
            run_git(daemon.repo(), move |repo| repo.store_received_pack_part(&pack_part, &revision)).await?;
        if is_complete {
            return Ok(());
        }
    }
    Err(GitTransferError::ShuttingDown)
}

/// Stores a pushed revision on enough voters for a quorum. This node counts if it is a voter.
pub(crate) async fn store_commit_on_quorum(
    daemon: &Daemon,
    revision: &Revision,
    base: Option<&Revision>,
) -> Result<(), CommitReplicationError> {
    let voters = daemon.log().leadership().voters;
    let this_node = &daemon.node_config().name;
    let quorum = voters.len() / 2 + 1;
    let mut stored_count = usize::from(voters.contains(this_node));
    if stored_count >= quorum {
        return Ok(());
    }
    let pack = build_pack(daemon, revision.clone(), base.cloned()).await?;
    let mut pending_uploads = FuturesUnordered::new();
    for voter in voters.into_iter().filter(|voter| voter != this_node) {
        let pack = pack.clone();
        pending_uploads
            .push(async move { send_pack(daemon, &voter, pack, revision).await.map_err(|error| (voter, error)) });
    }
    let mut failures = Vec::new();
    while let Some(result) = pending_uploads.next().await {
        match result {
            Ok(()) => stored_count += 1,
            Err(failure) => failures.push(failure),
        }
        if stored_count >= quorum {
            return Ok(());
        }
    }
    Err(CommitReplicationError::TooFewVotersStored { stored_count, quorum, failures })
}

async fn send_pack(daemon: &Daemon, voter: &NodeId, pack: Bytes, revision: &Revision) -> Result<(), GitTransferError> {
    let path = format!("/node/git/pack?revision={revision}");
    match daemon.peers().post(voter, &path, pack, PACKFILE_REQUEST_TIMEOUT, RequestRetryPolicy::Idempotent).await {
        Ok(_) => Ok(()),
        // The voter lacks the base commit of this incremental packfile, so send a complete packfile.
        Err(NetError::Status { .. }) => {
            let full_pack = build_pack(daemon, revision.clone(), None).await?;
            daemon
                .peers()
                .post(voter, &path, full_pack, PACKFILE_REQUEST_TIMEOUT, RequestRetryPolicy::Idempotent)
                .await?;
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

/// Builds a git packfile with the objects of `revision`, except those that are reachable from `base`.
async fn build_pack(daemon: &Daemon, revision: Revision, base: Option<Revision>) -> Result<Bytes, GitError> {
    run_git(daemon.repo(), move |repo| repo.pack(&revision, base.as_slice())).await.map(Bytes::from)
}

fn describe_failures(failures: &[(NodeId, GitTransferError)]) -> String {
    let descriptions: Vec<String> = failures.iter().map(|(node, error)| format!("{node}: {error}")).collect();
    descriptions.join("; ")
}
