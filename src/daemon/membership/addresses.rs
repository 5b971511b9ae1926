//! Handles changes of IP addresses: those on which this node listens, and those at which it contacts the other nodes.
//!
//! The Node documents in git list the addresses of each node. When they change, the node learns it from the committed
//! target. It listens on the new addresses as soon as its machine has them; until then `hafen status` shows which
//! addresses are missing. The other nodes try the old and the new addresses meanwhile (`members::peer_addresses`).
//!
//! If all machines get new addresses before git has them, no node reaches another, and nothing can be committed. The
//! operator then runs `hafen renumber` on each stopped node to give it the new addresses. These override the addresses
//! in git until git has the same ones.

use super::setup::LocalNodeConfig;
use crate::DaemonError;
use crate::shared::Daemon;
use hafen_log::{self as log, LogError};
use hafen_model::NodeId;
use hafen_model::text::output::Message;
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
/// The key under which `hafen status` shows an address problem: the machine lacks a configured address, or git has
/// outdated addresses.
const ADDRESS_PROBLEM_KEY: &str = "addresses";
/// The pause between two attempts to listen on a configured address that the machine does not have yet.
const LISTEN_RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub struct RenumberOptions {
    pub data_dir: PathBuf,
    pub addresses: RenumberedAddresses,
}

/// Stores new IP addresses of nodes in this node's configuration. The daemon must not be running. The call is
/// idempotent.
pub(crate) fn renumber(options: &RenumberOptions) -> Result<LocalNodeConfig, DaemonError> {
    let dir = &options.data_dir;
    let mut config = LocalNodeConfig::load(dir)?;
    if log::is_open(dir) {
        return Err(LogError::Locked { path: dir.clone() }.into());
    }
    for (name, addresses) in &options.addresses {
        if *name == config.name {
            config.addresses.clone_from(addresses);
            config.pending_addresses.clear();
        } else {
            let port = config.peers.get(name).map_or(config.port, |peer| peer.port);
            config.peers.insert(name.clone(), PeerAddr::new(addresses.clone(), port));
        }
    }
    config.renumbered.extend(options.addresses.clone());
    config.store(dir)?;
    Ok(config)
}

/// Switches the configuration to its pending addresses, if the machine has all of them now. Pending addresses are new
/// addresses from git that the previous daemon could not listen on.
pub(crate) fn adopt_pending_addresses(dir: &Path, mut config: LocalNodeConfig) -> Result<LocalNodeConfig, DaemonError> {
    if !config.pending_addresses.is_empty() && config.pending_addresses.iter().all(|address| is_local_address(*address))
    {
        config.addresses = std::mem::take(&mut config.pending_addresses);
        config.store(dir)?;
    }
    Ok(config)
}

/// Whether this machine has the address.
fn is_local_address(address: IpAddr) -> bool {
    std::net::TcpListener::bind((address, 0)).is_ok()
}

/// Listens on all addresses of this node. If the machine lacks an address, for example because a cable is unplugged,
/// the daemon starts with the others. If a port is taken, the start fails.
pub(crate) fn listen(config: &LocalNodeConfig) -> Result<Vec<TcpListener>, DaemonError> {
    let mut listeners = Vec::new();
    let mut missing_addresses = Vec::new();
    for address in &config.addresses {
        let address = SocketAddr::new(*address, config.port);
        match bind_listener(address) {
            Ok(listener) => listeners.push(listener),
            Err(error) if error.kind() == std::io::ErrorKind::AddrNotAvailable => {
                tracing::warn!(%address, "the address is not configured on this machine (yet)");
                missing_addresses.push(format!("{address}: {error}"));
            }
            Err(source) => return Err(DaemonError::Listen { address, source }),
        }
    }
    if listeners.is_empty() {
        return Err(DaemonError::NoAddress { node: config.name.clone(), reasons: missing_addresses.join("; ") });
    }
    Ok(listeners)
}

