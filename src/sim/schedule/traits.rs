//! Draws the traits of a cluster independently of each other. Only what hafen itself refuses is drawn again.

use super::SEEDS_PER_CLUSTER;
use crate::rng::Rng;
use hafen_state::{FEATURE_LEVEL, Feature};
use std::collections::BTreeSet;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Layout {
    Voters,
    /// The last node votes, but runs nothing.
    Witness,
    Pair,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fencing {
    Devices,
    Watchdogs,
    DevicesThenWatchdogs,
    None,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timeouts {
    /// Short faults have consequences.
    Short,
    /// Hiccups must have none.
    Default,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServiceKind {
    /// `web` after `db`, and the group `g`.
    Plain,
    /// The globally unique clone `pools`.
    UniqueClone,
    /// The clone `ms`, whose agent has promotion scores.
    Promotable,
    /// The database `pg` with `promoteIf`, and the other services of the module `commits`.
    Database,
    /// The same with `sync` and `position`.
    SyncDatabase,
    Stateless,
    Guest,
    Volume,
    ConfigFiles,
    /// The clone `apis` with `update`. The clones with config files get one too.
    RollingUpdates,
}

impl ServiceKind {
    /// Each group with the percentage of clusters that have one of its kinds. The kinds of a group are variants of one
    /// simulated service.
    pub(super) const GROUPS: [(u64, &[Self]); 8] = [
        (60, &[Self::Plain]),
        (15, &[Self::UniqueClone]),
        (30, &[Self::Promotable]),
        (30, &[Self::Database, Self::SyncDatabase]),
        (20, &[Self::Stateless]),
        (20, &[Self::Guest, Self::Guest, Self::Volume]),
        (20, &[Self::ConfigFiles]),
        (15, &[Self::RollingUpdates]),
    ];

    /// A cluster below this level refuses the commit.
    pub(super) fn min_feature_level(self) -> u32 {
        match self {
            Self::Plain | Self::UniqueClone | Self::Promotable => 1,
            Self::Database | Self::ConfigFiles => Feature::FileSets.level(),
            Self::Guest => Feature::Guests.level(),
            Self::RollingUpdates => Feature::RollingUpdates.level(),
            Self::SyncDatabase => Feature::ReplicationCommands.level(),
            Self::Stateless => Feature::StatelessServices.level(),
            Self::Volume => Feature::Volumes.level(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Traits {
    pub node_count: usize,
    pub layout: Layout,
    pub fencing: Fencing,
    pub feature_level: u32,
    pub timeouts: Timeouts,
    pub services: BTreeSet<ServiceKind>,
}

impl Traits {
    pub fn of_seed(seed: u64) -> Self {
        let mut rng = Rng::new(!(seed / SEEDS_PER_CLUSTER));
        loop {
            let traits = Self::draw(&mut rng);
            if traits.is_valid() {
                return traits;
            }
        }
    }

    fn draw(rng: &mut Rng) -> Self {
        let layout = rng.pick_weighted(&[(6, Layout::Voters), (2, Layout::Witness), (3, Layout::Pair)]);
        let node_count = match layout {
            Layout::Voters => rng.pick_weighted(&[(2, 2), (18, 3), (2, 4), (6, 5), (1, 7), (1, 9)]),
            Layout::Witness => rng.pick_weighted(&[(4, 3), (1, 4), (1, 5)]),
            Layout::Pair => 2,
        };
        let fencing = rng.pick_weighted(&[
            (12, Fencing::Devices),
            (4, Fencing::Watchdogs),
            (2, Fencing::DevicesThenWatchdogs),
            (1, Fencing::None),
        ]);
        let feature_level = if rng.one_in(3) { rng.range(1, u64::from(FEATURE_LEVEL)) as u32 } else { FEATURE_LEVEL };
        let timeouts = if rng.one_in(5) { Timeouts::Default } else { Timeouts::Short };
        let mut services = BTreeSet::new();
        for (percent, kinds) in ServiceKind::GROUPS {
            if rng.chance_percent(percent) {
                services.insert(*rng.pick(kinds));
            }
        }
        Self { node_count, layout, fencing, feature_level, timeouts, services }
    }

    /// The rules of `hafen validate`, and those of a push to a cluster with an old feature level.
    fn is_valid(&self) -> bool {
        if self.services.is_empty() || self.services.iter().any(|kind| kind.min_feature_level() > self.feature_level) {
            return false;
        }
        if self.node_count == 2 && self.has(ServiceKind::Stateless) {
            return false;
        }
        match self.layout {
            Layout::Pair => self.fencing != Fencing::None && self.feature_level >= Feature::Pairs.level(),
            Layout::Voters | Layout::Witness => self.node_count > 2 || !self.has_watchdogs(),
        }
    }

    pub fn has(&self, kind: ServiceKind) -> bool {
        self.services.contains(&kind)
    }

    pub fn has_watchdogs(&self) -> bool {
        matches!(self.fencing, Fencing::Watchdogs | Fencing::DevicesThenWatchdogs)
    }

    pub fn has_database(&self) -> bool {
        self.has(ServiceKind::Database) || self.has(ServiceKind::SyncDatabase)
    }

    pub fn has_disk(&self) -> bool {
        self.has(ServiceKind::Guest) || self.has(ServiceKind::Volume)
    }
}
