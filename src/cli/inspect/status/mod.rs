//! `hafen status`: prints the health of the cluster in one line, then the details, failures first.

mod nagios;
mod narrow;
mod text;

pub use text::{describe_verdict, format_text};

use super::selection::Selection;
use crate::error::{CliError, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat};
use hafen_api::types::{Health, StatusView};
use hafen_api::{Client, endpoints};
use std::io::IsTerminal;
use std::path::PathBuf;
use std::time::Duration;

/// The time between two updates of `--watch`.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum length of an abbreviated commit id.
const MIN_COMMIT_PREFIX_LENGTH: usize = 4;

/// Show the status of the cluster
///
/// Exits 0 if the cluster is healthy or about to become healthy, 1 if it is degraded, 106 if it has no quorum. With a
/// name, it exits 0 if that node is online or all instances of that service run, and otherwise 1.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen status
  hafen status db
  hafen status -w
  hafen status -o nagios
  hafen status --revision 3f2a91c
  hafen status --export state.json")]
pub struct StatusArgs {
    /// Show only this node, resource, group or clone
    #[arg(value_name = "NODE|RESOURCE", conflicts_with_all = ["revision", "export"])]
    name: Option<String>,
    /// Refresh the status every second
    #[arg(short, long)]
    watch: bool,
    /// Only check whether this commit is the deployed revision: exit 0 if it is, 1 if not
    #[arg(long, value_name = "REV", conflicts_with_all = ["watch", "export"])]
    revision: Option<String>,
    /// Write the state of the cluster to a file, without secrets: for `plan`, `diff` and `why` on another machine, and
    /// for bug reports. `-` is stdout
    #[arg(long, value_name = "FILE", conflicts_with = "watch")]
    export: Option<PathBuf>,
    /// Also exit 1 if there is a warning
    #[arg(long, conflicts_with_all = ["watch", "revision", "export"])]
    deny_warnings: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "text", value_name = "FORMAT")]
    output: StatusFormat,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum StatusFormat {
    /// Human-readable text
    Text,
    /// The JSON document of the API
    Json,
    /// A check for Nagios or Icinga: exits 1 if degraded, 2 if a resource is down or the quorum is lost, 3 if unknown
    Nagios,
}

pub async fn run(args: &StatusArgs, context: &CliContext) -> Result<Exit, CliError> {
    let format = match args.output {
        StatusFormat::Text => OutputFormat::Text,
        StatusFormat::Json => OutputFormat::Json,
        StatusFormat::Nagios
            if args.name.is_some() || args.watch || args.revision.is_some() || args.export.is_some() =>
        {
            return Err(CliError::usage(
                "`-o nagios` cannot be combined with a name, `--watch`, `--revision` or `--export`",
            ));
        }
        StatusFormat::Nagios => return nagios::run(context, args.deny_warnings).await,
    };
    let client = context.client()?;
    if let Some(file) = &args.export {
        let bytes = client.bytes(endpoints::EXPORT.path()).await?;
        term::write_output_file(file, &bytes)?;
        return Ok(Exit::Ok);
    }
    if args.watch {
        return watch(&client, args, format).await;
    }
    let status: StatusView = client.call(endpoints::STATUS).await?;
    if let Some(revision) = &args.revision {
        return report_if_revision_is_target(&status, revision);
    }
    print_status(status, args, format)
}

fn print_status(mut status: StatusView, args: &StatusArgs, format: OutputFormat) -> Result<Exit, CliError> {
    let mut exit = exit_code_for_health(status.health);
    if let Some(name) = &args.name {
        let selection = Selection::new(name, &status);
        selection.ensure_exists()?;
        status = narrow::narrow(status, &selection);
        if status.health != Health::NoQuorum {
            exit = Exit::from_yes_or_no(narrow::is_up(&status, &selection));
        }
    }
    match format {
        OutputFormat::Json => term::print_json(&status)?,
        OutputFormat::Text if args.name.is_some() => term::print(&text::format_narrowed_text(&status))?,
        OutputFormat::Text => term::print(&format_text(&status))?,
    }
    if exit == Exit::Ok && args.deny_warnings && !status.warnings.is_empty() {
        return Ok(Exit::NegativeResult);
    }
    Ok(exit)
}

/// Redraws the status until interrupted. While the daemon cannot be reached, shows the error instead.
async fn watch(client: &Client, args: &StatusArgs, format: OutputFormat) -> Result<Exit, CliError> {
    let clear_screen_sequence = if std::io::stdout().is_terminal() { "\x1b[H\x1b[2J" } else { "" };
    loop {
        match client.call(endpoints::STATUS).await {
            Ok(status) => {
                term::print(clear_screen_sequence)?;
                print_status(status, args, format)?;
            }
            Err(error) => term::print(&format!("{clear_screen_sequence}{}\n", CliError::from(error).render()))?,
        }
        tokio::time::sleep(REDRAW_INTERVAL).await;
    }
}

/// Prints whether a revision is the target.
fn report_if_revision_is_target(status: &StatusView, revision: &str) -> Result<Exit, CliError> {
    let Some(target) = &status.target else {
        term::print("no: nothing has been deployed yet\n")?;
        return Ok(Exit::NegativeResult);
    };
    if is_commit_id_prefix(revision, &target.revision) {
        term::print(&format!(
            "yes: {} is the deployed revision, pushed at {} by {}\n",
            short_revision(&target.revision),
            term::format_time(target.accepted_ms),
            target.by
        ))?;
        return Ok(Exit::Ok);
    }
    if let Some(rolled_back_commit) = status
        .rollout
        .held
        .iter()
        .find(|rolled_back_commit| is_commit_id_prefix(revision, &rolled_back_commit.revision))
    {
        let time = term::format_time(rolled_back_commit.at_ms);
        term::print(&format!(
            "no: {} was rolled back at {time}: {}\n",
            short_revision(&rolled_back_commit.revision),
            rolled_back_commit.why
        ))?;
        return Ok(Exit::NegativeResult);
    }
    term::print(&format!("no: the deployed revision is {}\n", short_revision(&target.revision)))?;
    Ok(Exit::NegativeResult)
}

fn is_commit_id_prefix(abbreviation: &str, revision: &str) -> bool {
    abbreviation.len() >= MIN_COMMIT_PREFIX_LENGTH && revision.starts_with(abbreviation)
}

fn exit_code_for_health(health: Health) -> Exit {
    match health {
        Health::Healthy | Health::Converging | Health::Unconfigured => Exit::Ok,
        Health::Degraded => Exit::NegativeResult,
        Health::NoQuorum => Exit::NoQuorum,
        Health::Other => Exit::ResultUnknown,
    }
}

/// The first ten digits of a revision.
pub fn short_revision(revision: &str) -> &str {
    revision.get(..10).unwrap_or(revision)
}

#[cfg(test)]
pub mod tests;
