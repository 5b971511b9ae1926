//! `hafen suspend` and `hafen resume`: refuse new targets for a while, and accept them again.

use super::request::{OperationOptions, OverrideArgs, run_operation};
use crate::CliContext;
use crate::error::{CliError, Exit};
use hafen_api::types::Operation;

/// Suspend deployments: refuse new commits until `hafen resume`
///
/// Pushes are refused with your reason, and the cluster deploys nothing from the source repository. Everything else
/// continues: the cluster recovers from failures and fences nodes, operators can move resources, and a commit that
/// fails its verification is rolled back.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen suspend --until 18:30 --reason 'storage is being migrated'
  hafen suspend --until 2h --reason audit
  hafen resume")]
pub struct SuspendArgs {
    #[command(flatten)]
    override_args: OverrideArgs,
}

/// Resume deployments after `hafen suspend`
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen resume")]
pub struct ResumeArgs {}

pub async fn suspend(args: &SuspendArgs, context: &CliContext) -> Result<Exit, CliError> {
    if args.override_args.reason.is_empty() {
        return Err(CliError::usage("`hafen suspend` requires `--reason`")
            .hint("for example: `hafen suspend --until 2h --reason 'storage is being migrated'`"));
    }
    run_operation(context, Operation::Suspend, args.override_args.options()).await
}

pub async fn resume(_: &ResumeArgs, context: &CliContext) -> Result<Exit, CliError> {
    run_operation(context, Operation::Resume, OperationOptions::default()).await
}
