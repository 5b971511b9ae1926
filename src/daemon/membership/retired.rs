//! Handles a node that must not use its log any more, and messages from other such nodes.
//!
//! The core stops the services (`reconcile::Node`). There are two cases. If the disk of the node went back in time, the
//! node tells the others, which have it fenced, and its daemon ends with the reason. If the cluster left the node
//! behind, its daemon stays, so that `hafen status` there explains how to join again.

use super::recover::RECOVERY_CONDITION;
use crate::shared::Daemon;
use hafen_log::{AwaitedMembers, LogError, RevertReport};
use hafen_model::{BootId, NodeId, duration};
use hafen_net::HeartbeatService;
use hafen_reconcile::{Event, RetirementReason};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The key of the condition that names the nodes for which this node waits at its start.
const STARTUP_CONDITION: &str = "start";
/// The key of the condition that this node is out of the cluster. The reason and the next steps have their own
/// condition.
const RETIRED_CONDITION: &str = "out";
/// If all nodes answer, the start is over within this time, and no condition is shown.
const STARTUP_GRACE: Duration = Duration::from_millis(500);
/// Pause between two messages to the others, because a new leader may have missed the last one. Also the pause between
/// two checks.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);
/// How long an ending daemon tries to reach the others. The next daemon sends the message again.
const FINAL_NOTICE_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until the log stops for a reason that ends the daemon at once, and returns that reason.
pub(crate) async fn wait_for_log_halt(
    daemon: Arc<Daemon>,
    boot: BootId,
    events: mpsc::UnboundedSender<Event>,
) -> LogError {
    let mut halted = daemon.log().watch_halt();
    let reason = match halted.wait_for(Option::is_some).await {
        Ok(reason) => reason.clone(),
        Err(_) => None,
    };
    let reason = reason.unwrap_or(LogError::Closed);
    let retirement = match &reason {
        LogError::Reverted { .. } => RetirementReason::OldDisk,
        LogError::LeftBehind { .. } => RetirementReason::LeftBehind,
        _ => return reason,
    };
    daemon.set_condition(STARTUP_CONDITION, None);
    daemon.set_condition(
        RETIRED_CONDITION,
        Some(format!("{} is no longer a member of the cluster", daemon.node_config().name)),
    );
    daemon.set_condition(RECOVERY_CONDITION, Some(reason.to_string()));
    // An error means that the core has ended.
    let _ = events.send(Event::Retired(retirement));
    match retirement {
        RetirementReason::LeftBehind => std::future::pending().await,
        RetirementReason::OldDisk => loop {
            announce_disk_reverted(&daemon, &boot, &reason).await;
            tokio::time::sleep(REPEAT_INTERVAL).await;
        },
    }
}

/// Call this after the core has ended. If the disk went back in time, tells the others and returns the error.
pub(crate) async fn fail_if_disk_reverted(daemon: &Arc<Daemon>, boot: &BootId) -> Result<(), LogError> {
    let reason = daemon.log().watch_halt().borrow().clone();
    let Some(reason @ LogError::Reverted { .. }) = reason else { return Ok(()) };
    let _ = tokio::time::timeout(FINAL_NOTICE_TIMEOUT, announce_disk_reverted(daemon, boot, &reason)).await;
    Err(reason)
}

/// Whether the cluster went on without this node.
pub(crate) fn is_left_behind(daemon: &Daemon) -> bool {
    matches!(&*daemon.log().watch_halt().borrow(), Some(LogError::LeftBehind { .. }))
}

/// Answers `hafen status` until the daemon is ended, and sends nothing to the other nodes: a node that went on alone
/// takes over no services while it still hears this one. Call it when nothing runs here any more.
pub(crate) async fn serve_status_only(daemon: &Arc<Daemon>, heartbeats: &HeartbeatService) {
    tracing::warn!("this node was left behind and runs nothing; it waits for its operator");
    // Repeat this, because the task that follows the members may have set the peers again.
    while !daemon.shutdown_token().is_cancelled() {
        heartbeats.set_peers(Default::default());
        let _ = tokio::time::timeout(REPEAT_INTERVAL, daemon.shutdown_token().cancelled()).await;
    }
}

/// Tells every peer once that the disk of this node went back in time.
async fn announce_disk_reverted(daemon: &Arc<Daemon>, boot: &BootId, reason: &LogError) {
    let LogError::Reverted { what: details, .. } = reason else { return };
    let explanation = format!("its disk went back in time: {details}");
    let notice = RevertReport { node: daemon.node_config().name.clone(), boot: boot.clone(), why: explanation };
    let mut sends = JoinSet::new();
    for peer in daemon.peers().addresses().into_keys() {
        let log = daemon.log().clone();
        let notice = notice.clone();
        sends.spawn(async move {
            if let Err(error) = log.send_revert_report(&peer, &notice).await {
                tracing::info!(%peer, %error, "was not told that the disk of this node went back in time");
            }
        });
    }
    while sends.join_next().await.is_some() {}
}

/// Forwards to the core what other nodes report about their disks.
pub(crate) async fn forward_reverted_notices(daemon: Arc<Daemon>, events: mpsc::UnboundedSender<Event>) {
    let mut notices = daemon.log().watch_revert_reports();
    while notices.changed().await.is_ok() {
        let latest = notices.borrow_and_update().clone();
        for RevertReport { node, boot, why: reason } in latest.into_values() {
            if events.send(Event::DiskReverted { node, boot, reason }).is_err() {
                return;
            }
        }
    }
}

/// Shows in `status` for which nodes this node waits before it takes part.
pub(crate) async fn report_awaited_nodes(daemon: Arc<Daemon>) {
    let mut awaited = daemon.log().watch_awaited();
    tokio::time::sleep(STARTUP_GRACE).await;
    loop {
        let current = awaited.borrow_and_update().clone();
        daemon.set_condition(STARTUP_CONDITION, startup_condition(&daemon.node_config().name, &current));
        if awaited.changed().await.is_err() {
            return;
        }
    }
}

fn startup_condition(this_node: &NodeId, awaited: &AwaitedMembers) -> Option<String> {
    match awaited {
        AwaitedMembers::Nobody => None,
        AwaitedMembers::Majority(silent) => Some(format!(
            "{this_node} has started and waits for a majority of the voters: no answer yet from {}",
            join_names(silent)
        )),
        AwaitedMembers::Silent(silent, max_wait) => Some(format!(
            "{this_node} has started and waits, for {} at most, for an answer from {}: the cluster may have gone on there without \
             this node",
            duration::format(*max_wait),
            join_names(silent)
        )),
    }
}

fn join_names(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_startup_condition_names_the_awaited_nodes() {
        let condition_for = |awaited| startup_condition(&"n1".into(), &awaited);
        assert_eq!(condition_for(AwaitedMembers::Nobody), None);
        let majority = condition_for(AwaitedMembers::Majority(vec!["n2".into(), "n3".into()])).expect("is told");
        assert!(majority.ends_with("no answer yet from n2, n3"), "{majority}");
        let silent =
            condition_for(AwaitedMembers::Silent(vec!["n3".into()], Duration::from_secs(10))).expect("is told");
        assert!(silent.contains("waits, for 10s at most, for an answer from n3"), "{silent}");
    }
}
