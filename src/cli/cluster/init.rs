//! `hafen init`: makes this machine the first node of a new cluster.

use super::keygen::create_node_key;
use crate::CliContext;
use crate::error::{CliError, Exit};
use crate::print::term;
use hafen_daemon::{self as daemon, InitOptions};
use std::net::IpAddr;

#[derive(Debug, thiserror::Error)]
#[error("a name must have at most 128 letters, digits, `_`, `.` or `-`, and must not start with `.` or `-`")]
pub struct InvalidName;

/// Parses the name of a node, by the same rules as manifests.
pub fn parse_name(text: &str) -> Result<String, InvalidName> {
    if hafen_manifest::names::is_valid_name(text) { Ok(text.to_owned()) } else { Err(InvalidName) }
}

/// Warns if the node's name differs from the hostname.
pub fn warn_if_hostname_differs(name: &str) {
    if let Ok(host) = nix::unistd::gethostname()
        && host != name
    {
        term::print_warning(&format!(
            "the hostname `{}` differs from the node name, but some agents (such as DRBD and conntrackd) need them to \
             match; to fix this, run `hostnamectl hostname {name}`",
            host.display()
        ));
    }
}

/// Make this machine the first node of a new cluster
///
/// Creates the cluster's certificate authority, this node's data directory, and its key for secrets. Start the daemon
/// afterwards.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen init --name n1 --addresses 192.0.2.1
  hafen init --name n1 --addresses 192.0.2.1,198.51.100.1 --cluster prod")]
pub struct InitArgs {
    /// This node's name, the same as in its Node document
    #[arg(long, value_parser = parse_name)]
    name: String,
    /// This node's addresses, one per network, the most important first
    #[arg(long, value_delimiter = ',', required = true, value_name = "A[,B]")]
    addresses: Vec<IpAddr>,
    /// Name of the cluster
    #[arg(long, default_value = "hafen", value_parser = parse_name)]
    cluster: String,
    /// The port for cluster traffic and the API
    #[arg(long, default_value_t = hafen_model::DEFAULT_PORT, value_name = "PORT")]
    listen: u16,
}

pub fn run(args: &InitArgs, context: &CliContext) -> Result<Exit, CliError> {
    daemon::init(&InitOptions {
        data_dir: context.data_dir.clone(),
        name: args.name.clone(),
        addresses: args.addresses.clone(),
        cluster: args.cluster.clone(),
        port: args.listen,
    })?;
    term::print_stderr(&format!("{} is the first node of cluster {}", args.name, args.cluster));
    create_node_key();
    warn_if_hostname_differs(&args.name);
    term::print_stderr(
        "next: `systemctl enable --now hafen`, then `hafen token` on this node for each node that you add",
    );
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::parse_name;

    #[test]
    fn names_follow_the_grammar_of_manifests() {
        assert!(["n1", "_a", "A.b-c"].iter().all(|name| parse_name(name).is_ok()));
        assert!(["", "-n", ".n", "a/b", "a b", "ä", &"x".repeat(129)].iter().all(|name| parse_name(name).is_err()));
    }
}
