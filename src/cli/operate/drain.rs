//! `hafen drain` and `hafen undrain`: empty a node for maintenance, and use it again.

use super::request::{ImmediateOperationArgs, OperationOptions, OverrideArgs, WaitForEffectArgs, run_operation};
use crate::CliContext;
use crate::error::{CliError, Exit};
use crate::print::term;
use hafen_api::endpoints;
use hafen_api::types::{EventsView, GuestState, Operation, StatusView};
use hafen_state::{EventKind, OverrideKind, OverrideScope};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long `hafen undrain --return` waits for one guest to move back. This is the usual timeout of a live migration.
const GUEST_RETURN_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Move all services off a node, for example before maintenance
///
/// Waits until no service is left on the node, and exits 1 at once if that needs an operator. Resources that the
/// manifests allow only on this node are listed and stopped. If a resource may run elsewhere, but no other node can run
/// it now, the drain is refused (exit code 107). The node stays drained until `hafen undrain` or until the time of
/// `--until`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen drain n1 --reason 'new disk'
  hafen drain n1 --until 2h --timeout 5m
  hafen drain n1 --dry-run")]
pub struct DrainArgs {
    /// The node to drain
    node: String,
    /// Drain even if resources must stop because no other node can run them, or if some cannot be stopped and stay on
    /// the node
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    override_args: OverrideArgs,
    #[command(flatten)]
    wait: WaitForEffectArgs,
}

/// Allow a drained node to run resources again
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen undrain n1
  hafen undrain n1 --return")]
pub struct UndrainArgs {
    /// The drained node
    node: String,
    /// Move back the virtual machines that left the node during the drain, one at a time
    #[arg(long = "return")]
    return_guests: bool,
    #[command(flatten)]
    operation_args: ImmediateOperationArgs,
}

pub async fn drain(args: &DrainArgs, context: &CliContext) -> Result<Exit, CliError> {
    let operation = Operation::Drain { node: args.node.clone() };
    run_operation(context, operation, args.override_args.options_with_force_and_wait(args.force, &args.wait)).await
}

pub async fn undrain(args: &UndrainArgs, context: &CliContext) -> Result<Exit, CliError> {
    let node = &args.node;
    let options = args.operation_args.options();
    // Find the guests before ending the drain. The search needs the start time of the drain, and the status no longer
    // shows that time once the drain has ended.
    let guests = if args.return_guests { guests_moved_by_drain(context, node).await? } else { BTreeSet::new() };
    run_operation(context, Operation::Undrain { node: node.clone() }, options).await?;
    for resource in guests {
        if options.prints_json {
            term::print_stderr(&format!("{resource} would move back to {node}"));
            continue;
        }
        if options.dry_run {
            term::print(&format!("{resource} would move back to {node}\n"))?;
            continue;
        }
        let operation = Operation::Move { resource, to: node.clone() };
        run_operation(context, operation, OperationOptions { wait_timeout: Some(GUEST_RETURN_TIMEOUT), ..options })
            .await?;
    }
    Ok(Exit::Ok)
}

/// The guests that the drain moved away from `node`: they stopped there after the drain began, and are running now.
/// Guests with an override of their own are excluded.
async fn guests_moved_by_drain(context: &CliContext, node: &str) -> Result<BTreeSet<String>, CliError> {
    let client = context.client()?;
    let status: StatusView = client.call(endpoints::STATUS).await?;
    let EventsView { events, .. } = client.call(endpoints::EVENTS.query(&[("limit", u32::MAX.to_string())])).await?;
    let scope = OverrideScope::Node(node.into());
    let drain_override = status
        .overrides
        .iter()
        .find(|override_| override_.has_scope(&scope) && override_.has_kind(&OverrideKind::Drain));
    let mut guests = BTreeSet::new();
    let Some(drain_override) = drain_override else { return Ok(guests) };
    for event in events {
        if event.at_ms >= drain_override.since_ms
            && event.kind == EventKind::Stopped
            && event.node.as_deref() == Some(node)
            && let Some(name) = event.instance
            && is_running_guest(&status, &name)
            && !has_override(&status, &name)
        {
            guests.insert(name);
        }
    }
    Ok(guests)
}

fn is_running_guest(status: &StatusView, name: &str) -> bool {
    status.guests.iter().any(|guest| guest.name == name && guest.parsed_state() == Some(GuestState::Running))
}

fn has_override(status: &StatusView, resource: &str) -> bool {
    let scope = OverrideScope::Resource(resource.into());
    status.overrides.iter().any(|override_| override_.has_scope(&scope))
}
