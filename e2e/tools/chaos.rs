//! `make chaos`: runs the chaos test with real clusters for as long as you like.
//!
//! Each run uses a new seed, and the number of nodes alternates between 3 and 5. Stops when the time is over, or at the
//! first violation.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use hafen_harness::{chaos, lab};

const USAGE: &str = "usage: chaos [--minutes N] [--seed N] [--nodes 2|3|5]    (as root)";
/// The length of one run: long enough for late effects of earlier faults, short enough to read the logs.
const MAX_RUN_LENGTH: Duration = Duration::from_secs(15 * 60);

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match run(&args) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error}\n{USAGE}");
            ExitCode::from(64)
        }
    }
}

fn run(args: &[String]) -> Result<ExitCode, String> {
    let mut minutes = 15.0;
    let mut seed = None;
    let mut nodes = None;
    let mut words = args.iter();
    while let Some(word) = words.next() {
        let value = words.next().ok_or_else(|| format!("{word} needs a value"))?;
        let to_number_error = |_| format!("`{value}` is no number");
        match word.as_str() {
            "--minutes" => minutes = value.parse::<f64>().map_err(|_| format!("`{value}` is no number"))?,
            "--seed" => seed = Some(value.parse::<u64>().map_err(to_number_error)?),
            "--nodes" => nodes = Some(value.parse::<usize>().map_err(to_number_error)?),
            _ => return Err(format!("unknown option `{word}`")),
        }
    }
    if let Some(node_count) = nodes.filter(|nodes| !(2..=lab::MAX_NODES).contains(nodes)) {
        return Err(format!("{node_count} nodes: 2 to {} can be had", lab::MAX_NODES));
    }
    let total_time = Duration::try_from_secs_f64(minutes * 60.0).map_err(|error| error.to_string())?;
    lab::check_host()?;
    let started_at = Instant::now();
    for run_number in 0.. {
        let remaining_time = total_time.saturating_sub(started_at.elapsed());
        if run_number > 0 && remaining_time < Duration::from_secs(60) {
            break;
        }
        let nodes = nodes.unwrap_or(if run_number % 2 == 0 { 3 } else { 5 });
        let seed = seed.map_or_else(chaos::fresh_seed, |seed| seed + run_number);
        eprintln!("seed {seed}, {nodes} nodes …");
        let settings = chaos::Settings { seed, nodes, length: MAX_RUN_LENGTH.min(remaining_time) };
        let report = chaos::run(settings);
        print!("{}", report.text());
        if report.violation.is_some() {
            return Ok(ExitCode::FAILURE);
        }
    }
    Ok(ExitCode::SUCCESS)
}
