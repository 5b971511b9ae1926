//! Creates a schedule from a seed: a cluster, and the faults that will happen to it, with their times.
//!
//! `traits` draws what kind of cluster it is, and `cluster` builds its spec. `draw` then picks rows of `table`, which
//! has all faults and actions of an operator. The rows with several related faults are in `scenarios`, `services` and
//! `pairs`.
//!
//! All faults are chosen before the run begins. Some of them can therefore be left out without changing the others,
//! which `shrink` does to find the faults that matter.

mod cluster;
mod draw;
mod pairs;
mod scenarios;
mod services;
mod table;
#[cfg(test)]
mod tests;
pub mod traits;

#[cfg(test)]
pub use cluster::shorten_fencing;
pub use cluster::{add_watchdog_level, make_migratable, shorten_timeouts};
pub use scenarios::MAX_LINK_DELAY_MS;

use crate::faults::Fault;
use crate::rng::Rng;
use hafen_model::{NodeId, Spec};
use hafen_state::FEATURE_LEVEL;
use std::collections::BTreeMap;
use traits::Traits;

/// The usual earliest time of the first fault, in ms. By then all services have just started. In one of
/// [`STARTUP_FAULTS_ONE_IN`] seeds, the faults begin earlier.
pub const FIRST_FAULT_MS: u64 = 3_500;
const STARTUP_FAULTS_ONE_IN: u64 = 10;
/// This many neighbouring seeds have the same cluster. Its startup is simulated once, and they continue from a copy.
pub const SEEDS_PER_CLUSTER: u64 = 8;

/// A fault and its time.
#[derive(Debug, Clone)]
pub struct PlannedFault {
    /// The time of the fault, in ms since the start of the simulation.
    pub at_ms: u64,
    pub fault: Fault,
}

impl PlannedFault {
    pub fn new(at_ms: u64, fault: Fault) -> Self {
        Self { at_ms, fault }
    }
}

/// The input of one simulation run: the cluster, and the faults with their times.
#[derive(Debug, Clone)]
pub struct Schedule {
    pub seed: u64,
    /// Identifies the cluster. Schedules with the same id have the same spec and the same startup phase.
    pub cluster_id: u64,
    /// Whether faults already happen while the cluster is starting.
    pub has_faults_during_startup: bool,
    pub spec: Spec,
    /// The feature level of each node that runs an older version than this build.
    pub feature_levels: BTreeMap<NodeId, u32>,
    pub faults: Vec<PlannedFault>,
}

impl Schedule {
    /// A cluster without faults, for scripts and tests.
    pub fn without_faults(cluster_id: u64, spec: Spec) -> Self {
        Self {
            seed: 1,
            cluster_id,
            has_faults_during_startup: false,
            spec,
            feature_levels: BTreeMap::new(),
            faults: Vec::new(),
        }
    }

    pub fn from_seed(seed: u64) -> Self {
        let cluster_id = seed / SEEDS_PER_CLUSTER;
        let traits = Traits::of_seed(seed);
        let spec = cluster::cluster_spec(&traits, &mut Rng::new(cluster_id ^ 0xC105));
        let mut feature_levels = BTreeMap::new();
        if traits.feature_level < FEATURE_LEVEL {
            feature_levels.extend(spec.nodes.keys().map(|name| (name.clone(), traits.feature_level)));
        }
        let mut rng = Rng::new(seed);
        let has_faults_during_startup = rng.one_in(STARTUP_FAULTS_ONE_IN);
        let faults = draw::draw_faults(&traits, &spec, has_faults_during_startup, rng);
        Self { seed, cluster_id, has_faults_during_startup, spec, feature_levels, faults }
    }

    /// The same schedule with only these faults.
    pub fn with_only_faults(&self, fault_indexes: &[usize]) -> Self {
        let faults = fault_indexes.iter().filter_map(|index| self.faults.get(*index).cloned()).collect();
        Self { faults, ..self.clone() }
    }
}
