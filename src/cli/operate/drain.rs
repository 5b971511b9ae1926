//! `hafen drain` and `hafen undrain`: empty a node for maintenance, and use it again.

use super::request::{Remark, Waiting, Wish, operate};
use crate::Context;
use crate::error::{CliError, Exit};
use crate::print::term;
use hafen_api::types::{EventsView, Operation, StatusView};
use hafen_state::EventKind;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long one guest may take to return: the usual time-out of a live move.
const RETURN_TIME: Duration = Duration::from_secs(30 * 60);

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
    wish: Wish,
    #[command(flatten)]
    waiting: Waiting,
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
    remark: Remark,
}

pub async fn drain(args: &DrainArgs, context: &Context) -> Result<Exit, CliError> {
    let operation = Operation::Drain { node: args.node.clone() };
    operate(context, operation, &args.wish, args.force, Some(&args.waiting)).await
}

pub async fn undrain(args: &UndrainArgs, context: &Context) -> Result<Exit, CliError> {
    let (node, wish) = (&args.node, args.remark.wish());
    let guests = if args.brings_back { left_by_drain(context, node).await? } else { BTreeSet::new() };
    operate(context, Operation::Undrain { node: node.clone() }, &wish, false, None).await?;
    for resource in guests {
        if wish.dry_run {
            term::print(&format!("{resource} would return to {node}\n"))?;
            continue;
        }
        let waiting = Waiting { timeout: RETURN_TIME, no_wait: false };
        operate(context, Operation::Move { resource, to: node.clone() }, &wish, false, Some(&waiting)).await?;
    }
    Ok(Exit::Ok)
}

/// The running guests whose claims on a node ended since its drain began, unless somebody has placed them by hand.
async fn left_by_drain(context: &Context, node: &str) -> Result<BTreeSet<String>, CliError> {
    let client = context.client()?;
    let status: StatusView = client.get("/v1/status", &[]).await?;
    let EventsView { events, .. } = client.get("/v1/events", &[("limit", u32::MAX.to_string())]).await?;
    let drain = status.overrides.iter().find(|it| it.scope == format!("node {node}") && it.what == "drain");
    let is_free = |name: &String| status.overrides.iter().all(|it| it.scope != format!("resource {name}"));
    let runs = |name: &String| status.guests.iter().any(|guest| guest.name == *name && guest.state == "running");
    let since = events.into_iter().filter(|event| drain.is_some_and(|drain| event.at_ms >= drain.since_ms));
    let ended = since.filter(|event| event.kind == EventKind::Stopped && event.node.as_deref() == Some(node));
    Ok(ended.filter_map(|event| event.instance).filter(|name| runs(name) && is_free(name)).collect())
}
