//! `hafen renumber`: tells a stopped node the new addresses of the cluster's nodes.

use super::init::{InvalidName, parse_name};
use crate::CliContext;
use crate::error::{CliError, Exit};
use crate::print::term;
use hafen_daemon::{self as daemon, RenumberOptions};
use std::net::IpAddr;

/// Set new node addresses on this node, while its daemon is stopped
///
/// Use it if the machines got new IP addresses before the manifests were changed. The nodes then cannot reach each
/// other, so nothing can be pushed. Stop the daemon on every node, run the same command on every node, and start the
/// daemons. Then change `addresses` in the Node documents and push. The command can be repeated, and changes nothing
/// else.
///
/// To change addresses while the nodes can still reach each other, just push the changed Node documents.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen renumber n1=192.0.2.11 n2=192.0.2.12 n3=192.0.2.13
  hafen renumber n1=192.0.2.11,198.51.100.11 n2=192.0.2.12,198.51.100.12")]
pub struct RenumberArgs {
    /// The name of a node, and its addresses in the order of its Node document
    #[arg(required = true, value_parser = parse_node_addresses, value_name = "NODE=A[,B]")]
    nodes: Vec<(String, Vec<IpAddr>)>,
}

#[derive(Debug, thiserror::Error)]
enum ParseNodeAddressesError {
    #[error("expected NODE=ADDRESS, such as n1=192.0.2.11")]
    MissingAddresses,
    #[error(transparent)]
    InvalidName(#[from] InvalidName),
    #[error("`{0}` is not an IP address")]
    InvalidAddress(String),
}

/// Parses `NODE=A[,B]`.
fn parse_node_addresses(text: &str) -> Result<(String, Vec<IpAddr>), ParseNodeAddressesError> {
    let (name, address_list) = text.split_once('=').ok_or(ParseNodeAddressesError::MissingAddresses)?;
    let name = parse_name(name)?;
    let mut addresses = Vec::new();
    for address in address_list.split(',') {
        addresses.push(address.parse().map_err(|_| ParseNodeAddressesError::InvalidAddress(address.to_owned()))?);
    }
    Ok((name, addresses))
}

pub fn run(args: &RenumberArgs, context: &CliContext) -> Result<Exit, CliError> {
    let addresses = args.nodes.iter().map(|(name, addresses)| (name.as_str().into(), addresses.clone())).collect();
    let node = daemon::renumber(&RenumberOptions { data_dir: context.data_dir.clone(), addresses })?;

    term::print_stderr(&format!("{} listens on {}", node.name, format_addresses(&node.addresses)));
    for (name, addresses) in node.renumbered.iter().filter(|(name, _)| **name != node.name) {
        term::print_stderr(&format!("{} expects {name} at {}", node.name, format_addresses(addresses)));
    }
    term::print_stderr("next: run the same command on every other node, then `systemctl start hafen` on each");
    term::print_stderr("then change `addresses` in the Node documents and push");
    Ok(Exit::Ok)
}

fn format_addresses(addresses: &[IpAddr]) -> String {
    addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::parse_node_addresses;

    #[test]
    fn a_node_has_a_name_and_addresses() {
        let (name, addresses) = parse_node_addresses("n1=192.0.2.1,2001:db8::1").unwrap();
        assert_eq!((name.as_str(), addresses.len()), ("n1", 2));
        assert!(
            ["n1", "n1=", "=192.0.2.1", "n1=192.0.2.1,", "n1=host"]
                .iter()
                .all(|text| parse_node_addresses(text).is_err())
        );
    }
}
