//! `hafen disk`: lists the disks of guests and volumes, and takes the decisions about them that hafen leaves to people.

use super::{operate_and_watch, print_guests_or_disks};
use crate::error::{CliError, CliErrorKind, Exit};
use crate::operate::effect::{STATUS_HINT, STATUS_POLL_INTERVAL};
use crate::operate::request::{DryRunArgs, OperationOptions, WaitForEffectArgs, run_operation};
use crate::print::progress::ProgressLine;
use crate::print::term;
use crate::{CliContext, OutputFormatArgs};
use hafen_api::endpoints;
use hafen_api::types::{GuestsView, Operation, StatusView, VolumeView};
use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// List, format, adopt and destroy the disks of volumes and virtual machines
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  hafen disk list\n  hafen disk format db-data")]
pub enum DiskSubcommand {
    /// List the disks, including those left over from removed guests and volumes
    #[command(after_help = "Examples:\n  hafen disk list")]
    List(OutputFormatArgs),
    /// Destroy a disk that no manifest refers to any more. This cannot be undone
    ///
    /// On a terminal, the command asks you to type the name of the disk. Without a terminal, a disk from
    /// `hafen disk adopt` needs `--yes`.
    #[command(after_help = "Examples:\n  hafen disk destroy old-root --dry-run\n  hafen disk destroy old-root")]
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
    #[command(after_help = "Examples:\n  hafen disk accept shop-root --on n2 --dry-run")]
    Accept {
        #[command(flatten)]
        disk_args: DiskArgs,
        /// The node with the copy of the disk to keep
        #[arg(long, value_name = "NODE")]
        on: String,
    },
    /// Take over an existing file or volume that this cluster did not create, and keep its data
    ///
    /// This also accepts another file system on a `device`, and lets a reservation remove the keys of other programs.
    #[command(after_help = "Examples:\n  hafen disk adopt shop-root")]
    Adopt(DiskArgs),
    /// Make a file system on the `device` of a volume. A device with any signature on it is refused
    #[command(after_help = "Examples:\n  hafen disk format db-data")]
    Format {
        #[command(flatten)]
        disk_args: DiskArgs,
        #[command(flatten)]
        wait: WaitForEffectArgs,
    },
    /// Let a stopped service continue without what it last wrote at a path
    ///
    /// A push that would hide those writes is refused, and prints this command. It copies and deletes nothing, and
    /// holds until the service starts again. A location is `disk:NAME`, `share:SOURCE`, or `local` for the node's own
    /// directory.
    #[command(after_help = "Examples:\n  hafen disk switch db /var/lib/mysql --from disk:db-data --to local")]
    Switch {
        /// The service
        resource: String,
        /// The `path` of its volume
        path: String,
        /// Where the service last wrote
        #[arg(long, value_name = "LOCATION")]
        from: String,
        /// Where it will write
        #[arg(long, value_name = "LOCATION")]
        to: String,
        #[command(flatten)]
        dry_run: DryRunArgs,
    },
}

#[derive(Debug, clap::Args)]
pub struct DiskArgs {
    /// The disk, as `hafen disk list` names it
    disk: String,
    #[command(flatten)]
    dry_run: DryRunArgs,
}

pub async fn run(command: &DiskSubcommand, context: &CliContext) -> Result<Exit, CliError> {
    match command {
        DiskSubcommand::List(format) => print_guests_or_disks(context, format, format_disks).await,
        DiskSubcommand::Format { disk_args, wait } => format_device(context, disk_args, wait).await,
        DiskSubcommand::Adopt(disk_args) => {
            run_operation(context, Operation::AdoptDisk { disk: disk_args.disk.clone() }, disk_args.options()).await
        }
        DiskSubcommand::Switch { resource, path, from, to, dry_run } => {
            let [resource, path, from, to] = [resource, path, from, to].map(String::clone);
            run_operation(context, Operation::SwitchDisk { resource, path, from, to }, dry_run.options()).await
        }
        DiskSubcommand::Accept { disk_args, on } => {
            let operation = Operation::AcceptDisk { disk: disk_args.disk.clone(), node: on.clone() };
            run_operation(context, operation, disk_args.options()).await
        }
        DiskSubcommand::Destroy { disk_args, yes, wait } => {
            let disk = &disk_args.disk;
            if !yes && !disk_args.options().dry_run {
                confirm_disk_destruction(context, disk).await?;
            }
            run_operation(context, Operation::DestroyDisk { disk: disk.clone() }, disk_args.options()).await?;
            if !disk_args.options().dry_run
                && let Some(timeout) = wait.timeout()
            {
                wait_until_disk_destroyed(context, disk, timeout).await?;
            }
            Ok(Exit::Ok)
        }
    }
}

async fn format_device(context: &CliContext, args: &DiskArgs, wait: &WaitForEffectArgs) -> Result<Exit, CliError> {
    let name = &args.disk;
    let operation = Operation::FormatDisk { disk: name.clone() };
    let (false, Some(timeout)) = (args.options().dry_run, wait.timeout()) else {
        return run_operation(context, operation, args.options()).await;
    };
    let status = operate_and_watch(context, operation, timeout, |status| !volume_of(status, name).formatting).await?;
    let error = match volume_of(&status, name) {
        VolumeView { created: true, .. } => {
            term::print_stderr(&format!("done: {name} has a file system"));
            return Ok(Exit::Ok);
        }
        VolumeView { formatting: true, .. } => {
            CliError::new(CliErrorKind::TimedOut, format!("{name} is not formatted yet; its next start continues"))
        }
        VolumeView { .. } => {
            CliError::new(CliErrorKind::Failed, format!("{name} was not formatted, because it is not blank"))
        }
    };
    Err(error.hint(STATUS_HINT))
}

fn volume_of(status: &StatusView, disk_name: &str) -> VolumeView {
    status.disks.iter().find(|disk| disk.name == disk_name).and_then(|disk| disk.volume.clone()).unwrap_or_default()
}

impl DiskArgs {
    fn options(&self) -> OperationOptions<'static> {
        self.dry_run.options()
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

fn format_disks(view: &GuestsView, _now_ms: u64) -> String {
    let rows: Vec<Vec<String>> = view.disks.iter().map(|disk| vec![disk.name.clone(), disk.words()]).collect();
    term::format_table(&rows)
}
