//! Sends notifications. The leader sends those of the log, and a node without a quorum sends its own.
//!
//! Invariants: the cluster never waits for a receiver. Without `notify` and `deadMansSwitch`, no task here has a timer.

mod debounce;
mod delivery;
mod leader;
mod quorum;
mod send;
pub(crate) mod test_message;

use crate::shared::Daemon;
use crate::tasks::sleep_until_next_poll;
use hafen_model::Spec;
use std::sync::Arc;
use std::time::Duration;

/// How often the tasks look for work. Nothing signals that a retry is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn send_notifications(daemon: Arc<Daemon>) {
    // Each of these waits for other things, so a receiver that hangs does not delay the dead man's switch.
    tokio::join!(
        leader::report_health_changes(&daemon),
        leader::deliver_outbox(&daemon),
        leader::call_dead_mans_switch(&daemon),
        quorum::report_lost_quorum(&daemon),
    );
}

/// Waits for the next round in a cluster that sends anything, and returns its spec. None if the log has ended.
async fn next_round(daemon: &Daemon) -> Option<Arc<Spec>> {
    sleep_until_next_poll(POLL_INTERVAL).await;
    let mut states = daemon.log().watch_state();
    let state = states.wait_for(|state| state.spec().is_some_and(|spec| !spec.cluster.notify.is_empty())).await;
    state.ok()?.spec().cloned()
}
