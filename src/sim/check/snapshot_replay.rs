//! Checks that replicas have the same bytes if they apply the same entries, even if one of them began with a snapshot.

use super::Invariant;
use crate::world::Sim;
use hafen_model::LogIndex;
use hafen_state::storage::snapshot;

/// One seed in this many is replayed from a snapshot. A replay takes half as long as the whole run.
const REPLAY_ONE_IN: u64 = 8;

impl Sim {
    pub fn check_replicas(&mut self) {
        if !self.rng.one_in(REPLAY_ONE_IN) {
            return;
        }
        let snapshot_index = self.rng.index_below(self.states.len());
        let replica = snapshot::decode(&snapshot::encode(&self.states[snapshot_index]));
        let mut replica = match replica {
            Ok(replica) => replica,
            Err(error) => return self.report_violation(Invariant::Replicas, error.to_string()),
        };
        for index in snapshot_index..self.log.committed_len {
            let entry = snapshot::decode_entry(&snapshot::encode_entry(&self.log.slots[index].entry));
            match entry {
                Ok(entry) => _ = replica.apply(LogIndex(index as u64 + 1), &entry),
                Err(error) => return self.report_violation(Invariant::Replicas, error.to_string()),
            }
        }
        // Compare the states as well: if the snapshot format omits a field, the bytes do not show the difference.
        if replica != **self.newest_state() {
            return self
                .report_violation(Invariant::Replicas, "a replica that began with a snapshot is another".into());
        }
        if snapshot::encode(&replica) != snapshot::encode(self.newest_state()) {
            self.report_violation(Invariant::Replicas, "a replica that began with a snapshot holds other bytes".into());
        }
    }
}
