//! Finds the network interfaces that floating addresses and guests need, and that have no link or reach no router.

use super::netlink::NetworkChanges;
use super::network::Network;
use hafen_model::{Resource, ResourceId, Spec};
use hafen_state::ClientLink;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

const INTERFACES_DIR: &str = "/sys/class/net";

pub struct LinkWatcher {
    changes: NetworkChanges,
    /// The interface in whose subnet each floating address was last seen. NetworkManager and systemd-networkd remove
    /// the addresses of an interface that has lost its link.
    known_interfaces: BTreeMap<IpAddr, String>,
    network_cards: NetworkCards,
}

impl LinkWatcher {
    pub fn new() -> io::Result<Self> {
        let changes = NetworkChanges::subscribe()?;
        Ok(Self { changes, known_interfaces: BTreeMap::new(), network_cards: NetworkCards::default() })
    }

    /// Returns when a link or an address may have changed since the last call.
    pub async fn changed(&self) -> io::Result<()> {
        self.changes.next().await
    }

    /// Takes over what a previous daemon has found out about an address.
    pub fn remember_interface(&mut self, address: IpAddr, interface: &str) {
        self.known_interfaces.entry(address).or_insert_with(|| interface.to_owned());
    }

    /// The interfaces without a link and the routers without a replacement, each with the resources that would need it
    /// on this node.
    pub fn lost_links(
        &mut self,
        spec: &Spec,
        silent_routers: &BTreeSet<IpAddr>,
    ) -> BTreeMap<ClientLink, BTreeSet<ResourceId>> {
        let network = Network::read().ok();
        let mut lost_links: BTreeMap<ClientLink, BTreeSet<ResourceId>> = BTreeMap::new();
        for (interface, resources) in self.users_by_interface(spec, network.as_ref()) {
            let mut routers = spec.cluster.routers();
            routers
                .retain(|router| self.interface_for(*router, network.as_ref()).is_none_or(|other| other == interface));
            let interface_dir = Path::new(INTERFACES_DIR).join(&interface);
            if self.network_cards.was_removed_from(&interface_dir) || has_lost_link(&interface_dir) {
                lost_links.insert(ClientLink::Interface(interface), resources);
            } else if routers.iter().all(|router| silent_routers.contains(router)) {
                for router in routers {
                    lost_links.entry(ClientLink::Router(router)).or_default().extend(resources.iter().cloned());
                }
            }
        }
        lost_links
    }

    /// Those of these addresses that the node lacks although it has their network, or that precede its own address.
    pub fn addresses_to_repair<'a>(
        &self,
        spec: &Spec,
        names: impl Iterator<Item = &'a ResourceId>,
    ) -> BTreeSet<&'a ResourceId> {
        let mut faulty = BTreeSet::new();
        let Ok(network) = Network::read() else { return faulty };
        let floating = BTreeSet::from_iter(spec.resources.values().filter_map(Resource::floating_address));
        for name in names {
            let Some(settings) = spec.resources.get(name).and_then(Resource::address_settings) else { continue };
            let is_faulty = match network.copies_of(&settings).first() {
                Some(local) => network.precedes_own_address(local, |other| floating.contains(&other)),
                None => network.locate(&settings).is_ok(),
            };
            if is_faulty {
                faulty.insert(name);
            }
        }
        faulty
    }

    fn users_by_interface(&mut self, spec: &Spec, network: Option<&Network>) -> BTreeMap<String, BTreeSet<ResourceId>> {
        let mut users: BTreeMap<String, BTreeSet<ResourceId>> = BTreeMap::new();
        for (name, resource) in &spec.resources {
            let Some(address) = resource.floating_address() else { continue };
            let interface = resource.params.get("nic").cloned().or_else(|| self.interface_for(address, network));
            if let Some(interface) = interface {
                users.entry(without_label(&interface).to_owned()).or_default().insert(name.clone());
            }
        }
        for (name, guest) in &spec.guests.all {
            for bridge in &guest.bridges {
                users.entry(bridge.clone()).or_default().insert(name.clone());
            }
        }

        users
    }

    fn interface_for(&mut self, address: IpAddr, network: Option<&Network>) -> Option<String> {
        if let Some(interface) = network.and_then(|network| network.interface_for(address)) {
            self.known_interfaces.insert(address, interface.name);
        }
        self.known_interfaces.get(&address).cloned()
    }
}

/// Remembers the interfaces that have led to a network card. A bridge whose card was removed looks like a private one.
#[derive(Default)]
struct NetworkCards {
    interface_dirs: BTreeSet<PathBuf>,
}

