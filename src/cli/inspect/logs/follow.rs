//! Reads the logs of a service again and again, and keeps what is new. Each request asks where the service runs, so
//! this follows it from node to node.

use crate::error::CliError;
use hafen_api::types::{LogLine, LogsView, ResourceLog};
use hafen_api::{Client, endpoints};
use std::collections::BTreeMap;
use std::time::Duration;

pub struct LogFollower<'a> {
    client: &'a Client,
    resource: &'a str,
    node: Option<&'a str>,
    positions: Positions,
}

impl<'a> LogFollower<'a> {
    pub const POLL_INTERVAL: Duration = Duration::from_secs(1);

    pub fn new(client: &'a Client, resource: &'a str, node: Option<&'a str>) -> Self {
        Self { client, resource, node, positions: Positions::default() }
    }

    /// The newest lines of each log. Only later ones count as new.
    pub async fn begin(&mut self, line_count: u16) -> Result<LogsView, CliError> {
        let view = self.read(line_count).await?;
        self.positions = Positions::at_end_of(&view.logs);
        Ok(view)
    }

    /// The logs that have new lines, with only those.
    pub async fn new_lines(&mut self) -> Result<Vec<ResourceLog>, CliError> {
        let mut logs = self.read(LogsView::DEFAULT_LINE_COUNT).await?.logs;
        if logs.iter().any(|log| self.positions.has_gap(log, LogsView::DEFAULT_LINE_COUNT)) {
            logs = self.read(LogsView::MAX_LINE_COUNT).await?.logs;
        }
        for log in &mut logs {
            let has_gap = self.positions.has_gap(log, LogsView::MAX_LINE_COUNT);
            self.positions.keep_new_lines(log);
            if has_gap && let Some(first) = log.lines.first() {
                let text = "lines are missing here, because they came too fast".to_owned();
                log.lines.insert(0, LogLine { at_ms: first.at_ms, source: "hafen".to_owned(), text });
            }
        }
        logs.retain(|log| !log.lines.is_empty());
        Ok(logs)
    }

    async fn read(&self, line_count: u16) -> Result<LogsView, CliError> {
        let mut query = vec![("lines", line_count.to_string())];
        query.extend(self.node.map(|node| ("node", node.to_owned())));
        Ok(self.client.call(endpoints::LOGS.argument(self.resource).query(&query)).await?)
    }
}

#[derive(Debug, Default)]
struct Positions {
    /// For each resource and node, the newest lines that were read. They all have the same time.
    last_lines: BTreeMap<(String, String), Vec<LogLine>>,
    /// The time of the newest line at the beginning. A log that appears later is read from here.
    start_ms: u64,
}

impl Positions {
    fn at_end_of(logs: &[ResourceLog]) -> Self {
        let mut positions = Self::default();
        for log in logs {
            positions.keep_new_lines(&mut log.clone());
        }
        positions.start_ms = logs.iter().flat_map(|log| &log.lines).map(|line| line.at_ms).max().unwrap_or(0);
        positions
    }

    /// The position of the first line that was not read yet.
    fn first_new_line(&self, log: &ResourceLog) -> usize {
        let Some(last_lines @ [.., last_line]) = self.last_lines.get(&key(log)).map(Vec::as_slice) else {
            return log.lines.partition_point(|line| line.at_ms <= self.start_ms);
        };
        // Equal lines may follow each other within a millisecond.
        let mut positions = (0..log.lines.len()).filter(|position| log.lines[*position] == *last_line);
        let repeat_count = last_lines.iter().filter(|line| *line == last_line).count();
        match positions.by_ref().take(repeat_count).last() {
            Some(position) => position + 1,
            None => log.lines.partition_point(|line| line.at_ms < last_line.at_ms),
        }
    }

    fn has_gap(&self, log: &ResourceLog, requested_count: u16) -> bool {
        log.lines.len() >= usize::from(requested_count) && self.first_new_line(log) == 0
    }

    fn keep_new_lines(&mut self, log: &mut ResourceLog) {
        let first_new_line = self.first_new_line(log);
        if let Some(newest) = log.lines.last() {
            let last_lines = log.lines.iter().filter(|line| line.at_ms == newest.at_ms).cloned().collect();
            self.last_lines.insert(key(log), last_lines);
        }
        log.lines.drain(..first_new_line);
    }
}

fn key(log: &ResourceLog) -> (String, String) {
    (log.resource.clone(), log.node.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(node: &str, lines: &[(u64, &str)]) -> ResourceLog {
        let line = |(at_ms, text): &(u64, &str)| LogLine { at_ms: *at_ms, source: String::new(), text: (*text).into() };
        ResourceLog { node: node.into(), lines: lines.iter().map(line).collect(), ..ResourceLog::default() }
    }

    #[test]
    fn each_line_is_new_once_also_on_the_next_node() {
        let mut positions = Positions::at_end_of(&[log("n1", &[(1, "a"), (5, "b")])]);
        for (mut read, new_texts) in [
            (log("n1", &[(1, "a"), (5, "b")]), ""),
            (log("n1", &[(5, "b"), (5, "b"), (5, "c")]), "bc"),
            (log("n1", &[]), ""),
            (log("n1", &[(5, "c"), (6, "d")]), "d"),
            (log("n2", &[(2, "x"), (7, "e")]), "e"),
        ] {
            positions.keep_new_lines(&mut read);
            assert_eq!(String::from_iter(read.lines.into_iter().map(|line| line.text)), new_texts);
        }
        assert!(positions.has_gap(&log("n2", &[(8, "g"), (9, "h")]), 2));
        assert!(!positions.has_gap(&log("n2", &[(7, "e"), (8, "f")]), 2));
    }
}
