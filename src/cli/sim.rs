//! `hafen sim`: simulated clusters, for developers of hafen and for people who want to see what it promises.
//!
//! `hafen --help` hides this command. It remains only because earlier releases have it.

use super::error::{CliError, Exit};
use hafen_sim::command::{self, CommandError, SimOutcome};

/// Simulate clusters with faults: replay one seed, run many seeds, or run a script
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen sim replay 4711                print the events of one seed
  hafen sim replay 4711 --only 2,5     replay it with only faults 2 and 5
  hafen sim run --seeds 10000          run seeds 1 to 10000 on all processors
  hafen sim script FILE                run a scenario script")]
pub struct SimCommandArgs {
    #[command(flatten)]
    simulator: command::SimArgs,
}

pub fn run(args: &SimCommandArgs) -> Result<Exit, CliError> {
    match command::run(&args.simulator, "hafen sim") {
        Ok(SimOutcome::Passed) => Ok(Exit::Ok),
        Ok(SimOutcome::Failed) => Ok(Exit::NegativeResult),
        Err(error @ CommandError::ReadScript { .. }) => Err(CliError::usage(error.to_string())),
        Err(CommandError::WriteOutput(error)) => Err(error.into()),
    }
}
