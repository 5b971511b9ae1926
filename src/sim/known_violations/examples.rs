//! The examples of known violations that need a cluster which the crossing does not have.

use super::KnownViolation;
use crate::faults::Fault;
use crate::schedule::{FIRST_FAULT_MS, PlannedFault, Schedule};
use hafen_model::{Spec, Strength};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

type Example = (KnownViolation, fn() -> Schedule);

pub const SCHEDULE_EXAMPLES: &[Example] =
    &[(KnownViolation::ShortLeaseKeepsLeaderThatMissesNode, cut_links_with_short_leases)];

/// Three nodes that have only watchdogs, and a service each.
fn cluster() -> Schedule {
    let mut spec = Spec::with_voters(&NODES);
    for (node, service) in NODES.into_iter().zip(["db", "mail", "web"]) {
        spec.add_resource(service);
        spec.add_location(service, node, Strength::Preferred, 1_000);
        spec.use_watchdog(node);
    }
    Schedule::without_faults(0, spec)
}

/// Each link is cut in turn, because any node may lead.
fn cut_links_with_short_leases() -> Schedule {
    let mut schedule = cluster();
    for host in 0..NODES.len() {
        let other_host = (host + 1) % NODES.len();
        let cut = Fault::LinkCut { host, other_host, cuts_both_directions: true, duration_ms: 40_000 };
        schedule.faults.push(PlannedFault::new(FIRST_FAULT_MS + 50_000 * host as u64, cut));
    }
    schedule
}

#[test]
fn every_example_still_shows_its_violation() {
    for (known, schedule) in SCHEDULE_EXAMPLES {
        let stats = crate::run_with_trace(&schedule()).1.unwrap();
        assert!(stats.known_violations.contains(known), "{known:?} is fixed, so delete it");
    }
}
