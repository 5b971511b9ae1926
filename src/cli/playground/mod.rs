//! `hafen playground`: a cluster on this machine, and a git repository that deploys to it.

mod serve;
mod session;
mod setup;

use crate::block_on;
use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::term;
use hafen_model::text::shell_word;
use hafen_playground::{NODES, Playground, PlaygroundError, PowerAction, supervisor};
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

const DEFAULT_DIR: &str = "hafen-playground";
/// No real ssh can resolve the hosts of this domain.
const DOMAIN: &str = ".playground.invalid";

/// Try hafen with three nodes on this machine, without root
///
/// Starts a cluster, and opens a shell in a git repository that deploys to it. When you leave the shell, all processes
/// of the cluster end. The repository stays, and is deployed again at the next start.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen playground
  hafen playground off n1      # in its shell: cut the power of a node
  hafen playground --dir /tmp/try -- hafen status")]
pub struct PlaygroundArgs {
    /// The directory of the playground [default: the one that you are in, else ./hafen-playground]
    #[arg(long, global = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// A program to run instead of your shell; if it fails, the exit code is 1
    #[arg(last = true)]
    program: Vec<OsString>,
    #[command(subcommand)]
    command: Option<PlaygroundCommand>,
}

#[derive(Debug, clap::Subcommand)]
enum PlaygroundCommand {
    /// Cut the power of a node, which kills its daemon and its services
    #[command(after_help = "Examples:\n  hafen playground off n1")]
    Off(NodeArgs),
    /// Switch a node on
    #[command(after_help = "Examples:\n  hafen playground on n1")]
    On(NodeArgs),
    Serve(serve::ServeArgs),
    /// Print `on` or `off` (internal; run by the fence agent)
    #[command(hide = true)]
    Power(NodeArgs),
    /// Be the first process of a node (internal)
    #[command(hide = true)]
    Supervise(NodeArgs),
    /// Take the place of ssh (internal; run by git and by hafen)
    #[command(hide = true)]
    Ssh {
        host: String,
        remote_command: String,
    },
}

#[derive(Debug, clap::Args)]
struct NodeArgs {
    /// The node
    #[arg(value_parser = NODES)]
    node: String,
}

pub fn run(args: &PlaygroundArgs) -> Result<Exit, CliError> {
    let enclosing_dir = Playground::find(Path::new(".")).map(|playground| playground.dir().to_owned());
    let dir = args.dir.clone().or(enclosing_dir).unwrap_or(DEFAULT_DIR.into());
    let playground = || Playground::find(&dir).ok_or(PlaygroundError::NotRunning(dir.clone()));
    match &args.command {
        None => return session::run(&dir, &args.program),
        Some(PlaygroundCommand::Off(NodeArgs { node })) => {
            playground()?.power(node, PowerAction::Off)?;
            print_is_off(node);
        }
        Some(PlaygroundCommand::On(NodeArgs { node })) => {
            playground()?.power(node, PowerAction::On)?;
            term::print_stderr(&format!("{node} is on"));
        }
        Some(PlaygroundCommand::Power(NodeArgs { node })) => {
            term::print(if playground()?.power(node, PowerAction::Read)? { "on\n" } else { "off\n" })?;
        }
        Some(PlaygroundCommand::Serve(args)) => block_on(serve::run(args))?,
        Some(PlaygroundCommand::Supervise(NodeArgs { node })) => {
            block_on(async { Ok(supervisor::supervise(&playground()?, node).await?) })?;
        }
        Some(PlaygroundCommand::Ssh { host, remote_command }) => {
            return Err(exec_relay(&playground()?, host, remote_command));
        }
    }
    Ok(Exit::Ok)
}

/// Names the nodes that are off, because the cluster's own advice is `ssh` or `systemctl`. Fails if all are off.
pub fn report_nodes_that_are_off(playground: &Playground) -> Result<(), CliError> {
    let mut off_count = 0;
    for node in NODES {
        if !playground.power(node, PowerAction::Read)? {
            print_is_off(node);
            off_count += 1;
        }
    }
    if off_count == NODES.len() {
        return Err(CliError::new(CliErrorKind::Unreachable, "all nodes of the playground are off"));
    }
    Ok(())
}

fn print_is_off(node: &str) {
    term::print_stderr(&format!("{node} is off; `hafen playground on {node}` switches it on"));
}

/// Returns only if the relay was not started.
fn exec_relay(playground: &Playground, host: &str, remote_command: &str) -> CliError {
    let node = NODES
        .into_iter()
        .find(|node| host == format!("{node}{DOMAIN}") || host == hafen_playground::address_of(node).to_string());
    match (node, remote_command) {
        (Some(node), "hafen relay") => playground.command_on(node, "hafen").arg("relay").exec().into(),
        _ => CliError::new(CliErrorKind::Failed, "the repository of a playground reaches only its own nodes")
            .hint("to reach other hosts, work in a clone of it"),
    }
}

impl From<PlaygroundError> for CliError {
    fn from(error: PlaygroundError) -> Self {
        let word = |dir: &Path| shell_word(&dir.to_string_lossy()).to_string();
        let (kind, hint) = match &error {
            PlaygroundError::NotRunning(dir) => {
                (CliErrorKind::Unreachable, format!("start it with `hafen playground --dir {}`", word(dir)))
            }
            PlaygroundError::AlreadyRunning(dir) => {
                (CliErrorKind::Failed, format!("use it after `cd {}`, or leave its shell with `exit`", word(dir)))
            }
            PlaygroundError::NoFreePorts => (CliErrorKind::Failed, "stop another playground".to_owned()),
            PlaygroundError::Occupied(_) | PlaygroundError::UnusablePath(_) | PlaygroundError::Io { .. } => (
                CliErrorKind::Failed,
                "choose another directory, as in `hafen playground --dir \"$(mktemp -d)\"`".to_owned(),
            ),
        };
        Self::new(kind, error.to_string()).hint(hint)
    }
}
