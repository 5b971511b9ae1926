//! `hafen confirm` and `hafen rollback`: keep the target, or return to the last good one.

use super::request::{DryRunArgs, OperationOptions, WaitForEffectArgs, run_operation};
use crate::CliContext;
use crate::error::{CliError, Exit};
use hafen_api::types::Operation;

/// Confirm the deployed revision, so that it is not rolled back automatically
///
/// If `Cluster.spec.confirmation` is set, the cluster rolls back to the last good revision unless a new commit is
/// confirmed in time. With `by: Health` the cluster confirms a commit by itself; this command confirms it at once.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen confirm
  hafen confirm 3f2a91c0")]
pub struct ConfirmArgs {
    /// Confirm only if this commit is the deployed revision; give at least four digits of its id
    revision: Option<String>,
}

/// Roll back to the last good revision
///
/// Works without git and without the remote repository, because the cluster keeps the manifests of that revision. The
/// branch `main` does not move. The cluster then refuses the commit that was rolled back, and other commits with
/// equivalent manifests. To continue, push a fix, run `hafen revert`, or push the commit again with
/// `git push -o allow-held`. A rollback is checked in the same way as a push. `--dry-run` shows what would happen.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen rollback --dry-run
  hafen rollback --reason 'web answers 500'")]
pub struct RollbackArgs {
    /// Your reason, shown in the status
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    dry_run: DryRunArgs,
    /// Roll back even if a push with this effect would need an option, such as `allow-removals`
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    wait: WaitForEffectArgs,
}

pub async fn confirm(args: &ConfirmArgs, context: &CliContext) -> Result<Exit, CliError> {
    run_operation(context, Operation::Confirm { revision: args.revision.clone() }, OperationOptions::default()).await
}

pub async fn rollback(args: &RollbackArgs, context: &CliContext) -> Result<Exit, CliError> {
    let options = OperationOptions {
        reason: &args.reason,
        force: args.force,
        wait_timeout: args.wait.timeout(),
        ..args.dry_run.options()
    };
    run_operation(context, Operation::Rollback, options).await
}