fn bind_listener(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

/// Opens a listener on each new address that git assigns to this node, and passes it to `serve`. `bound_addresses` are
/// the addresses that already have a listener. Runs until the daemon ends.
pub(crate) async fn listen_on_new_addresses(
    daemon: Arc<Daemon>,
    dir: PathBuf,
    mut bound_addresses: BTreeSet<IpAddr>,
    mut serve: impl FnMut(TcpListener) + Send,
) {
    let mut config = daemon.node_config().clone();
    let mut states = daemon.log().watch_state();
    loop {
        let state = states.borrow_and_update().clone();
        let wanted_addresses = desired_addresses(&config, &state);
        let mut missing_addresses = Vec::new();
        for address in &wanted_addresses {
            if bound_addresses.contains(address) {
                continue;
            }
            match bind_listener(SocketAddr::new(*address, config.port)) {
                Ok(listener) => {
                    serve(listener);
                    bound_addresses.insert(*address);
                }
                Err(error) => missing_addresses.push(format!("{address} ({error})")),
            }
        }
        if let Some(next_config) =
            config_with_updated_addresses(&config, &state, wanted_addresses, missing_addresses.is_empty())
        {
            if next_config.addresses != config.addresses {
                switch_addresses(&daemon, &next_config);
            }
            match next_config.store(&dir) {
                Ok(()) => config = next_config,
                Err(error) => tracing::warn!(%error, "failed to store the addresses of this node"),
            }
        }
        let problem = address_problem_message(&config, &state, &missing_addresses);
        daemon.set_status_problem(ADDRESS_PROBLEM_KEY, problem.map(Message::public));
        tokio::select! {
            changed = states.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(LISTEN_RETRY_PAUSE), if !missing_addresses.is_empty() => {}
        }
    }
}

/// Sends heartbeats and requests from the new addresses.
fn switch_addresses(daemon: &Daemon, config: &LocalNodeConfig) {
    tracing::info!(addresses = ?config.addresses, "the addresses of this node have changed");
    let heartbeat_result = daemon.parts.heartbeats.set_links(&config.addresses, config.port);
    if let Err(error) = heartbeat_result.and_then(|()| daemon.peers().set_local_addresses(config.addresses.clone())) {
        tracing::error!(%error, "the new addresses are used only after a restart of this daemon");
    }
}

/// The addresses in a node's Node document. None if there is no such document, or if it lists no address.
pub(crate) fn addresses_in_git<'a>(state: &'a State, name: &NodeId) -> Option<&'a Vec<IpAddr>> {
    let addresses = &state.spec()?.nodes.get(name)?.addresses;
    if addresses.is_empty() { None } else { Some(addresses) }
}

/// The addresses of a node according to the cluster: those in git, or else those that the node had when it joined.
fn cluster_known_addresses<'a>(state: &'a State, name: &NodeId) -> Option<&'a Vec<IpAddr>> {
    addresses_in_git(state, name).or_else(|| Some(&state.admitted.get(name)?.addresses))
}

/// The addresses on which this node should listen.
fn desired_addresses(config: &LocalNodeConfig, state: &State) -> Vec<IpAddr> {
    config.renumbered.get(&config.name).or(addresses_in_git(state, &config.name)).unwrap_or(&config.addresses).clone()
}

/// The nodes whose addresses from `hafen renumber` are not in git yet.
fn renumbered_nodes_not_in_git<'a>(config: &'a LocalNodeConfig, state: &State) -> Vec<&'a str> {
    let mut names = Vec::new();
    for (name, addresses) in &config.renumbered {
        if cluster_known_addresses(state, name).is_some_and(|known_addresses| known_addresses != addresses) {
            names.push(name.as_str());
        }
    }
    names
}

/// The node's configuration with updated addresses. `None` if nothing has changed.
fn config_with_updated_addresses(
    config: &LocalNodeConfig,
    state: &State,
    wanted_addresses: Vec<IpAddr>,
    has_all_addresses: bool,
) -> Option<LocalNodeConfig> {
    let mut new_config = config.clone();
    if has_all_addresses || wanted_addresses == config.addresses {
        new_config.addresses = wanted_addresses;
        new_config.pending_addresses.clear();
    } else {
        new_config.pending_addresses = wanted_addresses;
    }
    // If the state lists no admitted node, this node has not received the cluster's state yet, and does not know the
    // addresses in git.
    if !state.admitted.is_empty() && renumbered_nodes_not_in_git(config, state).is_empty() {
        new_config.renumbered.clear();
    }
    if new_config == *config { None } else { Some(new_config) }
}

