//! `hafen keys`: the keys and certificates with which nodes prove who they are.

use crate::error::{CliError, CliErrorKind, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::types::KeysView;
use hafen_api::{Client, endpoints};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// List or renew the keys of the nodes, or print the certificate with which clients verify them
///
/// The list also has the secrets that a node can read. A renewal restarts nothing. It needs every node online, and
/// continues if this command is interrupted.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen keys
  hafen keys --renew
  hafen keys --ca > hafen-ca.pem")]
pub struct KeysArgs {
    /// Print the certificate of the cluster's CA in PEM format
    #[arg(long, conflicts_with_all = ["renew", "output"])]
    ca: bool,
    /// Replace the key of every node and the heartbeat key
    #[arg(long)]
    renew: bool,
    /// With `--renew`: how long to wait before giving up with exit code 124
    #[arg(long, default_value = "1m", value_parser = term::parse_duration, value_name = "TIME", requires = "renew")]
    timeout: Duration,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub async fn run(args: &KeysArgs, context: &CliContext) -> Result<Exit, CliError> {
    let client = context.client()?;
    if args.ca {
        term::print(&String::from_utf8_lossy(&client.bytes(endpoints::CA.path()).await?))?;
        return Ok(Exit::Ok);
    }
    let view = if args.renew { renew(&client, args.timeout).await? } else { client.call(endpoints::KEYS).await? };
    match args.format.output {
        OutputFormat::Json => term::print_json(&view)?,
        OutputFormat::Text => term::print(&format_keys(&view))?,
    }
    Ok(Exit::Ok)
}

async fn renew(client: &Client, timeout: Duration) -> Result<KeysView, CliError> {
    let started_at = Instant::now();
    let mut view: KeysView = client.call(endpoints::RENEW_KEYS).await?;
    while view.renewing {
        if started_at.elapsed() >= timeout {
            return Err(CliError::new(CliErrorKind::TimedOut, renewal_progress(&view))
                .hint("it continues by itself; `hafen status` shows what is wrong with a node"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        view = client.call(endpoints::KEYS).await?;
    }
    term::print_stderr("the keys of all nodes and the heartbeat key are renewed");
    Ok(view)
}

fn renewal_progress(view: &KeysView) -> String {
    match view.awaited_nodes.as_slice() {
        [] => "the renewal waits for the leader".to_owned(),
        nodes => format!("the renewal waits for {}", nodes.join(", ")),
    }
}

fn format_keys(view: &KeysView) -> String {
    let mut rows = vec![["NODE", "SHA-256 OF ITS KEY"].map(term::dim).to_vec()];
    for node in &view.nodes {
        rows.push(vec![node.name.clone(), node.key.clone().unwrap_or_else(|| "not pinned".to_owned())]);
    }
    let mut text = term::format_table(&rows);
    if view.renewing {
        text += &format!("\n{}\n", renewal_progress(view));
    }
    if !view.secrets.is_empty() {
        let mut rows = vec![["SECRET THAT A NODE CAN READ", "STORED IN"].map(term::dim).to_vec()];
        rows.extend(view.secrets.iter().map(|secret| vec![secret.name.clone(), secret.location.clone()]));
        text += &format!("\n{}", term::format_table(&rows));
    }
    text
}
