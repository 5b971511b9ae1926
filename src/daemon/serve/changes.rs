//! Notifies open web console pages and API streams when the status may have changed.
//!
//! On an idle cluster the detection of changes costs one comparison per second, regardless of the number of
//! subscribers. It costs nothing while nobody reads the status.

use crate::shared::Daemon;
use crate::tasks::sleep_until_next_poll;
use hafen_api::LocalFacts;
use hafen_api::transport::backend::{ClusterBackend, StatusBackend};
use hafen_api::types::ProblemKind;
use hafen_model::{LogIndex, NodeId};
use hafen_state::port::Log;
use std::sync::Arc;
use std::time::Duration;

/// How often to poll the network links and the status messages, because nothing signals their changes.
const STATUS_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Changes within this time are combined into one notification.
const STATUS_CHANGE_DEBOUNCE: Duration = Duration::from_millis(25);

/// The inputs of the status, in a form that is cheap to read and to compare.
#[derive(PartialEq)]
struct StatusInputs {
    event_index: LogIndex,
    state_index: LogIndex,
    /// The memory address of the action graph. The event loop allocates a new graph whenever it publishes one, so
    /// comparing addresses is enough to detect a change.
    action_graph_pointer: usize,
    leader: Option<NodeId>,
    /// These also depend on the time.
    conditions: Vec<ProblemKind>,
    facts: LocalFacts,
}

impl StatusInputs {
    fn read(daemon: &Daemon) -> Self {
        let facts = daemon.local_facts();
        let state = daemon.log().state();
        Self {
            event_index: daemon.event_store.applied_index(),
            state_index: state.index,
            action_graph_pointer: Arc::as_ptr(&daemon.graph()).addr(),
            leader: daemon.leadership().leader,
            conditions: facts.conditions(&state),
            facts: facts.without_clock_readings(),
        }
    }
}

/// Invalidates the cached status whenever its inputs change, until the daemon ends.
pub(crate) async fn invalidate_status_on_change(daemon: Arc<Daemon>) {
    let mut states = daemon.log().watch_state();
    let mut reconciler_status = daemon.parts.reconciler_status.clone();
    let mut previous_inputs = None;
    loop {
        tokio::select! {
            Ok(()) = states.changed() => tokio::time::sleep(STATUS_CHANGE_DEBOUNCE).await,
            Ok(()) = reconciler_status.changed() => tokio::time::sleep(STATUS_CHANGE_DEBOUNCE).await,
            () = sleep_until_next_poll(STATUS_POLL_INTERVAL) => {}
        }
        if !daemon.api_cache.has_subscribers() {
            // Without subscribers, invalidating the cache is cheaper than checking whether the status has changed.
            daemon.api_cache.invalidate_and_wait_for_use().await;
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
