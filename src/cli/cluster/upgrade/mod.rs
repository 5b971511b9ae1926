//! `hafen upgrade`: restarts one daemon after the other, and finally raises the feature level.
//!
//! The command keeps no list of steps. It chooses each one from what the nodes report, so it can be repeated after any
//! interruption.

mod steps;

use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::client::ClientError;
use hafen_api::types::{InstalledProgram, NodeProgramView, StatusView, UpgradeView};
use hafen_api::{Client, endpoints};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use steps::{Recovery, RecoveryProgress, Restart};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Restart the daemons into the installed version, one after the other
///
/// Install the new package on every node first. The services keep running. The leader is restarted last, and the command
/// halts at the first node that does not come back healthy. If it cannot restart a daemon, it asks you to, and waits.
///
/// You can downgrade until `--finish`, which enables the features of the new version.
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
    #[arg(long, conflicts_with_all = ["dry_run", "settle", "timeout"])]
    finish: bool,
    /// How long a restarted daemon must run without a new problem before the next one follows
    #[arg(long, default_value = "30s", value_parser = term::parse_duration, value_name = "TIME")]
    settle: Duration,
    /// How long to wait for each node before halting with exit code 124
    #[arg(long, default_value = "5m", value_parser = term::parse_duration, value_name = "TIME")]
    timeout: Duration,
    /// Continue a partial upgrade although the cluster has problems
    #[arg(long, conflicts_with_all = ["dry_run", "finish"])]
    force: bool,
    /// Print the highest feature level of this program. A daemon asks that before it restarts into it.
    #[arg(long, hide = true)]
    print_feature_level: bool,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub async fn run(args: &UpgradeArgs, context: &CliContext) -> Result<Exit, CliError> {
    if args.print_feature_level {
        term::print(&format!("{}\n", hafen_state::FEATURE_LEVEL))?;
        return Ok(Exit::Ok);
    }
    let client = context.client()?;
    let view = if args.finish {
        finish(&client).await?
    } else if args.dry_run {
        read_programs(&client, &context.version).await?
    } else {
        restart_daemons(&client, &context.version, args).await?
    };
    match args.format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => term::print(&format_programs(&view))?,
    }
    for warning in &view.warnings {
        term::print_warning(warning);
    }
    Ok(Exit::from_yes_or_no(!view.nodes.iter().any(|node| matches!(node.installed, InstalledProgram::Broken { .. }))))
}

async fn finish(client: &Client) -> Result<UpgradeView, CliError> {
    let view: UpgradeView = match client.call(endpoints::FINISH_UPGRADE).await {
        Err(ClientError::BadAnswer(_)) => {
            return Err(CliError::new(CliErrorKind::Unsafe, "the daemon of this node still runs the previous version")
                .hint("run `hafen upgrade` first"));
        }
        result => result?,
    };
    term::print_stderr(&format!("the upgrade is finished: the feature level is {}", view.feature_level));
    Ok(view)
}

async fn restart_daemons(client: &Client, version: &str, args: &UpgradeArgs) -> Result<UpgradeView, CliError> {
    let mut previous_versions = BTreeMap::new();
    loop {
        let view = read_programs(client, version).await?;
        let status: StatusView = client.call(endpoints::STATUS).await?;
        let Some(Restart { node, is_manual }) = steps::next_restart(&view, &status, &previous_versions)? else {
            if previous_versions.is_empty() {
                term::print_stderr("every daemon runs the program that is installed on its node");
            }
            return Ok(view);
        };
        if previous_versions.is_empty() && !args.force {
            // An earlier run may have halted at one of these nodes.
            for upgraded_node in steps::nodes_to_verify(&view, &status)? {
                term::print_stderr(&format!("{upgraded_node}: runs the new version already; checking its health"));
                wait_until_back(client, upgraded_node, &steps::before_restart_of(upgraded_node, &status), args).await?;
            }
        }
        if is_manual {
            term::print_stderr(&format!("{node}: run `systemctl restart hafen` there; waiting for that"));
        } else {
            term::print_stderr(&format!("{node}: restarting hafen"));
            client.call(endpoints::RESTART_DAEMON.argument(&node)).await?;
        }
        wait_until_back(client, &node, &status, args).await?;
        term::print_stderr(&format!("{node}: healthy"));
        let previous_program = view.nodes.into_iter().find(|program| program.name == node);
        previous_versions.extend(previous_program.map(|program| (node, program.version)));
    }
}

async fn read_programs(client: &Client, version: &str) -> Result<UpgradeView, CliError> {
    match client.call(endpoints::UPGRADE).await {
        // The daemon of this node is from before this route.
        Err(ClientError::BadAnswer(_)) => {
            Ok(steps::programs_by_version(&client.call(endpoints::STATUS).await?, version))
        }
        result => Ok(result?),
    }
}

async fn wait_until_back(client: &Client, node: &str, before: &StatusView, args: &UpgradeArgs) -> Result<(), CliError> {
    let started_at = Instant::now();
    let mut recovery = Recovery::new(node, before, args.settle);
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        // This node's own daemon does not answer while it restarts.
        let status = client.call(endpoints::STATUS).await.ok();
        let (kind, obstacle) = match recovery.observe(status.as_ref(), started_at.elapsed()) {
            RecoveryProgress::Done => return Ok(()),
            RecoveryProgress::Fenced => (CliErrorKind::Failed, "it was fenced, or has rebooted".to_owned()),
            RecoveryProgress::Waiting(obstacle) if started_at.elapsed() >= args.timeout => {
                (CliErrorKind::TimedOut, obstacle)
            }
            RecoveryProgress::Waiting(_) | RecoveryProgress::Settling => continue,
        };
        return Err(CliError::new(kind, format!("the upgrade has halted at {node}: {obstacle}"))
            .hint(format!("`journalctl -u hafen` on {node} shows what its daemon does"))
            .hint(format!("to go back, install the previous version on {node}, and run `systemctl restart hafen`")));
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
