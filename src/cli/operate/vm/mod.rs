//! `hafen vm`: lists guests and their disks, and has the commands that only guests need.

mod backup;
mod check;
mod console;
pub(crate) mod disk;

use super::effect::STATUS_POLL_INTERVAL;
use super::request::{OperationOptions, WaitForEffectArgs, basic_request, run_operation};
use super::{restart, stop};
use crate::error::{CliError, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::endpoints;
use hafen_api::types::{DiskView, GuestView, GuestsView, Operation, OperationView, StatusView};
use hafen_model::spec::guest::SizeMib;
use std::time::{Duration, Instant};

/// List, start, stop and back up virtual machines, open their consoles, and manage their disks
///
/// `hafen move`, `drain`, `status` and `why` treat guests like any other resource.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen vm list
  hafen vm check
  hafen vm console shop
  hafen vm backup shop
  hafen vm stop wiki --until 18:00")]
pub struct VmArgs {
    #[command(subcommand)]
    command: VmSubcommand,
}

#[derive(Debug, clap::Subcommand)]
enum VmSubcommand {
    /// List virtual machines with their nodes, addresses, disks and backups, and the changes that take effect at their next start
    #[command(after_help = "Examples:\n  hafen vm list\n  hafen vm list -o json")]
    List(OutputFormatArgs),
    /// Start a virtual machine that was stopped with `hafen vm stop`
    #[command(long_about = None, after_help = "Examples:\n  hafen vm start wiki")]
    Start(stop::StartArgs),
    /// Shut down a virtual machine; it is powered off if it is still running after its `shutdownTimeout`
    #[command(long_about = None, after_help = "Examples:\n  hafen vm stop wiki --until 18:00")]
    Stop(stop::StopArgs),
    /// Shut down a virtual machine and start it again, which applies pending changes
    #[command(long_about = None, after_help = "Examples:\n  hafen vm reboot wiki --dry-run")]
    Reboot(restart::RestartArgs),
    /// Stop a virtual machine without a shutdown; it loses all data that it has not written yet
    #[command(after_help = "Examples:\n  hafen vm power-off wiki --reason 'it hangs'")]
    PowerOff {
        /// The virtual machine
        resource: String,
        /// Your reason, shown in the status and with the events
        #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
        reason: String,
        #[command(flatten)]
        wait: WaitForEffectArgs,
    },
    Console(console::VmConsoleArgs),
    Backup(backup::BackupArgs),
    Check(check::CheckArgs),
    /// The same as `hafen disk`
    #[command(subcommand, after_help = "Examples:\n  hafen vm disk list")]
    Disk(disk::DiskSubcommand),
}

pub async fn run(args: &VmArgs, context: &CliContext) -> Result<Exit, CliError> {
    match &args.command {
        VmSubcommand::List(format) => print_guests_or_disks(context, format, format_guests).await,
        VmSubcommand::Start(args) => stop::start(args, context).await,
        VmSubcommand::Stop(args) => stop::stop(args, context).await,
        VmSubcommand::Reboot(args) => restart::run(args, context).await,
        VmSubcommand::PowerOff { resource, reason, wait } => {
            let options = OperationOptions { reason, wait_timeout: wait.timeout(), ..Default::default() };
            run_operation(context, Operation::PowerOffGuest { resource: resource.clone() }, options).await
        }
        VmSubcommand::Backup(args) => backup::run(args, context).await,
        VmSubcommand::Check(args) => check::run(args, context).await,
        VmSubcommand::Console(args) => console::run(args, context).await,
        VmSubcommand::Disk(command) => disk::run(command, context).await,
    }
}

/// Proposes an operation, and returns the first status after it that `is_done` accepts, or else the last one before
/// the timeout.
async fn operate_and_watch(
    context: &CliContext,
    operation: Operation,
    timeout: Duration,
    is_done: impl Fn(&StatusView) -> bool,
) -> Result<StatusView, CliError> {
    let client = context.client()?;
    let deadline = Instant::now() + timeout;
    let response: OperationView = client.call_with(endpoints::OPERATE, &basic_request(operation, "")).await?;
    term::print_stderr(&response.summary);
    loop {
        let status: StatusView = client.call(endpoints::STATUS).await?;
        if Some(status.index) >= response.index && (is_done(&status) || Instant::now() >= deadline) {
            return Ok(status);
        }
        tokio::time::sleep(STATUS_POLL_INTERVAL).await;
    }
}

/// Prints the guests and disks as JSON, or as the text that `format_text` makes of them.
async fn print_guests_or_disks(
    context: &CliContext,
    format: &OutputFormatArgs,
    format_text: impl Fn(&GuestsView, u64) -> String,
) -> Result<Exit, CliError> {
    let StatusView { guests, disks, now_ms, .. } = context.client()?.call(endpoints::STATUS).await?;
    let view = GuestsView { guests, disks, ..GuestsView::default() };
    match format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => {
            let text = format_text(&view, now_ms);
            if text.is_empty() {
                term::print_stderr(
                    "none found; a VirtualMachine defines a guest, and `volumes` the disks of a service",
                );
            } else {
                term::print(&text)?;
            }
        }
    }
    Ok(Exit::Ok)
}

