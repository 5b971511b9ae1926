//! Stores this node's [`Past`] in `DATA_DIR/past.jsonl`: the id of the cluster, and then one moment in each line.
//!
//! No decision depends on it. So it is not synced, a damaged line is skipped, and after an error it is written anew.

use crate::shared::{Daemon, MAX_EVENTS, lock};
use hafen_api::Backend;
use hafen_api::report::history::{Moment, Past};
use hafen_api::report::overview::map;
use hafen_model::LogIndex;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Entries that follow each other within this time are one moment.
const GATHER: Duration = Duration::from_millis(250);

struct Journal {
    daemon: Arc<Daemon>,
    path: PathBuf,
    /// The moments in the file. None: it must be written anew.
    lines: Option<usize>,
}

pub(crate) async fn keep(daemon: Arc<Daemon>, data_dir: PathBuf) {
    let (mut newest, path) = (daemon.newest.subscribe(), data_dir.join("past.jsonl"));
    let journal = Journal { daemon: Arc::clone(&daemon), path, lines: None };
    let mut work = tokio::task::spawn_blocking(|| journal.read());
    while let Ok(journal) = work.await {
        tokio::select! {
            () = daemon.end().cancelled() => return,
            _ = newest.changed() => tokio::time::sleep(GATHER).await,
        }
        work = tokio::task::spawn_blocking(|| journal.add());
    }
}

impl Journal {
    fn read(self) -> Self {
        let (bytes, mut past) = (std::fs::read(&self.path).unwrap_or_default(), Past::default());
        let mut lines = bytes.split(|byte| *byte == b'\n');
        if lines.next() == Some(self.daemon.parts.identity.cluster_id.as_bytes()) {
            lines.filter_map(|line| serde_json::from_slice(line).ok()).for_each(|moment| past.add(moment));
        }
        let mut history = lock(&self.daemon.history);
        let first = history.front().map_or(LogIndex(u64::MAX), |event| event.index);
        let earlier = past.moments().iter().flat_map(|moment| &moment.events).rev().filter(|event| event.index < first);
        earlier.take(MAX_EVENTS).for_each(|event| history.push_front(event.clone()));
        drop(history);
        *lock(&self.daemon.kept.past) = past;
        self
    }

    fn add(mut self) -> Self {
        let daemon = Arc::clone(&self.daemon);
        let (index, marks) = (daemon.newest.borrow().0, map::marks(&daemon.state()));
        let mut past = lock(&daemon.kept.past);
        let last = past.moments().back().map_or(0, |moment| moment.index);
        let mut events = daemon.events(LogIndex(last), usize::MAX);
        events.retain(|event| event.index.0 <= index);
        let at_ms = events.last().map_or_else(|| daemon.agreed_ms(), |event| event.at_ms);
        let moment = Moment { index, at_ms, events, marks: past.changes(&marks) };
        if index <= last || moment.events.is_empty() && moment.marks.is_empty() {
            return self;
        }
        past.add(moment);
        let kept = past.moments().len();
        let lines = self.lines.filter(|lines| *lines < 2 * kept);
        let new = past.moments().range(if lines.is_some() { kept - 1 } else { 0 }..);
        let text: String =
            new.filter_map(|moment| serde_json::to_string(moment).ok()).map(|line| line + "\n").collect();
        drop(past);
        daemon.kept.changes.send_modify(|count| *count += 1);
        let written = match lines {
            Some(lines) => write(&self.path, &text, true).map(|()| lines + 1),
            None => self.replace(&text).map(|()| kept),
        };
        self.lines = written.inspect_err(|error| tracing::info!(%error, "the events were not stored")).ok();
        self
    }

    fn replace(&self, text: &str) -> io::Result<()> {
        let new = self.path.with_extension("new");
        let written = write(&new, &format!("{}\n{text}", self.daemon.parts.identity.cluster_id), false);
        written.and_then(|()| std::fs::rename(&new, &self.path)).inspect_err(|_| _ = std::fs::remove_file(&new))
    }
}

fn write(path: &Path, text: &str, appends: bool) -> io::Result<()> {
    let mut options = std::fs::File::options();
    options
        .write(true)
        .append(appends)
        .create(!appends)
        .truncate(!appends)
        .mode(0o600)
        .open(path)?
        .write_all(text.as_bytes())
}