impl NetworkCards {
    fn was_removed_from(&mut self, interface_dir: &Path) -> bool {
        if leads_to_network_card(interface_dir) {
            self.interface_dirs.insert(interface_dir.to_owned());
            return false;
        }
        self.interface_dirs.contains(interface_dir)
    }
}

/// An address with a label is on `eth0:label`.
pub(super) fn without_label(interface: &str) -> &str {
    interface.split(':').next().unwrap_or_default()
}

/// A bridge has a carrier while any guest runs, and so has a VLAN on it. So the interfaces below count too. Neither an
/// unknown interface nor a bridge without uplinks has lost anything.
fn has_lost_link(interface_dir: &Path) -> bool {
    let uplinks = uplinks_of(interface_dir);
    if uplinks.is_empty() {
        return !interface_dir.join("brif").exists() && lacks_carrier(interface_dir);
    }
    lacks_carrier(interface_dir) || uplinks.iter().all(|uplink| has_lost_link(uplink))
}

/// How often an interface, and those below it, have lost or got their carrier.
pub(super) fn carrier_change_count(interface: &str) -> u64 {
    let mut count = 0;
    let mut interface_dirs = vec![Path::new(INTERFACES_DIR).join(interface)];
    while let Some(dir) = interface_dirs.pop() {
        count += fs::read_to_string(dir.join("carrier_changes")).unwrap_or_default().trim().parse().unwrap_or(0);
        interface_dirs.extend(uplinks_of(&dir));
    }
    count
}

/// The directories of the interfaces below this one, without the ports of guests and containers.
fn uplinks_of(interface_dir: &Path) -> Vec<PathBuf> {
    let mut uplinks = Vec::new();
    // Hyper-V puts an optional accelerator below its network card.
    if is_network_card(interface_dir) {
        return uplinks;
    }
    for entry in fs::read_dir(interface_dir).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with("lower_") && !entry.path().join("tun_flags").exists() {
            uplinks.push(entry.path());
        }
    }
    if uplinks.iter().any(|uplink| leads_to_network_card(uplink)) {
        uplinks.retain(|uplink| leads_to_network_card(uplink));
    }
    uplinks
}

fn leads_to_network_card(interface_dir: &Path) -> bool {
    is_network_card(interface_dir) || uplinks_of(interface_dir).iter().any(|uplink| leads_to_network_card(uplink))
}

fn is_network_card(interface_dir: &Path) -> bool {
    interface_dir.join("device").exists()
}

fn lacks_carrier(interface_dir: &Path) -> bool {
    match fs::read_to_string(interface_dir.join("carrier")) {
        Ok(carrier) => carrier.trim() == "0",
        // This is the answer for an interface that is set down.
        Err(error) => error.kind() == io::ErrorKind::InvalidInput,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bridge_misses_only_a_network_card_that_it_had() {
        let bridge = tempfile::tempdir().unwrap();
        let mut cards = NetworkCards::default();
        assert!(!cards.was_removed_from(bridge.path()));
        fs::create_dir_all(bridge.path().join("lower_eth0/device")).unwrap();
        assert!(!cards.was_removed_from(bridge.path()));
        fs::remove_dir_all(bridge.path().join("lower_eth0")).unwrap();
        assert!(cards.was_removed_from(bridge.path()));
    }

    #[test]
    fn an_interface_has_lost_its_link_when_all_its_uplinks_have() {
        let root = tempfile::tempdir().unwrap();
        for (name, carrier, marker_file, lower_interfaces, is_lost) in [
            ("eth0", "0", "device", "", true),
            ("eth1", "1", "device", "", false),
            ("accelerated", "1", "device", "eth0", false),
            ("guest", "1", "tun_flags", "", false),
            ("container", "1", "iflink", "", false),
            ("unused", "0", "brif", "", false),
            ("private", "1", "brif", "guest container", false),
            ("redundant", "1", "brif", "eth0 eth1", false),
            ("bond", "1", "bonding", "eth0", true),
            ("cut", "1", "brif", "bond guest container", true),
            ("vlan", "1", "iflink", "cut", true),
        ] {
            let dir = root.path().join(name);
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join("carrier"), carrier).unwrap();
            fs::write(dir.join(marker_file), "").unwrap();
            for lower in lower_interfaces.split_whitespace() {
                std::os::unix::fs::symlink(root.path().join(lower), dir.join(format!("lower_{lower}"))).unwrap();
            }
            assert_eq!(has_lost_link(&dir), is_lost, "{name}");
        }
        assert!(!has_lost_link(&root.path().join("unknown")));
    }
}
