//! Notifies open pages and streams when the status may have changed.
//!
//! An idle cluster costs one comparison per second, however many of them are open.

use crate::shared::Daemon;
use hafen_api::transport::backend::{ClusterBackend, StatusBackend};
use hafen_model::{LogIndex, NodeId};
use hafen_reconcile::UncommittedPhase;
use hafen_state::ClaimKey;
use hafen_state::port::Log;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Links and conditions change without a signal, so they must be polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Entries that follow each other within this time count as one change.
const DEBOUNCE: Duration = Duration::from_millis(25);

/// The inputs of the status, in a form that is cheap to read and to compare.
#[derive(PartialEq)]
struct StatusInputs {
    links_up: Vec<bool>,
    event_index: LogIndex,
    state_index: LogIndex,
    /// The core allocates a new graph whenever it publishes, so the address stands for the content.
    graph_address: usize,
    leader: Option<NodeId>,
    conditions: Vec<String>,
    uncommitted: BTreeMap<ClaimKey, UncommittedPhase>,
}

impl StatusInputs {
    fn read(daemon: &Daemon) -> Self {
        Self {
            links_up: daemon.links().iter().map(|link| link.up).collect(),
            event_index: daemon.event_store.applied_index(),
            state_index: daemon.log().state().index,
            graph_address: Arc::as_ptr(&daemon.graph()).addr(),
            leader: daemon.leadership().leader,
            conditions: daemon.conditions(),
            uncommitted: daemon.local_knowledge().uncommitted,
        }
    }
}

/// Invalidates the cached status whenever its inputs change, until the daemon ends.
pub(crate) async fn count_status_changes(daemon: Arc<Daemon>) {
    let mut states = daemon.log().watch_state();
    let mut core_status = daemon.parts.core_status.clone();
    let mut previous_inputs = None;
    loop {
        tokio::select! {
            () = daemon.shutdown_token().cancelled() => return,
            Ok(()) = states.changed() => {}
            Ok(()) = core_status.changed() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        tokio::time::sleep(DEBOUNCE).await;
        if !daemon.api_cache.has_subscribers() {
            // An invalidation wakes nobody now, so it is cheaper than the comparison.
            daemon.api_cache.invalidate();
            previous_inputs = None;
            continue;
        }
        let inputs = StatusInputs::read(&daemon);
        if previous_inputs.as_ref() != Some(&inputs) {
            daemon.api_cache.invalidate();
        }
        previous_inputs = Some(inputs);
    }
}
