//! Passes the last state before this boot was fenced on to its later daemons, which go on stopping its services.

use crate::tasks::Tasks;
use hafen_fs::FileMode;
use hafen_model::BootId;
use hafen_state::State;
use hafen_state::storage::snapshot;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;

/// Returns a channel that holds the state that an earlier daemon has left, and stores a state that is sent to it. A task
/// does the writing, because a disk that hangs must not stop the event loop.
pub(super) fn open(tasks: &Tasks, run_dir: &Path, boot: &BootId) -> watch::Sender<Option<Arc<State>>> {
    let path = run_dir.join("state-before-fencing");
    // The directory may outlast the boot, so the file begins with a line that names it.
    let header = format!("{boot}\n").into_bytes();
    let (sender, receiver) = watch::channel(read(&path, &header).map(Arc::new));
    tasks.spawn_uninterrupted("fenced state file", write_changes(path, header, receiver));
    sender
}

fn read(path: &Path, header: &[u8]) -> Option<State> {
    let bytes = std::fs::read(path).ok()?;
    snapshot::decode(bytes.strip_prefix(header)?).ok()
}

async fn write_changes(path: PathBuf, header: Vec<u8>, mut states: watch::Receiver<Option<Arc<State>>>) {
    while states.changed().await.is_ok() {
        let Some(state) = states.borrow_and_update().clone() else { continue };
        let path = path.clone();
        let mut bytes = header.clone();
        let write = move || {
            bytes.extend(snapshot::encode(&state));
            hafen_fs::replace_unsynced(&path, &bytes, FileMode::PRIVATE)
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            tracing::warn!(%error, "failed to record which services this boot ran before it was fenced");
        }
    }
}
