//! `hafen keys`: the keys and certificates with which nodes prove who they are.

use crate::CliContext;
use crate::error::{CliError, Exit};
use crate::print::term;

/// Print the certificate with which clients verify the nodes
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen keys --ca > hafen-ca.pem")]
pub struct KeysArgs {
    /// Print the certificate of the cluster's CA in PEM format
    #[arg(long, required = true)]
    ca: bool,
}

pub async fn run(context: &CliContext) -> Result<Exit, CliError> {
    term::print(&String::from_utf8_lossy(&context.client()?.bytes("/v1/ca").await?))?;
    Ok(Exit::Ok)
}
