//! Changes of addresses: those on which this node listens, and those at which it expects the others.
//!
//! Git names the addresses of each node. When they change, the node learns it from the committed target. It listens on
//! the new addresses as soon as its machine has them; until then `status` says what it waits for. The others try the old
//! and the new addresses meanwhile (`members::peer_addresses`).
//!
//! If all machines get new addresses before git names them, no node reaches another, and nothing can be committed. Then
//! `hafen renumber` tells each node, offline, where all nodes are. This counts until git says the same.

use super::setup::LocalNodeConfig;
use crate::DaemonError;
use crate::shared::Daemon;
use hafen_log::{self as log, LogError};
use hafen_model::NodeId;
use hafen_net::PeerAddr;
use hafen_state::State;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket};

/// The addresses of nodes, as an operator gave them to `hafen renumber`.
pub type RenumberedAddresses = BTreeMap<NodeId, Vec<IpAddr>>;

/// How many connections may wait to be accepted.
const LISTEN_BACKLOG: u32 = 1024;
/// The key of the condition that this node waits for an address, or for git.
const ADDRESS_CONDITION: &str = "addresses";
/// Pause before this node looks again for an address that its machine does not have.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub struct RenumberOptions {
    pub data_dir: PathBuf,
    pub addresses: RenumberedAddresses,
}

/// Tells this node where all nodes are. The daemon must not run. Can be repeated.
pub(crate) fn renumber(options: &RenumberOptions) -> Result<LocalNodeConfig, DaemonError> {
    let dir = &options.data_dir;
    let mut facts = LocalNodeConfig::load(dir)?;
    if log::is_open(dir) {
        return Err(LogError::Locked { path: dir.clone() }.into());
    }
    for (name, addresses) in &options.addresses {
        if *name == facts.name {
            facts.addresses.clone_from(addresses);
            facts.pending_addresses.clear();
        } else {
            let port = facts.peers.get(name).map_or(facts.port, |peer| peer.port);
            facts.peers.insert(name.clone(), PeerAddr::new(addresses.clone(), port));
        }
    }
    facts.renumbered.extend(options.addresses.clone());
    facts.store(dir)?;
    Ok(facts)
}

/// Takes the addresses that git had named when the last daemon ended, if the machine has them by now.
pub(crate) fn adopt_pending_addresses(dir: &Path, mut facts: LocalNodeConfig) -> Result<LocalNodeConfig, DaemonError> {
    let is_local = |address: &IpAddr| std::net::TcpListener::bind((*address, 0)).is_ok();
    if !facts.pending_addresses.is_empty() && facts.pending_addresses.iter().all(is_local) {
        facts.addresses = std::mem::take(&mut facts.pending_addresses);
        facts.store(dir)?;
    }
    Ok(facts)
}

/// Listens on all addresses of this node. If the machine lacks an address, for example because a cable is unplugged,
/// the daemon starts with the others. If a port is taken, the start fails.
pub(crate) fn listen(facts: &LocalNodeConfig) -> Result<Vec<TcpListener>, DaemonError> {
    let mut listeners = Vec::new();
    let mut missing = Vec::new();
    for address in &facts.addresses {
        let address = SocketAddr::new(*address, facts.port);
        match bind_listener(address) {
            Ok(listener) => listeners.push(listener),
            Err(error) if error.kind() == std::io::ErrorKind::AddrNotAvailable => {
                tracing::warn!(%address, "this machine does not have the address (yet)");
                missing.push(format!("{address}: {error}"));
            }
            Err(source) => return Err(DaemonError::Listen { address, source }),
        }
    }
    if listeners.is_empty() {
        return Err(DaemonError::NoAddress { node: facts.name.clone(), reasons: missing.join("; ") });
    }
    Ok(listeners)
}

