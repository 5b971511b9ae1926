//! `hafen ack`: acknowledges alarms.

use super::request::{ImmediateOperationArgs, run_operation};
use crate::CliContext;
use crate::error::{CliError, Exit};
use hafen_api::types::Operation;

/// Acknowledge alarms, so that they no longer degrade the status
///
/// `hafen status` lists the open alarms. An alarm whose cause is over ends by itself. `hafen events` still shows all of
/// them.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen ack n3 --reason 'new power supply'
  hafen ack --all")]
#[command(group(clap::ArgGroup::new("alarms").required(true).args(["about", "all"])))]
pub struct AckArgs {
    /// The node, resource, group or clone that the alarms name
    #[arg(value_name = "NODE|RESOURCE")]
    about: Option<String>,
    /// All alarms
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    operation_args: ImmediateOperationArgs,
}

pub async fn run(args: &AckArgs, context: &CliContext) -> Result<Exit, CliError> {
    run_operation(context, Operation::Acknowledge { about: args.about.clone() }, args.operation_args.options()).await
}
