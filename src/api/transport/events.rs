//! The events that a node remembers, and the rules for adding and reading them.
//!
//! Events arrive from the log and can be read at once. A little later the daemon records them in the [`History`],
//! together with what ran where, and writes that to disk. After a restart the history supplies the earlier events.
//!
//! Invariants: events are ordered by their log index, and none is stored twice. The events of one log entry are
//! returned together by [`EventStore::after`].

use super::lock;
use crate::report::history::{History, HistoryDelta};
use crate::types::Marks;
use hafen_model::LogIndex;
use hafen_state::Event;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard};
use tokio::sync::watch;

/// The maximum number of events kept for lists and streams. This covers days of a quiet cluster, and all events of a
/// long incident.
const MAX_RECENT_EVENTS: usize = 10_000;

/// The events of this node: the newest ones for lists and streams, and the history of the last 30 days.
#[derive(Default)]
pub struct EventStore {
    recent_events: Mutex<VecDeque<Event>>,
    /// Lock this before `recent_events` if both are needed.
    history: Mutex<History>,
    applied_index: watch::Sender<LogIndex>,
}

impl EventStore {
    /// Adds the events of the log entries up to `applied_index`, and wakes those who wait for events.
    pub fn append(&self, events: &[Event], applied_index: LogIndex) {
        let mut recent_events = lock(&self.recent_events);
        // After a restart, the log replays entries whose events were already restored from the history.
        let last_index = recent_events.back().map(|event| event.index);
        recent_events.extend(events.iter().filter(|event| Some(event.index) > last_index).cloned());
        let excess_count = recent_events.len().saturating_sub(MAX_RECENT_EVENTS);
        recent_events.drain(..excess_count);
        drop(recent_events);
        self.applied_index.send_replace(applied_index);
    }

    /// Takes over the history that was loaded from disk after a restart of the daemon. Its events are inserted before
    /// those that have arrived since the start.
    pub fn restore(&self, history: History) {
        let mut recent_events = lock(&self.recent_events);
        let first_index = recent_events.front().map_or(LogIndex(u64::MAX), |event| event.index);
        let stored_events_newest_first = history.deltas().iter().flat_map(|delta| &delta.events).rev();
        for event in stored_events_newest_first.filter(|event| event.index < first_index).take(MAX_RECENT_EVENTS) {
            recent_events.push_front(event.clone());
        }
        drop(recent_events);
        *self.history() = history;
    }

    /// Adds the events up to the log entry `index` to the history. `resource_statuses` says what runs where now.
    /// `now_ms` is the timestamp to use if there is no event to take one from. Returns whether the history has changed.
    pub fn record_history(&self, index: LogIndex, resource_statuses: &BTreeMap<String, Marks>, now_ms: u64) -> bool {
        let mut history = self.history();
        let recorded_index = LogIndex(history.deltas().back().map_or(0, |delta| delta.index));
        if index <= recorded_index {
            return false;
        }
        let mut events = self.after(recorded_index, usize::MAX);
        events.retain(|event| event.index <= index);
        let changed_statuses = history.changed_resource_statuses(resource_statuses);
        if events.is_empty() && changed_statuses.is_empty() {
            return false;
        }
        let at_ms = events.last().map_or(now_ms, |event| event.at_ms);
        history.add(HistoryDelta { index: index.0, at_ms, events, marks: changed_statuses });
        true
    }

    /// The events after an index, oldest first. The result may exceed `limit`, because the events of one log entry are
    /// never split.
    pub fn after(&self, index: LogIndex, limit: usize) -> Vec<Event> {
        let recent_events = lock(&self.recent_events);
        let start_position = recent_events.partition_point(|event| event.index <= index);
        let mut events: Vec<Event> = Vec::new();
        for event in recent_events.range(start_position..) {
            let is_same_entry = events.last().is_some_and(|last| last.index == event.index);
            if events.len() >= limit && !is_same_entry {
                break;
            }
            events.push(event.clone());
        }
        events
    }

