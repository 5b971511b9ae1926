//! `hafen maintenance`: keeps the cluster from starting, stopping or moving services.

use super::request::{OverrideArgs, run_operation};
use crate::CliContext;
use crate::error::{CliError, Exit};
use hafen_api::types::Operation;

/// Turn maintenance mode on or off; while it is on, hafen starts, stops and moves nothing
///
/// Applies to the whole cluster, a node or a resource. Running services keep running. When maintenance ends, the
/// cluster probes the services again.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen maintenance on --until 30m --reason 'switch upgrade'
  hafen maintenance on --resource db
  hafen maintenance off --resource db")]
pub struct MaintenanceArgs {
    /// Turn maintenance mode on or off
    #[arg(value_enum)]
    state: OnOff,
    /// Only this node
    #[arg(long, conflicts_with = "resource")]
    node: Option<String>,
    /// Only this resource, group or clone
    #[arg(long)]
    resource: Option<String>,
    #[command(flatten)]
    override_args: OverrideArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum OnOff {
    On,
    Off,
}

pub async fn run(args: &MaintenanceArgs, context: &CliContext) -> Result<Exit, CliError> {
    let node = args.node.clone();
    let resource = args.resource.clone();
    let operation = match args.state {
        OnOff::On => Operation::Maintenance { node, resource },
        OnOff::Off => Operation::EndMaintenance { node, resource },
    };
    run_operation(context, operation, args.override_args.options()).await
}
