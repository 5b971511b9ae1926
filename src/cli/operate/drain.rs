//! `hafen drain` and `hafen undrain`: empty a node for maintenance, and use it again.

use super::request::{OneShotArgs, OverrideArgs, WaitOptions, run_operation};
use crate::CliContext;
use crate::error::{CliError, Exit};
use crate::print::term;
use hafen_api::types::{EventsView, Operation, StatusView};
use hafen_state::EventKind;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long one guest may take to return: the usual time-out of a live move.
const GUEST_RETURN_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Move everything away from a node, before maintenance on it
///
/// Waits until the node runs nothing. Resources that the manifests allow only on this node are listed and stopped. If a
/// resource may run elsewhere, but no other node can run it now, the drain is refused (exit code 107). The node stays
/// drained until `hafen undrain` or until the time of `--until`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen drain n1 --reason 'new disk'
  hafen drain n1 --until 2h --timeout 5m
  hafen drain n1 --dry-run")]
pub struct DrainArgs {
    /// The node to empty
    node: String,
    /// Drain even if it stops resources that no other node can run now, or if some cannot be stopped and stay
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    wish: OverrideArgs,
    #[command(flatten)]
    waiting: WaitOptions,
}

/// Let a drained node run resources again
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen undrain n1
  hafen undrain n1 --return")]
pub struct UndrainArgs {
    /// The drained node
    node: String,
    /// Move the guests back that left it during the drain, one after the other
    #[arg(long = "return")]
    brings_back: bool,
    #[command(flatten)]
    remark: OneShotArgs,
}

pub async fn drain(args: &DrainArgs, context: &CliContext) -> Result<Exit, CliError> {
    let operation = Operation::Drain { node: args.node.clone() };
    run_operation(context, operation, &args.wish, args.force, Some(&args.waiting)).await
}

pub async fn undrain(args: &UndrainArgs, context: &CliContext) -> Result<Exit, CliError> {
    let (node, options) = (&args.node, args.remark.to_override_args());
    let guests = if args.brings_back { guests_moved_by_drain(context, node).await? } else { BTreeSet::new() };
    run_operation(context, Operation::Undrain { node: node.clone() }, &options, false, None).await?;
    for resource in guests {
        if options.dry_run {
            term::print(&format!("{resource} would return to {node}\n"))?;
            continue;
        }
        let wait_options = WaitOptions { timeout: GUEST_RETURN_TIMEOUT, no_wait: false };
        run_operation(context, Operation::Move { resource, to: node.clone() }, &options, false, Some(&wait_options))
            .await?;
    }
    Ok(Exit::Ok)
}

/// The running guests whose claims on a node ended since its drain began, unless somebody has placed them by hand.
async fn guests_moved_by_drain(context: &CliContext, node: &str) -> Result<BTreeSet<String>, CliError> {
    let client = context.client()?;
    let status: StatusView = client.get("/v1/status", &[]).await?;
    let EventsView { events, .. } = client.get("/v1/events", &[("limit", u32::MAX.to_string())]).await?;
    let drain = status
        .overrides
        .iter()
        .find(|override_| override_.scope == format!("node {node}") && override_.what == "drain");
    let has_no_override =
        |name: &String| status.overrides.iter().all(|override_| override_.scope != format!("resource {name}"));
    let is_running = |name: &String| status.guests.iter().any(|guest| guest.name == *name && guest.state == "running");
    let events_since_drain =
        events.into_iter().filter(|event| drain.is_some_and(|drain| event.at_ms >= drain.since_ms));
    let stop_events =
        events_since_drain.filter(|event| event.kind == EventKind::Stopped && event.node.as_deref() == Some(node));
    Ok(stop_events
        .filter_map(|event| event.instance)
        .filter(|name| is_running(name) && has_no_override(name))
        .collect())
}
