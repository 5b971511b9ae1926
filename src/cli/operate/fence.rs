//! `hafen fence NODE` and its subcommands: power a node off, test its fencing, confirm that it is off, and control its
//! watchdog.

use super::effect::OperationEffectWaiter;
use super::request::{WaitForEffectArgs, basic_request};
use crate::error::{CliError, Exit};
use crate::print::progress::ProgressLine;
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use clap::Subcommand;
use hafen_api::types::{
    DeviceAnswerState, DeviceAnswerView, FenceCheckRequest, FenceCheckView, FenceKind, FenceRequest, FenceView,
    MembershipView, NodeView, Operation, OperationView, StatusView, WaitFor,
};
use hafen_api::{Client, endpoints};
use hafen_model::FencingAction;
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
  hafen fence n2 --reason 'node hangs'
  hafen drain n2 && hafen fence test n2
  hafen fence test n2 --level 2
  hafen fence check
  hafen fence cancel n2
  hafen drain n2 && hafen fence disarm n2 --reason 'kernel debugging'
  hafen fence trust n2 --reason 'tested by hand'
  hafen fence confirm n2 --reason 'unplugged it myself'"
)]
pub struct FenceCommandArgs {
    #[command(subcommand)]
    subcommand: Option<FenceSubcommand>,
    #[command(flatten)]
    fence: FenceNodeArgs,
}

#[derive(Debug, Subcommand)]
enum FenceSubcommand {
    /// Test a node's fencing devices by powering the drained node off and on
    ///
    /// Waits until the node is confirmed off, and then until it is online again. Makes one attempt with one
    /// fencing level. If the attempt fails, the node stays on.
    Test(FenceTestArgs),
    /// Check now whether this node can use the fencing devices of the other nodes
    ///
    /// Asks each device for the power state of its node, and powers nothing off. Every node does this periodically; run
    /// it after you have repaired a device. Exits with 1 if a device cannot be used, and with 2 if one did not answer.
    Check {
        /// Only the devices of this node; default: those of all other nodes
        node: Option<String>,
        #[command(flatten)]
        format: OutputFormatArgs,
    },
    /// Cancel a request to fence or test a node
    ///
    /// An attempt that has already begun continues.
    Cancel {
        /// The node
        node: String,
    },
    /// Disarm the watchdog of a drained node, so that it cannot reset the node while you work on it
    ///
    /// The cluster starts nothing on the node until `hafen fence arm`.
    Disarm {
        /// The node
        node: String,
        /// Your reason, shown with the event
        #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
        reason: String,
    },
    /// Re-arm the watchdog of a node
    Arm {
        /// The node
        node: String,
    },
    /// Mark the fencing devices of a node as verified, without a test
    Trust(FenceTrustArgs),
    /// Confirm that a node is off, when no fencing device can confirm it
    ///
    /// The cluster then starts the services of the node on other nodes. If the node is not off, services run twice and
    /// data is lost.
    Confirm(FenceConfirmArgs),
}

#[derive(Debug, clap::Args)]
struct FenceNodeArgs {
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
    wait: WaitForEffectArgs,
}

#[derive(Debug, clap::Args)]
struct FenceTestArgs {
    #[command(flatten)]
    fence: FenceNodeArgs,
    /// The fencing level to test; the first level is 1
    #[arg(long, default_value_t = 1, value_name = "N")]
    level: u32,
}

#[derive(Debug, clap::Args)]
struct FenceTrustArgs {
    /// The node
    node: String,
    /// Only this fencing level; the first level is 1; default: all levels
    #[arg(long, value_name = "N")]
    level: Option<u32>,
    /// How you know that the fencing devices work
    #[arg(long, value_name = "TEXT")]
    reason: String,
}

#[derive(Debug, clap::Args)]
struct FenceConfirmArgs {
    /// The node
    node: String,
    /// How you know that the node is off
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub async fn run(args: &FenceCommandArgs, context: &CliContext) -> Result<Exit, CliError> {
    match &args.subcommand {
        None => fence_node(&args.fence, FenceKind::Fence, None, context).await,
        Some(FenceSubcommand::Test(test)) => fence_node(&test.fence, FenceKind::Test, Some(test.level), context).await,
        Some(FenceSubcommand::Check { node, format }) => check_devices(node.clone(), format, context).await,
        Some(FenceSubcommand::Cancel { node }) => {
            send_fence_control_request(node, FenceKind::Cancel, "", None, context).await
        }
        Some(FenceSubcommand::Arm { node }) => {
            send_fence_control_request(node, FenceKind::Arm, "", None, context).await
        }
        Some(FenceSubcommand::Disarm { node, reason }) => {
            send_fence_control_request(node, FenceKind::Disarm, reason, None, context).await
        }
        Some(FenceSubcommand::Trust(trust)) => {
            send_fence_control_request(&trust.node, FenceKind::Trust, &trust.reason, trust.level, context).await
        }
        Some(FenceSubcommand::Confirm(confirmation)) => confirm_node_is_off(confirmation, context).await,
    }
}

/// Sends the request of `hafen fence cancel`, `arm`, `disarm` or `trust`. These subcommands start no fencing attempt,
/// so there is nothing to wait for.
async fn send_fence_control_request(
    node: &str,
    kind: FenceKind,
    reason: &str,
    level: Option<u32>,
    context: &CliContext,
) -> Result<Exit, CliError> {
    let request = FenceRequest { node: node.to_owned(), what: kind, reason: reason.to_owned(), level, boot: None };
    let response: FenceView = context.client()?.call_with(endpoints::FENCE, &request).await?;
    term::print_stderr(&response.summary);
    Ok(Exit::Ok)
}

async fn check_devices(
    node: Option<String>,
    format: &OutputFormatArgs,
    context: &CliContext,
) -> Result<Exit, CliError> {
    // A node does not check its own devices.
    let client = match &node {
        Some(node) => context.client_avoiding(node)?,
        None => context.client()?,
    };
    let request = FenceCheckRequest { node };
    let response = client.call_with(endpoints::FENCE_CHECK, &request);
    let view: FenceCheckView = ProgressLine::new().show_during("waiting for the fencing devices", response).await?;
    match format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => term::print(&format_device_check(&view))?,
    }
    Ok(exit_code_for_devices(&view.devices))
}

