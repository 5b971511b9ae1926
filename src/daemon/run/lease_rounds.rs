//! The renewal of leases up to feature level 5. From level 6 on, the voters renew them (`reconcile::lease_grants`).
//!
//! The leader confirms at regular intervals that a majority still follows it. A node that is fenced by its watchdog
//! may run services only while it holds a lease, which its heartbeats extend. A heartbeat extends the lease only if the
//! leadership is confirmed after the heartbeat arrived.
//!
//! The addresses of stateless services depend on the same lease, and nothing else needs it. The order of the steps is
//! essential: first read the heartbeats, then the time, and only then ask the majority. This ensures that the
//! confirmation is newer than every heartbeat that it covers.

use super::transport::PeerTransport;
use crate::tasks::sleep_until_next_poll;
use hafen_log::RaftLog;
use hafen_net::{HeartbeatService, clock};
use hafen_reconcile::NodeEvent;
use hafen_state::Feature;
use hafen_state::port::Log;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The interval at which the leader confirms its leadership. It is much shorter than `selfStopAfter`, so one failed
/// confirmation does not let a lease expire.
const LEADERSHIP_CONFIRMATION_INTERVAL: Duration = Duration::from_millis(250);

/// While this node leads, regularly asks a majority to confirm that, and passes each confirmation to the reconciler.
/// Runs until the event loop has ended.
pub(crate) async fn confirm_leadership_periodically(
    log: RaftLog<PeerTransport>,
    heartbeats: Arc<HeartbeatService>,
    events: mpsc::UnboundedSender<NodeEvent>,
) {
    let mut states = log.watch_state();
    loop {
        if states.wait_for(|state| state.needs_leases() && !state.has(Feature::LeasesFromVoters)).await.is_err() {
            return;
        }
        sleep_until_next_poll(LEADERSHIP_CONFIRMATION_INTERVAL).await;
        let leadership = log.leadership();
        if !leadership.is_self {
            continue;
        }
        let newest_heartbeats = heartbeats.contacts().newest_heartbeats();
        let started_at = clock::time_since_boot();
        if !log.confirm_leadership().await {
            continue;
        }
        let event = NodeEvent::LeadershipConfirmed { term: leadership.term, started_at, heartbeats: newest_heartbeats };
        if events.send(event).is_err() {
            return;
        }
    }
}
