//! `hafen vm`: lists guests and their disks, and has the commands that only guests need.

mod console;

use super::request::{POLL, Waiting, Wish, operate};
use super::{restart, stop};
use crate::error::{CliError, Exit, Kind};
use crate::print::term;
use crate::{Context, Format, OutputFormat};
use hafen_api::types::{DiskView, GuestView, GuestsView, Operation, StatusView};
use hafen_model::spec::guest::Size;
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
pub struct Args {
    #[command(subcommand)]
    command: Verb,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// List the guests: where they run, their disks, and what waits for their next start
    #[command(after_help = "Examples:\n  hafen vm list\n  hafen vm list -o json")]
    List(Format),
    /// Start a guest that was stopped with `hafen vm stop`
    #[command(long_about = None, after_help = "Examples:\n  hafen vm start wiki")]
    Start(stop::StartArgs),
    /// Shut a guest down, and switch it off after its `shutdownTimeout`
    #[command(long_about = None, after_help = "Examples:\n  hafen vm stop wiki --until 18:00")]
    Stop(stop::StopArgs),
    /// Shut a guest down and start it again, with the changes that wait for that
    #[command(long_about = None, after_help = "Examples:\n  hafen vm reboot wiki --dry-run")]
    Reboot(restart::Args),
    Console(console::Args),
    /// List disks, destroy kept ones, and decide which data counts
    #[command(subcommand, after_help = "Examples:\n  hafen vm disk list")]
    Disk(DiskVerb),
}

