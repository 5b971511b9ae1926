//! The chaos test: the life of a real cluster with default timeouts, judged as its clients and its operator would.
//!
//! An episode is a sequence of events: commits, commands, reboots, faults that last, their repair, and storms of many
//! short faults at once. After each event, seven checks compare what clients and kernels show with what the manual
//! promises.
//!
//! - `case` and `event` say what can happen, and `model` what must follow. They are pure.
//! - `episode` carries out and judges each event, with `operator`, `faults` and `clients`.
//! - `schedule` has the faults of a storm.
//! - `violation` has what the checks can find.
//!
//! A seed decides the events. They also depend on where hafen has put the services, so the same seed may end
//! differently. The report has the case that has happened.

mod case;
mod clients;
mod episode;
mod event;
mod faults;
mod machines;
mod manifests;
mod model;
mod operator;
mod records;
mod report;
mod schedule;
mod status;
#[cfg(test)]
mod tests;
mod violation;
mod writes;

pub use case::{Case, Setup, Shape};
pub use episode::Episode;
pub use event::{Event, Service};
pub use machines::install;
pub use report::{Report, summary};
pub use violation::{Check, Finding, Violation};

use hafen_sim::rng::Rng;
use std::time::{Duration, Instant};

/// Plays random events in a new cluster until the time is over, and then a storm.
pub fn run_random(seed: u64, shape: Shape, length: Duration) -> Report {
    let mut rng = Rng::new(seed);
    let setup = Setup::random(shape, &mut rng);
    let deadline = Instant::now() + length;
    let cluster = install(&setup);
    let mut episode = Episode::begin(&cluster, &setup);
    while Instant::now() < deadline
        && let Some(event) = episode.next_event(&mut rng)
    {
        episode.play(event);
    }
    if episode.restore() {
        episode.play(Event::Storm(seed));
    }
    episode.finish()
}

/// Plays these events in a new cluster.
pub fn run(case: &Case) -> Result<Report, String> {
    let cluster = install(&case.setup);
    let mut episode = Episode::begin(&cluster, &case.setup);
    for (index, event) in case.events.iter().enumerate() {
        if !episode.is_possible(*event) {
            let report = episode.finish();
            return Err(format!(
                "event {}, `{event}`, makes no sense in this cluster at that time\n{report}",
                index + 1
            ));
        }
        episode.play(*event);
    }
    Ok(episode.finish())
}

/// A seed from the current time, so that each run is different.
pub fn fresh_seed() -> u64 {
    let since_1970 = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Rng::new(since_1970.as_nanos() as u64).next_u64() % 1_000_000
}
