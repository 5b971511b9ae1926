//! Checks that committed entries are never lost.

use super::Invariant;
use crate::world::Sim;

impl Sim {
    /// Checks a new leader that has this number of entries. All later entries are overwritten.
    pub fn check_elected(&mut self, entries: usize) {
        let committed = self.log.committed;
        if entries < committed {
            self.violated(Invariant::Acknowledged, format!("{} committed entries are lost", committed - entries));
        }
    }
}
