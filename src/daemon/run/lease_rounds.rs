//! Confirms the leadership in regular rounds, so that heartbeats can extend leases. A heartbeat counts for a lease only
//! if a majority confirms this leader after the heartbeat arrived.
//!
//! This is needed only if some node is fenced by its watchdog. The order of the steps is essential: first read the
//! heartbeats, then the time, then ask the majority.

use super::transport::PeerTransport;
use hafen_log::RaftLog;
use hafen_net::{HeartbeatService, clock};
use hafen_reconcile::Event;
use hafen_state::port::Log;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Much shorter than `selfStopAfter`, so that one lost round does no harm.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);

/// Runs the rounds while this node leads, until the core has ended.
pub(crate) async fn run_leadership_rounds(
    log: RaftLog<PeerTransport>,
    heartbeats: Arc<HeartbeatService>,
    events: mpsc::UnboundedSender<Event>,
) {
    let mut ticks = tokio::time::interval(ROUND_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let leadership = log.leadership();
        let state = log.state();
        if !leadership.is_self || !state.nodes.keys().any(|node| state.watchdog_of(node).is_some()) {
            continue;
        }
        let newest_beats = heartbeats.contacts().newest_beats();
        let started_at = clock::time_since_boot();
        if !log.confirm_leadership().await {
            continue;
        }
        let event = Event::LeadershipConfirmed { term: leadership.term, started_at, heartbeats: newest_beats };
        if events.send(event).is_err() {
            return;
        }
    }
}
