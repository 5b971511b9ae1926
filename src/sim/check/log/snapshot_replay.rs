//! Checks that a state machine that starts from a snapshot and applies the remaining log entries reaches a
//! byte-identical state.

use crate::check::Invariant;
use crate::world::Sim;
use hafen_model::LogIndex;
use hafen_state::storage::snapshot;

/// The snapshot replay is checked in only one of this many runs, because it takes half as long as the run itself.
const SNAPSHOT_REPLAY_ONE_IN: u64 = 8;

impl Sim {
    pub fn check_snapshot_replay(&mut self) {
        if !self.rng.one_in(SNAPSHOT_REPLAY_ONE_IN) {
            return;
        }
        let snapshot_index = self.rng.index_below(self.states.len());
        let replayed_state = snapshot::decode(&snapshot::encode(&self.states[snapshot_index]));
        let mut replayed_state = match replayed_state {
            Ok(replayed_state) => replayed_state,
            Err(error) => return self.report_violation(Invariant::SnapshotReplay, error.to_string()),
        };
        for index in snapshot_index..self.log.committed_len {
            let entry = snapshot::decode_entry(&snapshot::encode_entry(&self.log.entries[index].entry));
            match entry {
                Ok(entry) => _ = replayed_state.apply(LogIndex(index as u64 + 1), &entry),
                Err(error) => return self.report_violation(Invariant::SnapshotReplay, error.to_string()),
            }
        }
        // Compare the states themselves, not only their snapshots. If the snapshot format omitted a field, the
        // snapshots would be equal although the states differ.
        if replayed_state != **self.newest_state() {
            return self
                .report_violation(Invariant::SnapshotReplay, "a replica that began with a snapshot is another".into());
        }
        if snapshot::encode(&replayed_state) != snapshot::encode(self.newest_state()) {
            self.report_violation(
                Invariant::SnapshotReplay,
                "a replica that began with a snapshot holds other bytes".into(),
            );
        }
    }
}