/// The message for `hafen status` if the machine lacks a configured address, or if git has outdated addresses.
fn address_problem_message(config: &LocalNodeConfig, state: &State, missing_addresses: &[String]) -> Option<String> {
    let this_node = &config.name;
    if !missing_addresses.is_empty() {
        let current_addresses: Vec<String> = config.addresses.iter().map(ToString::to_string).collect();
        return Some(format!(
            "{this_node} is waiting for its address {}: configure the address on the machine, \
             or fix `addresses` of Node {this_node} in git; until then {this_node} uses {}",
            missing_addresses.join(" and "),
            current_addresses.join(", ")
        ));
    }
    let outdated_nodes = renumbered_nodes_not_in_git(config, state);
    if outdated_nodes.is_empty() {
        return None;
    }
    let names = outdated_nodes.join(", ");
    Some(format!(
        "the addresses of {names} in git differ from those set with `hafen renumber`: \
         update the Node documents and push"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use hafen_model::{Digest, LogIndex};
    use hafen_state::testing::TestCluster;
    use hafen_state::{AdmittedNode, Target};

    fn ip(last_octet: u8) -> Vec<IpAddr> {
        vec![IpAddr::from([192, 0, 2, last_octet])]
    }

    fn config() -> LocalNodeConfig {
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

    /// The state of a cluster in which git gives the nodes n1 and n2 addresses in 192.0.2.0/24.
    fn state(n1_last_octet: u8, n2_last_octet: u8) -> State {
        let mut cluster = TestCluster::new(&["n1", "n2"]);
        for (name, last_octet) in [("n1", n1_last_octet), ("n2", n2_last_octet)] {
            cluster.spec.nodes.get_mut(name).unwrap().addresses = ip(last_octet);
            cluster.state.admitted.insert(name.into(), AdmittedNode { addresses: ip(last_octet), port: 7443 });
        }
        let digest = Digest::default();
        let revision = "1".into();
        let by = String::new();
        cluster.state.target = Some(Target { revision, spec: digest, accepted_at: LogIndex(1), accepted_ms: 0, by });
        cluster.state.specs.insert(digest, Arc::new(cluster.spec));
        cluster.state
    }

    #[test]
    fn new_addresses_are_used_once_the_machine_has_them() {
        let old_config = config();
        let state = state(11, 2);
        let wanted_addresses = desired_addresses(&old_config, &state);
        assert_eq!(wanted_addresses, ip(11));
        let waiting_config = config_with_updated_addresses(&old_config, &state, wanted_addresses.clone(), false)
            .expect("it remembers them for its next start");
        assert_eq!((&waiting_config.addresses, &waiting_config.pending_addresses), (&ip(1), &ip(11)));
        assert_eq!(
            config_with_updated_addresses(&waiting_config, &state, wanted_addresses.clone(), false),
            None,
            "once"
        );
        let problem_message =
            address_problem_message(&waiting_config, &state, &["192.0.2.11 (no)".into()]).expect("it says so");
        expect!["n1 is waiting for its address 192.0.2.11 (no): configure the address on the machine, or fix `addresses` of Node n1 in git; until then n1 uses 192.0.2.1"].assert_eq(&problem_message);
        let switched_config =
            config_with_updated_addresses(&waiting_config, &state, wanted_addresses, true).expect("it moves");
        assert_eq!((&switched_config.addresses, switched_config.pending_addresses.is_empty()), (&ip(11), true));
    }

    #[test]
    fn renumbered_addresses_apply_until_git_has_the_same() {
        let new_addresses: RenumberedAddresses = [("n1".into(), ip(11)), ("n2".into(), ip(12))].into();
        let renumbered_config = LocalNodeConfig { addresses: ip(11), renumbered: new_addresses, ..config() };
        let old_state = state(1, 2);
        assert_eq!(desired_addresses(&renumbered_config, &old_state), ip(11));
        assert_eq!(config_with_updated_addresses(&renumbered_config, &old_state, ip(11), true), None);
        expect![[
            r#"the addresses of n1, n2 in git differ from those set with `hafen renumber`: update the Node documents and push"#
        ]]
        .assert_eq(&address_problem_message(&renumbered_config, &old_state, &[]).expect("git is behind"));
        let pushed_state = state(11, 12);
        let settled_config =
            config_with_updated_addresses(&renumbered_config, &pushed_state, ip(11), true).expect("it forgets them");
        assert!(
            settled_config.renumbered.is_empty()
                && address_problem_message(&settled_config, &pushed_state, &[]).is_none()
        );
    }

    #[test]
    fn renumbering_is_repeatable_and_leaves_the_rest_alone() {
        let dir = tempfile::tempdir().unwrap();
        let peers = [("n2".into(), PeerAddr::new(ip(2), 7555)), ("n3".into(), PeerAddr::new(ip(3), 7443))].into();
        LocalNodeConfig { peers, ..config() }.store(dir.path()).unwrap();
        let addresses: RenumberedAddresses = [("n1".into(), ip(11)), ("n2".into(), ip(12))].into();
        let options = RenumberOptions { data_dir: dir.path().to_owned(), addresses };
        let renumbered_config = renumber(&options).unwrap();
        assert_eq!(renumber(&options).unwrap(), renumbered_config);
        assert_eq!(LocalNodeConfig::load(dir.path()).unwrap(), renumbered_config);
        assert_eq!(renumbered_config.addresses, ip(11));
        assert_eq!(renumbered_config.peers["n2"], PeerAddr::new(ip(12), 7555));
        assert_eq!(renumbered_config.peers["n3"], PeerAddr::new(ip(3), 7443));
    }
}
