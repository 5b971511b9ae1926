//! Stores this node's [`History`] in `DATA_DIR/past.jsonl`: the id of the cluster, and then one record of changes (a
//! delta) per line.
//!
//! The file is only informational. So it is written without fsync, a damaged line is skipped, and the whole file is
//! rewritten after a write error.

use crate::shared::Daemon;
use hafen_api::report::history::{History, HistoryDelta};
use hafen_api::report::overview::map;
use hafen_fs::FileMode;
use hafen_state::port::Log;
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const HISTORY_FILE_NAME: &str = "past.jsonl";
/// Log entries within this time are combined into one line of the history file.
const HISTORY_WRITE_DEBOUNCE: Duration = Duration::from_millis(250);

struct HistoryFile {
    daemon: Arc<Daemon>,
    path: PathBuf,
    /// The number of history records (deltas) in the file. `None` if the file must be rewritten completely.
    stored_delta_count: Option<usize>,
}

/// Restores the history from the file, and then records every change until the daemon ends.
pub(crate) async fn record_history(daemon: Arc<Daemon>, data_dir: PathBuf) {
    let mut applied_index = daemon.event_store.subscribe();
    let file =
        HistoryFile { daemon: Arc::clone(&daemon), path: data_dir.join(HISTORY_FILE_NAME), stored_delta_count: None };
    let mut task = tokio::task::spawn_blocking(move || {
        let history = file.load();
        file.daemon.viewer_event_store.restore(history.redacted());
        file.daemon.event_store.restore(history);
        file
    });
    loop {
        let mut file = task.await.expect("recording the history does not panic");
        if applied_index.changed().await.is_err() {
            return;
        }
        tokio::time::sleep(HISTORY_WRITE_DEBOUNCE).await;
        task = tokio::task::spawn_blocking(move || {
            file.record_changes();
            file
        });
    }
}

impl HistoryFile {
    /// Reads the file. The history is empty if the file is missing or belongs to another cluster.
    fn load(&self) -> History {
        let mut history = History::default();
        let bytes = std::fs::read(&self.path).unwrap_or_default();
        let mut lines = bytes.split(|byte| *byte == b'\n');
        if lines.next() != Some(self.cluster_id().as_bytes()) {
            return history;
        }
        for line in lines {
            if let Ok(delta) = serde_json::from_slice(line) {
                history.add(delta);
            }
        }
        history
    }

    /// Adds what has happened since the last call to the history and to the file.
    fn record_changes(&mut self) {
        let event_store = &self.daemon.event_store;
        let index = event_store.applied_index();
        let resource_statuses = map::resource_statuses_by_node(&self.daemon.log().state());
        let now_ms = self.daemon.log_clock_ms();
        self.daemon.viewer_event_store.record_history(index, &resource_statuses, now_ms);
        if !event_store.record_history(index, &resource_statuses, now_ms) {
            return;
        }
        self.daemon.api_cache.invalidate();
        self.stored_delta_count = match self.write() {
            Ok(stored_delta_count) => Some(stored_delta_count),
            Err(error) => {
                tracing::info!(%error, "failed to save the event history");
                None
            }
        };
    }

    /// Appends the newest delta, or rewrites the file once half of its lines have expired. Returns the number of deltas
    /// in the file.
    fn write(&self) -> io::Result<usize> {
        let history = self.daemon.event_store.history();
        let delta_count = history.deltas().len();
        // Both branches release the lock on the history before they write, so that a slow disk does not delay API
        // requests.
        if let Some(stored_delta_count) = self.stored_delta_count
            && stored_delta_count < 2 * delta_count
        {
            let line = to_json_lines(history.deltas().back());
            drop(history);
            File::options().append(true).open(&self.path)?.write_all(line.as_bytes())?;
            return Ok(stored_delta_count + 1);
        }
        let content = format!("{}\n{}", self.cluster_id(), to_json_lines(history.deltas()));
        drop(history);
        hafen_fs::replace_unsynced(&self.path, content.as_bytes(), FileMode::PRIVATE)?;
        Ok(delta_count)
    }

    fn cluster_id(&self) -> &str {
        &self.daemon.parts.identity.cluster_id
    }
}

fn to_json_lines<'a>(deltas: impl IntoIterator<Item = &'a HistoryDelta>) -> String {
    let mut text = String::new();
    for delta in deltas {
        if let Ok(line) = serde_json::to_string(delta) {
            text.push_str(&line);
            text.push('\n');
        }
    }
    text
}
