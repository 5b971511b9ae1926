//! `hafen agent`: runs the daemon in the foreground, or stops a running one.

use super::leave;
use crate::error::{CliError, Exit};
use crate::print::term;
use crate::{CliContext, block_on};
use hafen_api::types::ShutdownKind;
use hafen_daemon::{self as daemon, DaemonExit, RunOptions};
use std::time::Duration;

/// Run the daemon in the foreground
///
/// SIGTERM stops the daemon and leaves the resources running. The daemon manages them again when it restarts. `hafen
/// agent --stop` drains the node first, as `systemctl stop hafen` (SIGUSR1) and a shutdown of the machine do.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen agent
  hafen --data-dir /tmp/n1 agent
  hafen agent --stop

Environment:
  HAFEN_OCF_ROOT      root directory of OCF agents (default: /usr/lib/ocf)
  HAFEN_FENCE_DIRS    directories of fence agents, separated by colons (default: /usr/sbin)
  HAFEN_BOOT_ID_FILE  file to read the boot id from, for tests with several nodes on one machine")]
pub struct AgentArgs {
    /// Tell the running daemon to drain this node, tell the cluster that the node is shutting down, and exit
    #[arg(long)]
    stop: bool,
    /// What to log: one log level, or a log level for each module
    #[arg(
        long,
        env = "HAFEN_LOG",
        default_value = "info,openraft=error,openraft::replication=off,openraft::core::raft_core=off",
        value_name = "FILTER"
    )]
    log: String,
    /// Format of the log
    #[arg(long, env = "HAFEN_LOG_FORMAT", value_enum, default_value = "text", value_name = "FORMAT")]
    log_format: LogFormat,
    /// With `--stop`: how long to wait before giving up with exit code 124
    #[arg(long, default_value = "10m", value_parser = term::parse_duration, value_name = "TIME", requires = "stop")]
    timeout: Duration,
}

/// How the daemon writes its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum LogFormat {
    /// One line of text per message
    Text,
    /// One JSON object per message
    Json,
}

/// Converts module paths in a log filter to `tracing` targets. Users write `hafen::daemon`, but the target is the crate
/// name `hafen_daemon`.
fn log_filter_with_crate_names(filter: &str) -> String {
    filter.replace("hafen::", "hafen_")
}

fn start_logging(format: LogFormat, filter: &str) -> Result<(), CliError> {
    let filter = tracing_subscriber::EnvFilter::try_new(log_filter_with_crate_names(filter))
        .map_err(|error| CliError::usage(format!("`--log {filter}` is not a valid filter: {error}")))?;
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_target(false);
    match format {
        LogFormat::Text => builder.with_ansi(false).init(),
        LogFormat::Json => builder.json().flatten_event(true).init(),
    }
    Ok(())
}

pub fn run(args: &AgentArgs, context: &CliContext) -> Result<Exit, CliError> {
    if args.stop {
        return block_on(leave::shut_down(context, ShutdownKind::Stop, args.timeout));
    }
    start_logging(args.log_format, &args.log)?;
    match daemon::run(&RunOptions { data_dir: context.data_dir.clone(), version: context.version.clone() })? {
        DaemonExit::Left => Ok(Exit::Ok),
        // SIGTERM gets a distinct exit code. The systemd unit uses it to restart the daemon after a stray SIGTERM, but
        // not after a requested stop.
        DaemonExit::Terminated => Ok(Exit::Terminated),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::Level;

    fn logs_debug_messages_of_this_module(filter: &str) -> bool {
        let subscriber = tracing_subscriber::fmt().with_env_filter(log_filter_with_crate_names(filter)).finish();
        tracing::subscriber::with_default(subscriber, || tracing::enabled!(Level::DEBUG))
    }

    #[test]
    fn a_filter_names_modules_by_their_paths_in_hafen() {
        for filter in ["hafen=debug", "info,hafen::cli=debug", "hafen::cli::cluster::agent=debug"] {
            assert!(logs_debug_messages_of_this_module(filter), "{filter}");
        }
        assert!(!logs_debug_messages_of_this_module("info,hafen::daemon=debug"));
    }
}
