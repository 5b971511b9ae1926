//! `hafen move`: moves a resource to another node.

use super::request::{OverrideArgs, WaitForEffectArgs, run_operation};
use crate::CliContext;
use crate::error::{CliError, Exit};
use hafen_api::types::Operation;

/// Move a resource, group or clone to another node
///
/// Waits until it is running there, and exits 1 at once if that needs an operator. If the node cannot run it now, the
/// move is refused (exit code 107) with a hint on how to make it possible. With `--until` the resource stays there
/// until that time. Otherwise only its stickiness keeps it there.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen move db --to n2 --reason 'balance'
  hafen move db --away-from n1 --until 1h
  hafen move db --clear")]
pub struct MoveArgs {
    /// The resource, group or clone
    resource: String,
    #[command(flatten)]
    destination: MoveDestinationArgs,
    /// Move it even if it cannot run there now, or if the move stops it
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    override_args: OverrideArgs,
    #[command(flatten)]
    wait: WaitForEffectArgs,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct MoveDestinationArgs {
    /// The node to move it to
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// The node to move it away from
    #[arg(long, value_name = "NODE")]
    away_from: Option<String>,
    /// Clear the overrides that earlier moves of this resource have created
    #[arg(long)]
    clear: bool,
}

pub async fn run(args: &MoveArgs, context: &CliContext) -> Result<Exit, CliError> {
    let resource = args.resource.clone();
    let operation = match (&args.destination.to, &args.destination.away_from) {
        (Some(to), _) => Operation::Move { resource, to: to.clone() },
        (None, Some(node)) => Operation::Ban { resource, node: node.clone() },
        (None, None) => Operation::Unmove { resource },
    };
    run_operation(context, operation, args.override_args.options_with_force_and_wait(args.force, &args.wait)).await
}
