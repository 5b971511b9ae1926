//! The command line of the simulator. The program `hafen-sim` and the command `hafen sim` both run it.
//!
//! This file and `main.rs` are the only ones of this crate that use threads, clocks and files.

use crate::crossing::{self, Case, CaseRunner};
use crate::schedule::SEEDS_PER_CLUSTER;
use crate::schedule::traits::Traits;
use crate::{RunResult, RunStats, Schedule, TraceLevel, TraceLine, Violation};
#[cfg(feature = "mutants")]
use hafen_model::planted::Planted;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The result of a command that ran to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SimOutcome {
    Passed,
    /// An invariant was violated, an expectation of a script was not met, or a deliberately injected bug was not
    /// detected.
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
pub struct SimArgs {
    #[command(subcommand)]
    subcommand: SimCommand,
}

#[derive(Debug, clap::Subcommand)]
enum SimCommand {
    /// Run one seed and print its cluster and events; after a violation, also print the faults that reproduce it
    Replay {
        seed: u64,
        /// Use only these faults of the schedule, counted from 0
        #[arg(long, value_delimiter = ',', value_name = "NUMBERS")]
        only: Option<Vec<usize>>,
        /// Also print every proposal, probe and refusal
        #[arg(short, long)]
        verbose: bool,
        /// Run with this bug injected into hafen's code
        #[cfg(feature = "mutants")]
        #[arg(long, value_name = "FAULT", value_parser = injected_bug_parser())]
        plant: Option<Planted>,
    },
    /// Run many seeds; for the first one that violates an invariant, find the faults that reproduce it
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
    /// Try each action of an operator beside each lasting fault, in each shape of cluster
    Cross {
        /// How many of the sequences of two actions to try too; they are chosen by `--seed`
        #[arg(long, default_value_t = 0)]
        pairs: u64,
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Run only this case, such as `three nodes; n3 dies; cleanup`, and print what happens
        #[arg(long)]
        case: Option<Case>,
        /// The number of threads; default: the number of processors
        #[arg(long)]
        jobs: Option<usize>,
    },
    /// Inject known bugs into hafen's code, one at a time, and print which check detects each bug
    #[cfg(feature = "mutants")]
    Mutants {
        /// How many seeds to try for each bug
        #[arg(long, default_value_t = crate::mutants::MAX_SEEDS)]
        seeds: u64,
        /// Only these bugs, such as `OptionalMigrationCausesFencing,VotesWithRestoredDisk`
        #[arg(long, value_delimiter = ',', value_parser = injected_bug_parser())]
        only: Vec<Planted>,
    },
    /// Run scripts, and print each step with its result
    Script {
        /// The scripts, such as the files in src/sim/cases
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
}

/// Runs a simulator command. `program` is the name under which the user invoked the simulator; it is used in printed
/// example commands.
pub fn run(args: &SimArgs, program: &str) -> Result<SimOutcome, CommandError> {
    #[cfg(feature = "mutants")]
    if let SimCommand::Replay { plant, .. } = &args.subcommand {
        hafen_model::planted::plant(*plant);
    }
    match &args.subcommand {
        SimCommand::Replay { seed, only, verbose, .. } => replay(program, *seed, only.as_deref(), *verbose),
        SimCommand::Run { seeds, from, jobs } => run_seeds(program, *seeds, *from, *jobs),
        SimCommand::Cross { case: Some(case), .. } => replay_case(case),
        SimCommand::Cross { pairs, seed, case: None, jobs } => run_crossing(program, *pairs, *seed, *jobs),
        SimCommand::Script { files } => run_scripts(files),
        #[cfg(feature = "mutants")]
        SimCommand::Mutants { seeds, only } => run_mutants(program, *seeds, only),
    }
}

fn replay(
    program: &str,
    seed: u64,
    selected_fault_indexes: Option<&[usize]>,
    is_verbose: bool,
) -> Result<SimOutcome, CommandError> {
    let full_schedule = Schedule::from_seed(seed);
    let schedule = selected_fault_indexes
        .map_or_else(|| full_schedule.clone(), |fault_indexes| full_schedule.with_only_faults(fault_indexes));
    let mut text = String::new();
    let header_line =
        format!("seed {seed}: {} nodes, {} faults\n", full_schedule.spec.nodes.len(), full_schedule.faults.len());
    text.push_str(&header_line);
    text.push_str(&format!("  {:?}\n", Traits::of_seed(seed)));
    for (index, planned_fault) in full_schedule.faults.iter().enumerate() {
        let left_out_suffix = if selected_fault_indexes.is_some_and(|fault_indexes| !fault_indexes.contains(&index)) {
            "  (left out)"
        } else {
            ""
        };
        let at_seconds = planned_fault.at_ms as f64 / 1_000.0;
        text.push_str(&format!("  {index}: at {at_seconds:.1} s {}{left_out_suffix}\n", planned_fault.fault));
    }
    let (trace_lines, run_result) = crate::run_with_trace(&schedule);
    let min_level = if is_verbose { TraceLevel::Detail } else { TraceLevel::Step };
    print(&(text + &format_trace(&trace_lines, min_level)))?;
    Ok(match run_result {
        Ok(stats) => {
            eprintln!(
                "no invariant was violated: {} log entries, {} s simulated",
                stats.log_entry_count,
                stats.simulated_ms / 1_000
            );
            SimOutcome::Passed
        }
        Err(violation) => {
            eprintln!("{violation}");
            if selected_fault_indexes.is_none() {
                print_minimal_faults(program, &schedule, &violation);
            }
            SimOutcome::Failed
        }
    })
}

fn format_trace(lines: &[TraceLine], min_level: TraceLevel) -> String {
    let mut text = String::new();
    for line in lines.iter().filter(|line| line.level >= min_level) {
        let level_prefix = match line.level {
            TraceLevel::Detail | TraceLevel::Step => "    ",
            TraceLevel::Notable => "",
            TraceLevel::Fault => "-- ",
        };
        text.push_str(&format!("{:>8.3} s  {level_prefix}{}\n", line.at_ms as f64 / 1_000.0, line.text));
    }
    text
}

fn thread_count_or_default(thread_count: Option<usize>) -> usize {
    thread_count.or_else(|| std::thread::available_parallelism().ok().map(usize::from)).unwrap_or(1).max(1)
}

fn replay_case(case: &Case) -> Result<SimOutcome, CommandError> {
    let (trace_lines, result) = crossing::run_with_trace(case);
    print(&format_trace(&trace_lines, TraceLevel::Step))?;
    if let Err(violation) = result {
        eprintln!("{violation}");
        return Ok(SimOutcome::Failed);
    }
    Ok(SimOutcome::Passed)
}

fn run_crossing(
    program: &str,
    pair_count: u64,
    seed: u64,
    thread_count: Option<usize>,
) -> Result<SimOutcome, CommandError> {
    let started_at = Instant::now();
    let (singles, pairs) = crossing::all_cases();
    let total_count = singles.len() + pairs.len();
    let cases = [singles, crossing::sample(pairs, pair_count, seed)].concat();
    let results = run_cases(&cases, thread_count_or_default(thread_count));
    let mut outcome = SimOutcome::Passed;
    for (case, result) in results {
        if let Err(violation) = result {
            eprintln!("{program} cross --case \"{case}\": {violation}");
            outcome = SimOutcome::Failed;
        }
    }
    print(&format!("{} of {total_count} cases in {} s\n", cases.len(), started_at.elapsed().as_secs()))?;
    Ok(outcome)
}

fn run_cases(cases: &[Case], thread_count: usize) -> Vec<(&Case, RunResult)> {
    /// Neighbouring cases share their first steps, so each thread takes this many at once.
    const BATCH_LEN: usize = 200;
    let batches = Mutex::new(cases.chunks(BATCH_LEN));
    let results = Mutex::new(Vec::new());
    let next_batch = || batches.lock().expect("no thread panics with the lock").next();
    std::thread::scope(|scope| {
        for _ in 0..thread_count {
            scope.spawn(|| {
                let mut runner = CaseRunner::default();
                while let Some(batch) = next_batch() {
                    let batch_results = Vec::from_iter(batch.iter().map(|case| (case, runner.run(case))));
                    results.lock().expect("no thread panics with the lock").extend(batch_results);
                }
            });
        }
    });
    results.into_inner().expect("no thread panics with the lock")
}

fn print_minimal_faults(program: &str, schedule: &Schedule, violation: &Violation) {
    let fault_indexes = crate::shrink(schedule, violation.invariant);
    let fault_numbers: Vec<String> = fault_indexes.iter().map(ToString::to_string).collect();
    eprintln!("{} of the {} faults are enough to reproduce this:", fault_indexes.len(), schedule.faults.len());
    eprintln!("  {program} replay {} --only {}", schedule.seed, fault_numbers.join(","));
}

fn run_seeds(
    program: &str,
    seed_count: u64,
    first_seed: u64,
    thread_count: Option<usize>,
) -> Result<SimOutcome, CommandError> {
    let thread_count = thread_count_or_default(thread_count);
    let end_seed = first_seed.saturating_add(seed_count);
    let next_seed = AtomicU64::new(first_seed - first_seed % SEEDS_PER_CLUSTER);
    let passed_count = AtomicU64::new(0);
    let failing_seed = AtomicU64::new(u64::MAX);
    let fault_count = AtomicU64::new(0);
    let log_entry_count = AtomicU64::new(0);
    let fence_attempt_count = AtomicU64::new(0);
    let started_at = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..thread_count {
            scope.spawn(|| {
                while failing_seed.load(Ordering::Relaxed) == u64::MAX {
                    // A thread takes all seeds of a cluster, because it starts that only once.
                    let batch_start = next_seed.fetch_add(SEEDS_PER_CLUSTER, Ordering::Relaxed);
                    if batch_start >= end_seed {
                        return;
                    }
                    for seed in batch_start.max(first_seed)..end_seed.min(batch_start + SEEDS_PER_CLUSTER) {
                        match run_seed(seed) {
                            Ok(stats) => {
                                fault_count.fetch_add(stats.fault_count, Ordering::Relaxed);
                                log_entry_count.fetch_add(stats.log_entry_count, Ordering::Relaxed);
                                fence_attempt_count.fetch_add(stats.fence_attempt_count, Ordering::Relaxed);
                                passed_count.fetch_add(1, Ordering::Relaxed);
                            }
                            Err(_) => _ = failing_seed.fetch_min(seed, Ordering::Relaxed),
                        }
                    }
                }
            });
        }
        scope.spawn(|| {
            let mut last_progress_at = Instant::now();
            while next_seed.load(Ordering::Relaxed) < end_seed && failing_seed.load(Ordering::Relaxed) == u64::MAX {
                std::thread::sleep(Duration::from_millis(100));
                if last_progress_at.elapsed() >= Duration::from_secs(10) {
                    last_progress_at = Instant::now();
                    let passed_count = passed_count.load(Ordering::Relaxed);
                    let seeds_per_second = passed_count as f64 / started_at.elapsed().as_secs_f64();
                    eprintln!("{passed_count} of {seed_count} seeds, {seeds_per_second:.0} per second");
                }
            }
        });
    });
    let elapsed_seconds = started_at.elapsed().as_secs_f64();
    let passed_count = passed_count.into_inner();
    let text = format!(
        "{passed_count} schedules from seed {first_seed} in {elapsed_seconds:.0} s ({:.0} per second per thread): \
         {} faults, {} entries, {} fencing attempts\n",
        passed_count as f64 / elapsed_seconds / thread_count as f64,
        fault_count.into_inner(),
        log_entry_count.into_inner(),
        fence_attempt_count.into_inner(),
    );
    print(&text)?;
    let failing_seed = failing_seed.into_inner();
    if failing_seed == u64::MAX {
        return Ok(SimOutcome::Passed);
    }
    let schedule = Schedule::from_seed(failing_seed);
    match run_seed(failing_seed) {
        Ok(_) => eprintln!("seed {failing_seed} failed, but passed when repeated: the simulation is not deterministic"),
        Err(SeedFailure::Violation(violation)) => {
            eprintln!("seed {failing_seed}: {violation}");
            print_minimal_faults(program, &schedule, &violation);
        }
        Err(SeedFailure::Panic) => eprintln!("seed {failing_seed} panicked: {program} replay {failing_seed}"),
    }
    Ok(SimOutcome::Failed)
}

