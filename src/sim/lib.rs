//! Simulated clusters: they test the guarantees of hafen against faults that rarely happen in reality.
//!
//! Input: a seed. Output: the story of the run, and the [`Invariant`] that was broken, if any. The same seed gives the
//! same story on every machine. The simulation contains the real `State`, `plan::assign`, `plan::order`,
//! `reconcile::Node` and table of heartbeats. It simulates time, network, log, disks, machines, agents and fencing
//! devices. The simulated world knows which service truly runs where; only the checkers see that. After the faults, the
//! cluster must reach the state that its plan wants, and then do nothing.
//!
//! Files: `schedule` creates cluster and faults from a seed · `faults` what goes wrong · `mends` what is undone later ·
//! `world` the queue of events · `machines`, `links`, `log`, `agents`, `devices`, `files`, `replication` the parts of
//! the world · `commits` clusters whose manifests keep changing · `outcasts`
//! hosts that are excluded from the cluster · `check/` one file per invariant · `shrink` finds fewer faults that cause
//! the same violation · `mutants` deliberate errors in the code, and the checkers that must find them · `script/`
//! scenarios written as sentences · `command` the command line.
//!
//! Deliberately absent: Raft's own messages (`log` simulates their result), real processes (`e2e/`), git.

pub mod build;
mod check;
pub mod command;
mod commits;
mod faults;
mod files;
mod guests;
#[cfg(feature = "mutants")]
pub mod mutants;
mod rng;
mod schedule;
pub mod script;
mod shrink;
#[cfg(test)]
mod tests;
mod world;

pub use check::{Invariant, Violation};
pub use schedule::Schedule;
pub use shrink::shrink;
pub use world::{Line, Stats, Weight};

use std::cell::RefCell;
use std::collections::BTreeMap;
use world::Sim;

/// By this time, ms, everything runs. The first fault comes later.
const SWITCHED_ON: u64 = schedule::FIRST - 200;

/// The result of a run.
pub type Verdict = Result<Stats, Violation>;

thread_local! {
    /// Clusters that have already been started, by their number. Reusing them saves half of the time of a run.
    static BEGUN: RefCell<BTreeMap<u64, Sim>> = const { RefCell::new(BTreeMap::new()) };
}

/// Runs a schedule until its end.
pub fn run(schedule: &Schedule) -> Verdict {
    if schedule.early {
        let mut sim = Sim::new(schedule);
        sim.follow(schedule);
        return sim.run();
    }
    let known = BEGUN.with_borrow(|all| all.get(&schedule.cluster).cloned());
    let mut sim = match known {
        Some(sim) => sim,
        None => {
            let mut sim = Sim::new(schedule);
            sim.run_until(SWITCHED_ON)?;
            BEGUN.with_borrow_mut(|all| _ = all.insert(schedule.cluster, sim.clone()));
            sim
        }
    };
    sim.follow(schedule);
    sim.run()
}

/// Forgets the started clusters, because the code now behaves differently.
#[cfg(feature = "mutants")]
fn begin_anew() {
    BEGUN.with_borrow_mut(BTreeMap::clear);
}

/// Like [`run`], and also returns the story.
pub fn tell(schedule: &Schedule) -> (Vec<Line>, Verdict) {
    let mut sim = Sim::new(schedule);
    sim.tell();
    let switched_on = if schedule.early { Ok(()) } else { sim.run_until(SWITCHED_ON) };
    let verdict = switched_on.and_then(|()| {
        sim.follow(schedule);
        sim.run()
    });
    (sim.story().to_vec(), verdict)
}
