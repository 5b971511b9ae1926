//! Measures how long this node's disk and its peers take. The election timeouts grow with that, so that a slow disk or
//! link delays an election but does not prevent it.

use hafen_model::NodeId;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

const KEPT_SAMPLE_COUNT: usize = 5;
/// Older samples extend no timeout. An idle cluster writes every 30 s.
const MAX_SAMPLE_AGE: Duration = Duration::from_secs(40);
/// The timeouts grow no further than for this latency, so that a lost leader is replaced in the end.
const MAX_LATENCY: Duration = Duration::from_secs(2);
/// How many writes a leader or a voter may need between two of its messages. openraft sends nothing while it writes.
const WRITES_BETWEEN_MESSAGES: u32 = 4;

/// The latencies that have lasted for a while, for `hafen status`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SustainedLatencies {
    /// How long a write to this node's log takes.
    pub write: Duration,
    /// How long each follower takes to answer a heartbeat. Only the leader knows that.
    pub round_trips: BTreeMap<NodeId, Duration>,
}

/// When the newest operations of one kind began and ended.
#[derive(Debug, Default)]
struct Samples(VecDeque<Range<Instant>>);

impl Samples {
    fn push(&mut self, sample: Range<Instant>) {
        // Requests that have waited for the same stall count once.
        if self.0.front().is_none_or(|previous| previous.end <= sample.start) {
            self.0.push_front(sample);
            self.0.truncate(KEPT_SAMPLE_COUNT);
        }
    }

    /// The duration that all samples have reached. Zero while there are only a few.
    fn sustained(&self) -> Duration {
        if self.0.len() < KEPT_SAMPLE_COUNT {
            return Duration::ZERO;
        }
        self.0.iter().map(|sample| sample.end - sample.start).min().unwrap_or_default()
    }

    /// Follows the second longest sample, because a single stall must not delay the election after it.
    fn timeout_extension(&self, now: Instant) -> Duration {
        let recent_samples = self.0.iter().filter(|sample| now - sample.end <= MAX_SAMPLE_AGE);
        let mut durations = Vec::from_iter(recent_samples.map(|sample| sample.end - sample.start));
        durations.sort_by(|a, b| b.cmp(a));
        durations.get(1).copied().unwrap_or_default().min(MAX_LATENCY) * WRITES_BETWEEN_MESSAGES
    }
}

#[derive(Debug, Default)]
struct Measurements {
    writes: Samples,
    votes: Samples,
    heartbeats: BTreeMap<NodeId, Samples>,
    /// When a leader last asked this node for its term.
    term_requested_at: Option<Instant>,
}

/// All clones of this value share one state.
#[derive(Debug, Clone, Default)]
pub(crate) struct LatencyTracker(Arc<Mutex<Measurements>>);

impl LatencyTracker {
    pub(crate) fn record_write(&self, started_at: Instant) {
        self.lock().writes.push(started_at..Instant::now());
    }

    pub(crate) fn record_vote(&self, started_at: Instant) {
        self.lock().votes.push(started_at..Instant::now());
    }

    pub(crate) fn record_heartbeat(&self, peer: &NodeId, started_at: Instant) {
        self.lock().heartbeats.entry(peer.clone()).or_default().push(started_at..Instant::now());
    }

    pub(crate) fn record_term_request(&self) {
        self.lock().term_requested_at = Some(Instant::now());
    }

    pub(crate) fn term_requested_at(&self) -> Option<Instant> {
        self.lock().term_requested_at
    }

    /// How much longer a leader and its followers wait for each other. If only the leader's disk is slow, its followers
    /// do not wait longer, and so replace it.
    pub(crate) fn leader_timeout_extension(&self) -> Duration {
        self.lock().writes.timeout_extension(Instant::now())
    }

    /// How much longer a voter waits for the result of an election.
    pub(crate) fn election_timeout_extension(&self) -> Duration {
        let measurements = self.lock();
        measurements.writes.timeout_extension(Instant::now()).max(measurements.votes.timeout_extension(Instant::now()))
    }

    pub(crate) fn round_trip(&self, peer: &NodeId) -> Duration {
        self.lock().heartbeats.get(peer).map(Samples::sustained).unwrap_or_default()
    }

    pub(crate) fn sustained(&self) -> SustainedLatencies {
        let measurements = self.lock();
        let mut round_trips = BTreeMap::new();
        for (peer, samples) in &measurements.heartbeats {
            round_trips.insert(peer.clone(), samples.sustained());
        }
        SustainedLatencies { write: measurements.writes.sustained(), round_trips }
    }

    fn lock(&self) -> MutexGuard<'_, Measurements> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_follow_repeated_slow_writes_and_the_status_only_lasting_ones() {
        for (writes_ms, extension_ms, sustained_ms) in [
            (&[5, 5, 5, 5, 9_000][..], 20, 5),
            (&[5, 5, 5, 1_000, 1_000], 4_000, 5),
            (&[9_000; 5], 8_000, 9_000),
            (&[1_000, 1_000, 5, 5, 5, 5], 20, 5),
        ] {
            let mut samples = Samples::default();
            let mut now = Instant::now();
            for &ms in writes_ms {
                let started_at = now;
                now += Duration::from_millis(ms);
                samples.push(started_at..now);
                samples.push(started_at..now);
            }
            assert_eq!(samples.timeout_extension(now).as_millis(), extension_ms, "{writes_ms:?}");
            assert_eq!(samples.timeout_extension(now + MAX_SAMPLE_AGE), Duration::ZERO);
            assert_eq!(samples.sustained().as_millis(), sustained_ms, "{writes_ms:?}");
        }
    }
}
