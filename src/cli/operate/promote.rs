//! `hafen promote` and `hafen rejoin`: an operator's decisions about replicas that do not have the same data.

use super::request::{ImmediateOperationArgs, OperationOptions, WaitForEffectArgs, run_operation};
use crate::CliContext;
use crate::error::{CliError, Exit};
use hafen_api::types::Operation;

/// Promote a replica, even if it is not in sync
///
/// For a clone with `promoteIf`. If the replica is in sync, this is a planned switchover, as with `hafen move`.
/// Otherwise the command shows the time from which writes may be lost, and refuses (exit code 107) unless you pass
/// `--accept-loss`. The previous primary then keeps its data, and stays stopped until `hafen rejoin`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen promote db-pair --on n2 --accept-loss --dry-run
  hafen promote db-pair --on n2 --accept-loss --reason 'n1 is destroyed'")]
pub struct PromoteArgs {
    /// The clone, or its resource
    resource: String,
    /// The node of the replica
    #[arg(long, value_name = "NODE")]
    on: String,
    /// Promote the replica even if recent writes are lost
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    operation_args: ImmediateOperationArgs,
    #[command(flatten)]
    wait: WaitForEffectArgs,
}

/// Let a previous primary rejoin after a promotion that lost writes
///
/// After `hafen promote --accept-loss`, the previous primary may have writes that no other replica has. Save them
/// first: rejoining discards them.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen rejoin db-pair --on n1 --dry-run
  hafen rejoin db-pair --on n1")]
pub struct RejoinArgs {
    /// The clone, or its resource
    resource: String,
    /// The node of the previous primary
    #[arg(long, value_name = "NODE")]
    on: String,
    #[command(flatten)]
    operation_args: ImmediateOperationArgs,
}

pub async fn promote(args: &PromoteArgs, context: &CliContext) -> Result<Exit, CliError> {
    let operation =
        Operation::Promote { resource: args.resource.clone(), node: args.on.clone(), accept_loss: args.accept_loss };
    let options = OperationOptions { wait_timeout: args.wait.timeout(), ..args.operation_args.options() };
    run_operation(context, operation, options).await
}

pub async fn rejoin(args: &RejoinArgs, context: &CliContext) -> Result<Exit, CliError> {
    let operation = Operation::Rejoin { resource: args.resource.clone(), node: args.on.clone() };
    run_operation(context, operation, args.operation_args.options()).await
}
