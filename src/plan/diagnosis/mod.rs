//! `diagnose`: for each instance, whether it is as desired, and if not, why not and what would help.
//!
//! `hafen status`, `hafen why`, the overview and the console all show this result. It depends only on the spec and the
//! committed state, so it is the same on every node.
//!
//! Invariants:
//! - every resource that should run and does not has a verdict other than `Keep`;
//! - a [`Remedy`] that is a command was tried on a copy of the state, and has an effect there.
//!
//! Deliberately absent: decisions. Nothing that the cluster does depends on this module.

mod remedy;
mod retries;
#[cfg(test)]
mod tests;
mod verdicts;

pub use remedy::{Remedy, Setting};
pub(crate) use verdicts::nodes_banned_only_by_failures;
pub use verdicts::{failed_replicas, instances_in_progress};

use crate::{Graph, InstanceVerdict};
use hafen_model::{InstanceId, Spec};
use hafen_state::State;
use std::collections::BTreeMap;

/// The result of [`diagnose`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Diagnosis {
    /// The verdict on each instance. A resource without any instance has one verdict, without a replica number.
    pub verdicts: BTreeMap<InstanceId, InstanceVerdict>,
    /// What an operator can do for an instance that cannot run. An instance that only waits for another one has no
    /// remedy of its own.
    pub remedies: BTreeMap<InstanceId, Remedy>,
}

/// Finds out what keeps each instance from its desired state. `graph` is the result of [`order`](crate::order()).
pub fn diagnose(spec: &Spec, state: &State, graph: &Graph) -> Diagnosis {
    let verdicts = verdicts::all_verdicts(spec, state, graph);
    let remedies = remedy::find_remedies(spec, state, &verdicts);
    Diagnosis { verdicts, remedies }
}
