//! `hafen stop` and `hafen start`: stop a service for a while without a commit, and let it run again.

use super::request::{DryRunArgs, OperationOptions, OverrideArgs, WaitForEffectArgs, run_operation};
use crate::CliContext;
use crate::error::{CliError, Exit};
use hafen_api::types::Operation;

/// Stop a resource, group or clone
///
/// Waits until it is stopped. Services that depend on it are listed, and stop first. The service stays stopped until
/// `hafen start` or until the time of `--until`, also after a push. This does not count as a failure: `hafen status`
/// stays healthy and shows who stopped the service. If the service cannot be stopped now, the command is refused (exit
/// code 107).
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen stop db --reason 'new schema'
  hafen stop db --until 18:00
  hafen stop db --until 2h --dry-run")]
pub struct StopArgs {
    /// The resource, group or clone
    resource: String,
    /// Request the stop even if the service cannot stop now
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    override_args: OverrideArgs,
    #[command(flatten)]
    wait: WaitForEffectArgs,
}

/// Start a resource, group or clone that was stopped with `hafen stop`
///
/// Waits until it and the services that depend on it are running. Exits 113 if no node is eligible. A service with
/// `targetRole: Stopped` starts only with a commit that changes this.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen start db
  hafen start db --no-wait")]
pub struct StartArgs {
    /// The resource, group or clone
    resource: String,
    #[command(flatten)]
    dry_run: DryRunArgs,
    #[command(flatten)]
    wait: WaitForEffectArgs,
}

pub async fn stop(args: &StopArgs, context: &CliContext) -> Result<Exit, CliError> {
    let operation = Operation::Stop { resource: args.resource.clone() };
    run_operation(context, operation, args.override_args.options_with_force_and_wait(args.force, &args.wait)).await
}

pub async fn start(args: &StartArgs, context: &CliContext) -> Result<Exit, CliError> {
    let options = OperationOptions { wait_timeout: args.wait.timeout(), ..args.dry_run.options() };
    let operation = Operation::Start { resource: args.resource.clone() };
    run_operation(context, operation, options).await
}
