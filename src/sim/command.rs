//! The command line of the simulator. The program `hafen-sim` and the command `hafen sim` both run it.
//!
//! This file and `main.rs` are the only ones of this crate that use threads, clocks and files.

use crate::{Schedule, Stats, Verdict, Violation, Weight};
#[cfg(feature = "mutants")]
use hafen_model::planted::Planted;
use std::io::Write;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The result of a command that ran to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    /// A promise was broken, a script did not end as it says, or a planted fault was not found.
    Failed,
}

#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("cannot read {}: {error}", path.display())]
    ReadScript { path: PathBuf, error: std::io::Error },
    #[error(transparent)]
    WriteOutput(#[from] std::io::Error),
}

#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Args {
    #[command(subcommand)]
    what: What,
    /// Run with this fault planted in hafen's code
    #[cfg(feature = "mutants")]
    #[arg(long, global = true, value_name = "FAULT", value_parser = by_name())]
    plant: Option<Planted>,
}

#[derive(Debug, clap::Subcommand)]
enum What {
    /// Run one seed and print what happens; if it breaks a promise, also print which of its faults are needed for that
    Replay {
        seed: u64,
        /// Use only these faults of the schedule, counted from 0
        #[arg(long, value_delimiter = ',', value_name = "NUMBERS")]
        only: Option<Vec<usize>>,
        /// Also print every proposal, probe and refusal
        #[arg(short, long)]
        verbose: bool,
    },
    /// Run many seeds; for the first one that breaks a promise, find the faults that are needed for that
    Run {
        /// How many seeds to run
        #[arg(long, default_value_t = 1_000)]
        seeds: u64,
        /// The first seed; use it to skip seeds that have already been run
        #[arg(long, default_value_t = 1)]
        from: u64,
        /// The number of threads; default: the number of processors
        #[arg(long)]
        jobs: Option<usize>,
    },
    /// Plant known faults in hafen's code, one at a time, and print which check finds each of them
    #[cfg(feature = "mutants")]
    Mutants {
        /// How many seeds to try for each fault
        #[arg(long, default_value_t = crate::mutants::WITHIN)]
        seeds: u64,
        /// Only these faults, such as `WishFences,OldDiskVotes`
        #[arg(long, value_delimiter = ',', value_parser = by_name())]
        only: Vec<Planted>,
    },
    /// Play scripts, and print them with what happens
    Script {
        /// The scripts, such as the files in src/sim/cases
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
}

/// Runs a command. `program` is how the user calls the simulator; printed advice begins with it.
pub fn run(args: &Args, program: &str) -> Result<Outcome, CommandError> {
    #[cfg(feature = "mutants")]
    hafen_model::planted::plant(args.plant);
    match &args.what {
        What::Replay { seed, only, verbose } => replay(program, *seed, only.as_deref(), *verbose),
        What::Run { seeds, from, jobs } => many(program, *seeds, *from, *jobs),
        What::Script { files } => script(files),
        #[cfg(feature = "mutants")]
        What::Mutants { seeds, only } => mutants(program, *seeds, only),
    }
}

fn replay(program: &str, seed: u64, only: Option<&[usize]>, verbose: bool) -> Result<Outcome, CommandError> {
    let whole = Schedule::of(seed);
    let schedule = only.map_or_else(|| whole.clone(), |kept| whole.keeping(kept));
    let mut text = String::new();
    let head = format!("seed {seed}: {} nodes, {} faults\n", whole.spec.nodes.len(), whole.faults.len());
    text.push_str(&head);
    for (number, planned) in whole.faults.iter().enumerate() {
        let left_out = if only.is_some_and(|kept| !kept.contains(&number)) { "  (left out)" } else { "" };
        let at = planned.at as f64 / 1_000.0;
        text.push_str(&format!("  {number}: at {at:.1} s {}{left_out}\n", planned.fault));
    }
    let (lines, verdict) = crate::tell(&schedule);
    let least = if verbose { Weight::Detail } else { Weight::Aside };
    for line in lines.iter().filter(|line| line.weight >= least) {
        let aside = if line.weight == Weight::Told { "" } else { "    " };
        text.push_str(&format!("{:>8.3} s  {aside}{}\n", line.at as f64 / 1_000.0, line.text));
    }
    print(&text)?;
    Ok(match verdict {
        Ok(stats) => {
            eprintln!("nothing is broken: {} entries, {} s simulated", stats.entries, stats.simulated_ms / 1_000);
            Outcome::Passed
        }
        Err(violation) => {
            eprintln!("{violation}");
            if only.is_none() {
                tell_shrunk(program, &schedule, &violation);
            }
            Outcome::Failed
        }
    })
}

fn tell_shrunk(program: &str, schedule: &Schedule, violation: &Violation) {
    let kept = crate::shrink(schedule, violation.invariant);
    let only: Vec<String> = kept.iter().map(ToString::to_string).collect();
    eprintln!("{} of its {} faults do the same:", kept.len(), schedule.faults.len());
    eprintln!("  {program} replay {} --only {}", schedule.seed, only.join(","));
}

fn many(program: &str, seeds: u64, from: u64, jobs: Option<usize>) -> Result<Outcome, CommandError> {
    let jobs = jobs.or_else(|| std::thread::available_parallelism().ok().map(usize::from)).unwrap_or(1).max(1);
    let end = from.saturating_add(seeds);
    let (next, done, bad) = (AtomicU64::new(from), AtomicU64::new(0), AtomicU64::new(u64::MAX));
    let (faults, entries, fences) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    let begun = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while bad.load(Ordering::Relaxed) == u64::MAX {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end {
                        return;
                    }
                    match run_seed(seed) {
                        Ok(stats) => {
                            faults.fetch_add(stats.faults, Ordering::Relaxed);
                            entries.fetch_add(stats.entries, Ordering::Relaxed);
                            fences.fetch_add(stats.fences, Ordering::Relaxed);
                            done.fetch_add(1, Ordering::Relaxed);
                        }
                        Err(_) => _ = bad.fetch_min(seed, Ordering::Relaxed),
                    }
                }
            });
        }
        scope.spawn(|| {
            let mut told = Instant::now();
            while next.load(Ordering::Relaxed) < end && bad.load(Ordering::Relaxed) == u64::MAX {
                std::thread::sleep(Duration::from_millis(100));
                if told.elapsed() >= Duration::from_secs(10) {
                    told = Instant::now();
                    let done = done.load(Ordering::Relaxed);
                    let rate = done as f64 / begun.elapsed().as_secs_f64();
                    eprintln!("{done} of {seeds} seeds, {rate:.0} a second");
                }
            }
        });
    });
    let seconds = begun.elapsed().as_secs_f64();
    let done = done.into_inner();
    let text = format!(
        "{done} schedules from seed {from} in {seconds:.0} s ({:.0} a second and thread): {} faults, {} entries, {} \
         fencing attempts\n",
        done as f64 / seconds / jobs as f64,
        faults.into_inner(),
        entries.into_inner(),
        fences.into_inner()
    );
    print(&text)?;
    let bad = bad.into_inner();
    if bad == u64::MAX {
        return Ok(Outcome::Passed);
    }
    let schedule = Schedule::of(bad);
    match run_seed(bad) {
        Ok(_) => eprintln!("seed {bad} failed, but not again: the simulation is not deterministic"),
        Err(Some(violation)) => {
            eprintln!("seed {bad}: {violation}");
            tell_shrunk(program, &schedule, &violation);
        }
        Err(None) => eprintln!("seed {bad} panicked: {program} replay {bad}"),
    }
    Ok(Outcome::Failed)
}

