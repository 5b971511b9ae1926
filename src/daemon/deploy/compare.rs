//! Compares manifests with the target.
//!
//! Input → output: files → all documents and fields that differ from the target's. This node's repository provides the
//! target's files. Before the first push every document counts as added.

use crate::shared::{Daemon, run_blocking_git};
use hafen_api::differences;
use hafen_api::types::DiffView;
use hafen_manifest::{self as manifest, SourceFile};
use hafen_model::{ManifestListing, Revision};
use hafen_state::State;
use hafen_state::port::Log;

/// The revision and the manifests of the target. The error says why they cannot be read.
pub(crate) async fn target_listing(
    daemon: &Daemon,
    state: &State,
) -> Result<Option<(Revision, ManifestListing)>, String> {
    let Some(target) = &state.target else { return Ok(None) };
    let source = state.spec().and_then(|spec| spec.cluster.source.clone());
    let (repo, revision) = (daemon.repo().clone(), target.revision.clone());
    let subdir = source.map(|source| source.path).unwrap_or_default();
    let read_listing = move || {
        let tree = super::revision::read_manifests(&repo, &revision, &subdir)?;
        Ok((revision, manifest::listing(&tree.files)))
    };
    run_blocking_git(read_listing).await.map(Some)
}

/// The changes from the target to these files.
pub(crate) async fn diff_with_target(daemon: &Daemon, files: &[SourceFile]) -> Result<DiffView, String> {
    let state = daemon.log().state();
    let (from, old) =
        target_listing(daemon, &state).await?.map(|(revision, listing)| (Some(revision), listing)).unwrap_or_default();
    Ok(DiffView { from: from.map(|revision| revision.to_string()), ..differences(&old, &manifest::listing(files)) })
}
