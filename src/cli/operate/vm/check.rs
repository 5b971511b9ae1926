//! `hafen vm check`: makes all nodes check themselves as hosts of guests, and prints what they find.

use super::operate_and_watch;
use crate::error::{CliError, Exit};
use crate::print::term;
use crate::{CliContext, OutputFormat, OutputFormatArgs};
use hafen_api::types::{GuestsView, HostView, MembershipView, Operation, StatusView};
use hafen_model::spec::guest::SizeMib;
use std::time::Duration;

/// Check that each node could run and take over the virtual machines
///
/// Each node checks KVM, libvirt, bridges, storage and its permissions, and connects to the other hosts as a live
/// migration would. CPUs and machine types are compared. The command retries CD-ROMs that failed, and changes nothing
/// else. It exits with 1 if it finds anything or a node was not checked. In a cluster without guests it checks what a
/// guest with the default settings needs.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen vm check
  hafen vm check -o json")]
pub struct CheckArgs {
    /// How long to wait for the nodes
    #[arg(long, default_value = "5m", value_parser = term::parse_duration, value_name = "TIME")]
    timeout: Duration,
    #[command(flatten)]
    format: OutputFormatArgs,
}

pub async fn run(args: &CheckArgs, context: &CliContext) -> Result<Exit, CliError> {
    let status = operate_and_watch(context, Operation::CheckHosts, args.timeout, have_online_hosts_answered).await?;
    let is_fine = status.hosts.iter().all(|host| host.checked && host.findings.is_empty());
    match args.format.output {
        OutputFormat::Text => term::print(&status.hosts.iter().map(format_host).collect::<String>())?,
        OutputFormat::Json => {
            let StatusView { guests, disks, hosts, .. } = status;
            term::print_json(&GuestsView { guests, disks, hosts, ..GuestsView::default() })?
        }
    }
    Ok(Exit::from_yes_or_no(is_fine))
}

fn have_online_hosts_answered(status: &StatusView) -> bool {
    let mut online_nodes = status.nodes.iter().filter(|node| node.membership == MembershipView::Online);
    online_nodes.all(|node| status.hosts.iter().all(|host| host.node != node.name || host.checked))
}

fn format_host(host: &HostView) -> String {
    if !host.checked {
        return format!("{}  {}\n", host.node, term::style_warning("not checked: it is not online, or did not answer"));
    }
    let verdict = if host.findings.is_empty() { term::style_success("ready") } else { term::style_error("not ready") };
    let mut text = format!("{}  {verdict}", host.node);
    for (storage, free_mib) in &host.free_space_mib {
        text += &format!("  {storage}: {} free", SizeMib(*free_mib).rounded_down());
    }
    text.push('\n');
    for finding in &host.findings {
        text += &format!("  {finding}\n");
    }
    text
}
