//! Measures how long commits have waited for each replica that lags, as during a bulk load.

use hafen_model::{NodeId, SyncMeasurement};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// A replica that advances stays in sync until a commit has waited this long for it.
const MAX_COMMIT_WAIT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Default)]
pub(super) struct CommitWaits {
    /// The positions of the primary that a replica has not reached, the oldest first.
    by_replica: BTreeMap<NodeId, VecDeque<PrimaryPosition>>,
}

#[derive(Debug, Clone, Copy)]
struct PrimaryPosition {
    position: u64,
    seen_at: Duration,
}

impl CommitWaits {
    /// The replicas that advance, and for which no commit has waited too long.
    pub fn replicas_worth_waiting_for(&mut self, measurement: &SyncMeasurement, now: Duration) -> BTreeSet<NodeId> {
        self.by_replica.retain(|node, _| measurement.advanced_to.contains_key(node));
        let mut replicas = BTreeSet::new();
        for (node, &position) in &measurement.advanced_to {
            let lag = measurement.lags.get(node).copied().unwrap_or(0);
            let missing_positions = self.by_replica.entry(node.clone()).or_default();
            missing_positions.retain(|missing| lag > 0 && missing.position > position);
            if missing_positions.front().is_some_and(|oldest| now >= oldest.seen_at + MAX_COMMIT_WAIT) {
                continue;
            }
            missing_positions.push_back(PrimaryPosition { position: position.saturating_add(lag), seen_at: now });
            replicas.insert(node.clone());
        }
        replicas
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first second in which n2 is given up. Each function gives a position for a second.
    fn given_up_at(primary: impl Fn(u64) -> u64, replica: impl Fn(u64) -> u64) -> Option<u64> {
        let mut waits = CommitWaits::default();
        (1..1_000).find(|&second| {
            let mut measurement = SyncMeasurement::default();
            measurement.lags.insert("n2".into(), primary(second) - replica(second));
            if replica(second) > replica(second - 1) {
                measurement.advanced_to.insert("n2".into(), replica(second));
            }
            waits.replicas_worth_waiting_for(&measurement, Duration::from_secs(second)).is_empty()
        })
    }

    #[test]
    fn a_replica_stays_while_it_advances_and_no_commit_waits_for_a_minute() {
        assert_eq!(given_up_at(|second| second + 30, |second| second), None);
        assert_eq!(given_up_at(|second| second + 30, |second| second.min(5)), Some(6));
        assert_eq!(given_up_at(|_| 5_000, |second| second), Some(61));
        assert_eq!(given_up_at(|second| 2 * second, |second| second), Some(121));
    }
}
