//! Checks that committed entries are never lost.

use super::Invariant;
use crate::world::Sim;

impl Sim {
    /// Checks a new leader that has this number of entries. All later entries are overwritten.
    pub fn check_new_leader_log(&mut self, entries: usize) {
        let committed = self.log.committed_len;
        if entries < committed {
            self.report_violation(
                Invariant::Acknowledged,
                format!("{} committed entries are lost", committed - entries),
            );
        }
    }
}
