//! `hafen fence NODE` and its subcommands: power a node off, test its fencing, confirm that it is off, and control its
//! watchdog.

use super::request::{Waiting, wait_for};
use crate::error::{CliError, Exit};
use crate::print::term;
use crate::{Context, Format, OutputFormat};
use clap::Subcommand;
use hafen_api::Client;
use hafen_api::types::{
    DeviceAnswerState, DeviceAnswerView, FenceCheckRequest, FenceCheckView, FenceKind, FenceRequest, FenceView,
    MembershipView, NodeView, OperateRequest, Operation, OperationView, StatusView, WaitFor,
};
use hafen_model::FencingAction;
use std::io::{BufRead, IsTerminal};
use std::time::{Duration, Instant};

/// Power a node off, test its fencing, or confirm that it is off
///
/// Without a subcommand: power the node off now, and on again if the fencing policy says so.
#[derive(Debug, clap::Args)]
#[command(
    disable_help_subcommand = true,
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "Examples:
  hafen fence n2 --reason 'hangs'
  hafen drain n2 && hafen fence test n2
  hafen fence test n2 --level 2
  hafen fence check
  hafen fence cancel n2
  hafen drain n2 && hafen fence disarm n2 --reason 'kernel debugging'
  hafen fence trust n2 --reason 'tested by hand'
  hafen fence confirm n2 --reason 'unplugged it myself'"
)]
pub struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    #[command(flatten)]
    fence: FenceArgs,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Prove that a node's fencing devices work, by switching the drained node off and on
    ///
    /// Waits until the node is proven off, and then until it is back with a new boot. Makes one attempt with one
    /// fencing level. If the attempt fails, the node stays on.
    Test(TestArgs),
    /// Check now whether this node could use the fencing devices of the others
    ///
    /// Asks each device for the power of its node, and switches nothing. Every node does this by the clock; run it after
    /// you have mended a device. Exits with 1 if a device cannot be used, and with 2 if one did not answer.
    Check {
        /// Only the devices of this node; default: those of all other nodes
        node: Option<String>,
        #[command(flatten)]
        format: Format,
    },
    /// Withdraw a request to fence or test a node
    ///
    /// An attempt that has already begun continues.
    Cancel {
        /// The node
        node: String,
    },
    /// Disarm the watchdog of a drained node, for work during which it must not fire
    ///
    /// The cluster starts nothing on the node until `hafen fence arm`.
    Disarm {
        /// The node
        node: String,
        /// Your reason, shown with the event
        #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
        reason: String,
    },
    /// Let a node arm its watchdog again
    Arm {
        /// The node
        node: String,
    },
    /// Declare that the fencing devices of a node work, without a test
    Trust(StatementArgs),
    /// Confirm that a node is off, when no device can prove it
    ///
    /// The cluster starts everything that the node ran on other nodes. If the node is not off, services run twice and
    /// data is lost.
    Confirm(ConfirmArgs),
}

#[derive(Debug, clap::Args)]
struct FenceArgs {
    /// The node
    #[arg(required = true)]
    node: Option<String>,
    /// Your reason, shown with the event
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    reason: String,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    waiting: Waiting,
}

#[derive(Debug, clap::Args)]
struct TestArgs {
    #[command(flatten)]
    fence: FenceArgs,
    /// Which fencing level of the node to test, from 1
    #[arg(long, default_value_t = 1, value_name = "N")]
    level: u32,
}

#[derive(Debug, clap::Args)]
struct StatementArgs {
    /// The node
    node: String,
    /// Only this fencing level of the node, from 1; default: all
    #[arg(long, value_name = "N")]
    level: Option<u32>,
    /// How you know that they work
    #[arg(long, value_name = "TEXT")]
    reason: String,
}

#[derive(Debug, clap::Args)]
struct ConfirmArgs {
    /// The node
    node: String,
    /// How you know that the node is off
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Do not ask to type the node's name
    #[arg(long)]
    yes: bool,
}

pub async fn run(args: &Args, context: &Context) -> Result<Exit, CliError> {
    match &args.verb {
        None => fence(&args.fence, FenceKind::Fence, None, context).await,
        Some(Verb::Test(test)) => fence(&test.fence, FenceKind::Test, Some(test.level), context).await,
        Some(Verb::Check { node, format }) => check(node.clone(), format, context).await,
        Some(Verb::Cancel { node }) => say(node, FenceKind::Cancel, "", None, context).await,
        Some(Verb::Arm { node }) => say(node, FenceKind::Arm, "", None, context).await,
        Some(Verb::Disarm { node, reason }) => say(node, FenceKind::Disarm, reason, None, context).await,
        Some(Verb::Trust(statement)) => {
            say(&statement.node, FenceKind::Trust, &statement.reason, statement.level, context).await
        }
        Some(Verb::Confirm(statement)) => confirm(statement, context).await,
    }
}

