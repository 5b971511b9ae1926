//! Tells the reconciler which network interfaces have no link.

use crate::shared::Daemon;
use hafen_agent::LinkWatcher;
use hafen_model::NodeId;
use hafen_reconcile::{LostLinks, NodeEvent};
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
        let lost_links = find_lost_links(&mut watcher, &state, &daemon.node_config().name);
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

fn find_lost_links(watcher: &mut LinkWatcher, state: &State, node: &NodeId) -> LostLinks {
    let Some(spec) = state.spec() else { return LostLinks::new() };
    for (interface, fault) in state.observations.get(node).iter().flat_map(|observations| &observations.link_faults) {
        for address in fault.resources.iter().filter_map(|name| spec.resources.get(name)?.floating_address()) {
            watcher.remember_interface(address, interface);
        }
    }
    watcher.lost_links(spec)
}
