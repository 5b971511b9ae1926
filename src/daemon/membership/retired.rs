//! Takes this node out of service when it may no longer use its Raft log. Also receives the reports of other nodes to
//! which that has happened.
//!
//! `reconcile::Node` stops the services. There are two cases. If the node's disk was restored to an older state, the
//! node reports this to the others, which fence it, and its daemon exits with the reason. If `hafen recover` has
//! excluded the node, or if both nodes of a pair have continued alone, its daemon keeps running, so that `hafen status`
//! can explain what to do.

use super::recover::RECOVERY_PROBLEM_KEY;
use crate::shared::Daemon;
use hafen_log::{AwaitedMembers, DiskRollbackReport, LogError};
use hafen_model::text::output::Message;
use hafen_model::{BootId, NodeId, duration};
use hafen_net::HeartbeatService;
use hafen_reconcile::{NodeEvent, RetirementReason};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The key under which `hafen status` lists the nodes that this node waits for after its start.
const STARTUP_PROBLEM_KEY: &str = "start";
/// The key under which `hafen status` shows that this node is no longer a member. The reason is shown under
/// [`RECOVERY_PROBLEM_KEY`].
const EXCLUSION_PROBLEM_KEY: &str = "out";
/// How long after its start a daemon waits before it reports unresponsive nodes. If all nodes respond, the start takes
/// less time.
const STARTUP_WARNING_DELAY: Duration = Duration::from_millis(500);
/// How often a node that is no longer a member repeats its remaining work: it clears its list of peers, or reports
/// again that its disk was restored to an older state, in case a new leader has missed the last report.
const EXCLUDED_NODE_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long an exiting daemon tries to tell the other nodes that its disk was restored to an older state. If that
/// fails, the next daemon reports it.
const DISK_ROLLBACK_REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until the Raft log halts, and returns the error that must end the daemon. If the log halts because this node
/// is no longer a member, this notifies the reconciler and never returns.
pub(crate) async fn wait_for_log_halt(
    daemon: Arc<Daemon>,
    boot: BootId,
    events: mpsc::UnboundedSender<NodeEvent>,
) -> LogError {
    let mut halt_reason = daemon.log().watch_halt();
    let reason = match halt_reason.wait_for(Option::is_some).await {
        Ok(reason) => reason.clone(),
        Err(_) => None,
    };
    let reason = reason.unwrap_or(LogError::Closed);
    let retirement_reason = match &reason {
        LogError::Reverted { .. } => RetirementReason::DiskRestored,
        LogError::LeftBehind { .. } | LogError::BothAlone { .. } => RetirementReason::LeftBehind,
        _ => return reason,
    };
    daemon.set_status_problem(STARTUP_PROBLEM_KEY, None);
    if !are_both_alone(&daemon) {
        let text = format!("{} is no longer a member of the cluster", daemon.node_config().name);
        daemon.set_status_problem(EXCLUSION_PROBLEM_KEY, Some(Message::public(text)));
    }
    daemon.set_status_problem(RECOVERY_PROBLEM_KEY, Some(Message::public(reason.to_string())));
    // Sending fails only if the event loop has already ended.
    let _ = events.send(NodeEvent::Retired(retirement_reason));
    match retirement_reason {
        RetirementReason::LeftBehind => std::future::pending().await,
        RetirementReason::DiskRestored => loop {
            report_disk_rollback_to_peers(&daemon, &boot, &reason).await;
            tokio::time::sleep(EXCLUDED_NODE_RETRY_INTERVAL).await;
        },
    }
}

/// If this node's disk was restored to an older state, reports that to the other nodes and returns the error. Call this
/// after the event loop has ended.
pub(crate) async fn fail_if_disk_rolled_back(daemon: &Arc<Daemon>, boot: &BootId) -> Result<(), LogError> {
    let reason = daemon.log().watch_halt().borrow().clone();
    let Some(reason @ LogError::Reverted { .. }) = reason else { return Ok(()) };
    let _ =
        tokio::time::timeout(DISK_ROLLBACK_REPORT_TIMEOUT, report_disk_rollback_to_peers(daemon, boot, &reason)).await;
    Err(reason)
}

/// Whether a `hafen recover` on another node has excluded this node from the cluster.
pub(crate) fn is_excluded_by_recovery(daemon: &Daemon) -> bool {
    matches!(&*daemon.log().watch_halt().borrow(), Some(LogError::LeftBehind { .. }))
}

/// Whether this node and its peer have both continued alone.
pub(crate) fn are_both_alone(daemon: &Daemon) -> bool {
    matches!(&*daemon.log().watch_halt().borrow(), Some(LogError::BothAlone { .. }))
}

