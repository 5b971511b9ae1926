//! Stores this node's [`History`] in `DATA_DIR/past.jsonl`: the id of the cluster, and then one moment in each line.
//!
//! No decision depends on it. So it is not synced, a damaged line is skipped, and after an error it is written anew.

use crate::shared::{Daemon, MAX_EVENTS, lock};
use hafen_api::Backend;
use hafen_api::report::history::{History, HistoryDelta};
use hafen_api::report::overview::map;
use hafen_fs::FileMode;
use hafen_model::LogIndex;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Entries that follow each other within this time are one moment.
const DEBOUNCE: Duration = Duration::from_millis(250);

struct HistoryFile {
    daemon: Arc<Daemon>,
    path: PathBuf,
    /// The moments in the file. None: it must be written anew.
    line_count: Option<usize>,
}

pub(crate) async fn record_history(daemon: Arc<Daemon>, data_dir: PathBuf) {
    let (mut newest_index, path) = (daemon.newest_event_index.subscribe(), data_dir.join("past.jsonl"));
    let file = HistoryFile { daemon: Arc::clone(&daemon), path, line_count: None };
    let mut task = tokio::task::spawn_blocking(|| file.load());
    while let Ok(file) = task.await {
        tokio::select! {
            () = daemon.shutdown_token().cancelled() => return,
            _ = newest_index.changed() => tokio::time::sleep(DEBOUNCE).await,
        }
        task = tokio::task::spawn_blocking(|| file.append_delta());
    }
}

impl HistoryFile {
    fn load(self) -> Self {
        let (bytes, mut history) = (std::fs::read(&self.path).unwrap_or_default(), History::default());
        let mut lines = bytes.split(|byte| *byte == b'\n');
        if lines.next() == Some(self.daemon.parts.identity.cluster_id.as_bytes()) {
            lines.filter_map(|line| serde_json::from_slice(line).ok()).for_each(|delta| history.add(delta));
        }
        let mut event_buffer = lock(&self.daemon.event_buffer);
        let first_index = event_buffer.front().map_or(LogIndex(u64::MAX), |event| event.index);
        let earlier_events =
            history.deltas().iter().flat_map(|delta| &delta.events).rev().filter(|event| event.index < first_index);
        earlier_events.take(MAX_EVENTS).for_each(|event| event_buffer.push_front(event.clone()));
        drop(event_buffer);
        *lock(&self.daemon.api_cache.history) = history;
        self
    }

    fn append_delta(mut self) -> Self {
        let daemon = Arc::clone(&self.daemon);
        let (index, marks) = (daemon.newest_event_index.borrow().0, map::current_marks(&daemon.state()));
        let mut history = lock(&daemon.api_cache.history);
        let last_index = history.deltas().back().map_or(0, |delta| delta.index);
        let mut events = daemon.events(LogIndex(last_index), usize::MAX);
        events.retain(|event| event.index.0 <= index);
        let at_ms = events.last().map_or_else(|| daemon.agreed_ms(), |event| event.at_ms);
        let delta = HistoryDelta { index, at_ms, events, marks: history.changed_marks(&marks) };
        if index <= last_index || delta.events.is_empty() && delta.marks.is_empty() {
            return self;
        }
        history.add(delta);
        let delta_count = history.deltas().len();
        let line_count = self.line_count.filter(|line_count| *line_count < 2 * delta_count);
        let unwritten = history.deltas().range(if line_count.is_some() { delta_count - 1 } else { 0 }..);
        let text: String =
            unwritten.filter_map(|delta| serde_json::to_string(delta).ok()).map(|line| line + "\n").collect();
        drop(history);
        daemon.api_cache.change_counter.send_modify(|count| *count += 1);
        let result = match line_count {
            Some(count) => append(&self.path, &text).map(|()| count + 1),
            None => self.rewrite(&text).map(|()| delta_count),
        };
        self.line_count = result.inspect_err(|error| tracing::info!(%error, "the events were not stored")).ok();
        self
    }

    fn rewrite(&self, text: &str) -> io::Result<()> {
        let content = format!("{}\n{text}", self.daemon.parts.identity.cluster_id);
        hafen_fs::replace_unsynced(&self.path, content.as_bytes(), FileMode::PRIVATE)
    }
}

fn append(path: &Path, text: &str) -> io::Result<()> {
    std::fs::File::options().append(true).open(path)?.write_all(text.as_bytes())
}
