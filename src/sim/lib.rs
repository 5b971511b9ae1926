//! Simulated clusters: they test the guarantees of hafen against faults that rarely happen in reality.
//!
//! A run takes a random seed. It returns a trace (a list of what happened, with the times), and the [`Invariant`] that
//! was broken, if any. The same seed gives the same trace on every machine. The simulation contains the real `State`,
//! `plan::assign`, `plan::order`, `reconcile::Node` and table of heartbeats. It simulates time, network, log, disks,
//! machines, agents and fencing devices. The simulated world knows which service truly runs where; only the checkers
//! see that. After the faults, the cluster must reach the state that its plan wants, and then do nothing.
//!
//! Modules:
//! - `schedule` creates a cluster and its faults from a seed. `build` creates small specs.
//! - `world` has the queue of events, and the machines, network, log, agents and devices.
//! - `faults` injects faults, and ends them later.
//! - `commits`, `files` and `guests` add clusters with changing manifests, rendered files and virtual machines.
//! - `pair` adds clusters of two nodes, of which one may continue alone.
//! - `stateless` adds services that fail over without fencing.
//! - `check` has one file per invariant. `mutants` lists deliberate errors, and the checkers that must find them.
//! - `operator` sends commands and pushes through their real checks.
//! - `clients` checks what clients see. `availability` has clusters with the default timeouts, and faults that last.
//! - `crossing` tries each action of an operator beside each of those faults.
//! - `known_violations` lists what these find, and hafen still has to fix.
//! - `shrink` finds fewer faults that cause the same violation.
//! - `script` runs scenarios that are written as sentences. `command` is the command line.
//!
//! Deliberately absent: Raft's own messages (`log` simulates their result), real processes (`e2e/`), git.

mod availability;
mod check;
mod clients;
pub mod command;
mod commits;
mod crossing;
mod databases;
#[cfg(test)]
mod export_tests;
mod faults;
mod files;
mod guests;
mod known_violations;
#[cfg(feature = "mutants")]
pub mod mutants;
mod operator;
mod pair;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod races;
mod rng;
mod schedule;
pub mod script;
mod shrink;
mod stateless;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod updates;
mod world;

pub use check::{Invariant, Violation};
pub use known_violations::KnownViolation;
pub use schedule::Schedule;
pub use shrink::shrink;
pub use world::{RunStats, TraceLevel, TraceLine};

use std::cell::RefCell;
use std::collections::BTreeMap;
use world::Sim;

/// The simulated time in ms by which a new cluster runs all its services. The first fault comes after it.
const CLUSTER_STARTUP_MS: u64 = schedule::FIRST_FAULT_MS - 200;

/// The result of a run.
pub type RunResult = Result<RunStats, Violation>;

thread_local! {
    /// Simulations that have completed their startup phase, by cluster id. Cloning one of them halves the time of a
    /// run.
    static STARTED_CLUSTER_CACHE: RefCell<BTreeMap<u64, Sim>> = const { RefCell::new(BTreeMap::new()) };
}

/// Runs a schedule until its end.
pub fn run(schedule: &Schedule) -> RunResult {
    if schedule.has_faults_during_startup {
        let mut sim = Sim::new(schedule);
        sim.schedule_faults(schedule);
        return sim.run();
    }
    let cached_sim = STARTED_CLUSTER_CACHE.with_borrow(|clusters| clusters.get(&schedule.cluster_id).cloned());
    let mut sim = match cached_sim {
        Some(sim) => sim,
        None => {
            let mut sim = Sim::new(schedule);
            sim.run_until(CLUSTER_STARTUP_MS)?;
            STARTED_CLUSTER_CACHE.with_borrow_mut(|clusters| _ = clusters.insert(schedule.cluster_id, sim.clone()));
            sim
        }
    };
    sim.schedule_faults(schedule);
    sim.run()
}

/// Clears the cache of started clusters. Call this when a bug is injected or removed, because the startup may then
/// differ.
#[cfg(feature = "mutants")]
fn clear_started_cluster_cache() {
    STARTED_CLUSTER_CACHE.with_borrow_mut(BTreeMap::clear);
}

/// Like [`run`], but also returns the trace, which lists what happened during the run.
pub fn run_with_trace(schedule: &Schedule) -> (Vec<TraceLine>, RunResult) {
    let mut sim = Sim::new(schedule);
    sim.enable_trace();
    let startup_result = if schedule.has_faults_during_startup { Ok(()) } else { sim.run_until(CLUSTER_STARTUP_MS) };
    let run_result = startup_result.and_then(|()| {
        sim.schedule_faults(schedule);
        sim.run()
    });
    (sim.trace().to_vec(), run_result)
}
