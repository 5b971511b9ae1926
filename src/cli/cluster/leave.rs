//! `hafen leave`: takes this node out of the cluster. `hafen agent --stop` also uses this module to stop the daemon.

use crate::CliContext;
use crate::error::{CliError, CliErrorKind, Exit, LOG_IN_HINT};
use crate::operate::effect::STATUS_POLL_INTERVAL;
use crate::print::progress::ProgressLine;
use crate::print::term;
use hafen_api::client::ClientError;
use hafen_api::endpoints;
use hafen_api::types::{MembershipView, Progress, ShutdownKind, ShutdownRequest, StatusView, WaitFor};
use hafen_log as log;
use std::time::{Duration, Instant};

/// Remove this node from the cluster permanently
///
/// First remove its Node document from git, and push. The command then drains the node, stops the daemon and removes
/// the node from the voters. The node's old data is moved to a subdirectory of its data directory. `hafen join` makes
/// the machine a node again.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  hafen leave
  hafen leave --timeout 30m")]
pub struct LeaveArgs {
    /// How long to wait for the daemon to exit before giving up with exit code 124
    #[arg(long, default_value = "10m", value_parser = term::parse_duration, value_name = "TIME")]
    timeout: Duration,
}

pub async fn run(args: &LeaveArgs, context: &CliContext) -> Result<Exit, CliError> {
    let exit = shut_down(context, ShutdownKind::Leave, args.timeout).await?;
    term::print_stderr(
        "this node has left; next: `systemctl disable hafen` here, and `hafen secret rekey` in your repository",
    );
    Ok(exit)
}

/// Asks the daemon to end, and waits until it has ended.
pub async fn shut_down(context: &CliContext, kind: ShutdownKind, timeout: Duration) -> Result<Exit, CliError> {
    if !crate::remote::is_node(&context.data_dir) {
        let message = "this command acts only on the machine that runs it, and this one is not a node";
        return Err(CliError::new(CliErrorKind::Unreachable, message).hint(LOG_IN_HINT));
    }
    let client = context.local_client()?;
    // A daemon that cannot report its status must still be stoppable.
    if let Ok(status) = client.call(endpoints::STATUS).await
        && let Some(warning) = quorum_warning(&status)
    {
        term::print_warning(&warning);
    }
    let () = client.call_with(endpoints::SHUTDOWN, &ShutdownRequest { what: kind }).await?;
    let deadline = Instant::now() + timeout;
    let mut progress_line = ProgressLine::new();
    loop {
        let pending_reason = match client.call(endpoints::STATUS).await {
            // The daemon closes its socket shortly before it exits. Keep waiting while it still has the Raft log open,
            // because a service manager would not start a new daemon yet.
            Err(ClientError::Unreachable { .. } | ClientError::Broken(_)) if log::is_open(&context.data_dir) => {
                "the daemon is shutting down".to_owned()
            }
            Err(ClientError::Unreachable { .. } | ClientError::Broken(_)) => return Ok(Exit::Ok),
            Err(ClientError::TimedOut { .. }) => "the daemon does not respond".to_owned(),
            Err(error) => return Err(error.into()),
            Ok(status) => match (WaitFor::NodeEmpty { node: status.node.clone() }).progress(&status) {
                Progress::Reached => "all services on this node are stopped; leaving the cluster".to_owned(),
                Progress::Missing(pending_reason) | Progress::Stuck(pending_reason) => pending_reason,
            },
        };
        progress_line.show(&pending_reason);
        if Instant::now() >= deadline {
            let timeout_text = hafen_model::duration::format(timeout);
            return Err(CliError::new(
                CliErrorKind::TimedOut,
                format!("the daemon is still running after {timeout_text}: {pending_reason}"),
            ));
        }
        tokio::time::sleep(STATUS_POLL_INTERVAL).await;
    }
}

/// What the other nodes lose with the vote of this one.
fn quorum_warning(status: &StatusView) -> Option<String> {
    let node = &status.node;
    if let Some(pair) = &status.pair {
        let is_alone = pair.alone.as_ref() == Some(node);
        return is_alone
            .then(|| format!("{node} is the only voter, so its peer runs no services until {node} is back"));
    }
    let other_nodes = status.nodes.iter().filter(|other| other.name != *node);
    let online_nodes = Vec::from_iter(other_nodes.filter(|other| other.membership == MembershipView::Online));
    let remaining_voter_count = online_nodes.iter().filter(|other| status.voters.contains(&other.name)).count();
    let voter_count = status.voters.len();
    if online_nodes.is_empty() || !status.voters.contains(node) || remaining_voter_count > voter_count / 2 {
        return None;
    }
    Some(format!(
        "without {node}, only {remaining_voter_count} of {voter_count} voters are online, so the other nodes lose the \
         quorum and apply `quorumLoss`; `systemctl start hafen` here restores it"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inspect::status::tests::degraded_status;

    #[test]
    fn a_stop_warns_if_it_takes_the_quorum_from_another_node() {
        let mut status = degraded_status();
        status.voters = vec!["n1".into(), "n2".into(), "n3".into()];
        assert!(quorum_warning(&status).unwrap().starts_with("without n1, only 1 of 3 voters are online"));
        status.nodes[2].membership = MembershipView::Online;
        assert_eq!(quorum_warning(&status), None);
        status.nodes.truncate(1);
        assert_eq!(quorum_warning(&status), None, "no other node is left to lose it");
    }
}
