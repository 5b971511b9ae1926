//! `hafen recover`: lets this node continue alone after the quorum is lost for good.

use crate::CliContext;
use crate::error::{CliError, Exit};
use crate::print::term;
use hafen_daemon::{self as daemon, RecoverOptions};

/// Continue with this node alone, after the other voters are permanently lost
///
/// For a cluster that has lost its quorum and will not get it back. Stop the daemon of the node that should continue,
/// and run this command there. With `--off` you confirm that a node is powered off: this node then starts the services
/// that ran there. If such a node is not off, its services run twice and data is lost. This node becomes the only
/// voter, and the cluster's generation (the count of such recoveries) increases. The other nodes cannot return with
/// their old data; they join again with `hafen join` and an empty data directory.
///
/// In a pair, the other node may have continued alone. Its newer commits and the data that it has written since are
/// then lost, so prefer to bring it back. After this command it must stay off until it can reach this node.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen recover --alone --off n2 --reason 'hardware failure; unplugged it myself'
  hafen recover --alone --off n2 --off n3 --reason 'the other room has no power'")]
pub struct RecoverArgs {
    /// Make this node the only voter
    #[arg(long, required = true)]
    alone: bool,
    /// A node that is powered off; repeat the option for each node
    #[arg(long, value_name = "NODE")]
    off: Vec<String>,
    /// How you know that the nodes of `--off` are powered off
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

pub fn run(args: &RecoverArgs, context: &CliContext) -> Result<Exit, CliError> {
    debug_assert!(args.alone, "clap requires it");
    if args.reason.trim().is_empty() {
        return Err(CliError::usage("`--reason` must not be empty: it is recorded in the cluster log"));
    }
    if !args.yes {
        ask_for_confirmation(args)?;
    }
    let operator = std::env::var("SUDO_USER").or_else(|_| std::env::var("USER")).unwrap_or_else(|_| "root".into());
    let options = RecoverOptions {
        data_dir: context.data_dir.clone(),
        off_nodes: args.off.clone(),
        by: operator,
        reason: args.reason.clone(),
    };
    let generation = daemon::recover(&options)?;
    term::print_stderr(&format!("This node is now the only voter (generation {generation}). Start its daemon:"));
    term::print_stderr("  systemctl start hafen        # or: hafen agent");
    match args.off.as_slice() {
        [] => term::print_stderr(
            "No node was confirmed off. The services of each other node start only after \
             `hafen fence confirm NODE --reason WHY`.",
        ),
        off_nodes => term::print_stderr(&format!("The services of {} then start on this node.", off_nodes.join(", "))),
    }
    term::print_stderr(
        "To add another node again, empty its data directory, then run `hafen token` here and `hafen join` there.",
    );
    Ok(Exit::Ok)
}

/// Asks the operator to type the names of the nodes that are off, to prevent mistakes.
fn ask_for_confirmation(args: &RecoverArgs) -> Result<(), CliError> {
    let expected_input = if args.off.is_empty() { "alone".to_owned() } else { args.off.join(" ") };
    term::ensure_terminal_for_confirmation()?;
    term::print_stderr("This node becomes the only voter. The other nodes can only return by joining again.");
    term::print_stderr("They may have newer commits and data, which the cluster then loses.");
    if !args.off.is_empty() {
        let off_nodes_text = args.off.join(", ");
        term::print_stderr(&format!(
            "Confirm that these nodes are powered off: {off_nodes_text}.\n\
             If one is still on, services run twice and data is lost."
        ));
    }
    term::confirm_by_typing(&expected_input)
}