fn format_guests(view: &GuestsView, now_ms: u64) -> String {
    let rows: Vec<Vec<String>> = view.guests.iter().map(|guest| guest_row(guest, &view.disks, now_ms)).collect();
    let mut text = term::format_table(&rows);
    let causes: Vec<Vec<String>> =
        view.guests.iter().filter_map(|guest| Some(vec![guest.name.clone(), guest.cause()?])).collect();
    if !causes.is_empty() {
        text += &format!("\n{}\n{}", term::bold("causes"), term::format_table(&causes));
    }
    text
}

fn guest_row(guest: &GuestView, disks: &[DiskView], now_ms: u64) -> Vec<String> {
    let mut details = guest.addresses.clone();
    for name in &guest.disks {
        details.push(match disks.iter().find(|disk| disk.name == *name) {
            Some(disk) => format!("{name}: {}", disk.words()),
            None => name.clone(),
        });
    }
    details.extend(guest.backup.as_ref().map(|backup| backup.words(|time_ms| term::format_age(now_ms, time_ms))));
    if let Some(changes) = &guest.awaits {
        details.push(format!("at its next start: {changes}"));
    }
    vec![
        guest.name.clone(),
        guest.state.clone(),
        guest.node.clone().unwrap_or_else(|| "-".into()),
        format!("{} CPU", guest.cpus),
        SizeMib(guest.memory_mib).to_string(),
        details.join("  "),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use hafen_api::types::ProblemView;

    #[test]
    fn the_list_says_why_guests_are_down() {
        let guest = |name: &str, state: &str| GuestView {
            name: name.into(),
            state: state.into(),
            cpus: 1,
            memory_mib: 1024,
            ..GuestView::default()
        };
        let problem = ProblemView {
            what: "start of shop on n1 failed: no KVM".into(),
            next: Some("`hafen cleanup shop`".into()),
            ..ProblemView::default()
        };
        let guests = vec![
            GuestView { reason: Some("stopped by ann".into()), ..guest("lab", "stopped") },
            GuestView { problem: Some(problem), ..guest("shop", "failed") },
            GuestView { node: Some("n2".into()), ..guest("wiki", "running") },
        ];
        let text = format_guests(&GuestsView { guests, ..GuestsView::default() }, 0);
        expect![[r#"
              lab   stopped  -   1 CPU  1GiB
              shop  failed   -   1 CPU  1GiB
              wiki  running  n2  1 CPU  1GiB

            causes
              lab   stopped by ann
              shop  start of shop on n1 failed: no KVM. Next: `hafen cleanup shop`
        "#]]
        .assert_eq(&anstream::adapter::strip_str(&text).to_string());
    }
}
