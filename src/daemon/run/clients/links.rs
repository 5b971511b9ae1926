//! Tells the reconciler which links to the clients are lost, and which of its addresses have vanished.

use crate::shared::Daemon;
use hafen_agent::LinkWatcher;
use hafen_model::text::output::Message;
use hafen_model::{Digest, NodeId, Spec};
use hafen_reconcile::NodeEvent;
use hafen_state::port::Log;
use hafen_state::{ClientLink, State};
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Many addresses that start together cause one check.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const PING_PAUSE: Duration = Duration::from_millis(500);

pub(crate) async fn watch_links(daemon: Arc<Daemon>) {
    let (sender, silent_routers) = watch::channel(reported_routers(&daemon.log().state()));
    let result = tokio::select! {
        result = report_changes(&daemon, silent_routers) => result,
        () = ping_routers(&daemon, sender) => Ok(()),
    };
    if let Err(error) = result {
        let node = &daemon.node_config().name;
        let problem = format!("{node} cannot watch its network interfaces, so no address leaves a lost link: {error}");
        daemon.set_status_problem("links", Some(Message::public(problem)));
    }
}

/// The routers that were silent for any node. Until the first ping has ended, this node must not seem to be
/// the only one that reaches them.
fn reported_routers(state: &State) -> BTreeSet<IpAddr> {
    let mut routers = BTreeSet::from_iter(routers_of(state));
    routers.retain(|router| {
        state
            .observations
            .values()
            .any(|observations| observations.link_faults.contains_key(&ClientLink::Router(*router)))
    });
    routers
}

async fn ping_routers(daemon: &Daemon, silent_routers: watch::Sender<BTreeSet<IpAddr>>) {
    let mut states = daemon.log().watch_state();
    loop {
        let routers = routers_of(&states.borrow());
        let silent = hafen_net::ping::silent_addresses(routers).await;
        if silent != *silent_routers.borrow() {
            silent_routers.send_replace(silent);
        }
        tokio::time::sleep(PING_PAUSE).await;
        if states.wait_for(|state| !routers_of(state).is_empty()).await.is_err() {
            return;
        }
    }
}

fn routers_of(state: &State) -> Vec<IpAddr> {
    state.spec().map(|spec| spec.cluster.routers()).unwrap_or_default()
}

async fn report_changes(daemon: &Daemon, mut silent_routers: watch::Receiver<BTreeSet<IpAddr>>) -> io::Result<()> {
    let mut watcher = LinkWatcher::new()?;
    let mut states = daemon.log().watch_state();
    loop {
        let state = states.borrow().clone();
        let events = check_links(&mut watcher, &state, &daemon.node_config().name, &silent_routers.borrow_and_update());
        let checked_spec = spec_digest(&state);
        drop(state);
        for event in events {
            if daemon.parts.events.send(event).is_err() {
                return Ok(());
            }
        }
        tokio::time::sleep(MIN_CHECK_INTERVAL).await;
        tokio::select! {
            result = watcher.changed() => result?,
            _ = silent_routers.changed() => {}
            _ = states.wait_for(|state| spec_digest(state) != checked_spec) => {}
        }
    }
}

fn spec_digest(state: &State) -> Option<Digest> {
    state.target.as_ref().map(|target| target.spec)
}

fn check_links(
    watcher: &mut LinkWatcher,
    state: &State,
    node: &NodeId,
    silent_routers: &BTreeSet<IpAddr>,
) -> Vec<NodeEvent> {
    let Some(spec) = state.spec() else { return Vec::new() };
    recall_interfaces(watcher, spec, state, node);
    let lost_links = watcher.lost_links(spec, silent_routers);
    let mut events = Vec::new();
    for resource in watcher.addresses_to_repair(spec, state.claims_on(node).map(|(key, _)| &key.instance.resource)) {
        // Without a link, the address could not be added again.
        if lost_links
            .iter()
            .any(|(link, resources)| matches!(link, ClientLink::Interface(_)) && resources.contains(resource))
        {
            continue;
        }
        for (key, _) in state.claims_of(resource).filter(|(key, _)| key.node == *node) {
            events.push(NodeEvent::ProcessDied { instance: key.instance.clone() });
        }
    }
    events.push(NodeEvent::LostLinks(lost_links));
    events
}

fn recall_interfaces(watcher: &mut LinkWatcher, spec: &Spec, state: &State, node: &NodeId) {
    for (link, fault) in state.observations.get(node).iter().flat_map(|observations| &observations.link_faults) {
        let ClientLink::Interface(interface) = link else { continue };
        for address in fault.resources.iter().filter_map(|name| spec.resources.get(name)?.floating_address()) {
            watcher.remember_interface(address, interface);
        }
    }
}
