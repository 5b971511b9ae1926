//! Finds a smaller set of faults that breaks the same invariant, so that a person can understand the failure.

use super::check::Invariant;
use super::schedule::Schedule;

/// Finds a minimal subset of the schedule's faults that still violates `invariant`, and returns their indexes. Minimal
/// means that no single fault can be left out. For n faults, this runs the schedule at most n² times.
pub fn shrink(schedule: &Schedule, invariant: Invariant) -> Vec<usize> {
    let mut fault_indexes: Vec<usize> = (0..schedule.faults.len()).collect();
    while let Some(remaining_indexes) = remove_one_fault(schedule, &fault_indexes, invariant) {
        fault_indexes = remaining_indexes;
    }
    fault_indexes
}

/// Returns `fault_indexes` without the first fault that is not needed to violate `invariant`. Returns `None` if all
/// faults are needed.
fn remove_one_fault(schedule: &Schedule, fault_indexes: &[usize], invariant: Invariant) -> Option<Vec<usize>> {
    for position in 0..fault_indexes.len() {
        let mut candidate_indexes = fault_indexes.to_vec();
        candidate_indexes.remove(position);
        let result = super::run(&schedule.with_only_faults(&candidate_indexes));
        if result.is_err_and(|violation| violation.invariant == invariant) {
            return Some(candidate_indexes);
        }
    }
    None
}