fn bind_listener(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

/// Listens on the addresses that git names. `bound`: those on which this node listens already. `serve` gets each
/// further listener.
pub(crate) async fn follow_addresses(
    daemon: Arc<Daemon>,
    dir: PathBuf,
    mut bound_addresses: BTreeSet<IpAddr>,
    mut serve: impl FnMut(TcpListener) + Send,
) {
    let mut facts = daemon.node_config().clone();
    let mut states = daemon.log().watch_state();
    loop {
        let state = states.borrow_and_update().clone();
        let desired = desired_addresses(&facts, &state);
        let mut missing = Vec::new();
        for address in &desired {
            if bound_addresses.contains(address) {
                continue;
            }
            match bind_listener(SocketAddr::new(*address, facts.port)) {
                Ok(listener) => {
                    serve(listener);
                    bound_addresses.insert(*address);
                }
                Err(error) => missing.push(format!("{address} ({error})")),
            }
        }
        if let Some(next_facts) = updated_facts(&facts, &state, desired, missing.is_empty()) {
            if next_facts.addresses != facts.addresses {
                switch_addresses(&daemon, &next_facts);
            }
            match next_facts.store(&dir) {
                Ok(()) => facts = next_facts,
                Err(error) => tracing::warn!(%error, "failed to store the addresses of this node"),
            }
        }
        daemon.set_condition(ADDRESS_CONDITION, address_condition(&facts, &state, &missing));
        tokio::select! {
            () = daemon.shutdown_token().cancelled() => return,
            changed = states.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY_PAUSE), if !missing.is_empty() => {}
        }
    }
}

fn switch_addresses(daemon: &Daemon, facts: &LocalNodeConfig) {
    tracing::info!(addresses = ?facts.addresses, "this node has other addresses now");
    let links_set = daemon.parts.heartbeats.set_links(&facts.addresses, facts.port);
    if let Err(error) = links_set.and_then(|()| daemon.peers().set_local_addresses(facts.addresses.clone())) {
        tracing::error!(%error, "the new addresses are used only after a restart of this daemon");
    }
}

/// The addresses in git, or else those with which the node joined.
fn agreed_addresses<'a>(state: &'a State, name: &NodeId) -> Option<&'a Vec<IpAddr>> {
    let document = state.spec().and_then(|spec| spec.nodes.get(name)).map(|node| &node.addresses);
    document.filter(|addresses| !addresses.is_empty()).or_else(|| Some(&state.admitted.get(name)?.addresses))
}

/// The addresses on which this node should listen.
fn desired_addresses(facts: &LocalNodeConfig, state: &State) -> Vec<IpAddr> {
    let document = state.spec().and_then(|spec| spec.nodes.get(&facts.name)).map(|node| &node.addresses);
    let document = document.filter(|addresses| !addresses.is_empty());
    facts.renumbered.get(&facts.name).or(document).unwrap_or(&facts.addresses).clone()
}

/// The nodes for which git does not say yet what `hafen renumber` was told.
fn renumbered_not_in_git<'a>(facts: &'a LocalNodeConfig, state: &State) -> Vec<&'a str> {
    let differs = |(name, addresses): &(&NodeId, &Vec<IpAddr>)| {
        agreed_addresses(state, name).is_some_and(|agreed| agreed != *addresses)
    };
    facts.renumbered.iter().filter(differs).map(|(name, _)| name.as_str()).collect()
}

/// What this node must store now, if that has changed. `is_local`: the machine has all wanted addresses.
fn updated_facts(
    facts: &LocalNodeConfig,
    state: &State,
    desired: Vec<IpAddr>,
    has_all_addresses: bool,
) -> Option<LocalNodeConfig> {
    let mut updated = facts.clone();
    if has_all_addresses || desired == facts.addresses {
        (updated.addresses, updated.pending_addresses) = (desired, Vec::new());
    } else {
        updated.pending_addresses = desired;
    }
    // An empty state is not known yet.
    if !state.admitted.is_empty() && renumbered_not_in_git(facts, state).is_empty() {
        updated.renumbered.clear();
    }
    (updated != *facts).then_some(updated)
}