/// Sends a request that is complete as soon as it is accepted: there is no attempt to wait for.
async fn say(
    node: &str,
    what: FenceKind,
    reason: &str,
    level: Option<u32>,
    context: &Context,
) -> Result<Exit, CliError> {
    let request = FenceRequest { node: node.to_owned(), what, reason: reason.to_owned(), level, boot: None };
    let answer: FenceView = context.client()?.post("/v1/fence", &request).await?;
    term::say(&answer.summary);
    Ok(Exit::Ok)
}

async fn check(node: Option<String>, format: &Format, context: &Context) -> Result<Exit, CliError> {
    let view: FenceCheckView = context.client()?.post("/v1/fence/check", &FenceCheckRequest { node }).await?;
    match format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => term::print(&answers(&view))?,
    }
    Ok(verdict(&view.devices))
}

fn answers(view: &FenceCheckView) -> String {
    let row = |found: &DeviceAnswerView| {
        let word = match found.answer {
            DeviceAnswerState::Usable => term::good("can be used"),
            DeviceAnswerState::Unusable => term::bad("cannot be used"),
            DeviceAnswerState::Unknown => term::warn("unknown"),
        };
        let why = found.why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
        vec![found.device.clone(), format!("of {}", found.node), word + &why]
    };
    let rows: Vec<Vec<String>> = view.devices.iter().map(row).collect();
    format!("{}\n{}", term::strong(&format!("Fencing devices, asked by {}", view.node)), term::table(&rows))
}

/// What cannot be used counts more than what is not known.
fn verdict(devices: &[DeviceAnswerView]) -> Exit {
    let any = |state: DeviceAnswerState| devices.iter().any(|found| found.answer == state);
    match (any(DeviceAnswerState::Unusable), any(DeviceAnswerState::Unknown)) {
        (true, _) => Exit::No,
        (false, true) => Exit::CouldNotTell,
        (false, false) => Exit::Ok,
    }
}

async fn fence(args: &FenceArgs, what: FenceKind, level: Option<u32>, context: &Context) -> Result<Exit, CliError> {
    let node = args.node.clone().ok_or_else(|| CliError::usage("name the node"))?;
    let client = context.client()?;
    let status: StatusView = client.get("/v1/status", &[]).await?;
    let boot = boot_of(&status, &node);
    let is_off = |found: &NodeView| found.name == node && found.membership == MembershipView::Fenced;
    if what == FenceKind::Fence && status.nodes.iter().any(is_off) {
        term::say(&format!("{node} is off already{}: nothing was done", shown(boot.as_ref())));
        return Ok(Exit::Ok);
    }
    if !args.yes {
        let (name, boot_shown) = (term::strong(&node), shown(boot.as_ref()));
        term::say(&format!("{name}{boot_shown} will be powered off; {}", runs(&status, &node)));
        ask_for_name(&node)?;
        // The node may have booted while the operator was typing. Compare the boots here, because an older daemon
        // ignores the boot in the request.
        let now = boot_of(&client.get("/v1/status", &[]).await?, &node);
        if now != boot {
            let message = format!("{node} has booted since you looked{}: nothing was done", shown(now.as_ref()));
            return Err(CliError::usage(message).hint("look again: `hafen status`"));
        }
    }
    let request = FenceRequest { node: node.clone(), what, reason: args.reason.clone(), level, boot: boot.clone() };
    let answer: FenceView = client.post("/v1/fence", &request).await?;
    term::say(&answer.summary);
    match answer.attempt {
        Some(attempt) if !args.waiting.no_wait => {
            let begin = Instant::now();
            let exit = wait_for(&client, &WaitFor::Attempt { attempt }, 0, args.waiting.timeout).await?;
            term::say(&term::good("proven off"));
            match boot {
                Some(boot) if what == FenceKind::Test => {
                    let left = args.waiting.timeout.saturating_sub(begin.elapsed());
                    back(&client, attempt, node, boot, left).await
                }
                Some(_) | None => Ok(exit),
            }
        }
        Some(_) | None => Ok(Exit::Ok),
    }
}

