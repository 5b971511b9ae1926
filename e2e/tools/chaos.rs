//! `make chaos`: plays the life of real clusters for as long as you like, and prints the violations per 100 events.
//!
//! Each episode has a new seed, and the next shape of cluster. It fails if it finds a violation that is not known.

use std::process::ExitCode;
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
    match run(&args) {
        Ok(reports) => {
            print!("\n{}", chaos::summary(&reports));
            let mut violations = reports.iter().flat_map(|report| &report.violations);
            if violations.all(|violation| violation.known.is_some()) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("error: {error}\n{USAGE}");
            ExitCode::from(64)
        }
    }
}

fn run(args: &[String]) -> Result<Vec<Report>, String> {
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
    let total_time = Duration::try_from_secs_f64(minutes * 60.0).map_err(|error| error.to_string())?;
    lab::check_host()?;
    let Some(case) = case else { return Ok(run_episodes(seed, &shapes, total_time)) };
    let report = chaos::run(&case);
    print!("{report}");
    Ok(vec![report])
}

fn run_episodes(first_seed: u64, shapes: &[Shape], total_time: Duration) -> Vec<Report> {
    let started_at = Instant::now();
    let mut reports = Vec::new();
    for seed in first_seed.. {
        let remaining_time = total_time.saturating_sub(started_at.elapsed());
        if !reports.is_empty() && remaining_time < MIN_EPISODE_LENGTH {
            break;
        }
        eprintln!("seed {seed} …");
        let shape = shapes[(seed % shapes.len() as u64) as usize];
        let report = chaos::run_random(seed, shape, MAX_EPISODE_LENGTH.min(remaining_time));
        print!("{report}");
        reports.push(report);
    }
    reports
}