fn address_condition(facts: &LocalNodeConfig, state: &State, missing: &[String]) -> Option<String> {
    let this_node = &facts.name;
    if !missing.is_empty() {
        let current: Vec<String> = facts.addresses.iter().map(ToString::to_string).collect();
        return Some(format!(
            "{this_node} waits for its address {}: give it to the machine, or correct `addresses` of Node {this_node} in git; until \
             then it uses {}",
            missing.join(" and "),
            current.join(", ")
        ));
    }
    let outdated_nodes = renumbered_not_in_git(facts, state);
    (!outdated_nodes.is_empty()).then(|| {
        let names = outdated_nodes.join(", ");
        format!(
            "git has other addresses for {names} than `hafen renumber` was told: change their Node documents and push"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use hafen_model::{Digest, LogIndex};
    use hafen_state::testing::TestCluster;
    use hafen_state::{AdmittedNode, Target};

    fn ip(last: u8) -> Vec<IpAddr> {
        vec![IpAddr::from([192, 0, 2, last])]
    }

    fn facts() -> LocalNodeConfig {
        LocalNodeConfig {
            name: "n1".into(),
            addresses: ip(1),
            port: 7443,
            generation: 0,
            machine: 0,
            pending_addresses: Vec::new(),
            renumbered: RenumberedAddresses::new(),
            peers: BTreeMap::new(),
        }
    }

    /// A cluster whose manifests name these addresses.
    fn state(n1: u8, n2: u8) -> State {
        let mut world = TestCluster::new(&["n1", "n2"]);
        for (name, last) in [("n1", n1), ("n2", n2)] {
            world.spec.nodes.get_mut(name).unwrap().addresses = ip(last);
            world.state.admitted.insert(name.into(), AdmittedNode { addresses: ip(last), port: 7443 });
        }
        let digest = Digest::default();
        let (revision, by) = ("1".into(), String::new());
        world.state.target = Some(Target { revision, spec: digest, accepted_at: LogIndex(1), accepted_ms: 0, by });
        world.state.specs.insert(digest, Arc::new(world.spec));
        world.state
    }

    #[test]
    fn new_addresses_are_used_once_the_machine_has_them() {
        let (old, state) = (facts(), state(11, 2));
        let desired = desired_addresses(&old, &state);
        assert_eq!(desired, ip(11));
        let waiting =
            updated_facts(&old, &state, desired.clone(), false).expect("it remembers them for its next start");
        assert_eq!((&waiting.addresses, &waiting.pending_addresses), (&ip(1), &ip(11)));
        assert_eq!(updated_facts(&waiting, &state, desired.clone(), false), None, "once");
        let condition = address_condition(&waiting, &state, &["192.0.2.11 (no)".into()]).expect("it says so");
        assert!(condition.starts_with("n1 waits for its address 192.0.2.11"), "{condition}");
        let moved = updated_facts(&waiting, &state, desired, true).expect("it moves");
        assert_eq!((&moved.addresses, moved.pending_addresses.is_empty()), (&ip(11), true));
    }

    #[test]
    fn renumbered_addresses_apply_until_git_has_the_same() {
        let moved: RenumberedAddresses = [("n1".into(), ip(11)), ("n2".into(), ip(12))].into();
        let renumbered = LocalNodeConfig { addresses: ip(11), renumbered: moved, ..facts() };
        let old = state(1, 2);
        assert_eq!(desired_addresses(&renumbered, &old), ip(11));
        assert_eq!(updated_facts(&renumbered, &old, ip(11), true), None);
        assert!(address_condition(&renumbered, &old, &[]).expect("git is behind").contains("for n1, n2"));
        let pushed = state(11, 12);
        let settled = updated_facts(&renumbered, &pushed, ip(11), true).expect("it forgets them");
        assert!(settled.renumbered.is_empty() && address_condition(&settled, &pushed, &[]).is_none());
    }

    #[test]
    fn renumbering_is_repeatable_and_leaves_the_rest_alone() {
        let dir = tempfile::tempdir().unwrap();
        let peers = [("n2".into(), PeerAddr::new(ip(2), 7555)), ("n3".into(), PeerAddr::new(ip(3), 7443))].into();
        LocalNodeConfig { peers, ..facts() }.store(dir.path()).unwrap();
        let addresses: RenumberedAddresses = [("n1".into(), ip(11)), ("n2".into(), ip(12))].into();
        let options = RenumberOptions { data_dir: dir.path().to_owned(), addresses };
        let once = renumber(&options).unwrap();
        assert_eq!(renumber(&options).unwrap(), once);
        assert_eq!(LocalNodeConfig::load(dir.path()).unwrap(), once);
        assert_eq!(once.addresses, ip(11));
        assert_eq!(once.peers["n2"], PeerAddr::new(ip(12), 7555));
        assert_eq!(once.peers["n3"], PeerAddr::new(ip(3), 7443));
    }
}
