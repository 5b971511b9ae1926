//! Creates a schedule from a seed: a cluster, and the faults that will happen to it, with their times.
//!
//! All faults are chosen before the run begins. Some of them can therefore be left out without changing the others,
//! which `shrink` does to find the faults that matter.

mod cluster;
mod random_faults;
mod scenarios;

pub use cluster::{make_migratable, random_cluster, shorten_timeouts};
pub use random_faults::random_fault;

use crate::faults::Fault;
use crate::rng::Rng;
use hafen_model::{NodeId, Spec};
use scenarios::random_scenario;
use std::collections::BTreeMap;

/// The usual earliest time of the first fault, in ms. By then all services have just started. In one of
/// [`STARTUP_FAULTS_ONE_IN`] seeds, the faults begin earlier.
pub const FIRST_FAULT_MS: u64 = 3_500;
const STARTUP_FAULTS_ONE_IN: u64 = 8;
/// The number of different clusters that seeds choose from. The startup of each is simulated only once, and all
/// schedules for that cluster continue from a copy of it.
pub const DISTINCT_CLUSTER_COUNT: u64 = 128;
/// In one of this many seeds, the cluster has services with rendered configuration files.
const CONFIG_FILE_SCHEDULE_ONE_IN: u64 = 8;
/// In one of this many seeds, the cluster runs a guest.
const GUEST_SCHEDULE_ONE_IN: u64 = 12;
/// In one of this many seeds, the cluster has a replicated database, and commits keep changing its manifests.
const MANIFEST_CHANGE_SCHEDULE_ONE_IN: u64 = 6;
/// In one of this many seeds, the cluster is a pair.
const PAIR_SCHEDULE_ONE_IN: u64 = 12;
/// In one of this many seeds, the cluster has clones with `update`.
const UPDATE_SCHEDULE_ONE_IN: u64 = 24;
/// In one of this many seeds, some services are stateless.
const STATELESS_SCHEDULE_ONE_IN: u64 = 24;
/// From this seed up to [`FIRST_SEED_OF_DATABASES_ONLY`], they are in every seed.
pub const FIRST_SEED_OF_STATELESS_ONLY: u64 = 810_000_000_000;
/// In one of this many seeds, a database has synchronous replication.
const DATABASE_SCHEDULE_ONE_IN: u64 = 12;
/// From this seed up to [`FIRST_SEED_OF_LASTING_FAULTS_ONLY`], it has in every seed.
const FIRST_SEED_OF_DATABASES_ONLY: u64 = 820_000_000_000;
/// In one of this many seeds, clients watch a lasting fault.
const LASTING_FAULT_SCHEDULE_ONE_IN: u64 = 24;
/// From this seed up to [`FIRST_SEED_OF_UPDATES_ONLY`], they do so in every seed.
pub const FIRST_SEED_OF_LASTING_FAULTS_ONLY: u64 = 850_000_000_000;
/// From this seed up to [`FIRST_SEED_OF_PAIRS_ONLY`], every cluster has clones with `update`.
pub const FIRST_SEED_OF_UPDATES_ONLY: u64 = 900_000_000_000;
/// From this seed on, every cluster is a pair.
pub const FIRST_SEED_OF_PAIRS_ONLY: u64 = 1_000_000_000_000;
/// The limits for the number of faults in a schedule. Several faults can overlap.
const MIN_FAULTS: u64 = 1;
const MAX_FAULTS: u64 = 9;
/// In one of this many seeds, the schedule begins with a predefined combination of faults that random choice would
/// rarely produce.
const PREDEFINED_SCENARIO_ONE_IN: u64 = 6;
/// In one seed of this many, the TCP port of a node is closed, and no other fault happens.
const CLOSED_PORT_ONE_IN: u64 = 100;
/// The longest time between two faults, in ms.
const MAX_FAULT_GAP_MS: u64 = 3_000;
/// The longest additional delay of a link, in ms.
pub(super) const MAX_LINK_DELAY_MS: u64 = 9_000;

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
        if seed < FIRST_SEED_OF_DATABASES_ONLY
            && (seed >= FIRST_SEED_OF_STATELESS_ONLY || seed % STATELESS_SCHEDULE_ONE_IN == 14)
        {
            return super::stateless::stateless_schedule(seed);
        }
        if seed < FIRST_SEED_OF_LASTING_FAULTS_ONLY
            && (seed >= FIRST_SEED_OF_DATABASES_ONLY || seed % DATABASE_SCHEDULE_ONE_IN == 11)
        {
            return super::databases::database_schedule(seed);
        }

        if seed < FIRST_SEED_OF_UPDATES_ONLY
            && (seed >= FIRST_SEED_OF_LASTING_FAULTS_ONLY || seed % LASTING_FAULT_SCHEDULE_ONE_IN == 10)
        {
            return super::availability::lasting_fault_schedule(seed);
        }
        if seed < FIRST_SEED_OF_PAIRS_ONLY
            && (seed >= FIRST_SEED_OF_UPDATES_ONLY || seed % UPDATE_SCHEDULE_ONE_IN == 22)
        {
            return super::updates::update_schedule(seed);
        }
        if seed >= FIRST_SEED_OF_PAIRS_ONLY || seed % PAIR_SCHEDULE_ONE_IN == 5 {
            return super::pair::pair_schedule(seed);
        }
        Self::without_pair(seed)
    }

    pub fn without_pair(seed: u64) -> Self {
        if seed % GUEST_SCHEDULE_ONE_IN == 7 {
            return super::guests::guest_schedule(seed, 3);
        }
        if seed % MANIFEST_CHANGE_SCHEDULE_ONE_IN == 3 {
            return super::commits::schedule_with_manifest_changes(seed, &[5, 3, 3]);
        }
        Self::with_host_count_among(seed, &[2, 3, 3, 3, 3, 3, 3, 4, 5, 5, 7, 9])
    }

    /// A schedule for two nodes that run the newest version.
    pub fn of_two_nodes(seed: u64) -> Self {
        Self { feature_levels: BTreeMap::new(), ..Self::with_host_count_among(seed, &[2]) }
    }

    fn with_host_count_among(seed: u64, host_counts: &[usize]) -> Self {
        let mut rng = Rng::new(seed);
        let cluster_id = rng.range(0, DISTINCT_CLUSTER_COUNT);
        let schedule = Self::generate(seed, cluster_id, host_counts, rng);
        if seed.is_multiple_of(CONFIG_FILE_SCHEDULE_ONE_IN) && schedule.feature_levels.is_empty() {
            schedule.with_config_file_services()
        } else {
            schedule
        }
    }

    /// Adds services that have files, and faults that concern those files.
    fn with_config_file_services(mut self) -> Self {
        let last_fault_at_ms =
            self.faults.iter().map(|planned_fault| planned_fault.at_ms).max().unwrap_or(0).max(FIRST_FAULT_MS);
        self.faults.extend(super::files::random_file_faults(
            self.spec.nodes.len(),
            (FIRST_FAULT_MS, last_fault_at_ms + MAX_FAULT_GAP_MS),
            &mut Rng::new(!self.seed),
        ));
        Self {
            spec: super::files::add_services_with_config_files(self.spec),
            cluster_id: self.cluster_id + DISTINCT_CLUSTER_COUNT,
            ..self
        }
    }

    fn generate(seed: u64, cluster_id: u64, host_counts: &[usize], mut rng: Rng) -> Self {
        let mut cluster_rng = Rng::new(cluster_id);
        let node_names = ["n1", "n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9"];
        let host_count = *cluster_rng.pick(host_counts);
        let spec = random_cluster(&node_names[..host_count], &mut cluster_rng);
        let has_faults_during_startup = rng.one_in(STARTUP_FAULTS_ONE_IN);
        let mut feature_levels = BTreeMap::new();
        // Start all nodes with the same old version. A first member with a newer version would raise the cluster's
        // feature level, and the older nodes could then not join.
        if cluster_rng.one_in(10) && !has_faults_during_startup {
            let feature_level = if cluster_id.is_multiple_of(2) { 1 } else { 3 };
            feature_levels = node_names[..host_count].iter().map(|name| ((*name).into(), feature_level)).collect();
        }
        let mut at_ms = if has_faults_during_startup { rng.range(0, FIRST_FAULT_MS) } else { FIRST_FAULT_MS };
        let mut faults = Vec::new();
        if rng.one_in(PREDEFINED_SCENARIO_ONE_IN) {
            faults = random_scenario(&spec, host_count, at_ms, &mut rng);
            at_ms += MAX_FAULT_GAP_MS;
        }
        if feature_levels.is_empty() && rng.one_in(CLOSED_PORT_ONE_IN) {
            // Add no other fault, because the check that a node with a blocked port becomes suspect runs only if this
            // is the only fault.
            let fault = Fault::TcpBlocked { host: rng.index_below(host_count), duration_ms: rng.range(40_000, 60_000) };
            return Self {
                seed,
                cluster_id,
                has_faults_during_startup,
                spec,
                feature_levels,
                faults: vec![PlannedFault { at_ms, fault }],
            };
        }
        for _ in 0..rng.range(MIN_FAULTS, MAX_FAULTS + 1) {
            at_ms += rng.range(50, MAX_FAULT_GAP_MS);
            faults.push(PlannedFault::new(at_ms, random_fault(&spec, &feature_levels, host_count, &mut rng)));
        }
        Self { seed, cluster_id, has_faults_during_startup, spec, feature_levels, faults }
    }

    /// The same schedule with only these faults.
    pub fn with_only_faults(&self, fault_indexes: &[usize]) -> Self {
        let faults = fault_indexes.iter().filter_map(|index| self.faults.get(*index).cloned()).collect();
        Self { faults, ..self.clone() }
    }
}
