//! Picks the rows of the table for one schedule, and gives their faults a time.

use super::table::{Family, Need, ROWS, Row};
use super::traits::{Layout, ServiceKind, Timeouts, Traits};
use super::{FIRST_FAULT_MS, PlannedFault};
use crate::availability::DEVICE_LATENCY_MS;
use crate::faults::Fault;
use crate::pair::{SETTLED_BY_MS, WITNESS_NAME};
use crate::rng::Rng;
use crate::world::agents::SimulatedBehavior;
use hafen_model::{ActionKind, NodeId, Resource, ResourceId, Spec};
use hafen_state::{FEATURE_LEVEL, OverrideKind, OverrideScope};

const MAX_ROWS: u64 = 8;
/// The longest time between the beginnings of two rows, unless the first one asks for a pause.
const MAX_ROW_GAP_MS: u64 = 3_000;
/// By then a database has a primary, and a replica that is in sync.
const DATABASE_READY_BY_MS: u64 = 6_000;
const DISK_READY_BY_MS: u64 = 10_500;
const DEFAULT_TIMEOUTS_SETTLED_BY_MS: u64 = 15_000;

/// What a row of the table works with.
pub(super) struct Draw<'a> {
    pub traits: &'a Traits,
    pub spec: &'a Spec,
    pub rng: Rng,
    /// The time at which the current row begins.
    pub at_ms: u64,
    /// A random host for the current row.
    pub host: usize,
    pub has_lasting_fault: bool,
    has_faults_during_startup: bool,
    faults: Vec<PlannedFault>,
}

pub(super) fn draw_faults(
    traits: &Traits,
    spec: &Spec,
    has_faults_during_startup: bool,
    rng: Rng,
) -> Vec<PlannedFault> {
    let mut draw = Draw {
        traits,
        spec,
        rng,
        at_ms: 0,
        host: 0,
        has_lasting_fault: false,
        has_faults_during_startup,
        faults: Vec::new(),
    };
    draw.at_ms = draw.first_row_at_ms();
    // Faults that belong together find the most when they meet, so each schedule prefers one family.
    let favorite = draw.pick_favorite_family();
    let favorite_percent = *draw.rng.pick(&[40, 70, 100]);
    for _ in 0..draw.rng.range(1, MAX_ROWS + 1) {
        draw.at_ms += draw.rng.range(50, MAX_ROW_GAP_MS);
        draw.host = draw.any_host();
        let family = draw.rng.chance_percent(favorite_percent).then_some(favorite);
        let row = draw.pick_row(family);
        (row.draw)(&mut draw);
        if row.needs.contains(&Need::NoOtherFault) {
            return draw.faults;
        }
    }
    if traits.timeouts == Timeouts::Default {
        draw.faults.push(PlannedFault::new(FIRST_FAULT_MS, Fault::SlowDevices { latency_ms: DEVICE_LATENCY_MS }));
    }
    draw.faults
}

