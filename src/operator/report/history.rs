//! What a node remembers of the last 30 days: the events, and what ran where. This module does no I/O.

use super::events::EventLine;
use super::redaction::redacted_event;
use crate::types::{MapNode, MapView, Marks, OverviewView};
use crate::{ApiError, ErrorCode};
use hafen_state::Event;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

const HISTORY_RETENTION_MS: u64 = 30 * 24 * 3_600_000;
/// The maximum number of events plus changes of resources in the history, which is about 10 MB. A busier cluster
/// remembers fewer days.
const MAX_HISTORY_ITEMS: usize = 50_000;

/// One step of the history: what changed since the previous step, up to the log entry `index`. It is stored as a line
/// of JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryDelta {
    pub index: u64,
    pub at_ms: u64,
    pub events: Vec<Event>,
    /// For each resource whose status changed: its new status on each node. The oldest delta lists all resources.
    pub marks: BTreeMap<String, Marks>,
}

/// The events and status changes of the last 30 days, as a list of steps (deltas). When a step expires, its resource
/// statuses are merged into the next step, so that the oldest step always lists all resources.
#[derive(Default)]
pub struct History {
    deltas: VecDeque<HistoryDelta>,
    latest_resource_statuses: BTreeMap<String, Marks>,
    /// The size of the history: the number of events and of status changes of resources. The oldest step does not
    /// count, because it lists all resources.
    event_and_change_count: usize,
}

impl HistoryDelta {
    fn event_and_change_count(&self) -> usize {
        self.events.len() + self.marks.len()
    }

    fn apply_to(&self, resource_statuses: &mut BTreeMap<String, Marks>) {
        for (name, marks) in &self.marks {
            if marks.is_empty() {
                resource_statuses.remove(name);
            } else {
                resource_statuses.insert(name.clone(), marks.clone());
            }
        }
    }

    /// The index of the earliest Raft log entry whose changes are recorded in this step of the history.
    fn first_log_index(&self) -> u64 {
        self.events.first().map_or(self.index, |event| event.index.0)
    }
}

impl History {
    /// All steps of the history, the oldest first. Each holds the changes since the step before it.
    pub fn deltas(&self) -> &VecDeque<HistoryDelta> {
        &self.deltas
    }

    /// The resources whose status per node differs from the last one that the history has recorded, with their current
    /// status. A resource that is no longer on any node gets an empty entry.
    pub fn changed_resource_statuses(
        &self,
        resource_statuses_by_node: &BTreeMap<String, Marks>,
    ) -> BTreeMap<String, Marks> {
        let mut changed_resources = BTreeMap::new();
        for name in resource_statuses_by_node.keys().chain(self.latest_resource_statuses.keys()) {
            let marks = resource_statuses_by_node.get(name);
            if marks != self.latest_resource_statuses.get(name) {
                changed_resources.insert(name.clone(), marks.cloned().unwrap_or_default());
            }
        }
        changed_resources
    }

    /// Appends a step to the history. The oldest steps are dropped if they are expired, or if the history is too large.
    pub fn add(&mut self, delta: HistoryDelta) {
        delta.apply_to(&mut self.latest_resource_statuses);
        if !self.deltas.is_empty() {
            self.event_and_change_count += delta.event_and_change_count();
        }
        let cutoff_ms = delta.at_ms.saturating_sub(HISTORY_RETENTION_MS);
        self.deltas.push_back(delta);
        while self
            .deltas
            .get(1)
            .is_some_and(|second| second.at_ms < cutoff_ms || self.event_and_change_count > MAX_HISTORY_ITEMS)
        {
            let mut resource_statuses = self.deltas.pop_front().unwrap_or_default().marks;
            self.event_and_change_count -= self.deltas[0].event_and_change_count();
            self.deltas[0].apply_to(&mut resource_statuses);
            self.deltas[0].marks = resource_statuses;
        }
    }