/// Stops all heartbeats, and only serves `hafen status` until the daemon is terminated. The heartbeats must stop
/// because the node that ran `hafen recover` takes over no services while it receives them. Call this only after all
/// local services have stopped.
pub(crate) async fn serve_status_only(daemon: &Arc<Daemon>, heartbeats: &HeartbeatService) {
    tracing::warn!("this node is no longer a cluster member and runs no services; see `hafen status`");
    // Clear the peers repeatedly, because `reconcile_members` may set them again.
    while !daemon.shutdown_token().is_cancelled() {
        heartbeats.set_peers(Default::default());
        let _ = tokio::time::timeout(EXCLUDED_NODE_RETRY_INTERVAL, daemon.shutdown_token().cancelled()).await;
    }
}

/// Sends every peer one report that this node's disk was restored to an older state.
async fn report_disk_rollback_to_peers(daemon: &Arc<Daemon>, boot: &BootId, reason: &LogError) {
    let LogError::Reverted { what: details, .. } = reason else { return };
    let explanation = format!("its disk was restored to an older state: {details}");
    let report =
        DiskRollbackReport { node: daemon.node_config().name.clone(), boot: boot.clone(), reason: explanation };
    let mut pending_reports = JoinSet::new();
    for peer in daemon.peers().addresses().into_keys() {
        let log = daemon.log().clone();
        let report = report.clone();
        pending_reports.spawn(async move {
            if let Err(error) = log.send_disk_rollback_report(&peer, &report).await {
                tracing::info!(
                    %peer,
                    %error,
                    "failed to tell a peer that this node's disk was restored to an older state"
                );
            }
        });
    }
    while pending_reports.join_next().await.is_some() {}
}

/// Forwards to the reconciler the reports of other nodes whose disks were restored to an older state.
pub(crate) async fn forward_disk_rollback_reports(daemon: Arc<Daemon>, events: mpsc::UnboundedSender<NodeEvent>) {
    let mut rollback_reports = daemon.log().watch_disk_rollback_reports();
    while rollback_reports.changed().await.is_ok() {
        let latest_reports = rollback_reports.borrow_and_update().clone();
        for DiskRollbackReport { node, boot, reason } in latest_reports.into_values() {
            if events.send(NodeEvent::DiskReverted { node, boot, reason }).is_err() {
                return;
            }
        }
    }
}

/// Shows in `hafen status` which nodes must respond before this newly started node takes part in the cluster.
pub(crate) async fn show_nodes_awaited_at_startup(daemon: Arc<Daemon>) {
    let mut awaited_members = daemon.log().watch_awaited_members();
    tokio::time::sleep(STARTUP_WARNING_DELAY).await;
    loop {
        let currently_awaited = awaited_members.borrow_and_update().clone();
        daemon.set_status_problem(
            STARTUP_PROBLEM_KEY,
            startup_wait_message(&daemon.node_config().name, &currently_awaited).map(Message::public),
        );
        if awaited_members.changed().await.is_err() {
            return;
        }
    }
}

fn startup_wait_message(this_node: &NodeId, awaited_members: &AwaitedMembers) -> Option<String> {
    match awaited_members {
        AwaitedMembers::Nobody => None,
        AwaitedMembers::Majority(unresponsive_nodes) => Some(format!(
            "{this_node} has started and is waiting for a majority of the voters: no response yet from {}",
            comma_separated_names(unresponsive_nodes)
        )),
        AwaitedMembers::UnknownKey(nodes) => Some(format!(
            "{this_node} waits, because {} answers with an unknown key: if the cluster has continued there, stop hafen \
             here and run `hafen join` with a new token; if that machine has an old disk, power it off and run \
             `systemctl restart hafen` here",
            comma_separated_names(nodes)
        )),
        AwaitedMembers::Silent(unresponsive_nodes, max_wait) => Some(format!(
            "{this_node} has started and is waiting up to {} for a response from {}: \
             the cluster may have been recovered there without this node",
            duration::format(*max_wait),
            comma_separated_names(unresponsive_nodes)
        )),
    }
}

fn comma_separated_names(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn the_startup_condition_names_the_awaited_nodes() {
        let message_for = |awaited_members| startup_wait_message(&"n1".into(), &awaited_members);
        assert_eq!(message_for(AwaitedMembers::Nobody), None);
        let majority_message = message_for(AwaitedMembers::Majority(vec!["n2".into(), "n3".into()])).expect("is told");
        expect!["n1 has started and is waiting for a majority of the voters: no response yet from n2, n3"]
            .assert_eq(&majority_message);
        let silent_node_message =
            message_for(AwaitedMembers::Silent(vec!["n3".into()], Duration::from_secs(10))).expect("is told");
        expect!["n1 has started and is waiting up to 10s for a response from n3: the cluster may have been recovered there without this node"].assert_eq(&silent_node_message);
    }
}
