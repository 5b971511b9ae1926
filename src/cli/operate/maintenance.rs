//! `hafen maintenance`: keeps the cluster from starting, stopping or moving services.

use super::request::{OverrideArgs, basic_request, run_operation};
use crate::CliContext;
use crate::error::{CliError, Exit};
use crate::print::term;
use hafen_api::endpoints;
use hafen_api::types::{Impact, OperateRequest, Operation, OperationView};
use std::io::IsTerminal as _;

/// Turn maintenance mode on or off; while it is on, hafen starts, stops, moves and fences nothing
///
/// Applies to the whole cluster, a node or a resource. Running services keep running. When maintenance ends, the
/// cluster probes the services again, and fences a node that was lost in the meantime.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen maintenance on --until 30m --reason 'switch upgrade'
  hafen maintenance on --resource db
  hafen maintenance off --resource db")]
pub struct MaintenanceArgs {
    /// Turn maintenance mode on or off
    #[arg(value_enum)]
    state: OnOff,
    /// The other commands take a name here, so users try that. It gets an error that names the two options.
    #[arg(hide = true)]
    misplaced_name: Option<String>,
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
    if let Some(name) = &args.misplaced_name {
        return Err(misplaced_name_error(args.state, name));
    }
    let node = args.node.clone();
    let resource = args.resource.clone();
    let operation = match args.state {
        OnOff::On => Operation::Maintenance { node, resource },
        OnOff::Off => Operation::EndMaintenance { node, resource },
    };
    let options = args.override_args.options();
    if args.state == OnOff::Off && !options.dry_run && std::io::stdin().is_terminal() {
        confirm_fencing(context, operation.clone()).await?;
    }
    run_operation(context, operation, options).await
}

/// A node whose daemon was stopped for the maintenance counts as lost, although its services run.
async fn confirm_fencing(context: &CliContext, operation: Operation) -> Result<(), CliError> {
    let request = OperateRequest { dry_run: true, ..basic_request(operation, "") };
    let response: OperationView = context.client()?.call_with(endpoints::OPERATE, &request).await?;
    for action in response.plan.iter().flat_map(|plan| &plan.actions).filter(|action| action.impact == Impact::Fence) {
        let node = &action.object;
        term::print_stderr(&format!(
            "{node} will be powered off; if only its daemon is stopped, first run `systemctl start hafen` there"
        ));
        term::confirm_by_typing(node)?;
    }
    Ok(())
}

fn misplaced_name_error(state: OnOff, name: &str) -> CliError {
    let command = match state {
        OnOff::On => "hafen maintenance on",
        OnOff::Off => "hafen maintenance off",
    };
    CliError::usage(format!("`{name}` needs `--resource` or `--node` before it"))
        .hint(format!("for a resource, group or clone, run `{command} --resource {name}`"))
        .hint(format!("for a node, run `{command} --node {name}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_without_an_option_gets_both_commands() {
        let hints = misplaced_name_error(OnOff::Off, "db").hints;
        assert!(hints[0].ends_with("`hafen maintenance off --resource db`"), "{hints:?}");
        assert!(hints[1].ends_with("`hafen maintenance off --node db`"), "{hints:?}");
    }
}