    /// The history as a viewer may read it.
    pub fn redacted(&self) -> Self {
        let mut history = Self::default();
        for delta in &self.deltas {
            history.add(HistoryDelta { events: delta.events.iter().map(redacted_event).collect(), ..delta.clone() });
        }
        history
    }

    /// The time since which a resource has run on no node. None if it runs.
    pub fn down_since_ms(&self, name: &str) -> Option<u64> {
        let mut since_ms = None;
        for delta in self.deltas.iter().rev() {
            let Some(marks) = delta.marks.get(name) else { continue };
            if marks.values().any(|mark| mark.serves()) {
                break;
            }
            since_ms = Some(delta.at_ms);
        }
        since_ms
    }

    /// The earliest time that the history covers.
    pub fn start_ms(&self, now_ms: u64) -> u64 {
        self.deltas.front().map_or(now_ms, |first| first.at_ms).max(now_ms.saturating_sub(HISTORY_RETENTION_MS))
    }

    /// The position in the history of the step that records the Raft log entry `index`. None if the entry is older than
    /// the whole history.
    pub fn delta_position_of_log_index(&self, index: u64) -> Option<usize> {
        self.deltas.partition_point(|delta| delta.first_log_index() <= index).checked_sub(1)
    }

    /// The overview as it was at the past log entry `index`. It uses the rows and columns of `current_map`, filled with
    /// what ran where at that time.
    pub fn overview_at(&self, index: u64, mut current_map: MapView) -> Result<OverviewView, ApiError> {
        let Some(position) = self.delta_position_of_log_index(index) else {
            let error = ApiError::new(
                ErrorCode::NoSuchObject,
                format!("log entry {index} is older than the history on this node"),
            );
            return Err(error.hint("`hafen events` lists the available entries"));
        };
        let mut resource_statuses = BTreeMap::new();
        for delta in self.deltas.range(..=position) {
            delta.apply_to(&mut resource_statuses);
        }
        // The history does not record which nodes were lost, drained or in maintenance, nor how much of their
        // capacity was in use.
        for node in &mut current_map.nodes {
            *node = MapNode { name: node.name.clone(), rack: node.rack.clone(), ..MapNode::default() };
        }
        let delta = &self.deltas[position];
        let lines = delta.events.iter().map(EventLine::from);
        let headline = lines.max_by_key(|line| !line.is_bookkeeping()).map(EventLine::plain_text).unwrap_or_default();
        Ok(OverviewView {
            index: delta.index,
            at_ms: delta.at_ms,
            verdict_without_estimate: headline.clone(),
            verdict: headline,
            map: current_map.with(resource_statuses),
            ..Default::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Mark;

    #[test]
    fn marks_older_than_the_retention_period_still_show() {
        let mut history = History::default();
        let statuses_running_on = |node: u64| Marks::from([(format!("n{node}"), Mark::Runs)]);
        for day in 0..=40 {
            let mut resource_statuses_by_node = BTreeMap::from([
                ("moves".to_owned(), statuses_running_on(day)),
                ("stays".to_owned(), statuses_running_on(0)),
            ]);
            resource_statuses_by_node.extend((day < 20).then(|| ("goes".to_owned(), statuses_running_on(0))));
            history.add(HistoryDelta {
                index: day,
                at_ms: day * HISTORY_RETENTION_MS / 30,
                marks: history.changed_resource_statuses(&resource_statuses_by_node),
                events: Vec::new(),
            });
        }
        let statuses_on_day = |day| {
            Some(history.overview_at(day, MapView::default()).ok()?.map.rows.into_iter().map(|row| row.marks).collect())
        };
        assert_eq!(
            [8, 10, 20].map(statuses_on_day),
            [
                None,
                Some(vec![statuses_running_on(0), statuses_running_on(10), statuses_running_on(0)]),
                Some(vec![statuses_running_on(20), statuses_running_on(0)])
            ]
        );
    }
}
