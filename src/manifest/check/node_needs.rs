//! Refuses services that would take an address, unit, file system or port from a node or from hafen itself.
//!
//! hafen stops a service on every node to which the service is not assigned, and on every node that is drained. If the
//! service were a node's own IP address, for example, that stop would cut the node off.

use crate::document::DocumentTree;
use crate::findings::{Code, FindingReport};
use hafen_model::planted::{Planted, planted};
use hafen_model::{AgentRef, DEFAULT_PORT, NodeRole, Resource, Spec, parse_host_address};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

/// OCF agents that add an IP address to a node, each with the name of the parameter that holds the address.
const IP_ADDRESS_AGENTS: [(&str, &str); 3] = [("IPaddr2", "ip"), ("IPaddr", "ip"), ("IPv6addr", "ipv6addr")];

/// The systemd units that a node needs for hafen's daemon or for its network.
const ESSENTIAL_SYSTEMD_UNITS: [&str; 17] = [
    "hafen.service",
    "hafen-shutdown.service",
    "dbus.service",
    "dbus.socket",
    "dbus-broker.service",
    "systemd-journald.service",
    "systemd-udevd.service",
    "systemd-networkd.service",
    "NetworkManager.service",
    "networking.service",
    "network.service",
    "network.target",
    "network-online.target",
    "basic.target",
    "sysinit.target",
    "local-fs.target",
    "multi-user.target",
];

/// hafen's own directories. No service may mount a file system at, above or below them.
const HAFEN_DIRS: [&str; 4] = ["/var/lib/hafen", "/run/hafen", "/var/run/hafen", "/etc/hafen"];

/// System paths that hafen needs on every node. No service may mount a file system at or above them.
const ESSENTIAL_SYSTEM_PATHS: [&str; 9] =
    ["/usr/bin", "/usr/sbin", "/usr/lib/ocf/resource.d", "/bin", "/sbin", "/lib", "/proc", "/sys/fs/cgroup", "/dev"];

/// A finding about a service that would take over something that a node needs, such as its address. `field_path` is the
/// offending field below `spec`.
struct NodeDisruptionFinding {
    field_path: Vec<&'static str>,
    message: String,
    help: &'static str,
}

pub fn check(tree: &DocumentTree, spec: &Spec, report: &mut FindingReport) {
    let owner_by_address = address_owners(spec);
    for (doc, _) in tree.resources() {
        let Some(resource) = spec.resources.get(doc.name.as_str()).filter(|resource| resource.managed) else {
            continue;
        };
        let conflict = match &resource.agent {
            AgentRef::Systemd { unit } => essential_unit_conflict(unit),
            AgentRef::Ocf { .. } if resource.file_system_type().is_some() => mount_point_conflict(resource),
            AgentRef::Ocf { name, .. } if name == "portblock" => cluster_port_conflict(resource, &owner_by_address),
            AgentRef::Ocf { .. } => node_address_conflict(resource, &owner_by_address),
            AgentRef::Foreign { .. } => None,
        };
        if let Some(NodeDisruptionFinding { field_path, message, help }) = conflict {
            report.add(Code::TakesWhatNodeNeeds, doc.file, doc.span(&field_path), message, Some(help.to_owned()));
        }
    }
}

/// The addresses of nodes and fencing devices, each with a description of its owner.
pub fn address_owners(spec: &Spec) -> BTreeMap<IpAddr, String> {
    let localhost: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    let mut owner_by_address: BTreeMap<IpAddr, String> =
        localhost.map(|address| (address, "every node".to_owned())).into();
    for (name, device) in &spec.devices {
        // A fencing device with a loopback address is a local program on each node, so it does not own that address.
        let address = device.ip_address().filter(|address| !address.is_loopback());
        owner_by_address.extend(address.map(|address| (address, format!("the fencing device `{name}`"))));
    }
    // Skip remote nodes: their address may be a floating address that a service manages.
    for (name, node) in spec.nodes.iter().filter(|(_, node)| node.role != NodeRole::Remote) {
        owner_by_address
            .extend(node.addresses.iter().map(|address| (address.to_canonical(), format!("the node `{name}`"))));
    }
    owner_by_address
}

/// The address that a resource adds to its node, after the name of the parameter that holds it.
pub fn floating_address(resource: &Resource) -> Option<(&'static str, IpAddr)> {
    let AgentRef::Ocf { name, .. } = &resource.agent else { return None };
    let (_, param) = IP_ADDRESS_AGENTS.into_iter().find(|(agent, _)| agent == name)?;
    Some((param, parse_host_address(resource.params.get(param)?)?))
}

fn node_address_conflict(
    resource: &Resource,
    owner_by_address: &BTreeMap<IpAddr, String>,
) -> Option<NodeDisruptionFinding> {
    let (param, address) = floating_address(resource)?;
    let owner = owner_by_address.get(&address)?;
    if planted(Planted::NodeAddressAccepted) {
        return None;
    }
    Some(NodeDisruptionFinding {
        field_path: vec!["params", param],
        message: format!("{address} is the address of {owner}; stopping this service would remove it"),
        help: "give the service an address that no node or device uses",
    })
}

fn essential_unit_conflict(unit: &str) -> Option<NodeDisruptionFinding> {
    let is_essential = ESSENTIAL_SYSTEMD_UNITS
        .into_iter()
        .any(|essential| essential == unit || essential.strip_suffix(".service") == Some(unit));
    let mount_point = unit.strip_suffix(".mount").map(|escaped| format!("/{}", escaped.replace('-', "/")));
    if !is_essential && mount_point.and_then(|directory| path_hidden_by_mount(&directory)).is_none() {
        return None;
    }
    Some(NodeDisruptionFinding {
        field_path: vec!["agent"],
        message: format!("every node needs {unit}, but hafen would stop it"),
        help: "leave this unit to systemd, or write `managed: false` to only monitor it",
    })
}

