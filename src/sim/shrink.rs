//! Finds a smaller set of faults that breaks the same invariant, so that a person can understand it.

use super::check::Invariant;
use super::schedule::Schedule;

/// The indexes of the faults that are needed to break `invariant`. Without any one of them, nothing breaks, or another
/// invariant does. Runs the schedule at most as often as the square of its number of faults.
pub fn shrink(schedule: &Schedule, invariant: Invariant) -> Vec<usize> {
    let mut fault_indexes: Vec<usize> = (0..schedule.faults.len()).collect();
    while let Some(smaller) = remove_one_fault(schedule, &fault_indexes, invariant) {
        fault_indexes = smaller;
    }
    fault_indexes
}

/// These faults without the first one that is not needed to break `invariant`. None: all are needed.
fn remove_one_fault(schedule: &Schedule, fault_indexes: &[usize], invariant: Invariant) -> Option<Vec<usize>> {
    for position in 0..fault_indexes.len() {
        let mut candidate = fault_indexes.to_vec();
        candidate.remove(position);
        let result = super::run(&schedule.with_only_faults(&candidate));
        if result.is_err_and(|violation| violation.invariant == invariant) {
            return Some(candidate);
        }
    }
    None
}
