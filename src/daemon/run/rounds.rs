//! Confirms the leadership in regular rounds, so that heartbeats can extend leases. A heartbeat counts for a lease only
//! if a majority confirms this leader after the heartbeat arrived.
//!
//! This is needed only if some node is fenced by its watchdog. The order of the steps is essential: first read the
//! heartbeats, then the time, then ask the majority.

use super::transport::PeerTransport;
use hafen_log::RaftLog;
use hafen_net::{Heartbeats, clock};
use hafen_reconcile::Event;
use hafen_state::port::Log;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Much shorter than `selfStopAfter`, so that one lost round does no harm.
const EVERY: Duration = Duration::from_millis(250);

pub(crate) async fn confirm(
    log: RaftLog<PeerTransport>,
    heartbeats: Arc<Heartbeats>,
    events: mpsc::UnboundedSender<Event>,
) {
    let mut ticks = tokio::time::interval(EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let leadership = log.leadership();
        let state = log.state();
        let leased = || state.nodes.keys().any(|node| state.watchdog_of(node).is_some());
        if !leadership.is_self || !leased() {
            continue;
        }
        let heard = heartbeats.contacts().newest();
        let began = clock::boot_time();
        if log.confirm_leadership().await && events.send(Event::Round { term: leadership.term, began, heard }).is_err()
        {
            return;
        }
    }
}
