//! Checks that committed entries are never lost.

use crate::check::Invariant;
use crate::world::Sim;

impl Sim {
    /// Checks that a newly elected leader has all committed entries. `leader_log_len` is the number of entries that it
    /// has; all entries beyond that are overwritten.
    pub fn check_new_leader_log(&mut self, leader_log_len: usize) {
        let committed_len = self.log.committed_len;
        if leader_log_len < committed_len {
            self.report_violation(
                Invariant::CommittedEntriesKept,
                format!("{} committed entries are lost", committed_len - leader_log_len),
            );
        }
    }
}
