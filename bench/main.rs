//! `make bench-plan`: how long planning takes, from small clusters to large ones.
//!
//! Prints two tables. The first shows `plan::assign` and `plan::order` alone, for several numbers of resources and
//! nodes. It contains the fastest of several rounds, and the time per pair of resource and node: if that stays
//! constant, nothing needs quadratic time. The second shows the whole command on a CIB file and, if it is installed,
//! `crm_simulate -R` on the same file.
//!
//! Other commands:
//! - `cib NODES RESOURCES` writes such a CIB.
//! - `one NODES RESOURCES` measures one size. Each size has its own process, because of the peak memory.
//! - `growth` shows how the time of whole commands grows with the manifests (`make bench-growth`).
//! - `loop NODES RESOURCES SECONDS` plans again and again, for a profiler.
//! - `survive NODES RESOURCES LOSSES` tries every loss of so many nodes. The goal: 32 nodes, 500 resources and 2 losses
//!   within 10 s on two cores.

mod cib;
mod cluster;
mod growth;
mod history;
mod measure;
mod push;

use cluster::cluster;
use hafen::plan::{assign, order};
use hafen::state::testing::TestCluster;
use hafen::whatif;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The sizes in the first table, as nodes and resources. First the resources grow, then the nodes, then both.
const SIZES: &[(usize, usize)] = &[
    (16, 100),
    (16, 200),
    (16, 500),
    (16, 1000),
    (16, 2000),
    (16, 5000),
    (16, 10_000),
    (4, 1000),
    (8, 1000),
    (32, 1000),
    (64, 1000),
    (4, 100),
    (32, 2000),
    (32, 5000),
    (64, 10_000),
];
/// The sizes at which the whole command is measured.
const WHOLE: &[(usize, usize)] = &[(8, 200), (16, 1000), (32, 2000)];
/// The limit of rounds per size: enough to get an undisturbed one, and still fast.
const ROUNDS: usize = 15;
const LONG_ENOUGH: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let number = |place: usize| words.get(place).and_then(|word| word.parse::<usize>().ok());
    match (words.first().map(String::as_str), number(1), number(2), number(3)) {
        (None, ..) => table(),
        (Some("cib"), Some(nodes), Some(resources), _) => print!("{}", cib::cib(&cluster(nodes, resources))),
        (Some("one"), Some(nodes), Some(resources), _) => println!("{}", one(nodes, resources)),
        (Some("growth"), ..) => {
            if let Err(error) = growth::table() {
                eprintln!("{error}");
                return ExitCode::FAILURE;
            }
        }
        (Some("loop"), Some(nodes), Some(resources), Some(seconds)) => repeat(nodes, resources, seconds),
        (Some("survive"), Some(nodes), Some(resources), Some(losses)) => {
            println!("{}", survive(nodes, resources, losses))
        }
        (Some(_), ..) => {
            eprintln!(
                "usage: plan_bench [cib NODES RESOURCES | growth | one NODES RESOURCES | loop NODES RESOURCES SECONDS | \
                 survive NODES RESOURCES LOSSES]"
            );
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn table() {
    println!("load average {}", measure::load());
    println!(
        "{:>5} {:>9} {:>9} {:>6} {:>10} {:>10} {:>10} {:>12} {:>9}",
        "nodes", "resources", "instances", "steps", "assign ms", "order ms", "both ms", "ns per pair", "peak MiB"
    );
    for (nodes, resources) in SIZES {
        match measure::run_self(&["one", &nodes.to_string(), &resources.to_string()]) {
            Ok(line) => println!("{line}"),
            Err(why) => println!("{nodes:>5} {resources:>9} {why}"),
        }
    }
    println!();
    measure::whole(WHOLE);
}

/// One row of the first table.
fn one(nodes: usize, resources: usize) -> String {
    let TestCluster { spec, state } = cluster(nodes, resources);
    let begun = Instant::now();
    let (mut assigning, mut ordering) = (Vec::new(), Vec::new());
    let mut steps = 0;
    while assigning.len() < ROUNDS && (assigning.len() < 3 || begun.elapsed() < LONG_ENOUGH) {
        let start = Instant::now();
        let assignment = assign(&spec, &state);
        assigning.push(start.elapsed());
        let mut committed = state.clone();
        assignment.commit(&mut committed);
        assert_eq!(assignment.fence.len(), 1, "the silent node is to be fenced");
        let start = Instant::now();
        let graph = order(&spec, &committed);
        ordering.push(start.elapsed());
        steps = graph.steps().count();
    }
    let (assigning, ordering) = (fastest(&assigning), fastest(&ordering));
    let both = assigning + ordering;
    let per_pair = both.as_nanos() as f64 / (nodes * resources) as f64;
    format!(
        "{nodes:>5} {resources:>9} {:>9} {steps:>6} {:>10.2} {:>10.2} {:>10.2} {per_pair:>12.0} {:>9.0}",
        state.assignment.len(),
        milliseconds(assigning),
        milliseconds(ordering),
        milliseconds(both),
        measure::peak_mib("self").unwrap_or(0.0)
    )
}

/// Plans for every possible loss of `losses` nodes, on all cores.
fn survive(nodes: usize, resources: usize, losses: usize) -> String {
    let TestCluster { spec, .. } = cluster(nodes, resources);
    let begun = Instant::now();
    let state = whatif::healthy_state(&spec);
    let placed = begun.elapsed();
    let begun = Instant::now();
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let on_all_cores = |jobs: usize, job: &(dyn Fn(usize) + Sync)| {
        let next = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            for _ in 0..cores {
                scope.spawn(|| {
                    loop {
                        match next.fetch_add(1, Ordering::Relaxed) {
                            at if at < jobs => job(at),
                            _ => return,
                        }
                    }
                });
            }
        });
    };
    match whatif::survey(&spec, &state, &whatif::SurveyOptions::all_kinds(losses), &on_all_cores) {
        Ok(told) => format!(
            "{nodes} nodes, {resources} resources, {losses} lost: {} losses, {} planned, {} told; a healthy cluster {:.2} s, \
             the losses {:.2} s on {cores} cores",
            told.loss_count,
            told.simulated_loss_count,
            told.harmful_losses.len() + told.quorum_losses.len(),
            placed.as_secs_f64(),
            begun.elapsed().as_secs_f64()
        ),
        Err(error) => error.to_string(),
    }
}

fn repeat(nodes: usize, resources: usize, seconds: usize) {
    let TestCluster { spec, state } = cluster(nodes, resources);
    let mut committed = state.clone();
    assign(&spec, &state).commit(&mut committed);
    let begun = Instant::now();
    let mut rounds = 0;
    while begun.elapsed() < Duration::from_secs(seconds as u64) {
        std::hint::black_box((assign(&spec, &state), order(&spec, &committed)));
        rounds += 1;
    }
    println!("{rounds} rounds, {:.2} ms each", milliseconds(begun.elapsed()) / f64::from(rounds));
}

/// The fastest round, which other processes have disturbed least.
fn fastest(times: &[Duration]) -> Duration {
    times.iter().min().copied().unwrap_or_default()
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}
