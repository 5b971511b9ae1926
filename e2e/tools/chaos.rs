//! `make chaos`: plays the life of real clusters for as long as you like, and prints the violations per 100 events.
//!
//! Each episode has a new seed, and the next shape of cluster. It fails if it finds a violation.

use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use hafen_harness::chaos::{self, Case, Report, Shape};
use hafen_harness::lab;

const USAGE: &str = "usage: chaos [--minutes N] [--seed N] [--nodes 2|3|5] | chaos --case TEXT    (as root)";
/// Long enough for late effects of earlier faults, short enough to read the logs.
const MAX_EPISODE_LENGTH: Duration = Duration::from_secs(10 * 60);
/// A shorter episode would consist of little more than its installation.
const MIN_EPISODE_LENGTH: Duration = Duration::from_secs(90);

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if args.iter().any(|word| word == "--help") {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    match run(&args) {
        Ok(results) => {
            let episode_count = results.len();
            let reports = Vec::from_iter(results.into_iter().flatten());
            print!("\n{}", chaos::summary(&reports));
            if reports.len() < episode_count {
                eprintln!("error: {} episodes have ended with a panic", episode_count - reports.len());
                return ExitCode::FAILURE;
            }
            if reports.iter().all(|report| report.violations.is_empty()) {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            }
        }
        Err(error) => {
            eprintln!("error: {error}\n{USAGE}");
            ExitCode::from(64)
        }
    }
}

fn run(args: &[String]) -> Result<Vec<thread::Result<Report>>, String> {
    let mut minutes = 15.0;
    let mut seed = chaos::fresh_seed();
    let mut shapes = Shape::ALL.to_vec();
    let mut case = None;
    let mut words = args.iter();
    while let Some(word) = words.next() {
        let value = words.next().ok_or_else(|| format!("{word} needs a value"))?;
        let to_number_error = |_| format!("`{value}` is no number");
        match word.as_str() {
            "--minutes" => minutes = value.parse::<f64>().map_err(|_| format!("`{value}` is no number"))?,
            "--seed" => seed = value.parse::<u64>().map_err(to_number_error)?,
            "--nodes" => shapes.retain(|shape| shape.node_count().to_string() == *value),
            "--case" => case = Some(value.parse::<Case>()?),
            _ => return Err(format!("unknown option `{word}`")),
        }
    }
    if shapes.is_empty() {
        return Err("a cluster has 2, 3 or 5 nodes".to_owned());
    }
    let total_time =
        Duration::try_from_secs_f64(minutes * 60.0).map_err(|_| format!("{minutes} minutes are no time"))?;
    lab::check_host()?;
    let Some(case) = case else { return Ok(run_episodes(seed, &shapes, total_time)) };
    let report = chaos::run(&case)?;
    print!("{report}");
    Ok(vec![Ok(report)])
}

fn run_episodes(first_seed: u64, shapes: &[Shape], total_time: Duration) -> Vec<thread::Result<Report>> {
    let started_at = Instant::now();
    let mut reports = Vec::new();
    for seed in first_seed.. {
        let remaining_time = total_time.saturating_sub(started_at.elapsed());
        if !reports.is_empty() && remaining_time < MIN_EPISODE_LENGTH {
            break;
        }
        eprintln!("seed {seed} …");
        let shape = shapes[(seed % shapes.len() as u64) as usize];
        let length = MAX_EPISODE_LENGTH.min(remaining_time);
        // The figures of the other episodes must survive.
        let result = std::panic::catch_unwind(|| chaos::run_random(seed, shape, length));
        if let Ok(report) = &result {
            print!("{report}");
        }
        reports.push(result);
    }
    reports
}