fn format_device_check(view: &FenceCheckView) -> String {
    let rows: Vec<Vec<String>> = view.devices.iter().map(device_row).collect();
    format!("{}\n{}", term::bold(&format!("Fencing devices, checked from {}", view.node)), term::format_table(&rows))
}

fn device_row(device: &DeviceAnswerView) -> Vec<String> {
    let mut result = match device.answer {
        DeviceAnswerState::Usable => term::style_success("usable"),
        DeviceAnswerState::Unusable => term::style_error("not usable"),
        DeviceAnswerState::Unknown | DeviceAnswerState::Other => term::style_warning("unknown"),
    };
    if let Some(reason) = &device.why {
        result += &format!(": {reason}");
    }
    vec![device.device.clone(), format!("for {}", device.node), result]
}

/// The exit code of `hafen fence check`: 1 if a device is unusable, otherwise 2 if the state of a device is unknown,
/// otherwise 0.
fn exit_code_for_devices(devices: &[DeviceAnswerView]) -> Exit {
    if devices.iter().any(|device| device.answer == DeviceAnswerState::Unusable) {
        Exit::NegativeResult
    } else if devices.iter().any(|device| device.answer == DeviceAnswerState::Unknown) {
        Exit::ResultUnknown
    } else {
        Exit::Ok
    }
}

/// Fences a node or tests its fencing, and waits for the outcome.
async fn fence_node(
    args: &FenceNodeArgs,
    kind: FenceKind,
    level: Option<u32>,
    context: &CliContext,
) -> Result<Exit, CliError> {
    let node = args.node.clone().ok_or_else(|| CliError::usage("specify the node to fence"))?;
    let client = context.client_avoiding(&node)?;
    let status: StatusView = client.call(endpoints::STATUS).await?;
    let boot = boot_id_of(&status, &node);
    let is_off = find_node(&status, &node).is_some_and(|view| view.membership == MembershipView::Fenced);
    if kind == FenceKind::Fence && is_off {
        term::print_stderr(&format!("{node} is already off: nothing was changed"));
        return Ok(Exit::Ok);
    }
    if !args.yes {
        confirm_fencing(&client, &status, &node, kind).await?;
    }
    let request =
        FenceRequest { node: node.clone(), what: kind, reason: args.reason.clone(), level, boot: boot.clone() };
    let response: FenceView = client.call_with(endpoints::FENCE, &request).await?;
    term::print_stderr(&response.summary);

    let Some(timeout) = args.wait.timeout() else { return Ok(Exit::Ok) };
    let off_condition = match (response.attempt, &boot) {
        (Some(attempt), _) => WaitFor::Attempt { attempt },
        (None, Some(boot)) => WaitFor::BootEnded { node: node.clone(), boot: boot.clone() },
        (None, None) => return Ok(Exit::Ok),
    };
    let wait_started_at = Instant::now();
    OperationEffectWaiter::new(&client, &off_condition).wait(timeout).await?;
    term::print_stderr(&term::style_success(&format!("{node} is confirmed off")));
    if kind == FenceKind::Test
        && let (Some(attempt), Some(boot)) = (response.attempt, boot)
    {
        wait_until_rebooted(&client, attempt, node, boot, timeout.saturating_sub(wait_started_at.elapsed())).await?;
    }
    Ok(Exit::Ok)
}

/// Shows what the node runs according to `status`, and asks the operator to confirm that it is to be powered off.
async fn confirm_fencing(client: &Client, status: &StatusView, node: &str, kind: FenceKind) -> Result<(), CliError> {
    let boot = boot_id_of(status, node);
    let action = if kind == FenceKind::Test { "powered off and on again" } else { "powered off" };
    term::print_stderr(&format!("{} will be {action}; {}", term::bold(node), describe_instances_on_node(status, node)));
    confirm_node_name(node)?;
    // The node may have rebooted while the operator was typing. Compare the boot ids here, because an older daemon
    // ignores the boot id in the request.
    let current_boot_id = boot_id_of(&client.call(endpoints::STATUS).await?, node);
    if current_boot_id != boot {
        let message = format!("{node} has rebooted since the prompt was shown: nothing was changed");
        return Err(CliError::usage(message).hint("check `hafen status`, then run the command again if needed"));
    }
    Ok(())
}

