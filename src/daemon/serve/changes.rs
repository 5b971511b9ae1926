//! Tells open pages and streams when the status may have changed. A cluster at rest costs one look in a second, however
//! many of them are open.

use crate::shared::Daemon;
use hafen_api::Backend;
use hafen_state::port::Log;
use std::sync::Arc;
use std::time::Duration;

/// Links and conditions change without a signal.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Entries that follow each other within this time are one change.
const DEBOUNCE: Duration = Duration::from_millis(25);

pub(crate) async fn count_status_changes(daemon: Arc<Daemon>) {
    let (mut states, mut core_status, mut previous) =
        (daemon.log().watch_state(), daemon.parts.core_status.clone(), None);
    loop {
        tokio::select! {
            () = daemon.shutdown_token().cancelled() => return,
            Ok(()) = states.changed() => {}
            Ok(()) = core_status.changed() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        tokio::time::sleep(DEBOUNCE).await;
        let current = (daemon.api_cache.change_counter.receiver_count() > 0).then(|| {
            let links: Vec<bool> = daemon.links().iter().map(|link| link.up).collect();
            let newest = *daemon.newest_event_index.borrow();
            let applied = (daemon.log().state().index, newest, Arc::as_ptr(&daemon.graph()).addr());
            (applied, links, daemon.leadership().leader, daemon.conditions(), daemon.local_knowledge().uncommitted)
        });
        if current.is_none() || current != previous {
            daemon.api_cache.change_counter.send_modify(|count| *count += 1);
        }
        previous = current;
    }
}
