//! Handles a node that must not use its log any more, and messages from other such nodes.
//!
//! The core stops the services (`reconcile::Node`). There are two cases. If the disk of the node went back in time, the
//! node tells the others, which have it fenced, and its daemon ends with the reason. If the cluster left the node
//! behind, its daemon stays, so that `hafen status` there explains how to join again.

use super::recover::CONDITION;
use crate::shared::Daemon;
use hafen_log::{Awaited, LogError, Reverted};
use hafen_model::{BootId, duration};
use hafen_net::Heartbeats;
use hafen_reconcile::{Event, Retirement};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The key of the condition that names the nodes for which this node waits at its start.
const START: &str = "start";
/// The key of the condition that this node is out of the cluster. The reason and the next steps have their own
/// condition.
const OUT: &str = "out";
/// If all nodes answer, the start is over within this time, and no condition is shown.
const USUAL_START: Duration = Duration::from_millis(500);
/// Pause between two messages to the others, because a new leader may have missed the last one. Also the pause between
/// two checks.
const PAUSE: Duration = Duration::from_secs(2);
/// How long an ending daemon tries to reach the others. The next daemon sends the message again.
const LAST_WORD: Duration = Duration::from_secs(5);

/// Waits until the log stops for a reason that ends the daemon at once, and returns that reason.
pub(crate) async fn log_stops(daemon: Arc<Daemon>, boot: BootId, events: mpsc::UnboundedSender<Event>) -> LogError {
    let mut halted = daemon.log().halted();
    let reason = match halted.wait_for(Option::is_some).await {
        Ok(reason) => reason.clone(),
        Err(_) => None,
    };
    let reason = reason.unwrap_or(LogError::Closed);
    let why = match &reason {
        LogError::Reverted { .. } => Retirement::OldDisk,
        LogError::LeftBehind { .. } => Retirement::LeftBehind,
        _ => return reason,
    };
    daemon.set_condition(START, None);
    daemon.set_condition(OUT, Some(format!("{} is no longer a member of the cluster", daemon.facts().name)));
    daemon.set_condition(CONDITION, Some(reason.to_string()));
    // An error means that the core has ended.
    let _ = events.send(Event::Retired(why));
    match why {
        Retirement::LeftBehind => std::future::pending().await,
        Retirement::OldDisk => loop {
            confess(&daemon, &boot, &reason).await;
            tokio::time::sleep(PAUSE).await;
        },
    }
}

/// Call this after the core has ended. If the disk went back in time, tells the others and returns the error.
pub(crate) async fn end(daemon: &Arc<Daemon>, boot: &BootId) -> Result<(), LogError> {
    let reason = daemon.log().halted().borrow().clone();
    match reason.filter(|reason| matches!(reason, LogError::Reverted { .. })) {
        Some(reason) => {
            let _ = tokio::time::timeout(LAST_WORD, confess(daemon, boot, &reason)).await;
            Err(reason)
        }
        None => Ok(()),
    }
}

/// Whether the cluster went on without this node.
pub(crate) fn is_left_behind(daemon: &Daemon) -> bool {
    matches!(&*daemon.log().halted().borrow(), Some(LogError::LeftBehind { .. }))
}

/// Answers `hafen status` until the daemon is ended, and sends nothing to the other nodes: a node that went on alone
/// takes over no services while it still hears this one. Call it when nothing runs here any more.
pub(crate) async fn stay(daemon: &Arc<Daemon>, heartbeats: &Heartbeats) {
    tracing::warn!("this node was left behind and runs nothing; it waits for its operator");
    // Repeat this, because the task that follows the members may have set the peers again.
    while !daemon.end().is_cancelled() {
        heartbeats.set_peers(Default::default());
        let _ = tokio::time::timeout(PAUSE, daemon.end().cancelled()).await;
    }
}

/// Tells every peer once that the disk of this node went back in time.
async fn confess(daemon: &Arc<Daemon>, boot: &BootId, reason: &LogError) {
    let LogError::Reverted { what, .. } = reason else { return };
    let why = format!("its disk went back in time: {what}");
    let word = Reverted { node: daemon.facts().name.clone(), boot: boot.clone(), why };
    let mut told = JoinSet::new();
    for peer in daemon.peers().known().into_keys() {
        let (log, word) = (daemon.log().clone(), word.clone());
        told.spawn(async move {
            if let Err(error) = log.confess(&peer, &word).await {
                tracing::info!(%peer, %error, "was not told that the disk of this node went back in time");
            }
        });
    }
    while told.join_next().await.is_some() {}
}

/// Forwards to the core what other nodes report about their disks.
pub(crate) async fn hear(daemon: Arc<Daemon>, events: mpsc::UnboundedSender<Event>) {
    let mut said = daemon.log().reverted();
    while said.changed().await.is_ok() {
        let all = said.borrow_and_update().clone();
        for Reverted { node, boot, why } in all.into_values() {
            if events.send(Event::Reverted { node, boot, why }).is_err() {
                return;
            }
        }
    }
}

/// Shows in `status` for which nodes this node waits before it takes part.
pub(crate) async fn tell_who_is_awaited(daemon: Arc<Daemon>) {
    let mut awaited = daemon.log().awaited();
    tokio::time::sleep(USUAL_START).await;
    loop {
        let now = awaited.borrow_and_update().clone();
        daemon.set_condition(START, in_words(&daemon.facts().name, &now));
        if awaited.changed().await.is_err() {
            return;
        }
    }
}

fn in_words(me: &hafen_model::NodeId, awaited: &Awaited) -> Option<String> {
    let names = |nodes: &[hafen_model::NodeId]| nodes.iter().map(|node| node.as_str()).collect::<Vec<_>>().join(", ");
    match awaited {
        Awaited::Nobody => None,
        Awaited::Majority(silent) => Some(format!(
            "{me} has started and waits for a majority of the voters: no answer yet from {}",
            names(silent)
        )),
        Awaited::Silent(silent, most) => Some(format!(
            "{me} has started and waits, for {} at most, for an answer from {}: the cluster may have gone on there without \
             this node",
            duration::format(*most),
            names(silent)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_waited_for_is_named() {
        let told = |awaited| in_words(&"n1".into(), &awaited);
        assert_eq!(told(Awaited::Nobody), None);
        let majority = told(Awaited::Majority(vec!["n2".into(), "n3".into()])).expect("is told");
        assert!(majority.ends_with("no answer yet from n2, n3"), "{majority}");
        let silent = told(Awaited::Silent(vec!["n3".into()], Duration::from_secs(10))).expect("is told");
        assert!(silent.contains("waits, for 10s at most, for an answer from n3"), "{silent}");
    }
}
