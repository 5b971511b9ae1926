//! What a node remembers of the last 30 days: the events, and what ran where. Pure.

use crate::types::{MapView, Marks, OverviewView};
use crate::{ApiError, ErrorCode};
use hafen_state::Event;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

const RETENTION_MS: u64 = 30 * 24 * 3_600_000;
/// The most events and changed rows: about 10 MB. A cluster that has more in 30 days remembers fewer days.
const MAX_HISTORY_ITEMS: usize = 50_000;

/// What has changed up to an entry of the log. It is stored as a line of JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HistoryDelta {
    pub index: u64,
    pub at_ms: u64,
    pub events: Vec<Event>,
    /// The marks that have changed, by resource. The oldest moment has all marks.
    pub marks: BTreeMap<String, Marks>,
}

#[derive(Default)]
pub struct History {
    deltas: VecDeque<HistoryDelta>,
    latest_marks: BTreeMap<String, Marks>,
    /// The weight of all moments but the oldest.
    item_count: usize,
}

impl HistoryDelta {
    fn item_count(&self) -> usize {
        self.events.len() + self.marks.len()
    }

    fn apply_to(&self, all_marks: &mut BTreeMap<String, Marks>) {
        for (name, marks) in &self.marks {
            if marks.is_empty() {
                all_marks.remove(name)
            } else {
                all_marks.insert(name.clone(), marks.clone())
            };
        }
    }
}

impl History {
    /// All moments, the oldest first.
    pub fn deltas(&self) -> &VecDeque<HistoryDelta> {
        &self.deltas
    }

    /// What differs between the newest moment and these marks.
    pub fn changed_marks(&self, current_marks: &BTreeMap<String, Marks>) -> BTreeMap<String, Marks> {
        let changed = current_marks
            .keys()
            .chain(self.latest_marks.keys())
            .filter(|name| current_marks.get(*name) != self.latest_marks.get(*name));
        changed.map(|name| (name.clone(), current_marks.get(name).cloned().unwrap_or_default())).collect()
    }

    pub fn add(&mut self, delta: HistoryDelta) {
        delta.apply_to(&mut self.latest_marks);
        self.item_count += if self.deltas.is_empty() { 0 } else { delta.item_count() };
        let cutoff_ms = delta.at_ms.saturating_sub(RETENTION_MS);
        self.deltas.push_back(delta);
        while self.deltas.get(1).is_some_and(|second| second.at_ms < cutoff_ms || self.item_count > MAX_HISTORY_ITEMS) {
            let mut all_marks = self.deltas.pop_front().unwrap_or_default().marks;
            self.item_count -= self.deltas[0].item_count();
            self.deltas[0].apply_to(&mut all_marks);
            self.deltas[0].marks = all_marks;
        }
    }

    /// Since when a resource has run nowhere.
    pub fn down_since_ms(&self, name: &str) -> Option<u64> {
        let changes = self.deltas.iter().rev().filter_map(|delta| Some((delta.at_ms, delta.marks.get(name)?)));
        changes.take_while(|(_, marks)| !marks.values().any(|mark| mark.serves())).last().map(|(at_ms, _)| at_ms)
    }

    /// The first time that is shown.
    pub fn start_ms(&self, now_ms: u64) -> u64 {
        self.deltas.front().map_or(now_ms, |first| first.at_ms).max(now_ms.saturating_sub(RETENTION_MS))
    }

    /// The position of the moment that shows an entry.
    pub fn position_of(&self, index: u64) -> Option<usize> {
        let first_index = |delta: &HistoryDelta| delta.events.first().map_or(delta.index, |event| event.index.0);
        self.deltas.partition_point(|delta| first_index(delta) <= index).checked_sub(1)
    }

    /// The cluster as it was, in the rows of today.
    pub fn overview_at(&self, index: u64, mut current_map: MapView) -> Result<OverviewView, ApiError> {
        let not_found = || ApiError::new(ErrorCode::NoSuchObject, format!("this node does not remember entry {index}"));
        let position = self.position_of(index).ok_or_else(|| not_found().hint("`hafen events` lists the entries"))?;
        let (mut marks, delta) = (BTreeMap::new(), &self.deltas[position]);
        self.deltas.range(..=position).for_each(|delta| delta.apply_to(&mut marks));
        current_map.nodes.iter_mut().for_each(|node| (node.lost, node.capacity) = (false, None));
        let verdict = delta.events.last().map(|event| event.text.clone()).unwrap_or_default();
        Ok(OverviewView {
            index: delta.index,
            at_ms: delta.at_ms,
            verdict,
            map: current_map.with(marks),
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
        let runs_on = |node: u64| Marks::from([(format!("n{node}"), Mark::Runs)]);
        for day in 0..=40 {
            let mut current_marks =
                BTreeMap::from([("moves".to_owned(), runs_on(day)), ("stays".to_owned(), runs_on(0))]);
            current_marks.extend((day < 20).then(|| ("goes".to_owned(), runs_on(0))));
            history.add(HistoryDelta {
                index: day,
                at_ms: day * RETENTION_MS / 30,
                marks: history.changed_marks(&current_marks),
                events: Vec::new(),
            });
        }
        let marks_on_day = |day| {
            Some(history.overview_at(day, MapView::default()).ok()?.map.rows.into_iter().map(|row| row.marks).collect())
        };
        assert_eq!(
            [8, 10, 20].map(marks_on_day),
            [None, Some(vec![runs_on(0), runs_on(10), runs_on(0)]), Some(vec![runs_on(20), runs_on(0)])]
        );
    }
}