    /// The newest `limit` events, oldest first.
    pub fn newest(&self, limit: usize) -> Vec<Event> {
        let recent_events = lock(&self.recent_events);
        recent_events.range(recent_events.len().saturating_sub(limit)..).cloned().collect()
    }

    /// Locks the history. Do not hold the lock across an `await`.
    pub fn history(&self) -> MutexGuard<'_, History> {
        lock(&self.history)
    }

    /// The last log entry whose events have been added.
    pub fn applied_index(&self) -> LogIndex {
        *self.applied_index.borrow()
    }

    /// A receiver that is notified whenever [`Self::applied_index`] changes.
    pub fn subscribe(&self) -> watch::Receiver<LogIndex> {
        self.applied_index.subscribe()
    }

    /// Like [`Self::after`], but waits until there is at least one event.
    pub async fn wait_for_events_after(&self, index: LogIndex, limit: usize) -> Vec<Event> {
        let mut applied_index = self.subscribe();
        loop {
            let events = self.after(index, limit);
            if !events.is_empty() {
                return events;
            }
            // `changed` fails only if the sender was dropped, and `self` owns the sender.
            let _ = applied_index.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use hafen_state::EventKind;

    fn events_at(indexes: &[u64]) -> Vec<Event> {
        let mut events = Vec::new();
        for &index in indexes {
            events.push(Event {
                index: LogIndex(index),
                at_ms: index,
                kind: EventKind::Joined,
                node: None,
                instance: None,
                reason: None,
                text: String::new(),
                details: None,
                bookkeeping: false,
            });
        }
        events
    }

    #[test]
    fn a_page_ends_with_a_complete_entry() {
        let store = EventStore::default();
        store.append(&events_at(&[1, 2, 3, 3, 4]), LogIndex(4));
        assert_eq!(store.after(LogIndex(1), 2), events_at(&[2, 3, 3]));
        assert_eq!(store.newest(2), events_at(&[3, 4]));
    }

    #[test]
    fn a_follower_sleeps_through_entries_without_events() {
        let store = EventStore::default();
        let mut next_events = std::pin::pin!(store.wait_for_events_after(LogIndex(1), 10));
        store.append(&[], LogIndex(2));
        assert_eq!(next_events.as_mut().now_or_never(), None);
        store.append(&events_at(&[3]), LogIndex(3));
        assert_eq!(next_events.now_or_never(), Some(events_at(&[3])));
    }

    #[test]
    fn the_history_gets_each_event_once() {
        let store = EventStore::default();
        store.append(&events_at(&[1, 2]), LogIndex(2));
        assert!(store.record_history(LogIndex(1), &BTreeMap::new(), 0));
        assert!(!store.record_history(LogIndex(1), &BTreeMap::new(), 0));
        assert!(store.record_history(LogIndex(2), &BTreeMap::new(), 0));
        assert!(!store.record_history(LogIndex(3), &BTreeMap::new(), 0), "entry 3 has changed nothing");
        let recorded_events: Vec<Event> =
            store.history().deltas().iter().flat_map(|delta| delta.events.clone()).collect();
        assert_eq!(recorded_events, events_at(&[1, 2]));
    }

    #[test]
    fn replayed_entries_do_not_repeat_restored_events() {
        for restores_first in [true, false] {
            let mut history = History::default();
            history.add(HistoryDelta { index: 2, events: events_at(&[1, 2]), ..HistoryDelta::default() });
            let store = EventStore::default();
            if restores_first {
                store.restore(history);
                store.append(&events_at(&[2, 3]), LogIndex(3));
            } else {
                store.append(&events_at(&[2, 3]), LogIndex(3));
                store.restore(history);
            }
            assert_eq!(store.newest(usize::MAX), events_at(&[1, 2, 3]));
        }
    }
}
