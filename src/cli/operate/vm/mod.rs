//! `hafen vm`: lists guests and their disks, and has the commands that only guests need.

mod console;

use super::request::{OverrideArgs, POLL_INTERVAL, WaitOptions, run_operation};
use super::{restart, stop};
use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::types::{DiskView, GuestView, GuestsView, Operation, StatusView};
use hafen_model::spec::guest::SizeMib;
use std::io::IsTerminal;
use std::time::Instant;

/// List, start and stop virtual machines, open their consoles, and look after their disks
///
/// `hafen move`, `drain`, `status` and `why` know guests as they know every resource.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen vm list
  hafen vm console shop
  hafen vm stop wiki --until 18:00
  hafen vm disk destroy old-root --dry-run")]
pub struct VmArgs {
    #[command(subcommand)]
    command: VmSubcommand,
}

#[derive(Debug, clap::Subcommand)]
enum VmSubcommand {
    /// List the guests: where they run, their disks, and what waits for their next start
    #[command(after_help = "Examples:\n  hafen vm list\n  hafen vm list -o json")]
    List(OutputFormatArgs),
    /// Start a guest that was stopped with `hafen vm stop`
    #[command(long_about = None, after_help = "Examples:\n  hafen vm start wiki")]
    Start(stop::StartArgs),
    /// Shut a guest down, and switch it off after its `shutdownTimeout`
    #[command(long_about = None, after_help = "Examples:\n  hafen vm stop wiki --until 18:00")]
    Stop(stop::StopArgs),
    /// Shut a guest down and start it again, with the changes that wait for that
    #[command(long_about = None, after_help = "Examples:\n  hafen vm reboot wiki --dry-run")]
    Reboot(restart::RestartArgs),
    Console(console::VmConsoleArgs),
    /// List disks, destroy kept ones, and decide which data counts
    #[command(subcommand, after_help = "Examples:\n  hafen vm disk list")]
    Disk(DiskSubcommand),
}

#[derive(Debug, clap::Subcommand)]
enum DiskSubcommand {
    /// List the disks, also the kept ones of removed guests
    #[command(after_help = "Examples:\n  hafen vm disk list")]
    List(OutputFormatArgs),
    /// Destroy a disk that no document names any more. This cannot be undone
    ///
    /// On a terminal it asks for the name of the disk. Without one, an adopted disk needs `--yes`.
    #[command(after_help = "Examples:\n  hafen vm disk destroy old-root --dry-run\n  hafen vm disk destroy old-root")]
    Destroy {
        #[command(flatten)]
        named: DiskArgs,
        /// Do not ask
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        waiting: WaitOptions,
    },
    /// Let one copy count although the other, which is lost, may be newer. The newer writes are lost
    #[command(after_help = "Examples:\n  hafen vm disk accept shop-root --on n2 --dry-run")]
    Accept {
        #[command(flatten)]
        named: DiskArgs,
        /// The node whose copy counts
        #[arg(long, value_name = "NODE")]
        on: String,
    },
    /// Use a file or volume that this cluster did not make, with its data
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
        VmSubcommand::List(format) => {
            print_list(context, format, |view| format_guests(&view.guests, &view.disks)).await
        }
        VmSubcommand::Start(args) => stop::start(args, context).await,
        VmSubcommand::Stop(args) => stop::stop(args, context).await,
        VmSubcommand::Reboot(args) => restart::run(args, context).await,
        VmSubcommand::Console(args) => console::run(args, context).await,
        VmSubcommand::Disk(DiskSubcommand::List(format)) => {
            print_list(context, format, |view| format_disks(&view.disks)).await
        }
        VmSubcommand::Disk(DiskSubcommand::Adopt(disk_args)) => {
            run_disk_operation(context, disk_args, |disk| Operation::AdoptDisk { disk }).await
        }
        VmSubcommand::Disk(DiskSubcommand::Accept { named: disk_args, on }) => {
            run_disk_operation(context, disk_args, |disk| Operation::AcceptDisk { disk, node: on.clone() }).await
        }
        VmSubcommand::Disk(DiskSubcommand::Destroy { named: disk_args, yes, waiting }) => {
            if !yes && !disk_args.dry_run {
                confirm_destroy(context, &disk_args.disk).await?;
            }
            run_disk_operation(context, disk_args, |disk| Operation::DestroyDisk { disk }).await?;
            if disk_args.dry_run || waiting.no_wait {
                Ok(Exit::Ok)
            } else {
                wait_until_destroyed(context, &disk_args.disk, waiting).await
            }
        }
    }
}

async fn run_disk_operation(
    context: &CliContext,
    disk_args: &DiskArgs,
    make_operation: impl FnOnce(String) -> Operation,
) -> Result<Exit, CliError> {
    let options = OverrideArgs { reason: String::new(), until: None, dry_run: disk_args.dry_run };
    run_operation(context, make_operation(disk_args.disk.clone()), &options, false, None).await
}

