//! `hafen suspend` and `hafen resume`: refuse new targets for a while, and accept them again.

use super::request::{OperationOptions, OverrideArgs, run_operation};
use crate::CliContext;
use crate::error::{CliError, Exit};
use hafen_api::types::Operation;

/// Accept no new target for a while
///
/// Pushes are refused with your reason, and the cluster does not follow the source repository. Everything else
/// continues: the cluster recovers from failures and fences nodes, operators can move resources, and a commit that
/// fails its trial is rolled back.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen suspend --until 18:30 --reason 'storage is being migrated'
  hafen suspend --until 2h --reason audit
  hafen resume")]
pub struct SuspendArgs {
    #[command(flatten)]
    override_args: OverrideArgs,
}

/// Accept new targets again
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen resume")]
pub struct ResumeArgs {}

pub async fn suspend(args: &SuspendArgs, context: &CliContext) -> Result<Exit, CliError> {
    if args.override_args.reason.is_empty() {
        return Err(CliError::usage("a suspension needs a reason")
            .hint("hafen suspend --until 2h --reason 'storage is being migrated'"));
    }
    run_operation(context, Operation::Suspend, args.override_args.options()).await
}

pub async fn resume(_: &ResumeArgs, context: &CliContext) -> Result<Exit, CliError> {
    run_operation(context, Operation::Resume, OperationOptions::default()).await
}
