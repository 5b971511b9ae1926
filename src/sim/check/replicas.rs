//! Checks that replicas have the same bytes if they apply the same entries, even if one of them began with a snapshot.

use super::Invariant;
use crate::world::Sim;
use hafen_model::LogIndex;
use hafen_state::storage::snapshot;

/// One seed in this many is replayed from a snapshot. A replay takes half as long as the whole run.
const ONE_IN: u64 = 8;

impl Sim {
    pub fn check_replicas(&mut self) {
        if !self.rng.one_in(ONE_IN) {
            return;
        }
        let middle = self.rng.below(self.states.len());
        let replica = snapshot::decode(&snapshot::encode(&self.states[middle]));
        let mut replica = match replica {
            Ok(replica) => replica,
            Err(error) => return self.violated(Invariant::Replicas, error.to_string()),
        };
        for place in middle..self.log.committed {
            let entry = snapshot::decode_entry(&snapshot::encode_entry(&self.log.slots[place].entry));
            match entry {
                Ok(entry) => _ = replica.apply(LogIndex(place as u64 + 1), &entry),
                Err(error) => return self.violated(Invariant::Replicas, error.to_string()),
            }
        }
        // Compare the states as well: if the snapshot format omits a field, the bytes do not show the difference.
        if replica != **self.newest() {
            return self.violated(Invariant::Replicas, "a replica that began with a snapshot is another".into());
        }
        if snapshot::encode(&replica) != snapshot::encode(self.newest()) {
            self.violated(Invariant::Replicas, "a replica that began with a snapshot holds other bytes".into());
        }
    }
}
