//! `hafen ack`: acknowledges alarms.

use super::request::{ImmediateOperationArgs, run_operation};
use crate::CliContext;
use crate::error::{CliError, Exit};
use hafen_api::types::Operation;

/// Acknowledge alarms, so that they no longer degrade the status
///
/// `hafen status` lists the open alarms. An alarm clears automatically when its cause is gone. `hafen events` still
/// shows all of them.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen ack n3 --reason 'new power supply'
  hafen ack --all")]
#[command(group(clap::ArgGroup::new("alarms").required(true).args(["about", "all"])))]
pub struct AckArgs {
    /// Acknowledge the alarms about this node, resource, group or clone
    #[arg(value_name = "NODE|RESOURCE")]
    about: Option<String>,
    /// Acknowledge all alarms
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    operation_args: ImmediateOperationArgs,
}

pub async fn run(args: &AckArgs, context: &CliContext) -> Result<Exit, CliError> {
    run_operation(context, Operation::Acknowledge { about: args.about.clone() }, args.operation_args.options()).await
}
