//! The queue of notifications, and when each receiver gets its next message.
//!
//! Invariants: a receiver gets every notification at least once and in order, or learns how many were dropped. One
//! message carries all that is waiting, so the limit on messages delays notifications and loses none.

use crate::apply::truncate;
use crate::clock::ClockCorrection;
use hafen_model::NodeId;
use hafen_model::notify::NotificationKind;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Beyond this number, the oldest notification is dropped. It is more than anybody reads in one message.
pub(super) const MAX_QUEUED: usize = 100;
const MAX_TEXT_CHARS: usize = 3_000;
const MAX_ERROR_CHARS: usize = 300;
/// A receiver gets this many messages at once, which covers a failover. After that it gets one in each interval,
/// unless the message is urgent.
pub(super) const MESSAGE_BURST: u64 = 10;
pub(super) const MESSAGE_INTERVAL_MS: u64 = 300_000;
/// The pause after a failed attempt. It doubles up to [`MESSAGE_INTERVAL_MS`].
const FIRST_RETRY_PAUSE_MS: u64 = 2_000;
/// These attempts take about a day. After them, only a new notification, a test or a commit causes another.
pub(super) const MAX_ATTEMPTS: u32 = 300;
/// A receiver counts as failing after this many attempts, so that its restart does not degrade the cluster.
const ATTEMPTS_UNTIL_FAILING: u32 = 5;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NotificationOutbox {
    last_number: u64,
    /// The notifications that some receiver still lacks, with consecutive numbers.
    queue: VecDeque<Notification>,
    receivers: BTreeMap<String, ReceiverRecord>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    pub number: u64,
    pub at_ms: u64,
    pub kind: NotificationKind,
    pub node: Option<NodeId>,
    pub text: String,
    /// The services that are down.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub services: BTreeSet<String>,
}

/// The content of one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    pub notifications: Vec<Notification>,
    /// How many earlier notifications the receiver will never get.
    pub dropped_count: u64,
}

/// The result of sending a [`Batch`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryAttempt {
    pub receiver: String,
    pub last_number: u64,
    /// By the clock with which [`NotificationOutbox::due_batches`] is called.
    pub ended_ms: u64,
    /// None if the receiver has accepted the message.
    pub error: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct ReceiverRecord {
    delivered_number: u64,
    /// The newest notification that was queued at the last attempt.
    attempted_number: u64,
    next_attempt_ms: u64,
    /// When the receiver may get a whole burst again.
    burst_restored_ms: u64,
    failure_count: u32,
    last_error: String,
}

impl NotificationOutbox {
    pub(crate) fn correct_times(&mut self, correction: ClockCorrection) {
        for receiver in self.receivers.values_mut() {
            correction.shift(&mut receiver.next_attempt_ms);
            correction.shift(&mut receiver.burst_restored_ms);
        }
    }

    pub fn has_receivers(&self) -> bool {
        !self.receivers.is_empty()
    }

