//! A node reports by itself that it has lost the quorum, and that it has it again. It cannot write to the log then, so
//! this outbox is in its memory. A daemon that restarts without a quorum reports that again.

use super::debounce::Debounce;
use super::{next_round, send};
use crate::serve::viewer::viewer_status;
use crate::shared::Daemon;
use hafen_api::single_line;
use hafen_api::transport::backend::ClusterBackend;
use hafen_net::clock::time_since_boot;
use hafen_state::notifications::{NotificationKind, NotificationOutbox};
use std::sync::Arc;
use std::time::Duration;

/// This outlasts an election and the restart of a daemon.
const QUORUM_CHANGE_DELAY: Duration = Duration::from_secs(10);

pub(super) async fn report_lost_quorum(daemon: &Arc<Daemon>) {
    let mut outbox = NotificationOutbox::default();
    let mut debounce = Debounce::new(QUORUM_CHANGE_DELAY);
    let mut reported_kind = NotificationKind::QuorumRestored;
    while let Some(spec) = next_round(daemon).await {
        outbox.set_receivers(spec.cluster.notify.receivers.keys());
        let kind = match daemon.leadership().leader {
            Some(_) => NotificationKind::QuorumRestored,
            None => NotificationKind::QuorumLost,
        };
        if debounce.has_lasted(kind != reported_kind, time_since_boot())
            && let Ok(status) = viewer_status(daemon).await
        {
            outbox.queue(daemon.wall_ms(), kind, Some(&daemon.node()), &single_line(&status.summary));
            reported_kind = kind;
        }
        let clock_ms = || time_since_boot().as_millis() as u64;
        for attempt in send::send_due(daemon, &spec.cluster, &outbox, clock_ms).await {
            outbox.record_attempt(&attempt);
        }
    }
}