enum SeedFailure {
    Violation(Violation),
    Panic,
}

fn run_seed(seed: u64) -> Result<RunStats, SeedFailure> {
    match std::panic::catch_unwind(|| crate::run(&Schedule::from_seed(seed))) {
        Ok(result) => result.map_err(SeedFailure::Violation),
        Err(_) => Err(SeedFailure::Panic),
    }
}

fn print(text: &str) -> std::io::Result<()> {
    let mut stdout = std::io::stdout();
    stdout.write_all(text.as_bytes())?;
    stdout.flush()
}

fn run_scripts(files: &[PathBuf]) -> Result<SimOutcome, CommandError> {
    let mut result = SimOutcome::Passed;
    for file in files {
        let text =
            std::fs::read_to_string(file).map_err(|error| CommandError::ReadScript { path: file.clone(), error })?;
        match crate::script::play(&text) {
            Ok(output) => print(&output)?,
            Err(error) => {
                eprintln!("{}: {error}", file.display());
                result = SimOutcome::Failed;
            }
        }
    }
    Ok(result)
}

#[cfg(feature = "mutants")]
fn injected_bug_parser() -> impl clap::builder::TypedValueParser<Value = Planted> {
    use clap::builder::{PossibleValuesParser, TypedValueParser};
    let names = PossibleValuesParser::new(injectable_bugs().map(Planted::name));
    names.try_map(|name| injectable_bugs().find(|fault| fault.name() == name).ok_or("there is no such fault"))
}

