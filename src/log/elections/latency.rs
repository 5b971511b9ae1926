//! Measures how long this node's disk and its peers take. The election timeouts grow with that, so that a slow disk or
//! link delays an election but does not prevent it.

use hafen_model::NodeId;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const KEPT_SAMPLE_COUNT: usize = 5;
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

/// The newest durations of one kind of operation.
#[derive(Debug, Default)]
struct Samples(VecDeque<Duration>);

impl Samples {
    fn push(&mut self, duration: Duration) {
        self.0.push_front(duration);
        self.0.truncate(KEPT_SAMPLE_COUNT);
    }

    /// The duration that at least `count` of the samples have reached.
    fn reached_by(&self, count: usize) -> Duration {
        let mut durations = Vec::from(self.0.clone());
        durations.sort_by(|a, b| b.cmp(a));
        durations.get(count - 1).copied().unwrap_or_default()
    }

    /// A single stall does not count, because it must not delay the election that follows it.
    fn timeout_extension(&self) -> Duration {
        self.reached_by(2).min(MAX_LATENCY) * WRITES_BETWEEN_MESSAGES
    }
}

#[derive(Debug, Default)]
struct Measurements {
    writes: Samples,
    votes: Samples,
    heartbeats: BTreeMap<NodeId, Samples>,
}

/// All clones of this value share one state.
#[derive(Debug, Clone, Default)]
pub(crate) struct LatencyTracker(Arc<Mutex<Measurements>>);

impl LatencyTracker {
    pub(crate) fn record_write(&self, duration: Duration) {
        self.lock().writes.push(duration);
    }

    pub(crate) fn record_vote(&self, duration: Duration) {
        self.lock().votes.push(duration);
    }

    pub(crate) fn record_heartbeat(&self, peer: &NodeId, duration: Duration) {
        self.lock().heartbeats.entry(peer.clone()).or_default().push(duration);
    }

    /// How much longer a leader and its followers wait for each other. If only the leader's disk is slow, its followers
    /// do not wait longer, and so replace it.
    pub(crate) fn leader_timeout_extension(&self) -> Duration {
        self.lock().writes.timeout_extension()
    }

    /// How much longer a voter waits for the result of an election.
    pub(crate) fn election_timeout_extension(&self) -> Duration {
        let measurements = self.lock();
        measurements.writes.timeout_extension().max(measurements.votes.timeout_extension())
    }

    pub(crate) fn sustained(&self) -> SustainedLatencies {
        let measurements = self.lock();
        let mut round_trips = BTreeMap::new();
        for (peer, samples) in &measurements.heartbeats {
            round_trips.insert(peer.clone(), samples.reached_by(KEPT_SAMPLE_COUNT));
        }
        SustainedLatencies { write: measurements.writes.reached_by(KEPT_SAMPLE_COUNT), round_trips }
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
            let tracker = LatencyTracker::default();
            for &ms in writes_ms {
                tracker.record_write(Duration::from_millis(ms));
            }
            assert_eq!(tracker.leader_timeout_extension().as_millis(), extension_ms, "{writes_ms:?}");
            assert_eq!(tracker.sustained().write.as_millis(), sustained_ms, "{writes_ms:?}");
        }
    }
}