/// Waits until a tested node is back with a new boot. Returns at once if the fencing policy leaves the node switched
/// off.
async fn wait_until_rebooted(
    client: &Client,
    attempt: u64,
    node: String,
    boot: String,
    timeout: Duration,
) -> Result<(), CliError> {
    let status: StatusView = client.call(endpoints::STATUS).await?;
    if status.fencing.iter().any(|fencing| fencing.attempt == attempt && fencing.action == FencingAction::Off) {
        term::print_stderr(&format!(
            "{node} stays off (`fencing.action: Off`, or it was fenced too often); power it on manually"
        ));
        return Ok(());
    }
    OperationEffectWaiter::new(client, &WaitFor::BackAfter { node: node.clone(), boot }).wait(timeout).await?;
    term::print_stderr(&format!("{node} {}", term::style_success("is back online")));
    Ok(())
}

/// Records the operator's statement that a node is off.
async fn confirm_node_is_off(args: &FenceConfirmArgs, context: &CliContext) -> Result<Exit, CliError> {
    let client = context.client()?;
    if args.reason.trim().is_empty() {
        return Err(CliError::usage("`--reason` must not be empty").hint("describe how you know that the node is off"));
    }
    let mut boot = None;
    if !args.yes {
        let status: StatusView = client.call(endpoints::STATUS).await?;
        // Send the boot id from the time of the prompt. If the node reboots while the operator is typing, the confirmation
        // must not apply to the new boot.
        boot = boot_id_of(&status, &args.node);
        term::print_stderr(&format!(
            "Confirm that {} is powered off; {}.\n\
             If it is still on, its services run twice and data is lost.",
            term::bold(&args.node),
            describe_instances_on_node(&status, &args.node)
        ));
        confirm_node_name(&args.node)?;
    }
    let request = basic_request(Operation::ConfirmOff { node: args.node.clone(), boot }, &args.reason);
    let response: OperationView = client.call_with(endpoints::OPERATE, &request).await?;
    term::print_stderr(&response.summary);
    Ok(Exit::Ok)
}

fn find_node<'a>(status: &'a StatusView, name: &str) -> Option<&'a NodeView> {
    status.nodes.iter().find(|node| node.name == name)
}

fn boot_id_of(status: &StatusView, node: &str) -> Option<String> {
    find_node(status, node)?.boot.clone()
}

/// Says which instances a node may be running.
fn describe_instances_on_node(status: &StatusView, node: &str) -> String {
    let names: Vec<&str> =
        status.resources.iter().filter(|row| row.is_active_on(node)).map(|row| row.instance.as_str()).collect();
    if !names.is_empty() {
        return format!("it may be running {}", names.join(", "));
    }
    if find_node(status, node).is_some_and(|node| node.membership == MembershipView::Suspect) {
        return "it may only be running what has ended with its lease".to_owned();
    }
    "it runs no services".to_owned()
}

/// Asks the operator to type the node's name, to prevent mistakes.
fn confirm_node_name(node: &str) -> Result<(), CliError> {
    term::ensure_terminal_for_confirmation()?;
    term::print_stderr(&format!("Type the node's name to continue ({node}):"));
    term::read_confirmation(node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    fn device_answer(device: &str, answer: DeviceAnswerState, reason: Option<&str>) -> DeviceAnswerView {
        DeviceAnswerView {
            device: device.into(),
            agent: "fence_ipmilan".into(),
            node: "n2".into(),
            answer,
            why: reason.map(Into::into),
        }
    }

    #[test]
    fn a_check_shows_the_agent_error_and_distinguishes_broken_from_unknown() {
        let usable_device = device_answer("pdu", DeviceAnswerState::Usable, None);
        let broken_device = device_answer("ipmi-n2", DeviceAnswerState::Unusable, Some("wrong password"));
        let silent_device = device_answer("ipmi", DeviceAnswerState::Unknown, Some("it has not answered yet"));
        let device_lists = [
            vec![usable_device.clone()],
            vec![usable_device.clone(), silent_device.clone()],
            vec![silent_device, broken_device.clone()],
        ];
        assert_eq!(
            device_lists.map(|devices| exit_code_for_devices(&devices)),
            [Exit::Ok, Exit::ResultUnknown, Exit::NegativeResult]
        );

        let view = FenceCheckView {
            api_version: Default::default(),
            kind: Default::default(),
            node: "n1".into(),
            devices: vec![usable_device, broken_device],
        };
        expect![[r#"
            Fencing devices, checked from n1
              pdu      for n2  usable
              ipmi-n2  for n2  not usable: wrong password
        "#]]
        .assert_eq(&anstream::adapter::strip_str(&format_device_check(&view)).to_string());
    }
}