/// Scripts that destroy disks which hafen has made go on working without `--yes`.
async fn confirm_destroy(context: &CliContext, name: &str) -> Result<(), CliError> {
    let status: StatusView = context.client()?.get("/v1/status", &[]).await?;
    // The daemon refuses any other disk, and says why.
    let Some(disk) = status.disks.iter().find(|disk| disk.name == name && disk.kept_since_ms.is_some()) else {
        return Ok(());
    };
    if std::io::stdin().is_terminal() {
        term::print_stderr(&format!("This destroys {name} for good: {}.", disk.words()));
        return term::confirm_by_typing(name);
    }
    if disk.adopted {
        return Err(CliError::usage(format!("not confirmed: {name} was adopted, and hafen did not make it"))
            .hint("without a terminal, add `--yes`"));
    }
    Ok(())
}

async fn wait_until_destroyed(context: &CliContext, name: &str, wait_options: &WaitOptions) -> Result<Exit, CliError> {
    let (client, deadline) = (context.client()?, Instant::now() + wait_options.timeout);
    loop {
        let status: StatusView = client.get("/v1/status", &[]).await?;
        let Some(disk) = status.disks.iter().find(|disk| disk.name == name && disk.size_mib.is_some()) else {
            return Ok(Exit::Ok);
        };
        if disk.destroying.is_empty() {
            return Err(CliError::new(CliErrorKind::Failed, format!("{name} is in use, and is not destroyed"))
                .hint("`hafen events` says what uses it"));
        }
        if Instant::now() > deadline {
            let error = CliError::new(CliErrorKind::TimedOut, format!("{name} is still there: {}", disk.words()));
            return Err(error.hint("its nodes go on trying, also after they were away"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn print_list(
    context: &CliContext,
    format: &OutputFormatArgs,
    format_text: impl Fn(&GuestsView) -> String,
) -> Result<Exit, CliError> {
    let StatusView { guests, disks, .. } = context.client()?.get("/v1/status", &[]).await?;
    let view = GuestsView { guests, disks, ..GuestsView::default() };
    match (format.output, format_text(&view)) {
        (OutputFormat::Json, _) => term::print_json(&view)?,
        (OutputFormat::Text, text) if text.is_empty() => {
            term::print_stderr("there are none; `kind: VirtualMachine` describes one")
        }
        (OutputFormat::Text, text) => term::print(&text)?,
    }
    Ok(Exit::Ok)
}

/// Lines whose columns are aligned, but for the last one.
fn format_columns(rows: &[Vec<String>]) -> String {
    let column_width = |column: usize| {
        rows.iter().filter_map(|row_cells| Some(row_cells.get(column)?.chars().count())).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..rows.first().map_or(0, Vec::len)).map(column_width).collect();
    let format_row = |row_cells: &Vec<String>| {
        row_cells.iter().zip(&widths).map(|(cell, width)| format!("  {cell:width$}")).collect::<String>()
    };
    rows.iter().map(|row_cells| format_row(row_cells).trim_end().to_owned() + "\n").collect()
}

fn format_guests(guests: &[GuestView], disks: &[DiskView]) -> String {
    let guest_row = |guest: &GuestView| {
        let disk = |name: &String| match disks.iter().find(|disk| disk.name == *name) {
            Some(disk) => format!("{name}: {}", disk.words()),
            None => name.clone(),
        };
        let pending_changes = guest.awaits.iter().map(|change| format!("from its next start on: {change}"));
        vec![
            guest.name.clone(),
            guest.state.clone(),
            guest.node.clone().unwrap_or_else(|| "-".into()),
            format!("{} CPU", guest.cpus),
            SizeMib(guest.memory_mib).to_string(),
            guest.disks.iter().map(disk).chain(pending_changes).collect::<Vec<_>>().join("  "),
        ]
    };
    format_columns(&guests.iter().map(guest_row).collect::<Vec<_>>())
}

fn format_disks(disks: &[DiskView]) -> String {
    format_columns(&disks.iter().map(|disk| vec![disk.name.clone(), disk.words()]).collect::<Vec<_>>())
}

/// For `hafen status`: disks that are being filled, and changes that wait.
pub fn status_notes(status: &StatusView) -> impl Iterator<Item = String> {
    let filling_notes =
        status.disks.iter().filter(|disk| disk.filled.is_some()).map(|disk| format!("{}: {}", disk.name, disk.words()));
    let pending_change_note =
        |guest: &GuestView| Some(format!("{} gets {} at its next start", guest.name, guest.awaits.as_ref()?));
    filling_notes.chain(status.guests.iter().filter_map(pending_change_note))
}