/// Runs one seed. `Err(None)` means that the code panicked.
fn run_seed(seed: u64) -> Result<Stats, Option<Violation>> {
    let verdict: std::thread::Result<Verdict> = std::panic::catch_unwind(|| crate::run(&Schedule::of(seed)));
    verdict.map_err(|_| None)?.map_err(Some)
}

fn print(text: &str) -> std::io::Result<()> {
    let mut stdout = std::io::stdout();
    stdout.write_all(text.as_bytes())?;
    stdout.flush()
}

fn script(files: &[PathBuf]) -> Result<Outcome, CommandError> {
    let mut result = Outcome::Passed;
    for file in files {
        let text =
            std::fs::read_to_string(file).map_err(|error| CommandError::ReadScript { path: file.clone(), error })?;
        match crate::script::play(&text) {
            Ok(told) => print(&told)?,
            Err(why) => {
                eprintln!("{}: {why}", file.display());
                result = Outcome::Failed;
            }
        }
    }
    Ok(result)
}

#[cfg(feature = "mutants")]
fn by_name() -> impl clap::builder::TypedValueParser<Value = Planted> {
    use clap::builder::{PossibleValuesParser, TypedValueParser};
    let faults = || crate::mutants::FOUND_BY.iter().map(|(fault, _)| *fault);
    let names = PossibleValuesParser::new(faults().map(Planted::name));
    names.try_map(move |name| faults().find(|fault| fault.name() == name).ok_or("there is no such fault"))
}

/// Tests the checks of the simulation. First all seeds must pass without a planted fault. Then the right check must
/// find each planted fault within these seeds; otherwise the checks have a gap.
#[cfg(feature = "mutants")]
fn mutants(program: &str, seeds: u64, only: &[Planted]) -> Result<Outcome, CommandError> {
    use std::sync::atomic::{AtomicBool, AtomicUsize};
    let result = many(program, seeds, 1, None)?;
    if result != Outcome::Passed {
        return Ok(result);
    }
    let chosen = |fault: &Planted| only.is_empty() || only.contains(fault);
    let faults: Vec<_> = crate::mutants::FOUND_BY.iter().filter(|(fault, _)| chosen(fault)).collect();
    let (next, missed) = (AtomicUsize::new(0), AtomicBool::new(false));
    let look = || {
        while let Some((fault, expected)) = faults.get(next.fetch_add(1, Ordering::Relaxed)) {
            let found = crate::mutants::look_for(*fault, expected, seeds);
            if !found.as_ref().is_some_and(|found| found.right) {
                missed.store(true, Ordering::Relaxed);
            }
            let line = match found {
                Some(found) if found.right => format!("{fault:?}: seed {}, {}", found.seed, found.invariant),
                Some(found) => format!(
                    "{fault:?}: seed {}, but {} and none of {expected:?}: {}",
                    found.seed, found.invariant, found.what
                ),
                None => format!("{fault:?}: NOT FOUND within {seeds} seeds"),
            };
            print(&(line + "\n"))?;
        }
        Ok(())
    };
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    let ended: Vec<Result<(), CommandError>> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs).map(|_| scope.spawn(look)).collect();
        threads.into_iter().map(|thread| thread.join().expect("a search ends")).collect()
    });
    ended.into_iter().collect::<Result<Vec<()>, CommandError>>()?;
    Ok(if missed.into_inner() { Outcome::Failed } else { Outcome::Passed })
}
