//! `make conformance-random`: plans random clusters with hafen and with Pacemaker's `crm_simulate`, and compares.
//!
//! Arguments: the number of seeds, the first seed, and `core` or `all`. Every difference is shrunk and written as a CIB
//! to `target/conformance-random/SEED.xml`, with both results in a comment. `one FILE …` compares given CIBs.
//!
//! `generate` creates a cluster from a seed, with a `past`: the earlier operations in its status. `outcome` runs both
//! planners and compares them. `shrink` removes from a cluster what a difference does not need.
//!
//! Two plans are equivalent if they fence the same nodes, run everything in the same place and role, and start, stop,
//! promote, demote and migrate the same. Copies of a clone have no numbers here.
//!
//! Deliberately absent: bundles, remote nodes and tickets.

mod generate;
#[path = "../history.rs"]
mod history;
mod outcome;
mod past;
#[path = "../../src/sim/rng.rs"]
mod rng;
mod shrink;

use outcome::{Comparison, compare};
use std::path::Path;
use std::process::ExitCode;

const USAGE: &str = "usage: conformance_random [SEEDS [FROM [core | all]]] | one FILE …";
const FOLDER: &str = "target/conformance-random";

/// How the clusters of one run ended.
#[derive(Default)]
struct Tally {
    equivalent: usize,
    renumbered: usize,
    crowded: usize,
    different: Vec<u64>,
    /// No result of `crm_simulate`, so there is nothing to compare with.
    unclear: usize,
}

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let Err(why) = outcome::installed() {
        eprintln!("{why}");
        return ExitCode::from(69);
    }
    if words.first().is_some_and(|word| word == "one") {
        return given(&words[1..]);
    }
    let number = |place: usize, otherwise: u64| words.get(place).map_or(Ok(otherwise), |word| word.parse::<u64>());
    let all = match words.get(2).map(String::as_str) {
        None | Some("all") => true,
        Some("core") => false,
        Some(_) => return usage(),
    };
    match (number(0, 500), number(1, 1)) {
        (Ok(seeds), Ok(from)) => random(from..from.saturating_add(seeds), all),
        (Ok(_) | Err(_), Ok(_) | Err(_)) => usage(),
    }
}

fn usage() -> ExitCode {
    eprintln!("{USAGE}");
    ExitCode::from(64)
}

fn random(seeds: std::ops::Range<u64>, all: bool) -> ExitCode {
    if let Err(error) = std::fs::create_dir_all(FOLDER) {
        eprintln!("{FOLDER}: {error}");
        return ExitCode::from(73);
    }
    let mut tally = Tally::default();
    for seed in seeds {
        let Some(cib) = generate::cib(seed, all) else {
            tally.unclear += 1;
            continue;
        };
        match compare(&cib) {
            Comparison::Equivalent => tally.equivalent += 1,
            Comparison::Renumbered => tally.renumbered += 1,
            Comparison::Crowded => tally.crowded += 1,
            Comparison::Unclear(why) => {
                tally.unclear += 1;
                println!("{seed}: {why}");
            }
            Comparison::Different(_) => {
                tally.different.push(seed);
                tell(seed, &shrink::shrink(&cib));
            }
        }
    }
    tally.print()
}

/// Prints a difference and writes its CIB.
fn tell(seed: u64, cib: &str) {
    let Comparison::Different(lines) = compare(cib) else { return };
    let path = Path::new(FOLDER).join(format!("{seed}.xml"));
    println!("{seed}: {}", path.display());
    lines.iter().for_each(|line| println!("    {line}"));
    let text = format!("{}\n<!--\n{}\n-->\n", cib.trim_end(), lines.join("\n"));
    if let Err(error) = std::fs::write(&path, text) {
        eprintln!("{}: {error}", path.display());
    }
}

fn given(files: &[String]) -> ExitCode {
    let mut equivalent = true;
    for file in files {
        let comparison = std::fs::read_to_string(file).map(|text| compare(&text));
        equivalent &= matches!(comparison, Ok(Comparison::Equivalent));
        match comparison {
            Ok(Comparison::Equivalent) => println!("{file}: equivalent"),
            Ok(Comparison::Renumbered) => println!("{file}: equivalent, but Pacemaker restarts renumbered copies"),
            Ok(Comparison::Crowded) => println!("{file}: Pacemaker starts two copies of a clone on one node"),
            Ok(Comparison::Unclear(why)) => println!("{file}: {why}"),
            Ok(Comparison::Different(lines)) => println!("{file}: different\n    {}", lines.join("\n    ")),
            Err(error) => println!("{file}: {error}"),
        }
    }
    if equivalent { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

impl Tally {
    fn print(&self) -> ExitCode {
        let compared = self.equivalent + self.renumbered + self.crowded + self.different.len();
        let share = |count: usize| 100.0 * count as f64 / compared.max(1) as f64;
        println!(
            "{compared} clusters compared, {} left out: {:.1} % equivalent; in {:.1} % Pacemaker also restarts copies that \
             it has numbered anew; in {:.1} % it starts two copies of a clone on one node; {:.1} % differ",
            self.unclear,
            share(self.equivalent),
            share(self.renumbered),
            share(self.crowded),
            share(self.different.len())
        );
        if compared == 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
    }
}
