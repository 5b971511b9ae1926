//! Tells open pages and streams when the status may have changed. A cluster at rest costs one look in a second, however
//! many of them are open.

use crate::shared::Daemon;
use hafen_api::Backend;
use hafen_state::port::Log;
use std::sync::Arc;
use std::time::Duration;

/// Links and conditions change without a signal.
const LOOK: Duration = Duration::from_secs(1);
/// Entries that follow each other within this time are one change.
const GATHER: Duration = Duration::from_millis(25);

pub(crate) async fn count(daemon: Arc<Daemon>) {
    let (mut states, mut insight, mut last) = (daemon.log().states(), daemon.parts.insight.clone(), None);
    loop {
        tokio::select! {
            () = daemon.end().cancelled() => return,
            Ok(()) = states.changed() => {}
            Ok(()) = insight.changed() => {}
            () = tokio::time::sleep(LOOK) => {}
        }
        tokio::time::sleep(GATHER).await;
        let now = (daemon.kept.changes.receiver_count() > 0).then(|| {
            let links: Vec<bool> = daemon.links().iter().map(|link| link.up).collect();
            let newest = *daemon.newest.borrow();
            let applied = (daemon.log().state().index, newest, Arc::as_ptr(&daemon.graph()).addr());
            (applied, links, daemon.leadership().leader, daemon.conditions(), daemon.alone().own)
        });
        if now.is_none() || now != last {
            daemon.kept.changes.send_modify(|count| *count += 1);
        }
        last = now;
    }
}
