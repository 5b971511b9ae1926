//! What a node remembers of the last 30 days: the events, and what ran where. Pure.

use crate::types::{MapView, Marks, OverviewView};
use crate::{ApiError, ErrorCode};
use hafen_state::Event;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

const KEPT_MS: u64 = 30 * 24 * 3_600_000;
/// The most events and changed rows: about 10 MB. A cluster that has more in 30 days remembers fewer days.
const MAX_WEIGHT: usize = 50_000;

/// What has changed up to an entry of the log. It is stored as a line of JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Moment {
    pub index: u64,
    pub at_ms: u64,
    pub events: Vec<Event>,
    /// The marks that have changed, by resource. The oldest moment has all marks.
    pub marks: BTreeMap<String, Marks>,
}

#[derive(Default)]
pub struct Past {
    moments: VecDeque<Moment>,
    newest: BTreeMap<String, Marks>,
    /// The weight of all moments but the oldest.
    weight: usize,
}

impl Moment {
    fn weight(&self) -> usize {
        self.events.len() + self.marks.len()
    }

    fn apply_to(&self, all: &mut BTreeMap<String, Marks>) {
        for (name, marks) in &self.marks {
            if marks.is_empty() {
                all.remove(name)
            } else {
                all.insert(name.clone(), marks.clone())
            };
        }
    }
}

impl Past {
    /// All moments, the oldest first.
    pub fn moments(&self) -> &VecDeque<Moment> {
        &self.moments
    }

    /// What differs between the newest moment and these marks.
    pub fn changes(&self, now: &BTreeMap<String, Marks>) -> BTreeMap<String, Marks> {
        let changed = now.keys().chain(self.newest.keys()).filter(|name| now.get(*name) != self.newest.get(*name));
        changed.map(|name| (name.clone(), now.get(name).cloned().unwrap_or_default())).collect()
    }

    pub fn add(&mut self, moment: Moment) {
        moment.apply_to(&mut self.newest);
        self.weight += if self.moments.is_empty() { 0 } else { moment.weight() };
        let from_ms = moment.at_ms.saturating_sub(KEPT_MS);
        self.moments.push_back(moment);
        while self.moments.get(1).is_some_and(|second| second.at_ms < from_ms || self.weight > MAX_WEIGHT) {
            let mut all = self.moments.pop_front().unwrap_or_default().marks;
            self.weight -= self.moments[0].weight();
            self.moments[0].apply_to(&mut all);
            self.moments[0].marks = all;
        }
    }

    /// Since when a resource has run nowhere.
    pub fn away_since_ms(&self, name: &str) -> Option<u64> {
        let changes = self.moments.iter().rev().filter_map(|moment| Some((moment.at_ms, moment.marks.get(name)?)));
        changes.take_while(|(_, marks)| !marks.values().any(|mark| mark.serves())).last().map(|(at_ms, _)| at_ms)
    }

    /// The first time that is shown.
    pub fn begins_ms(&self, now_ms: u64) -> u64 {
        self.moments.front().map_or(now_ms, |first| first.at_ms).max(now_ms.saturating_sub(KEPT_MS))
    }

    /// The position of the moment that shows an entry.
    pub fn place_of(&self, index: u64) -> Option<usize> {
        let first = |moment: &Moment| moment.events.first().map_or(moment.index, |event| event.index.0);
        self.moments.partition_point(|moment| first(moment) <= index).checked_sub(1)
    }

    /// The cluster as it was, in the rows of today.
    pub fn overview(&self, index: u64, mut today: MapView) -> Result<OverviewView, ApiError> {
        let forgotten = || ApiError::new(ErrorCode::NoSuchObject, format!("this node does not remember entry {index}"));
        let place = self.place_of(index).ok_or_else(|| forgotten().hint("`hafen events` lists the entries"))?;
        let (mut marks, moment) = (BTreeMap::new(), &self.moments[place]);
        self.moments.range(..=place).for_each(|moment| moment.apply_to(&mut marks));
        today.nodes.iter_mut().for_each(|node| (node.lost, node.capacity) = (false, None));
        let verdict = moment.events.last().map(|event| event.text.clone()).unwrap_or_default();
        Ok(OverviewView {
            index: moment.index,
            at_ms: moment.at_ms,
            verdict,
            map: today.with(marks),
            ..Default::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Mark;

    #[test]
    fn what_ran_before_the_thirty_days_still_shows_in_them() {
        let mut past = Past::default();
        let on = |node: u64| Marks::from([(format!("n{node}"), Mark::Runs)]);
        for day in 0..=40 {
            let mut now = BTreeMap::from([("moves".to_owned(), on(day)), ("stays".to_owned(), on(0))]);
            now.extend((day < 20).then(|| ("goes".to_owned(), on(0))));
            past.add(Moment { index: day, at_ms: day * KEPT_MS / 30, marks: past.changes(&now), events: Vec::new() });
        }
        let at = |day| {
            Some(past.overview(day, MapView::default()).ok()?.map.rows.into_iter().map(|row| row.marks).collect())
        };
        assert_eq!([8, 10, 20].map(at), [None, Some(vec![on(0), on(10), on(0)]), Some(vec![on(20), on(0)])]);
    }
}
