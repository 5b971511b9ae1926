//! Measures outages, and prints the rows of the table.

use std::time::Duration;

use hafen_harness::cluster::{Cluster, SOON, VIP};
use hafen_harness::lab::ProbeKind;

/// With this many runs, a single stall does not change the median.
pub const RUNS: usize = 5;

/// Prints one line of the table: median, minimum and maximum.
pub fn row(what: &str, mut values: Vec<Duration>) {
    values.sort();
    let ms = |value: &Duration| value.as_millis();
    let middle = ms(&values[values.len() / 2]);
    println!("| {what} | {} | {middle} ({}–{}) |", values.len(), ms(&values[0]), ms(&values[values.len() - 1]));
}

/// The longest time without an answer for a client, from before `fault` until `back` is true.
pub fn outage(cluster: &Cluster, fault: impl FnOnce(), back: impl Fn() -> bool) -> Duration {
    let probe = cluster.lab.probe(&format!("{VIP}:80"), ProbeKind::Http);
    std::thread::sleep(Duration::from_millis(300));
    fault();
    cluster.lab.wait_until(SOON, "the service is back", back);
    std::thread::sleep(Duration::from_millis(300));
    probe.finish().gap()
}
