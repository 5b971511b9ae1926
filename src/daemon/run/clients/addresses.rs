//! Announces the floating addresses of this node, and asks whether another machine has them too.

use crate::shared::Daemon;
use hafen_agent::{Announcer, find_conflicts};
use hafen_model::NodeId;
use hafen_model::spec::address::AddressSettings;
use hafen_model::text::output::Message;
use hafen_reconcile::NodeEvent;
use hafen_state::port::Log;
use hafen_state::{Phase, State};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

const CONFLICT_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Many addresses that start together are announced together.
const MIN_ANNOUNCEMENT_GAP: Duration = Duration::from_millis(10);
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub(crate) async fn announce(daemon: Arc<Daemon>) {
    while let Err(error) = announce_until_error(&daemon).await {
        let node = &daemon.node_config().name;
        let problem = format!("{node} cannot announce its addresses, so clients may send to another node: {error}");
        daemon.set_status_problem("announcements", Some(Message::public(problem)));
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn announce_until_error(daemon: &Daemon) -> io::Result<()> {
    let node = &daemon.node_config().name;
    let mut announcer = Announcer::new()?;
    let mut states = daemon.log().watch_state();
    let mut has_succeeded = false;
    loop {
        let addresses = claimed_addresses(&states.borrow_and_update(), node);
        announcer.announce(&addresses).await?;
        if !std::mem::replace(&mut has_succeeded, true) {
            daemon.set_status_problem("announcements", None);
        }
        tokio::time::sleep(MIN_ANNOUNCEMENT_GAP).await;
        tokio::select! {
            result = announcer.wait() => result?,
            result = states.wait_for(|state| claimed_addresses(state, node) != addresses) => {
                if result.is_err() {
                    return Ok(());
                }
            }
        }
    }
}

pub(crate) async fn watch_conflicts(daemon: Arc<Daemon>) {
    let mut reported_conflicts = BTreeMap::new();
    loop {
        tokio::time::sleep(CONFLICT_CHECK_INTERVAL).await;
        let addresses = claimed_addresses(&daemon.log().state(), &daemon.node_config().name);
        let result = if addresses.is_empty() { Ok(BTreeMap::new()) } else { find_conflicts(addresses).await };
        match result {
            Ok(conflicts) if conflicts == reported_conflicts => {}
            Ok(conflicts) => {
                let _ = daemon.parts.events.send(NodeEvent::AddressConflicts(conflicts.clone()));
                reported_conflicts = conflicts;
            }
            Err(error) => tracing::debug!(%error, "cannot ask whether another machine has an address"),
        }
    }
}

/// The addresses that this node has or is about to add. The instances of a clone share theirs on purpose.
fn claimed_addresses(state: &State, node: &NodeId) -> Vec<AddressSettings> {
    let mut addresses = Vec::new();
    for (_, claim) in state.claims_on(node).filter(|(_, claim)| claim.phase != Phase::Stopping) {
        if let Some(definition) = state.definitions.get(&claim.definition).filter(|it| it.clone.is_none()) {
            addresses.extend(definition.resource.address_settings());
        }
    }
    addresses
}
