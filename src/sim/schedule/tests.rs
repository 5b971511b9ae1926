//! Tests that the traits of clusters occur crosswise, and that hafen accepts each cluster.

use super::traits::{Fencing, Layout, ServiceKind, Timeouts, Traits};
use super::{SEEDS_PER_CLUSTER, Schedule};
use crate::faults::Fault;
use hafen_state::{FEATURE_LEVEL, Feature, State};
use std::collections::BTreeSet;

/// The seeds of CI.
const CI_SEEDS: std::ops::RangeInclusive<u64> = 1..=3_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Trait {
    Layout(Layout),
    Fencing(Fencing),
    Level(u32),
    Timeouts(Timeouts),
    Service(ServiceKind),
}

fn listed(traits: &Traits) -> Vec<Trait> {
    let mut list = vec![
        Trait::Layout(traits.layout),
        Trait::Fencing(traits.fencing),
        Trait::Level(traits.feature_level),
        Trait::Timeouts(traits.timeouts),
    ];
    list.extend(traits.services.iter().copied().map(Trait::Service));
    list
}

/// Whether no cluster can have both. `first` sorts before `second`.
fn exclude_each_other(first: Trait, second: Trait) -> bool {
    use ServiceKind::*;
    match (first, second) {
        (Trait::Layout(Layout::Pair), Trait::Fencing(Fencing::None) | Trait::Service(Stateless)) => true,
        (Trait::Layout(Layout::Pair), Trait::Level(level)) => level < Feature::Pairs.level(),
        (Trait::Level(level), Trait::Service(kind)) => level < kind.min_feature_level(),
        (Trait::Service(first), Trait::Service(second)) => {
            matches!((first, second), (Database, SyncDatabase) | (Guest, Volume))
        }
        _ => std::mem::discriminant(&first) == std::mem::discriminant(&second),
    }
}

#[test]
fn every_two_traits_meet_unless_hafen_refuses_that() {
    let mut all_traits = BTreeSet::new();
    let mut meetings = BTreeSet::new();
    for seed in (1..=20_000).step_by(SEEDS_PER_CLUSTER as usize) {
        let traits = listed(&Traits::of_seed(seed));
        all_traits.extend(traits.iter().copied());
        meetings.extend(traits.iter().flat_map(|first| traits.iter().map(|second| (*first, *second))));
    }
    for (_, kinds) in ServiceKind::GROUPS {
        assert!(kinds.iter().all(|kind| all_traits.contains(&Trait::Service(*kind))), "{kinds:?}");
    }
    assert!((1..=FEATURE_LEVEL).all(|level| all_traits.contains(&Trait::Level(level))));
    for first in &all_traits {
        for second in all_traits.iter().filter(|second| *second > first) {
            let have_met = meetings.contains(&(*first, *second));
            assert_eq!(have_met, !exclude_each_other(*first, *second), "{first:?} and {second:?}");
        }
    }
}

#[test]
fn the_feature_level_of_each_cluster_supports_its_spec() {
    for seed in CI_SEEDS.step_by(SEEDS_PER_CLUSTER as usize) {
        let state = State { feature_level: Traits::of_seed(seed).feature_level, ..State::default() };
        assert_eq!(state.unsupported_setting(&Schedule::from_seed(seed).spec), None, "seed {seed}");
    }
}

#[test]
fn an_operator_works_beside_a_lasting_fault_with_each_trait() {
    let mut untried_traits = BTreeSet::from_iter(CI_SEEDS.flat_map(|seed| listed(&Traits::of_seed(seed))));
    for seed in CI_SEEDS {
        let traits = listed(&Traits::of_seed(seed));
        if !traits.iter().any(|it| untried_traits.contains(it)) {
            continue;
        }
        let faults = Schedule::from_seed(seed).faults;
        let mut later_faults = faults.iter().skip_while(|planned| planned.fault.duration_ms() < 90_000);
        if later_faults.any(|planned| matches!(planned.fault, Fault::Request(_))) {
            untried_traits.retain(|it| !traits.contains(it));
        }
    }
    assert_eq!(untried_traits, BTreeSet::new());
}
