//! `hafen join`: makes this machine a node of an existing cluster.

use super::init::{parse_name, warn_if_hostname_differs};
use super::keygen::create_node_key;
use crate::CliContext;
use crate::error::{CliError, Exit};
use crate::print::term;
use hafen_daemon::{self as daemon, JoinOptions};
use std::net::IpAddr;

/// Join this machine to an existing cluster
///
/// `hafen token` on any node prints the token. `-` reads it from stdin, so that it does not appear in process lists.
///
/// If the name belongs to a dead node, this machine replaces that node. If the dead node is not confirmed off yet, the
/// command says how to confirm it. A failed or interrupted `hafen join` can be repeated with the same token.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen join TOKEN --name n2 --addresses 192.0.2.2
  ssh n1 hafen token | hafen join - --name n2 --addresses 192.0.2.2,198.51.100.2")]
pub struct JoinArgs {
    /// The output of `hafen token`, or `-`
    token: String,
    /// This node's name, the same as in its Node document
    #[arg(long, value_parser = parse_name)]
    name: String,
    /// This node's addresses, one per network, the most important first
    #[arg(long, value_delimiter = ',', required = true, value_name = "A[,B]")]
    addresses: Vec<IpAddr>,
    /// The port for cluster traffic and the API
    #[arg(long, default_value_t = hafen_model::DEFAULT_PORT, value_name = "PORT")]
    listen: u16,
}

pub fn run(args: &JoinArgs, context: &CliContext) -> Result<Exit, CliError> {
    let token = match args.token.as_str() {
        "-" => std::io::read_to_string(std::io::stdin())?.trim().to_owned(),
        token => token.to_owned(),
    };
    let join_result = daemon::join(&JoinOptions {
        data_dir: context.data_dir.clone(),
        token,
        name: args.name.clone(),
        addresses: args.addresses.clone(),
        port: args.listen,
    })?;
    if let Some(predecessor_note) = &join_result.predecessor_note {
        term::print_stderr(predecessor_note);
    }
    if let Some(archive_dir) = &join_result.archive_dir {
        term::print_stderr(&format!(
            "the data from the previous join was moved to {}; you can delete it",
            archive_dir.display()
        ));
    }
    create_node_key();
    warn_if_hostname_differs(&args.name);
    term::print_stderr(&format!("{} is ready to join; next: `systemctl enable --now hafen`", args.name));
    Ok(Exit::Ok)
}
