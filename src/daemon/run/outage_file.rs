//! Passes the [`OutageTimes`] of the reconciler on to the next daemon of this boot.

use crate::tasks::Tasks;
use hafen_fs::FileMode;
use hafen_model::Incarnation;
use hafen_reconcile::OutageTimes;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;

#[derive(Serialize, Deserialize)]
struct StoredOutage {
    incarnation: Incarnation,
    leader_lost_at: Option<Duration>,
    tie_began_at: Option<Duration>,
    last_peer_contact_at: Option<Duration>,
}

/// Returns a channel that holds the times of the previous daemon, and stores each value that is sent to it. A task does
/// the writing, because a disk that hangs must not stop the event loop.
pub(super) fn open(tasks: &Tasks, run_dir: &Path, incarnation: &Incarnation) -> watch::Sender<OutageTimes> {
    let path = run_dir.join("outage.json");
    let (sender, receiver) = watch::channel(read_previous(&path, incarnation).unwrap_or_default());
    tasks.spawn_uninterrupted("outage file", write_changes(path, incarnation.clone(), receiver));
    sender
}

/// An older file is ignored, because a daemon in between may have seen the outage end.
fn read_previous(path: &Path, incarnation: &Incarnation) -> Option<OutageTimes> {
    let StoredOutage { incarnation: writer, leader_lost_at, tie_began_at, last_peer_contact_at } =
        serde_json::from_slice(&std::fs::read(path).ok()?).ok()?;
    let is_previous = writer.boot == incarnation.boot && writer.counter + 1 == incarnation.counter;
    is_previous.then_some(OutageTimes { leader_lost_at, tie_began_at, last_peer_contact_at })
}

async fn write_changes(path: PathBuf, incarnation: Incarnation, mut times: watch::Receiver<OutageTimes>) {
    times.mark_changed();
    while times.changed().await.is_ok() {
        let OutageTimes { leader_lost_at, tie_began_at, last_peer_contact_at } = *times.borrow_and_update();
        let outage =
            StoredOutage { incarnation: incarnation.clone(), leader_lost_at, tie_began_at, last_peer_contact_at };
        let path = path.clone();
        let write = move || hafen_fs::replace_unsynced(&path, &serde_json::to_vec(&outage)?, FileMode::PRIVATE);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            tracing::warn!(%error, "failed to record when the leader was lost");
        }
    }
}