impl Draw<'_> {
    fn first_row_at_ms(&mut self) -> u64 {
        if self.has_faults_during_startup {
            return self.rng.range(0, FIRST_FAULT_MS);
        }
        if self.rng.one_in(6) { FIRST_FAULT_MS } else { self.settled_by_ms() }
    }

    fn settled_by_ms(&self) -> u64 {
        if self.traits.timeouts == Timeouts::Default {
            DEFAULT_TIMEOUTS_SETTLED_BY_MS
        } else if self.traits.layout == Layout::Pair {
            SETTLED_BY_MS
        } else if self.traits.has_disk() {
            DISK_READY_BY_MS
        } else if self.traits.has_database() {
            DATABASE_READY_BY_MS
        } else {
            FIRST_FAULT_MS
        }
    }

    fn pick_favorite_family(&mut self) -> Family {
        let mut families = Family::weights(self.traits.timeouts).to_vec();
        families.retain(|(_, family)| !self.possible_rows(Some(*family)).is_empty());
        self.rng.pick_weighted(&families)
    }

    fn pick_row(&mut self, family: Option<Family>) -> &'static Row {
        let rows = self.possible_rows(family);
        self.rng.pick_weighted(&rows)
    }

    fn possible_rows(&self, family: Option<Family>) -> Vec<(u64, &'static Row)> {
        let mut rows = Vec::new();
        for row in ROWS {
            if family.is_none_or(|family| row.family == family) && row.needs.iter().all(|need| self.meets(*need)) {
                rows.push((row.weight, row));
            }
        }
        rows
    }

    fn meets(&self, need: Need) -> bool {
        let traits = self.traits;
        let pair = self.spec.cluster.pair.as_ref();
        match need {
            Need::Service(kind) => traits.has(kind),
            Need::Database => traits.has_database(),
            Need::Disk => traits.has_disk(),
            Need::NoDisk => !traits.has_disk(),
            Need::Agent => self.spec.resources.values().any(has_agent),
            Need::Migratable => self.spec.resources.values().any(is_migratable_by_agent),
            Need::Watchdogs => traits.has_watchdogs(),
            Need::LevelWithTwoDevices => !self.hosts_with_two_devices_in_a_level().is_empty(),
            Need::Pair => pair.is_some(),
            Need::SharedDisk => pair.is_some_and(|pair| pair.disk.is_some()),
            Need::SpareWitness => pair.is_some() && self.spec.nodes.contains_key(WITNESS_NAME),
            Need::OldVersion => traits.feature_level < FEATURE_LEVEL && !self.has_faults_during_startup,
            Need::DefaultTimeouts => traits.timeouts == Timeouts::Default,
            Need::NoLastingFault => !self.has_lasting_fault,
            Need::NoOtherFault => self.faults.is_empty() && self.at_ms >= self.settled_by_ms(),
        }
    }

    pub fn add(&mut self, fault: Fault) {
        self.add_after(0, fault);
    }

    pub fn add_after(&mut self, delay_ms: u64, fault: Fault) {
        self.faults.push(PlannedFault::new(self.at_ms + delay_ms, fault));
    }

    /// Adds a fault with a delay in this range.
    pub fn add_between(&mut self, min_delay_ms: u64, max_delay_ms: u64, fault: Fault) {
        let delay_ms = self.ms(min_delay_ms, max_delay_ms);
        self.add_after(delay_ms, fault);
    }

    /// Adds the fault that `make` gives for the host of this row and for a duration in this range.
    pub fn add_for(&mut self, min_ms: u64, max_ms: u64, make: impl FnOnce(usize, u64) -> Fault) {
        let duration_ms = self.ms(min_ms, max_ms);
        self.add(make(self.host, duration_ms));
    }

    /// Like [`Self::add_for`]. One in six of these faults outlasts a watchdog lease.
    pub fn add_for_a_while(&mut self, make: impl FnOnce(usize, u64) -> Fault) {
        if self.rng.one_in(6) { self.add_for(15_000, 22_000, make) } else { self.add_for(300, 8_000, make) }
    }

    pub fn add_one_of(&mut self, faults: &[Fault]) {
        let fault = self.rng.pick(faults).clone();
        self.add(fault);
    }

    pub fn add_override(&mut self, scope: OverrideScope, kind: OverrideKind, duration_ms: u64) {
        self.add(Fault::Override { scope, kind, duration_ms });
    }

    pub fn add_agent_fault(&mut self, host: usize, name: &ResourceId, kind: ActionKind, behavior: SimulatedBehavior) {
        self.add(Fault::AgentMisbehaves { host, resource: name.clone(), kind, behavior });
    }

    pub fn ms(&mut self, min_ms: u64, max_ms: u64) -> u64 {
        self.rng.range(min_ms, max_ms)
    }

    pub fn any_host(&mut self) -> usize {
        self.rng.index_below(self.traits.node_count)
    }

    pub fn node(&self, host: usize) -> NodeId {
        self.spec.nodes.keys().nth(host).cloned().unwrap_or_default()
    }

    pub fn resource(&mut self) -> ResourceId {
        self.pick_resource(|_| true)
    }

    /// Needs [`Need::Agent`].
    pub fn agent_resource(&mut self) -> ResourceId {
        self.pick_resource(has_agent)
    }

    /// Needs [`Need::Migratable`].
    pub fn migratable_resource(&mut self) -> ResourceId {
        self.pick_resource(is_migratable_by_agent)
    }

    fn pick_resource(&mut self, is_wanted: fn(&Resource) -> bool) -> ResourceId {
        let resources = Vec::from_iter(self.spec.resources.iter().filter(|(_, resource)| is_wanted(resource)));
        self.rng.pick(&resources).0.clone()
    }

    pub fn hosts_with_two_devices_in_a_level(&self) -> Vec<usize> {
        let nodes = self.spec.nodes.values().enumerate();
        nodes.filter(|(_, node)| node.fencing.iter().any(|level| level.len() > 1)).map(|(host, _)| host).collect()
    }

    pub fn has(&self, kind: ServiceKind) -> bool {
        self.traits.has(kind)
    }
}

/// Guests and volumes run on a model of their own, which has its own faults.
fn has_agent(resource: &Resource) -> bool {
    !resource.agent.is_built_in()
}

fn is_migratable_by_agent(resource: &Resource) -> bool {
    resource.migratable && has_agent(resource)
}

// Not in `rng`, because `bench/random` compiles that file too, and has no use for this.
impl Rng {
    /// Picks an item with a probability that is proportional to its weight.
    pub fn pick_weighted<T: Copy>(&mut self, list: &[(u64, T)]) -> T {
        let mut rest = self.range(0, list.iter().map(|(weight, _)| weight).sum());
        for (weight, item) in list {
            if rest < *weight {
                return *item;
            }
            rest -= weight;
        }
        unreachable!("the list has an item with a weight")
    }
}
