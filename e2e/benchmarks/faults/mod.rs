//! The outage that a client sees after each ordinary fault, under hafen, Pacemaker and keepalived with their defaults.
//!
//! Each cell has a new lab, and the labs of a row run at the same time. `ROUNDS=3` repeats each row, and `ROW=cable`
//! selects rows by a part of their name.

mod addresses;
mod rows;
mod stacks;
mod stateless;

use hafen_harness::cluster::{Cluster, VIP};
use hafen_harness::lab::{Node, ProbeKind, ProbeReport};
use rows::Fault;
use stacks::Stack;
use std::fmt;
use std::sync::RwLock;
use std::thread::sleep;
use std::time::{Duration, Instant};

const COLUMNS: [(Stack, usize); 5] =
    [(Stack::Hafen, 3), (Stack::Pacemaker, 3), (Stack::Hafen, 2), (Stack::Pacemaker, 2), (Stack::Keepalived, 3)];
/// A service that is down for this long after the fault does not recover by itself.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
/// A service has recovered if it has answered for this long. A late reaction to the fault would come before that.
const STABLE_PERIOD: Duration = Duration::from_secs(30);
/// A cluster is usually older than its first checks and monitors.
const CLUSTER_AGE: Duration = Duration::from_secs(12);
/// Shorter pauses between answers also happen without a fault.
const MIN_GAP: Duration = Duration::from_millis(100);

/// Longer outages compare as greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outage {
    NotApplicable,
    Ended(Duration),
    StaysDown,
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotApplicable => f.write_str("–"),
            Self::Ended(duration) => write!(f, "{:.1}", duration.as_secs_f64()),
            Self::StaysDown => f.write_str("stays down"),
        }
    }
}

type Row = [Outage; COLUMNS.len()];

#[test]
fn bench_faults() {
    let selection = std::env::var("ROW").unwrap_or_default();
    println!("\n| outage in s | hafen | Pacemaker | hafen, pair | Pacemaker, pair | keepalived |");
    println!("|---|---|---|---|---|---|");
    let mut rows = Vec::new();
    for (label, fault) in Fault::ALL.into_iter().filter(|(label, _)| label.contains(&selection)) {
        let rounds = Vec::from_iter((0..round_count()).map(|_| measure_row(fault)));
        let row = std::array::from_fn(|column| median(&rounds, column));
        print_row(label, row);
        rows.push(row);
    }
    let ([a, b], [c, d]) = (sums_where_both_recover(&rows, 0), sums_where_both_recover(&rows, 2));
    print_row("sum where both recover", [a, b, c, d, Outage::NotApplicable]);
}

fn round_count() -> usize {
    std::env::var("ROUNDS").map_or(1, |text| text.parse().expect("ROUNDS is a number"))
}

fn print_row(label: &str, row: Row) {
    println!("| {label} | {} |", row.map(|outage| outage.to_string()).join(" | "));
}

fn median(rounds: &[Row], column: usize) -> Outage {
    let mut outages = Vec::from_iter(rounds.iter().map(|row| row[column]));
    outages.sort();
    outages[outages.len() / 2]
}

/// The sums of a column and of the next one.
fn sums_where_both_recover(rows: &[Row], column: usize) -> [Outage; 2] {
    let mut sums = [Duration::ZERO; 2];
    for row in rows {
        if let (Outage::Ended(left), Outage::Ended(right)) = (row[column], row[column + 1]) {
            sums = [sums[0] + left, sums[1] + right];
        }
    }
    sums.map(Outage::Ended)
}

fn measure_row(fault: Fault) -> Row {
    // No fault begins while a cluster still starts. A barrier would wait for ever for a thread that has panicked.
    let starting = &RwLock::new(());
    std::thread::scope(|scope| {
        let threads = COLUMNS.map(|(stack, node_count)| {
            scope.spawn(move || measure_cell(stack, node_count, fault, CLUSTER_AGE, starting))
        });
        threads.map(|thread| thread.join().expect("the lab works"))
    })
}

fn measure_cell(stack: Stack, node_count: usize, fault: Fault, age: Duration, starting: &RwLock<()>) -> Outage {
    if stack == Stack::Keepalived && !fault.concerns_keepalived() {
        return Outage::NotApplicable;
    }
    let guard = starting.read();
    let cluster = stack.start(node_count, fault == Fault::FullDisks);
    drop(guard);
    drop(starting.write());
    sleep(age);
    measure_outage(&cluster, stack, fault)
}

fn measure_outage(cluster: &Cluster, stack: Stack, fault: Fault) -> Outage {
    measure_outage_after(cluster, |active_node| fault.cause(cluster, stack, active_node))
}

/// `cause` gets the active node, and returns the time from which the outage counts.
fn measure_outage_after(cluster: &Cluster, cause: impl FnOnce(Node<'_>) -> Instant) -> Outage {
    let active_node = cluster.serving_node().expect("it is served");
    let probe = cluster.lab.probe(&format!("{VIP}:80"), ProbeKind::Http);
    let counted_from = cause(cluster.lab.node(&active_node));
    let mut last_failure_at = Instant::now();
    while last_failure_at.elapsed() < STABLE_PERIOD {
        let asked_at = Instant::now();
        sleep(Duration::from_millis(500));
        if probe.responder_after(asked_at).is_some() {
            continue;
        }
        if counted_from.elapsed() > RECOVERY_TIMEOUT {
            return Outage::StaysDown;
        }
        last_failure_at = Instant::now();
    }
    Outage::Ended(time_without_answers(&probe.finish(), counted_from))
}

fn time_without_answers(report: &ProbeReport, counted_from: Instant) -> Duration {
    let answers = report.answers.iter().filter(|answer| answer.responder.is_some());
    let mut times = Vec::from_iter(answers.map(|answer| answer.finished_at.max(counted_from)));
    times.push(counted_from);
    times.sort();
    times.windows(2).map(|pair| pair[1] - pair[0]).filter(|gap| *gap >= MIN_GAP).sum()
}
