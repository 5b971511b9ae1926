//! `hafen cleanup`: forgets failures, so that the cluster tries again.

use super::request::{ImmediateOperationArgs, run_operation};
use crate::CliContext;
use crate::error::{CliError, Exit};
use hafen_api::types::Operation;

/// Clear recorded failures, so that the cluster retries banned or blocked resources
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen cleanup db
  hafen cleanup db --node n1
  hafen cleanup --all")]
pub struct CleanupArgs {
    /// The resource, group or clone
    #[arg(required_unless_present_any = ["all", "node"])]
    resource: Option<String>,
    /// Clear only the failures on this node
    #[arg(long)]
    node: Option<String>,
    /// Clear all failures
    #[arg(long, conflicts_with = "resource")]
    all: bool,
    #[command(flatten)]
    operation_args: ImmediateOperationArgs,
}

pub async fn run(args: &CleanupArgs, context: &CliContext) -> Result<Exit, CliError> {
    let operation = Operation::Cleanup { resource: args.resource.clone(), node: args.node.clone() };
    run_operation(context, operation, args.operation_args.options()).await
}