#[cfg(feature = "mutants")]
fn injectable_bugs() -> impl Iterator<Item = Planted> {
    crate::mutants::all_mutants().into_iter().map(|(fault, _)| fault)
}

/// Runs mutation tests on the simulator's checkers. First, all seeds must pass with the unmodified code. Then each
/// injected bug must be detected by an expected checker within the same seeds.
#[cfg(feature = "mutants")]
fn run_mutants(program: &str, seed_count: u64, selected_bugs: &[Planted]) -> Result<SimOutcome, CommandError> {
    let mut outcome = run_seeds(program, seed_count, 1, None)?;
    if outcome != SimOutcome::Passed {
        return Ok(outcome);
    }
    let next_index = AtomicU64::new(0);
    let thread_count = std::thread::available_parallelism().map_or(1, usize::from);
    let results: Vec<_> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..thread_count)
            .map(|_| scope.spawn(|| detect_remaining_mutants(&next_index, seed_count, selected_bugs)))
            .collect();
        threads.into_iter().map(|thread| thread.join().expect("a search does not panic")).collect()
    });
    for result in results {
        if result? == SimOutcome::Failed {
            outcome = SimOutcome::Failed;
        }
    }
    Ok(outcome)
}

/// The loop of one worker thread: takes the next bug to inject and runs seeds until a checker detects it. Ends when no
/// bug is left.
#[cfg(feature = "mutants")]
fn detect_remaining_mutants(
    next_index: &AtomicU64,
    seed_count: u64,
    selected_bugs: &[Planted],
) -> Result<SimOutcome, CommandError> {
    let mut outcome = SimOutcome::Passed;
    let mutants = crate::mutants::all_mutants();
    while let Some((fault, expected_invariants)) = mutants.get(next_index.fetch_add(1, Ordering::Relaxed) as usize) {
        if !selected_bugs.is_empty() && !selected_bugs.contains(fault) {
            continue;
        }
        let detection = crate::mutants::detect_mutant(*fault, expected_invariants, seed_count);
        if detection.as_ref().is_none_or(|detection| !detection.is_expected) {
            outcome = SimOutcome::Failed;
        }
        let line = match detection {
            Some(detection) if detection.is_expected => {
                format!("{fault:?}: seed {}, {}", detection.seed, detection.invariant)
            }
            Some(detection) => format!(
                "{fault:?}: seed {}, but {} and none of [{}]: {}",
                detection.seed,
                detection.invariant,
                expected_invariants.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
                detection.message
            ),
            None => format!("{fault:?}: NOT FOUND within {seed_count} seeds"),
        };
        print(&(line + "\n"))?;
    }
    Ok(outcome)
}
