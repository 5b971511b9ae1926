//! Reads the manifests of the target from this node's repository.

use super::git::{GitError, run_git};
use crate::shared::Daemon;
use hafen_api::ApiError;
use hafen_manifest::{self as manifest, SourceFile};
use hafen_model::{ManifestListing, Revision};
use hafen_state::State;

/// The revision and the manifests of the target. None before the first push.
pub(crate) async fn read_target_manifests(
    daemon: &Daemon,
    state: &State,
) -> Result<Option<(Revision, ManifestListing)>, GitError> {
    with_target_files(daemon, state, manifest::listing).await
}

/// The revision of the target, and what `read` makes of its files on a blocking thread. None before the first push.
pub(super) async fn with_target_files<T: Send + 'static>(
    daemon: &Daemon,
    state: &State,
    read: impl FnOnce(&[SourceFile]) -> T + Send + 'static,
) -> Result<Option<(Revision, T)>, GitError> {
    let Some(target) = &state.target else { return Ok(None) };
    let source = state.spec().and_then(|spec| spec.cluster.source.as_ref());
    let dir = source.map(|source| source.path.clone()).unwrap_or_default();
    let revision = target.revision.clone();
    run_git(daemon.repo(), move |repo| {
        let tree = super::revision::read_manifests(repo, &revision, &dir)?;
        Ok(Some((revision, read(&tree.files))))
    })
    .await
}

pub(crate) fn unreadable_target_error(error: impl std::fmt::Display) -> ApiError {
    ApiError::internal(format!("cannot read the deployed revision: {error}"))
}