/// Finds a path that hafen needs and that a mount at `directory` would hide or change.
fn path_hidden_by_mount(directory: &str) -> Option<&'static str> {
    let directory = Path::new(directory);
    if !directory.is_absolute() {
        return None;
    }
    let hidden_path =
        HAFEN_DIRS.into_iter().chain(ESSENTIAL_SYSTEM_PATHS).find(|path| Path::new(path).starts_with(directory));
    hidden_path.or_else(|| HAFEN_DIRS.into_iter().find(|path| directory.starts_with(path)))
}

fn mount_point_conflict(resource: &Resource) -> Option<NodeDisruptionFinding> {
    let directory = resource.params.get("directory")?.trim();
    let hidden_path = path_hidden_by_mount(directory)?;
    Some(NodeDisruptionFinding {
        field_path: vec!["params", "directory"],
        message: format!(
            "mounting or unmounting a file system at {directory} would hide {hidden_path}, which hafen needs"
        ),
        help: "mount it at a directory that only the service uses, such as `/srv/NAME`",
    })
}

fn cluster_port_conflict(
    resource: &Resource,
    owner_by_address: &BTreeMap<IpAddr, String>,
) -> Option<NodeDisruptionFinding> {
    let address = resource.params.get("ip").and_then(|ip| parse_host_address(ip));
    let is_node_address =
        address.is_none_or(|address| address.is_unspecified() || owner_by_address.contains_key(&address));
    let blocks_hafen_port = resource.params.get("portno")?.split(',').any(|ports| contains_port(ports, DEFAULT_PORT));
    if !is_node_address || !blocks_hafen_port {
        return None;
    }
    Some(NodeDisruptionFinding {
        field_path: vec!["params", "portno"],
        message: format!("this would block port {DEFAULT_PORT}, which the nodes use to reach each other"),
        help: "remove this port, or block it only for the service's own address",
    })
}

/// Whether a port or a range of iptables (`7000:8000`) contains this port.
fn contains_port(ports: &str, port: u16) -> bool {
    let (first, last) = ports.split_once([':', '-']).unwrap_or((ports, ports));
    match (first.trim().parse::<u16>(), last.trim().parse::<u16>()) {
        (Ok(first), Ok(last)) => (first..=last).contains(&port),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use crate::{SourceFile, load};
    use hafen_model::AgentCatalogue;

    const CLUSTER: &str = "
{ apiVersion: hafen/v1alpha1, kind: Cluster, metadata: { name: c }, spec: {} }
---
{ apiVersion: hafen/v1alpha1, kind: FencingDevice, metadata: { name: pdu }, spec: { agent: fence_apc, params: { ip: 192.0.2.250 } } }
---
{ apiVersion: hafen/v1alpha1, kind: Node, metadata: { name: n1 }, spec: { addresses: [192.0.2.1, '2001:db8::1'], fencing: [[pdu]] } }
---
";

    fn is_refused(spec: &str) -> bool {
        let resource =
            format!("{{ apiVersion: hafen/v1alpha1, kind: Resource, metadata: {{ name: r }}, spec: {{ {spec} }} }}");
        let file = SourceFile { path: "all.yaml".into(), bytes: format!("{CLUSTER}{resource}").into() };
        let loaded = load(&[file], &AgentCatalogue::default());
        let is_refused = loaded.diagnostics.iter().any(|finding| finding.code == "HA0565" && finding.line == 8);
        assert_eq!(loaded.spec.is_none(), is_refused, "{:?}", loaded.diagnostics);
        is_refused
    }

    #[test]
    fn the_address_of_a_node_or_device_is_refused_in_any_spelling() {
        for spec in [
            "agent: 'systemd:web', address: 192.0.2.1/24",
            "agent: 'systemd:web', address: '2001:DB8:0::1/64'",
            "agent: 'ocf:heartbeat:IPaddr2', params: { ip: 192.0.2.001 }",
            "agent: 'ocf:heartbeat:IPaddr', params: { ip: 192.0.2.250 }",
            "agent: 'ocf:heartbeat:IPv6addr', params: { ipv6addr: '2001:db8::0:1' }",
        ] {
            assert!(is_refused(spec), "{spec}");
        }
        assert!(!is_refused("agent: 'systemd:web', address: 192.0.2.80/24"));
    }

    hafen_model::found_by!(
        planted_node_address_accepted,
        NodeAddressAccepted,
        the_address_of_a_node_or_device_is_refused_in_any_spelling
    );

    #[test]
    fn units_mounts_and_ports_that_a_node_needs_are_refused() {
        for (spec, should_be_refused) in [
            ("agent: 'systemd:hafen'", true),
            ("agent: 'systemd:var-lib-hafen.mount'", true),
            ("agent: 'systemd:srv-shop.mount'", false),
            ("agent: 'ocf:heartbeat:Filesystem', params: { directory: /var/lib/hafen/files }", true),
            ("agent: 'systemd:NetworkManager.service'", true),
            ("agent: 'systemd:NetworkManager', managed: false", false),
            ("agent: 'ocf:heartbeat:Filesystem', params: { directory: /var/lib/ }", true),
            ("agent: 'ocf:heartbeat:Filesystem', params: { directory: /var/lib/mysql }", false),
            ("agent: 'ocf:heartbeat:portblock', params: { portno: '80,7000:8000' }", true),
            ("agent: 'ocf:heartbeat:portblock', params: { portno: '7443', ip: 192.0.2.80 }", false),
        ] {
            assert_eq!(is_refused(spec), should_be_refused, "{spec}");
        }
    }
}
