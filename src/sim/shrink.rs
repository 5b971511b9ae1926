//! Finds a smaller set of faults that breaks the same invariant, so that a person can understand it.

use super::check::Invariant;
use super::schedule::Schedule;

/// The indexes of the faults that are needed to break `invariant`. Without any one of them, nothing breaks, or another
/// invariant does. Runs the schedule at most as often as the square of its number of faults.
pub fn shrink(schedule: &Schedule, invariant: Invariant) -> Vec<usize> {
    let still_breaks = |fault_indexes: &[usize]| {
        let verdict = super::run(&schedule.with_only_faults(fault_indexes));
        verdict.is_err_and(|violation| violation.invariant == invariant)
    };
    let mut fault_indexes: Vec<usize> = (0..schedule.faults.len()).collect();
    loop {
        let candidate = (0..fault_indexes.len()).map(|removed_index| {
            let mut candidate = fault_indexes.clone();
            candidate.remove(removed_index);
            candidate
        });
        match candidate.into_iter().find(|candidate| still_breaks(candidate)) {
            Some(candidate) => fault_indexes = candidate,
            None => return fault_indexes,
        }
    }
}