/// Waits until a tested node is back with a new boot. Returns at once if its policy leaves it switched off.
async fn back(client: &Client, attempt: u64, node: String, boot: String, left: Duration) -> Result<Exit, CliError> {
    let status: StatusView = client.get("/v1/status", &[]).await?;
    let action = status.fencing.iter().find(|found| found.attempt == attempt).map(|found| found.action);
    if action == Some(FencingAction::Off) {
        term::say(&format!("{node} stays off (`fencing.action: Off`, or fenced too often): switch it on yourself"));
        return Ok(Exit::Ok);
    }
    let exit = wait_for(client, &WaitFor::BackAfter { node: node.clone(), boot }, 0, left).await?;
    term::say(&format!("{node} {}", term::good("is back")));
    Ok(exit)
}

async fn confirm(args: &ConfirmArgs, context: &Context) -> Result<Exit, CliError> {
    let client = context.client()?;
    if args.reason.trim().is_empty() {
        return Err(CliError::usage("an empty reason").hint("say how you know that it is off"));
    }
    let mut boot = None;
    if !args.yes {
        let status: StatusView = client.get("/v1/status", &[]).await?;
        // The operator confirms the boot that was shown, not one that joined while the operator was typing.
        boot = boot_of(&status, &args.node);
        let shown = shown(boot.as_ref());
        term::say(&format!(
            "You state that {}{shown} is powered off; {}.\nIf it is not, its services run twice and data is lost.",
            term::strong(&args.node),
            runs(&status, &args.node)
        ));
        ask_for_name(&args.node)?;
    }
    let request = OperateRequest {
        operation: Operation::ConfirmOff { node: args.node.clone(), boot },
        reason: args.reason.clone(),
        expires_ms: None,
        lasts_ms: None,
        dry_run: false,
        force: false,
    };
    let answer: OperationView = client.post("/v1/operate", &request).await?;
    term::say(&answer.summary);
    Ok(Exit::Ok)
}

fn boot_of(status: &StatusView, node: &str) -> Option<String> {
    status.nodes.iter().find(|found| found.name == node)?.boot.clone()
}

fn shown(boot: Option<&String>) -> String {
    boot.map(|boot| format!(" (boot {boot})")).unwrap_or_default()
}

fn runs(status: &StatusView, node: &str) -> String {
    let mine = |row: &&hafen_api::types::ResourceView| row.phase.is_some() && row.node.as_deref() == Some(node);
    let names: Vec<&str> = status.resources.iter().filter(mine).map(|row| row.instance.as_str()).collect();
    if names.is_empty() { "it runs nothing".to_owned() } else { format!("it may run {}", names.join(", ")) }
}

/// Asks the operator to type the node's name, to prevent mistakes.
fn ask_for_name(node: &str) -> Result<(), CliError> {
    if !std::io::stdin().is_terminal() {
        return Err(CliError::usage("not confirmed").hint("without a terminal, add `--yes`"));
    }
    term::say(&format!("Type the node's name to go on ({node}):"));
    let mut line = String::new();
    std::io::stdin().lock().read_line(&mut line)?;
    if line.trim() == node { Ok(()) } else { Err(CliError::usage("not confirmed: nothing was done")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(device: &str, answer: DeviceAnswerState, why: Option<&str>) -> DeviceAnswerView {
        let (agent, node) = ("fence_ipmilan".to_owned(), "n2".to_owned());
        DeviceAnswerView { device: device.into(), agent, node, answer, why: why.map(Into::into) }
    }

    #[test]
    fn a_check_shows_the_words_of_the_agent_and_tells_broken_from_unknown() {
        let fine = found("pdu", DeviceAnswerState::Usable, None);
        let broken = found("ipmi-n2", DeviceAnswerState::Unusable, Some("wrong password"));
        let silent = found("ipmi", DeviceAnswerState::Unknown, Some("it has not answered yet"));
        let exits = [vec![fine.clone()], vec![fine.clone(), silent.clone()], vec![silent, broken.clone()]];
        assert_eq!(exits.map(|devices| verdict(&devices)), [Exit::Ok, Exit::CouldNotTell, Exit::No]);
        let (api_version, kind) = Default::default();
        let view = FenceCheckView { api_version, kind, node: "n1".into(), devices: vec![fine, broken] };
        assert_eq!(
            anstream::adapter::strip_str(&answers(&view)).to_string(),
            "Fencing devices, asked by n1\n  pdu      of n2  can be used\n  ipmi-n2  of n2  cannot be used: wrong password\n"
        );
    }
}
