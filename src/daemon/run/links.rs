//! Tells the reconciler which network interfaces have no link.

use crate::shared::Daemon;
use hafen_agent::LinkWatcher;
use hafen_reconcile::NodeEvent;
use hafen_state::State;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Many addresses that start together cause one check.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn watch_links(daemon: Arc<Daemon>) {
    if let Err(error) = report_lost_links(&daemon).await {
        let node = &daemon.node_config().name;
        let problem = format!("{node} cannot watch its network interfaces, so no address leaves a lost link: {error}");
        daemon.set_status_problem("links", Some(problem));
    }
}

async fn report_lost_links(daemon: &Daemon) -> io::Result<()> {
    let mut watcher = LinkWatcher::new()?;
    let mut states = daemon.log().watch_state();
    let spec_digest = |state: &State| state.target.as_ref().map(|target| target.spec);
    loop {
        let state = states.borrow().clone();
        let lost_links = state.spec().map(|spec| watcher.lost_links(spec)).unwrap_or_default();
        let checked_spec = spec_digest(&state);
        drop(state);
        if daemon.parts.events.send(NodeEvent::LostLinks(lost_links)).is_err() {
            return Ok(());
        }
        tokio::time::sleep(MIN_CHECK_INTERVAL).await;
        tokio::select! {
            result = watcher.changed() => result?,
            _ = states.wait_for(|state| spec_digest(state) != checked_spec) => {}
        }
    }
}
