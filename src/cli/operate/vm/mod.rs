//! `hafen vm`: lists guests and their disks, and has the commands that only guests need.

mod backup;
mod check;
mod console;

use super::effect::STATUS_POLL_INTERVAL;
use super::request::{OperationOptions, WaitForEffectArgs, basic_request, run_operation};
use super::{restart, stop};
use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::progress::ProgressLine;
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::endpoints;
use hafen_api::types::{DiskView, GuestView, GuestsView, Operation, OperationView, StatusView};
use hafen_model::spec::guest::SizeMib;
use std::io::IsTerminal;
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
  hafen vm stop wiki --until 18:00
  hafen vm disk destroy old-root --dry-run")]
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
    /// List disks, destroy those of removed guests, and choose between the copies of a replicated disk
    #[command(subcommand, after_help = "Examples:\n  hafen vm disk list")]
    Disk(DiskSubcommand),
}

#[derive(Debug, clap::Subcommand)]
enum DiskSubcommand {
    /// List the disks, including those left over from removed guests
    #[command(after_help = "Examples:\n  hafen vm disk list")]
    List(OutputFormatArgs),
    /// Destroy a disk that no manifest refers to any more. This cannot be undone
    ///
    /// On a terminal, the command asks you to type the name of the disk. Without a terminal, a disk from
    /// `hafen vm disk adopt` needs `--yes`.
    #[command(after_help = "Examples:\n  hafen vm disk destroy old-root --dry-run\n  hafen vm disk destroy old-root")]
    Destroy {
        #[command(flatten)]
        disk_args: DiskArgs,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        wait: WaitForEffectArgs,
    },
    /// Continue with one copy of a replicated disk although the lost copy may be newer. Any newer writes are lost
    #[command(after_help = "Examples:\n  hafen vm disk accept shop-root --on n2 --dry-run")]
    Accept {
        #[command(flatten)]
        disk_args: DiskArgs,
        /// The node with the copy of the disk to keep
        #[arg(long, value_name = "NODE")]
        on: String,
    },
    /// Take over an existing file or volume that this cluster did not create, and keep its data
    #[command(after_help = "Examples:\n  hafen vm disk adopt shop-root")]
    Adopt(DiskArgs),
}

#[derive(Debug, clap::Args)]
struct DiskArgs {
    /// The disk, as `hafen vm disk list` names it
    disk: String,
    /// Show what would happen, but do nothing
    #[arg(long)]
    dry_run: bool,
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
        VmSubcommand::Disk(command) => run_disk_command(command, context).await,
    }
}

async fn run_disk_command(command: &DiskSubcommand, context: &CliContext) -> Result<Exit, CliError> {
    match command {
        DiskSubcommand::List(format) => print_guests_or_disks(context, format, format_disks).await,
        DiskSubcommand::Adopt(disk_args) => {
            run_operation(context, Operation::AdoptDisk { disk: disk_args.disk.clone() }, disk_args.options()).await
        }
        DiskSubcommand::Accept { disk_args, on } => {
            let operation = Operation::AcceptDisk { disk: disk_args.disk.clone(), node: on.clone() };
            run_operation(context, operation, disk_args.options()).await
        }
        DiskSubcommand::Destroy { disk_args, yes, wait } => {
            let disk = &disk_args.disk;
            if !yes && !disk_args.dry_run {
                confirm_disk_destruction(context, disk).await?;
            }
            run_operation(context, Operation::DestroyDisk { disk: disk.clone() }, disk_args.options()).await?;
            if !disk_args.dry_run
                && let Some(timeout) = wait.timeout()
            {
                wait_until_disk_destroyed(context, disk, timeout).await?;
            }
            Ok(Exit::Ok)
        }
    }
}

impl DiskArgs {
    fn options(&self) -> OperationOptions<'static> {
        OperationOptions { dry_run: self.dry_run, ..Default::default() }
    }
}

/// Gets the operator's confirmation to destroy a disk. On a terminal, the operator must type the name of the disk.
/// Without a terminal, `--yes` is required only for an adopted disk (one that hafen did not create), so that existing
/// scripts keep working.
async fn confirm_disk_destruction(context: &CliContext, name: &str) -> Result<(), CliError> {
    let status: StatusView = context.client()?.call(endpoints::STATUS).await?;
    // Only a disk that no manifest names any more can be destroyed. For any other disk, skip the prompt: the daemon
    // refuses the request and says why.
    let Some(disk) = status.disks.iter().find(|disk| disk.name == name && disk.kept_since_ms.is_some()) else {
        return Ok(());
    };
    if std::io::stdin().is_terminal() {
        term::print_stderr(&format!("This permanently destroys {name}: {}.", disk.words()));
        return term::confirm_by_typing(name);
    }
    if disk.adopted {
        return Err(CliError::usage(format!("not confirmed: {name} is an adopted disk, which hafen did not create"))
            .hint("add `--yes` to confirm"));
    }
    Ok(())
}

async fn wait_until_disk_destroyed(context: &CliContext, name: &str, timeout: Duration) -> Result<(), CliError> {
    let client = context.client()?;
    let deadline = Instant::now() + timeout;
    let mut progress_line = ProgressLine::new();
    loop {
        let status: StatusView = client.call(endpoints::STATUS).await?;
        let Some(disk) = status.disks.iter().find(|disk| disk.name == name && disk.size_mib.is_some()) else {
            return Ok(());
        };
        if disk.destroying.is_empty() {
            return Err(CliError::new(CliErrorKind::Failed, format!("{name} was not destroyed, because it is in use"))
                .hint("`hafen events` shows what is using the disk"));
        }
        progress_line.show(&format!("{name}: {}", disk.words()));
        if Instant::now() > deadline {
            let error = CliError::new(CliErrorKind::TimedOut, format!("{name} is not destroyed yet: {}", disk.words()));
            return Err(error.hint("the nodes keep trying; an offline node tries again when it is back"));
        }
        tokio::time::sleep(STATUS_POLL_INTERVAL).await;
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
                term::print_stderr("none found; define a virtual machine with a manifest of `kind: VirtualMachine`");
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

fn format_disks(view: &GuestsView, _now_ms: u64) -> String {
    let rows: Vec<Vec<String>> = view.disks.iter().map(|disk| vec![disk.name.clone(), disk.words()]).collect();
    term::format_table(&rows)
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
