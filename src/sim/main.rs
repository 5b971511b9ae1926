//! `hafen-sim`: the same as `hafen sim`, but without the rest of hafen, so that it builds quickly after a change.

use clap::Parser;
use hafen_sim::command::{self, CommandError, SimOutcome};
use std::io::ErrorKind;
use std::process::ExitCode;

/// Simulate clusters with faults: replay one seed, run many seeds, or run a script
#[derive(Debug, Parser)]
#[command(name = "hafen-sim", version)]
struct SimCli {
    #[command(flatten)]
    sim_args: command::SimArgs,
}

fn main() -> ExitCode {
    let cli = SimCli::parse();
    let program = std::env::args().next().unwrap_or_else(|| "hafen-sim".to_owned());
    match command::run(&cli.sim_args, &program) {
        Ok(SimOutcome::Passed) => ExitCode::SUCCESS,
        Ok(SimOutcome::Failed) => ExitCode::FAILURE,
        Err(CommandError::WriteOutput(error)) if error.kind() == ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}
