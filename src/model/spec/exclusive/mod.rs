//! The things that only one resource may use at a time, such as an address or a block device.
//!
//! Validation refuses two users of one thing, and the planner starts a new user only after the previous one has stopped.

mod conflicts;
mod mount;

pub use conflicts::Conflict;
pub use mount::{ExclusiveMount, block_device_path};

use crate::spec::storage::reservation::ReservedStorage;
use crate::{AgentRef, Resource, Spec};
use mount::canonical_device_name;
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

/// The agents that add an address to an interface, each with its parameter.
const ADDRESS_PARAMS: [(&str, &str); 3] = [("IPaddr2", "ip"), ("IPaddr", "ip"), ("IPv6addr", "ipv6addr")];
/// Parameters that their agents declare unique, although two resources with one value work well.
const SHAREABLE_PARAMS: [(&str, &str); 12] = [
    ("Pure-FTPd", "script"),
    ("Route", "destination"),
    ("SAPDatabase", "DBOSUSER"),
    ("dhcpd", "chrooted"),
    ("dnsupdate", "hostname"),
    ("ethmonitor", "interface"),
    ("iSCSITarget", "incoming_username"),
    ("ipsec", "vip"),
    ("iscsi", "target"),
    ("redis", "rundir"),
    ("smb-share", "path"),
    ("tomcat", "logging_manager"),
];
/// Parameters that are unique together, although their agents declare each of them unique, or none.
const IDENTIFYING_PARAMS: [(&str, &[&str]); 10] = [
    ("LVM-activate", &["vgname", "lvname"]),
    ("Raid1", &["raiddev"]),
    ("Xen", &["xmfile"]),
    ("db2", &["instance", "dbpartitionnum", "dblist"]),
    ("drbd", &["drbd_resource"]),
    ("mdraid", &["md_dev"]),
    ("mysql", &["datadir"]),
    ("nvmet-namespace", &["nqn", "namespace_id"]),
    ("oralsnr", &["sid", "listener"]),
    ("pgsql", &["pgdata"]),
];
/// Unique parameters that are not paths, but also name something of which each node has its own.
const PER_NODE_PARAMS: [&str; 8] =
    ["bond", "bridge_name", "drbd_resource", "port", "port_id", "squid_port", "tid", "vlan_name"];
/// The agents whose unique parameters name an attribute of the node.
const ATTRIBUTE_AGENTS: [&str; 2] = ["attribute", "ethmonitor"];
/// The agents whose configuration file stands for a guest with shared disks.
pub const GUEST_AGENTS: [&str; 2] = ["VirtualDomain", "Xen"];

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExclusiveObject {
    /// `link` is the interface or the network namespace, if the address is valid only there.
    Address {
        address: IpAddr,
        link: Option<String>,
    },
    BlockDevice(String),
    /// The values of a group of parameters that the agent declares unique.
    Params {
        agent: AgentRef,
        values: BTreeMap<String, String>,
    },
}

impl ExclusiveObject {
    /// Whether each node has its own, so that users on different nodes do not conflict.
    pub fn is_per_node(&self) -> bool {
        match self {
            Self::Address { address, link } => address.is_loopback() || link.as_deref() == Some("lo"),
            Self::BlockDevice(_) => false,
            Self::Params { agent, .. } if ATTRIBUTE_AGENTS.contains(&ocf_name(agent)) => true,
            Self::Params { agent, values } => {
                !GUEST_AGENTS.contains(&ocf_name(agent))
                    && values.iter().all(|(name, value)| {
                        PER_NODE_PARAMS.contains(&name.as_str())
                            || (value.starts_with('/') && !value.starts_with("/dev/"))
                    })
            }
        }
    }

    /// The parameter of `resource` that names this object.
    pub fn param_name(&self, resource: &Resource) -> &str {
        match self {
            Self::Address { .. } => address_param(&resource.agent).unwrap_or_default(),
            Self::BlockDevice(_) if exported_device(resource).is_some() => "path",
            Self::BlockDevice(_) => "device",
            Self::Params { values, .. } => values.keys().next().map_or("", String::as_str),
        }
    }
}

/// Leaves out the values of parameters, which viewers of the status must not see.
impl fmt::Display for ExclusiveObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address { address, .. } => write!(f, "the address {address}"),
            Self::BlockDevice(path) => write!(f, "the device {path}"),
            Self::Params { values, .. } => {
                write!(f, "the same `{}`", Vec::from_iter(values.keys().map(String::as_str)).join("` and `"))
            }
        }
    }
}

