//! Simulated clusters: they test the guarantees of hafen against faults that rarely happen in reality.
//!
//! A run takes a random seed. It returns a trace (a list of what happened, with the times), and the [`Invariant`] that
//! was broken, if any. The same seed gives the same trace on every machine. The simulation contains the real `State`,
//! `plan::assign`, `plan::order`, `reconcile::Node` and table of heartbeats. It simulates time, network, log, disks,
//! machines, agents and fencing devices. The simulated world knows which service truly runs where; only the checkers
//! see that. After the faults, the cluster must reach the state that its plan wants, and then do nothing.
//!
//! Modules:
//! - `schedule` draws a cluster and its faults from a seed.
//! - `world` has the queue of events, and the machines, network, log, agents and devices.
//! - `faults` injects faults, and ends them later.
//! - `commits`, `files` and `guests` add changing manifests, rendered files and virtual machines.
//! - `pair` adds clusters of two nodes, of which one may continue alone.
//! - `stateless` adds services that fail over without fencing.
//! - `check` has one file per invariant. `mutants` lists deliberate errors, and the checkers that must find them.
//! - `operator` sends commands and pushes through their real checks.
//! - `clients` checks what clients see. `availability` has faults that last, and clusters for them.
//! - `crossing` tries each action of an operator beside each of those faults.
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
#[cfg(feature = "mutants")]
pub mod mutants;
mod operator;
mod pair;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod races;
pub mod rng;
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
pub use schedule::Schedule;
pub use shrink::shrink;
pub use world::{RunStats, TraceLevel, TraceLine};

use std::cell::RefCell;
use world::Sim;

/// The simulated time in ms by which a new cluster runs all its services. The first fault comes after it.
const CLUSTER_STARTUP_MS: u64 = schedule::FIRST_FAULT_MS - 200;

/// The result of a run.
pub type RunResult = Result<RunStats, Violation>;

thread_local! {
    /// The cluster of the previous run after its startup phase, with its id. The next seed mostly has the same one.
    static STARTED_CLUSTER_CACHE: RefCell<Option<(u64, Sim)>> = const { RefCell::new(None) };
}

/// Runs a schedule until its end.
pub fn run(schedule: &Schedule) -> RunResult {
    if schedule.has_faults_during_startup {
        let mut sim = Sim::new(schedule);
        sim.schedule_faults(schedule);
        return sim.run();
    }
    let started_sim = match STARTED_CLUSTER_CACHE.take() {
        Some((cluster_id, sim)) if cluster_id == schedule.cluster_id => sim,
        Some(_) | None => {
            let mut sim = Sim::new(schedule);
            sim.run_until(CLUSTER_STARTUP_MS)?;
            sim
        }
    };
    let mut sim = started_sim.clone();
    STARTED_CLUSTER_CACHE.set(Some((schedule.cluster_id, started_sim)));
    sim.schedule_faults(schedule);
    sim.run()
}

/// Clears the cache of started clusters. Call this when a bug is injected or removed, because the startup may then
/// differ.
#[cfg(feature = "mutants")]
fn clear_started_cluster_cache() {
    STARTED_CLUSTER_CACHE.set(None);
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