    /// A new receiver also gets what is still queued, because it may be a corrected one under another name.
    pub fn set_receivers<'a>(&mut self, names: impl IntoIterator<Item = &'a String>) {
        let mut previous_records = std::mem::take(&mut self.receivers);
        for name in names {
            let new_record = ReceiverRecord { delivered_number: self.last_removed_number(), ..Default::default() };
            self.receivers.insert(name.clone(), previous_records.remove(name).unwrap_or(new_record));
        }
        self.remove_delivered();
    }

    /// Changes nothing without receivers, so that the state stays equal to that of older versions.
    pub fn queue(&mut self, at_ms: u64, kind: NotificationKind, node: Option<&NodeId>, text: &str) {
        if !self.has_receivers() {
            return;
        }
        if self.queue.len() == MAX_QUEUED {
            self.queue.pop_front();
        }
        self.last_number += 1;
        let text = truncate(text, MAX_TEXT_CHARS);
        self.queue.push_back(Notification {
            number: self.last_number,
            at_ms,
            kind,
            node: node.cloned(),
            text,
            services: BTreeSet::new(),
        });
    }

    pub(super) fn queue_outage(&mut self, at_ms: u64, services: &BTreeSet<String>, text: &str) {
        self.queue(at_ms, NotificationKind::Down, None, text);
        if let Some(notification) = self.queue.back_mut() {
            notification.services.clone_from(services);
        }
    }

    /// The messages to send now, by receiver.
    pub fn due_batches(&self, now_ms: u64) -> BTreeMap<String, Batch> {
        let mut batches = BTreeMap::new();
        for (name, record) in &self.receivers {
            let has_given_up = record.failure_count >= MAX_ATTEMPTS && record.attempted_number == self.last_number;
            if record.delivered_number == self.last_number || has_given_up {
                continue;
            }
            let missing = self.queue.iter().filter(|notification| notification.number > record.delivered_number);
            let may_skip_pause = missing.clone().any(|notification| record.may_skip_pause_for(notification));
            // A longer pause was counted from a time that has been corrected since.
            let is_paused = (1..=2 * MESSAGE_INTERVAL_MS).contains(&record.next_attempt_ms.saturating_sub(now_ms));
            if is_paused && !may_skip_pause {
                continue;
            }
            let dropped_count = self.last_removed_number().saturating_sub(record.delivered_number);
            batches.insert(name.clone(), Batch { notifications: missing.cloned().collect(), dropped_count });
        }
        batches
    }

    /// Ignores the late or repeated result for notifications that are delivered.
    pub fn record_attempt(&mut self, attempt: &DeliveryAttempt) {
        let Some(record) = self.receivers.get_mut(&attempt.receiver) else { return };
        if attempt.last_number <= record.delivered_number || attempt.last_number > self.last_number {
            return;
        }
        record.attempted_number = self.last_number;
        match &attempt.error {
            Some(error) => record.record_failure(attempt.ended_ms, error),
            None => record.record_delivery(attempt.ended_ms, attempt.last_number),
        }
        self.remove_delivered();
    }

    /// Ends the pause after a failed attempt.
    pub(super) fn retry_now(&mut self, receiver: &str) {
        if let Some(record) = self.receivers.get_mut(receiver).filter(|record| record.failure_count > 0) {
            record.next_attempt_ms = 0;
            record.failure_count = record.failure_count.min(ATTEMPTS_UNTIL_FAILING);
        }
    }

    /// The last error of a receiver that has failed several times in a row.
    pub fn lasting_error(&self, receiver: &str) -> Option<&str> {
        let record = self.receivers.get(receiver)?;
        (record.failure_count >= ATTEMPTS_UNTIL_FAILING).then_some(&record.last_error)
    }

    fn last_removed_number(&self) -> u64 {
        self.last_number - self.queue.len() as u64
    }

    fn remove_delivered(&mut self) {
        let delivered_to_all = self.receivers.values().map(|record| record.delivered_number).min().unwrap_or(u64::MAX);
        self.queue.retain(|notification| notification.number > delivered_to_all);
    }
}

impl ReceiverRecord {
    /// After a failure, an urgent notification gets one attempt at once. The receiver may only refuse an earlier one.
    fn may_skip_pause_for(&self, notification: &Notification) -> bool {
        notification.kind.is_urgent() && (self.failure_count == 0 || notification.number > self.attempted_number)
    }

    fn record_delivery(&mut self, now_ms: u64, last_number: u64) {
        self.delivered_number = last_number;
        // An urgent message may exceed the limit, and must not delay the next one by more than one interval.
        let latest_restored_ms = now_ms.saturating_add(MESSAGE_BURST * MESSAGE_INTERVAL_MS);
        self.burst_restored_ms =
            self.burst_restored_ms.max(now_ms).saturating_add(MESSAGE_INTERVAL_MS).min(latest_restored_ms);
        self.next_attempt_ms = self.burst_restored_ms.saturating_sub((MESSAGE_BURST - 1) * MESSAGE_INTERVAL_MS);
        self.failure_count = 0;
        self.last_error.clear();
    }

    fn record_failure(&mut self, now_ms: u64, error: &str) {
        let pause_ms = FIRST_RETRY_PAUSE_MS.saturating_mul(2_u64.saturating_pow(self.failure_count));
        self.next_attempt_ms = now_ms.saturating_add(pause_ms.min(MESSAGE_INTERVAL_MS));
        self.failure_count = self.failure_count.saturating_add(1);
        self.last_error = truncate(error, MAX_ERROR_CHARS);
    }
}

impl Batch {
    pub fn attempt(&self, receiver: &str, ended_ms: u64, error: Option<String>) -> DeliveryAttempt {
        let last_number = self.notifications.last().map_or(0, |notification| notification.number);
        DeliveryAttempt { receiver: receiver.to_owned(), last_number, ended_ms, error }
    }
}
