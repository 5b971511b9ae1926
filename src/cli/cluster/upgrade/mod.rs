//! `hafen upgrade`: restarts one daemon after the other, and finally raises the feature level.
//!
//! The command keeps no list of steps. It chooses each one from what the nodes report, so it can be repeated after any
//! interruption.

mod steps;

use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::Client;
use hafen_api::client::{ClientError, escape};
use hafen_api::types::{InstalledProgram, NodeProgramView, StatusView, UpgradeView};
use std::time::{Duration, Instant};
use steps::Restart;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Restart the daemons into the installed version, one after the other
///
/// Install the new package on every node first. The services keep running. The leader is restarted last, and the command
/// halts at the first node that does not come back healthy. If it cannot restart a daemon, it asks you to, and waits.
///
/// A downgrade works in the same way until `--finish`, which enables the features of the new version.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen upgrade --dry-run
  hafen upgrade
  hafen upgrade --finish")]
pub struct UpgradeArgs {
    /// Only show what each node runs and has installed
    #[arg(long)]
    dry_run: bool,
    /// Raise the feature level; a downgrade is impossible after that
    #[arg(long, conflicts_with_all = ["dry_run", "timeout"])]
    finish: bool,
    /// How long to wait for each node before halting with exit code 124
    #[arg(long, default_value = "5m", value_parser = term::parse_duration, value_name = "TIME")]
    timeout: Duration,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub async fn run(args: &UpgradeArgs, context: &CliContext) -> Result<Exit, CliError> {
    let client = context.client()?;
    let view = if args.finish {
        finish(&client).await?
    } else if args.dry_run {
        read_programs(&client, &context.version).await?
    } else {
        restart_daemons(&client, &context.version, args.timeout).await?
    };
    match args.format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => term::print(&format_programs(&view))?,
    }
    Ok(Exit::Ok)
}

async fn finish(client: &Client) -> Result<UpgradeView, CliError> {
    let view: UpgradeView = client.post("/v1/upgrade/finish", &()).await?;
    term::print_stderr(&format!("the upgrade is finished: the feature level is {}", view.feature_level));
    Ok(view)
}

async fn restart_daemons(client: &Client, version: &str, timeout: Duration) -> Result<UpgradeView, CliError> {
    let mut restarted_nodes = Vec::new();
    loop {
        let view = read_programs(client, version).await?;
        let status: StatusView = client.get("/v1/status", &[]).await?;
        let Some(Restart { node, is_manual }) = steps::next_restart(&view, &status, &restarted_nodes)? else {
            if restarted_nodes.is_empty() {
                term::print_stderr("every daemon runs the program that is installed on its node");
            }
            return Ok(view);
        };
        if is_manual {
            term::print_stderr(&format!("{node}: run `systemctl restart hafen` there; waiting for that"));
        } else {
            term::print_stderr(&format!("{node}: restarting hafen"));
            client.post::<()>(&format!("/v1/upgrade/restart/{}", escape(&node)), &()).await?;
        }
        wait_until_back(client, &node, &status, timeout).await?;
        term::print_stderr(&format!("{node}: back online"));
        restarted_nodes.push(node);
    }
}

async fn read_programs(client: &Client, version: &str) -> Result<UpgradeView, CliError> {
    match client.get("/v1/upgrade", &[]).await {
        // The daemon of this node is from before this route.
        Err(ClientError::BadAnswer(_)) => {
            Ok(steps::programs_by_version(&client.get("/v1/status", &[]).await?, version))
        }
        result => Ok(result?),
    }
}

async fn wait_until_back(client: &Client, node: &str, before: &StatusView, timeout: Duration) -> Result<(), CliError> {
    let started_at = Instant::now();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        // This node's own daemon does not answer while it restarts.
        let obstacle = match client.get("/v1/status", &[]).await {
            Ok(status) => steps::why_not_back(node, before, &status),
            Err(error) => Some(error.to_string()),
        };
        let Some(obstacle) = obstacle else { return Ok(()) };
        if started_at.elapsed() >= timeout {
            return Err(CliError::new(CliErrorKind::TimedOut, format!("the upgrade has halted at {node}: {obstacle}"))
                .hint(format!("`journalctl -u hafen` on {node} shows what its daemon does"))
                .hint(format!(
                    "to go back, install the previous version on {node}, and run `systemctl restart hafen`"
                )));
        }
    }
}

fn format_programs(view: &UpgradeView) -> String {
    let mut rows = vec![["NODE", "RUNS", "INSTALLED"].map(term::dim).to_vec()];
    for NodeProgramView { name, version, installed } in &view.nodes {
        let installed = match installed {
            InstalledProgram::Running => "the same".to_owned(),
            InstalledProgram::Replaced { version, .. } => version.clone(),
            InstalledProgram::Broken { error } => term::style_error(error),
            InstalledProgram::NotSupported => "unknown: its daemon is too old to say".to_owned(),
            InstalledProgram::Unknown { error } => format!("unknown: {error}"),
            InstalledProgram::Other => "unknown".to_owned(),
        };
        rows.push(vec![name.clone(), version.clone(), installed]);
    }
    let mut text = term::format_table(&rows);
    if view.supported_feature_level > view.feature_level {
        text += "\nWhen you are satisfied with this version, run `hafen upgrade --finish`. It rules out a downgrade.\n";
    }
    text
}