#[derive(Debug, clap::Subcommand)]
enum DiskVerb {
    /// List the disks, also the kept ones of removed guests
    #[command(after_help = "Examples:\n  hafen vm disk list")]
    List(Format),
    /// Destroy a disk that no document names any more. This cannot be undone
    ///
    /// On a terminal it asks for the name of the disk. Without one, an adopted disk needs `--yes`.
    #[command(after_help = "Examples:\n  hafen vm disk destroy old-root --dry-run\n  hafen vm disk destroy old-root")]
    Destroy {
        #[command(flatten)]
        named: Named,
        /// Do not ask
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Let one copy count although the other, which is lost, may be newer. The newer writes are lost
    #[command(after_help = "Examples:\n  hafen vm disk accept shop-root --on n2 --dry-run")]
    Accept {
        #[command(flatten)]
        named: Named,
        /// The node whose copy counts
        #[arg(long, value_name = "NODE")]
        on: String,
    },
    /// Use a file or volume that this cluster did not make, with its data
    #[command(after_help = "Examples:\n  hafen vm disk adopt shop-root")]
    Adopt(Named),
}

#[derive(Debug, clap::Args)]
struct Named {
    /// The disk, as `hafen vm disk list` names it
    disk: String,
    /// Show what would happen, but do nothing
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(args: &Args, context: &Context) -> Result<Exit, CliError> {
    match &args.command {
        Verb::List(format) => list(context, format, |view| guests_text(&view.guests, &view.disks)).await,
        Verb::Start(args) => stop::start(args, context).await,
        Verb::Stop(args) => stop::stop(args, context).await,
        Verb::Reboot(args) => restart::run(args, context).await,
        Verb::Console(args) => console::run(args, context).await,
        Verb::Disk(DiskVerb::List(format)) => list(context, format, |view| disks_text(&view.disks)).await,
        Verb::Disk(DiskVerb::Adopt(named)) => order(context, named, |disk| Operation::AdoptDisk { disk }).await,
        Verb::Disk(DiskVerb::Accept { named, on }) => {
            order(context, named, |disk| Operation::AcceptDisk { disk, node: on.clone() }).await
        }
        Verb::Disk(DiskVerb::Destroy { named, yes, waiting }) => {
            if !yes && !named.dry_run {
                confirm_destroy(context, &named.disk).await?;
            }
            order(context, named, |disk| Operation::DestroyDisk { disk }).await?;
            if named.dry_run || waiting.no_wait { Ok(Exit::Ok) } else { await_end(context, &named.disk, waiting).await }
        }
    }
}

async fn order(context: &Context, named: &Named, of: impl FnOnce(String) -> Operation) -> Result<Exit, CliError> {
    let wish = Wish { reason: String::new(), until: None, dry_run: named.dry_run };
    operate(context, of(named.disk.clone()), &wish, false, None).await
}

/// Scripts that destroy disks which hafen has made go on working without `--yes`.
async fn confirm_destroy(context: &Context, name: &str) -> Result<(), CliError> {
    let status: StatusView = context.client()?.get("/v1/status", &[]).await?;
    // The daemon refuses any other disk, and says why.
    let Some(disk) = status.disks.iter().find(|disk| disk.name == name && disk.kept_since_ms.is_some()) else {
        return Ok(());
    };
    if std::io::stdin().is_terminal() {
        term::say(&format!("This destroys {name} for good: {}.", disk.words()));
        return term::confirm(name);
    }
    if disk.adopted {
        return Err(CliError::usage(format!("not confirmed: {name} was adopted, and hafen did not make it"))
            .hint("without a terminal, add `--yes`"));
    }
    Ok(())
}

async fn await_end(context: &Context, name: &str, waiting: &Waiting) -> Result<Exit, CliError> {
    let (client, end) = (context.client()?, Instant::now() + waiting.timeout);
    loop {
        let status: StatusView = client.get("/v1/status", &[]).await?;
        let Some(disk) = status.disks.iter().find(|disk| disk.name == name && disk.size_mib.is_some()) else {
            return Ok(Exit::Ok);
        };
        if disk.destroying.is_empty() {
            return Err(CliError::new(Kind::Failed, format!("{name} is in use, and is not destroyed"))
                .hint("`hafen events` says what uses it"));
        }
        if Instant::now() > end {
            let error = CliError::new(Kind::TimedOut, format!("{name} is still there: {}", disk.words()));
            return Err(error.hint("its nodes go on trying, also after they were away"));
        }
        tokio::time::sleep(POLL).await;
    }
}

async fn list(context: &Context, format: &Format, text: impl Fn(&GuestsView) -> String) -> Result<Exit, CliError> {
    let StatusView { guests, disks, .. } = context.client()?.get("/v1/status", &[]).await?;
    let view = GuestsView { guests, disks, ..GuestsView::default() };
    match (format.output, text(&view)) {
        (OutputFormat::Json, _) => term::print_json(&view)?,
        (OutputFormat::Text, text) if text.is_empty() => {
            term::say("there are none; `kind: VirtualMachine` describes one")
        }
        (OutputFormat::Text, text) => term::print(&text)?,
    }
    Ok(Exit::Ok)
}

/// Lines whose columns are aligned, but for the last one.
fn columns(rows: &[Vec<String>]) -> String {
    let width = |column: usize| rows.iter().filter_map(|row| Some(row.get(column)?.chars().count())).max().unwrap_or(0);
    let widths: Vec<usize> = (0..rows.first().map_or(0, Vec::len)).map(width).collect();
    let line =
        |row: &Vec<String>| row.iter().zip(&widths).map(|(cell, width)| format!("  {cell:width$}")).collect::<String>();
    rows.iter().map(|row| line(row).trim_end().to_owned() + "\n").collect()
}

fn guests_text(guests: &[GuestView], disks: &[DiskView]) -> String {
    let row = |guest: &GuestView| {
        let disk = |name: &String| match disks.iter().find(|disk| disk.name == *name) {
            Some(disk) => format!("{name}: {}", disk.words()),
            None => name.clone(),
        };
        let awaits = guest.awaits.iter().map(|what| format!("from its next start on: {what}"));
        vec![
            guest.name.clone(),
            guest.state.clone(),
            guest.node.clone().unwrap_or_else(|| "-".into()),
            format!("{} CPU", guest.cpus),
            Size(guest.memory_mib).to_string(),
            guest.disks.iter().map(disk).chain(awaits).collect::<Vec<_>>().join("  "),
        ]
    };
    columns(&guests.iter().map(row).collect::<Vec<_>>())
}

fn disks_text(disks: &[DiskView]) -> String {
    columns(&disks.iter().map(|disk| vec![disk.name.clone(), disk.words()]).collect::<Vec<_>>())
}

/// For `hafen status`: disks that are being filled, and changes that wait.
pub fn notes(status: &StatusView) -> impl Iterator<Item = String> {
    let filled =
        status.disks.iter().filter(|disk| disk.filled.is_some()).map(|disk| format!("{}: {}", disk.name, disk.words()));
    let awaits = |guest: &GuestView| Some(format!("{} gets {} at its next start", guest.name, guest.awaits.as_ref()?));
    filled.chain(status.guests.iter().filter_map(awaits))
}