impl Spec {
    /// What a resource uses according to its parameters. It may be from another commit than this spec.
    pub fn exclusive_objects(&self, resource: &Resource) -> Vec<ExclusiveObject> {
        if let Some(address) = address_of(resource) {
            return vec![address];
        }
        if let Some(mount) = resource.exclusive_mount() {
            return vec![ExclusiveObject::BlockDevice(canonical_device_name(&mount.device))];
        }
        if let Some(ReservedStorage::Devices(devices)) = resource.reserved_storage() {
            let to_object = |path: &String| ExclusiveObject::Params {
                agent: resource.agent.clone(),
                values: BTreeMap::from([("devices".to_owned(), canonical_device_name(path))]),
            };
            return devices.iter().map(to_object).collect();
        }
        let mut objects = Vec::from_iter(exported_device(resource));
        for group in self.unique_param_groups(&resource.agent) {
            let mut values = BTreeMap::new();
            for name in group {
                if let Some(value) = resource.params.get(name).filter(|value| !value.is_empty()) {
                    values.insert(name.to_owned(), value.clone());
                }
            }
            if !values.is_empty() {
                objects.push(ExclusiveObject::Params { agent: resource.agent.clone(), values });
            }
        }
        objects
    }

    /// What the agent declares, with the corrections of the tables above.
    fn unique_param_groups(&self, agent: &AgentRef) -> Vec<Vec<&str>> {
        let agent_name = ocf_name(agent);
        let entry = IDENTIFYING_PARAMS.into_iter().find(|(name, _)| *name == agent_name);
        let identifying = entry.map(|(_, params)| params).unwrap_or_default();
        let mut groups = vec![identifying.to_vec()];
        for declared in self.agents.get(agent).into_iter().flat_map(|traits| traits.unique.values()) {
            let mut group = Vec::from_iter(declared.iter().map(String::as_str));
            group.retain(|name| !identifying.contains(name) && !SHAREABLE_PARAMS.contains(&(agent_name, name)));
            groups.push(group);
        }
        groups
    }
}

/// The device that an iSCSI target gives to its clients.
fn exported_device(resource: &Resource) -> Option<ExclusiveObject> {
    let path = resource.params.get("path")?;
    let is_exported = ocf_name(&resource.agent) == "iSCSILogicalUnit" && path.starts_with("/dev/");
    is_exported.then(|| ExclusiveObject::BlockDevice(canonical_device_name(path)))
}

fn ocf_name(agent: &AgentRef) -> &str {
    match agent {
        AgentRef::Ocf { name, .. } => name,
        AgentRef::Systemd { .. } | AgentRef::Foreign { .. } => "",
    }
}

fn address_param(agent: &AgentRef) -> Option<&'static str> {
    ADDRESS_PARAMS.into_iter().find(|(name, _)| *name == ocf_name(agent)).map(|(_, param)| param)
}

fn address_of(resource: &Resource) -> Option<ExclusiveObject> {
    let address: IpAddr = resource.params.get(address_param(&resource.agent)?)?.parse().ok()?;
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    let interface = resource.params.get("nic").filter(|nic| is_link_local || *nic == "lo");
    let link = resource.params.get("network_namespace").or(interface).cloned();
    Some(ExclusiveObject::Address { address, link })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn objects_of(agent: &str, params: &[(&str, &str)]) -> Vec<ExclusiveObject> {
        let mut resource = Resource::new(AgentRef::Ocf { provider: "heartbeat".into(), name: agent.into() });
        resource.params = params.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        Spec::new(crate::Cluster::new("test")).exclusive_objects(&resource)
    }

    #[test]
    fn storage_is_identified_although_its_agent_declares_nothing_unique() {
        let volume_group = objects_of("LVM-activate", &[("vgname", "san")]);
        assert!(!volume_group[0].is_per_node());
        assert_eq!(objects_of("LVM-activate", &[("vgname", "san"), ("tag", "copy")]), volume_group);
        assert_eq!(
            objects_of("iSCSILogicalUnit", &[("path", "/dev/mapper/san-data")]),
            objects_of("Filesystem", &[("device", "/dev/san/data"), ("directory", "/srv")])
        );
    }
}
