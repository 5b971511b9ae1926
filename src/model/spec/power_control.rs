//! Works out from a fencing device's settings what its "off" proves. Does the device cut the power? Which machine does
//! it switch? Does that machine lose the contents of its memory?
//!
//! An agent that leaves the power on proves nothing about what still runs on the node. Such a device is therefore not
//! allowed in a fencing level: `validate` refuses it (HA0512), and hafen refuses to run its agent. All agent names are
//! those of Debian's `fence-agents`.
//!
//! This module also finds devices that would switch the machine of another node. Deliberately absent: what a device
//! reported at run time (`State::distrusted_devices`).

use crate::compat;
use crate::{DeviceId, FencingDevice, NodeId, SecretRef, Spec};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Describes what a fence agent does instead of cutting the power. `params` are the names of its parameters and
/// secrets. Returns `None` if the agent cuts the power, or if hafen does not know it.
pub fn non_power_fencing_method<'a>(agent: &str, mut params: impl Iterator<Item = &'a String>) -> Option<&'static str> {
    const REVOKES_STORAGE: &str = "revokes access to storage";
    const CLOSES_SWITCH_PORTS: &str = "disables switch ports";
    const EVACUATES_HYPERVISOR: &str = "evacuates the VMs of a hypervisor";
    const NON_POWER_AGENTS: [(&str, &str); 13] = [
        ("fence_ack_manual", "asks for manual confirmation (use `hafen fence confirm` instead)"),
        ("fence_brocade", CLOSES_SWITCH_PORTS),
        ("fence_cisco_mds", CLOSES_SWITCH_PORTS),
        ("fence_compute", EVACUATES_HYPERVISOR),
        // This agent decides by one ping, so a live node behind a cut cable reads "off".
        ("fence_crosslink", "pings the node over a direct cable"),
        ("fence_evacuate", EVACUATES_HYPERVISOR),
        ("fence_heuristics_ping", "only sends pings"),
        ("fence_ifmib", CLOSES_SWITCH_PORTS),
        ("fence_kdump", "waits for a kdump message"),
        ("fence_mpath", REVOKES_STORAGE),
        ("fence_sanbox2", CLOSES_SWITCH_PORTS),
        // This agent only reads back its own message. It does not know whether an sbd daemon on the node obeys, and
        // hafen neither runs nor checks such a daemon.
        ("fence_sbd", "writes a message to a shared disk"),
        ("fence_scsi", REVOKES_STORAGE),
    ];
    // With this parameter a virtual machine reads "off" as soon as its network is blocked. The agent looks only at
    // whether the parameter exists, not at its value. Agents accept `-` and `_` in names.
    if agent == "fence_azure_arm" && params.any(|name| name.replace('_', "-") == "network-fencing") {
        return Some("blocks the network (`network-fencing`)");
    }
    NON_POWER_AGENTS.iter().find(|(name, _)| *name == agent).map(|(_, method)| *method)
}

/// Agents that talk to the controller of one machine (a BMC). They need no `plug` parameter to select a machine.
const BMC_AGENTS: [&str; 21] = [
    "fence_alom",
    "fence_amt",
    "fence_drac",
    "fence_idrac",
    "fence_ilo",
    "fence_ilo2",
    "fence_ilo3",
    "fence_ilo3_ssh",
    "fence_ilo4",
    "fence_ilo4_ssh",
    "fence_ilo5",
    "fence_ilo5_ssh",
    "fence_ilo_mp",
    "fence_ilo_ssh",
    "fence_imm",
    "fence_ipmilan",
    "fence_ipmilanplus",
    "fence_redfish",
    "fence_rsa",
    "fence_rsb",
    REDFISH_AGENT,
];
/// Agents whose device cuts the supply of electricity, so that the machine also loses its memory.
const POWER_OUTLET_AGENTS: [&str; 22] = [
    "fence_apc",
    "fence_apc_snmp",
    "fence_bladecenter",
    "fence_cdu",
    "fence_cisco_ucs",
    "fence_cyberpower_ssh",
    "fence_drac5",
    "fence_eaton_snmp",
    "fence_emerson",
    "fence_eps",
    "fence_hpblade",
    "fence_ibmblade",
    "fence_ilo_moonshot",
    "fence_intelmodular",
    "fence_ipdu",
    "fence_lindypdu",
    "fence_netio",
    "fence_powerman",
    "fence_raritan",
    "fence_raritan_px3",
    "fence_tripplite_snmp",
    "fence_wti",
];
const REDFISH_AGENT: &str = "redfish";
/// Parameters that say how to talk to a device, not which machine it switches. A difference in any other parameter
/// means two different devices.
const CONNECTION_PARAMS: [&str; 46] = [
    "action",
    "auth",
    "ca",
    "cipher",
    "cmd_prompt",
    "command_prompt",
    "community",
    "debug",
    "debug_file",
    "delay",
    "disable_timeout",
    "hexadecimal_kg",
    "identity_file",
    "inet4_only",
    "inet6_only",
    "insecure",
    "lanplus",
    "login",
    "login_timeout",
    "method",
    "missing_as_off",
    "notls",
    "passwd",
    "passwd_script",
    "password",
    "password_script",
    "power_timeout",
    "power_wait",
    "privlvl",
    "quiet",
    "retry_on",
    "secure",
    "shell_timeout",
    "snmp_version",
    "ssh",
    "ssh_options",
    "ssl",
    "ssl_insecure",
    "ssl_secure",
    "stonith_status_sleep",
    "sudo",
    "tls1.0",
    "use_sudo",
    "username",
    "verbose",
    "verbose_level",
];
/// Default ports of the protocols that these devices speak. An address with such a port equals the same address without
/// a port.
const DEFAULT_PORTS: [&str; 6] = ["22", "23", "80", "161", "443", "623"];

/// Parameters that give the address of a device or select one of its machines. They are compared separately.
const ADDRESS_AND_PLUG_PARAMS: [&str; 10] =
    ["ip", "ipaddr", "ipport", "url", "plug", "port", "nodename", "port_as_ip", "system", "systems_uri"];

/// The parameters that can hold the address of a device.
const ADDRESS_PARAMS: [&str; 3] = ["ip", "ipaddr", "url"];

/// What a fencing device switches off to fence one node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum PowerSwitchSubject {
    /// The machine that contains the BMC.
    BmcMachine,
    /// The only system of a Redfish service.
    SoleRedfishSystem,
    /// An outlet, a virtual machine or a system, by its name.
    Named(String),
}

impl FencingDevice {
    /// Whether `missing_as_off` is set, so that the agent reports "off" for a node that its hypervisor does not know.
    /// To be safe, any value other than a clear "no" counts as set.
    pub fn reports_missing_as_off(&self) -> bool {
        self.params.iter().any(|(name, value)| normalize_param_name(name) == "missing_as_off" && is_truthy(value))
            || self.secrets.keys().any(|name| normalize_param_name(name) == "missing_as_off")
    }

    /// Whether a machine that reads "off" may still have its memory: a hypervisor can save a virtual machine to disk
    /// and continue it at the next power-on. For unknown agents the answer is yes.
    pub fn may_preserve_ram_when_off(&self) -> bool {
        !BMC_AGENTS.contains(&self.agent.as_str()) && !POWER_OUTLET_AGENTS.contains(&self.agent.as_str())
    }

    /// Whether the agent controls only one machine, judged by the agent's name.
    pub fn controls_one_machine(&self) -> bool {
        BMC_AGENTS.contains(&self.agent.as_str())
    }

    /// The value of the first of these parameters that is set. An empty value counts as none.
    fn first_param_value(&self, names: &[&str]) -> Option<&str> {
        for wanted_name in names {
            if let Some((_, value)) = self.params.iter().find(|(name, _)| normalize_param_name(name) == *wanted_name) {
                let value = value.trim();
                return if value.is_empty() { None } else { Some(value) };
            }
        }
        None
    }

    /// The IP address of the device. Returns `None` if its parameters give a host name or no address.
    pub fn ip_address(&self) -> Option<IpAddr> {
        parse_host_address(self.first_param_value(&ADDRESS_PARAMS)?)
    }

    /// The name of the power outlet or virtual machine that the device switches for this node.
    fn plug<'a>(&'a self, node: &'a NodeId) -> &'a str {
        let target = self.targets.get(node).map(String::as_str);
        self.first_param_value(&["plug", "port", "nodename"]).or(target).unwrap_or(node.as_str())
    }

    /// The address to which the fence agent connects for this node, exactly as the manifest spells it.
    fn address<'a>(&'a self, node: &'a NodeId, is_single_machine: bool) -> Option<&'a str> {
        if is_single_machine && self.first_param_value(&["port_as_ip"]).is_some() {
            return Some(self.plug(node));
        }
        self.first_param_value(&ADDRESS_PARAMS)
    }

    /// A string that identifies the physical device that fences `node`. Different spellings of the same address give
    /// the same string.
    fn device_key(&self, node: &NodeId, name: &DeviceId, is_single_machine: bool, aliases: &HostAliases) -> String {
        let (host, port_in_address) = match self.address(node, is_single_machine) {
            Some(address) => host_and_port(address),
            None => (self.secret_address_key(name), None),
        };
        let host = aliases.get(&host).unwrap_or(&host);
        let port = self.first_param_value(&["ipport"]).or(port_in_address.as_deref()).unwrap_or_default();
        let port = if DEFAULT_PORTS.contains(&port) { "" } else { port };
        let mut key = format!("{host} {port}");
        let is_known_agent =
            BMC_AGENTS.contains(&self.agent.as_str()) || POWER_OUTLET_AGENTS.contains(&self.agent.as_str());
        if !is_known_agent {
            key += &format!(" {}", self.agent);
        }
        for (name, value) in &self.params {
            let name = normalize_param_name(name);
            if !CONNECTION_PARAMS.contains(&name.as_str()) && !ADDRESS_AND_PLUG_PARAMS.contains(&name.as_str()) {
                key += &format!(" {name}={}", value.trim());
            }
        }
        key
    }

    /// What the device switches for `node`.
    fn switched_outlets_or_machines(&self, node: &NodeId, is_single_machine: bool) -> Vec<PowerSwitchSubject> {
        if !is_single_machine {
            // One node may have several outlets, one for each power supply. Agents take them as a list.
            return self.plug(node).split(',').map(|plug| PowerSwitchSubject::Named(normalize_outlet(plug))).collect();
        }
        let target = match self.agent.as_str() {
            REDFISH_AGENT => self.targets.get(node).map(String::as_str),
            "fence_redfish" => None,
            _ => return vec![PowerSwitchSubject::BmcMachine],
        };
        let Some(system_path) = target.or(self.first_param_value(&["system", "systems_uri"])) else {
            return vec![PowerSwitchSubject::SoleRedfishSystem];
        };
        let system = system_path.trim_end_matches('/').rsplit('/').next().unwrap_or(system_path);
        vec![PowerSwitchSubject::Named(system.to_owned())]
    }

    /// A substitute for the address of a device whose address is a secret. Two secret addresses count as equal only if
    /// they come from the same file.
    fn secret_address_key(&self, name: &DeviceId) -> String {
        let secret =
            self.secrets.iter().find(|(name, _)| ADDRESS_PARAMS.contains(&normalize_param_name(name).as_str()));
        match secret {
            Some((_, SecretRef::File { file })) => format!("in {file}"),
            Some((_, SecretRef::Age(_) | SecretRef::Sops(_))) => format!("of {name}"),
            None => String::new(),
        }
    }

    /// Finds fencing devices that would switch the same machine for two different nodes. `device_uses` has one entry
    /// for each node and each of its devices. Each result is a pair of indexes into `device_uses`: an entry, and the
    /// earlier entry that it conflicts with. `is_single_machine` says whether a device controls only one machine.
    pub fn find_conflicts(
        device_uses: &[(&NodeId, &DeviceId, &FencingDevice)],
        is_single_machine: impl Fn(&FencingDevice) -> bool,
    ) -> Vec<(usize, usize)> {
        Self::find_conflicts_with_aliases(device_uses, is_single_machine, &HostAliases::new())
    }

    fn find_conflicts_with_aliases(
        device_uses: &[(&NodeId, &DeviceId, &FencingDevice)],
        is_single_machine: impl Fn(&FencingDevice) -> bool,
        aliases: &HostAliases,
    ) -> Vec<(usize, usize)> {
        let mut devices: BTreeMap<String, BTreeMap<PowerSwitchSubject, usize>> = BTreeMap::new();
        let mut conflicts = Vec::new();
        for (index, (node, name, device)) in device_uses.iter().enumerate() {
            if device.is_watchdog() {
                continue;
            }
            let is_single_machine = is_single_machine(device);
            let subjects = device.switched_outlets_or_machines(node, is_single_machine);
            let first_use_by_subject =
                devices.entry(device.device_key(node, name, is_single_machine, aliases)).or_default();
            let mut earlier_uses =
                subjects.iter().flat_map(|subject| uses_switching_same_machine(first_use_by_subject, subject));
            if let Some(other_index) = earlier_uses.find(|other_index| device_uses[*other_index].0 != *node) {
                conflicts.push((index, other_index));
            }
            for subject in subjects {
                first_use_by_subject.entry(subject).or_insert(index);
            }
        }
        conflicts
    }
}

/// The indexes of earlier entries for the same device that may switch the same machine as `unit`. An entry for a
/// Redfish service that names no system overlaps with every named system.
fn uses_switching_same_machine(
    first_use_by_subject: &BTreeMap<PowerSwitchSubject, usize>,
    subject: &PowerSwitchSubject,
) -> Vec<usize> {
    match subject {
        PowerSwitchSubject::Named(_) | PowerSwitchSubject::BmcMachine => {
            let sole_system_use = first_use_by_subject.get(&PowerSwitchSubject::SoleRedfishSystem);
            first_use_by_subject.get(subject).into_iter().chain(sole_system_use).copied().collect()
        }
        PowerSwitchSubject::SoleRedfishSystem => first_use_by_subject.values().copied().collect(),
    }
}

impl Spec {
    /// The fencing devices that lose power together with this node.
    pub fn bmcs_of(&self, node: &NodeId) -> impl Iterator<Item = &DeviceId> {
        let devices = self.nodes.get(node).into_iter().flat_map(|node| node.fencing.iter().flatten());
        devices.filter(|name| self.devices.get(*name).is_some_and(FencingDevice::controls_one_machine))
    }

    /// The nodes from which no other one takes over after a power cut, because each of their fencing levels has a BMC.
    pub fn nodes_needing_their_bmc(&self) -> Vec<&NodeId> {
        let mut names = Vec::new();
        if !self.cluster.fencing.enabled || self.resource_nodes().count() < 2 {
            return names;
        }
        for name in self.resource_nodes() {
            let levels = &self.nodes[name].fencing;
            if !levels.is_empty() && levels.iter().all(|level| self.bmcs_of(name).any(|bmc| level.contains(bmc))) {
                names.push(name);
            }
        }
        names
    }

    /// Devices whose "off" proves nothing, with the reason. A push with such a device is refused. A commit that was
    /// accepted earlier stays in force, but an "off" from these devices does not count as evidence.
    ///
    /// The replicated state stores these reasons, so nodes of all versions must compute the same strings. The module
    /// [`compat`] has their wording.
    pub fn devices_with_unreliable_off(&self) -> BTreeMap<DeviceId, String> {
        let mut reasons = BTreeMap::new();
        for (name, _) in self.devices.iter().filter(|(_, device)| device.reports_missing_as_off()) {
            reasons.insert(name.clone(), compat::MISSING_AS_OFF_TEXT.to_owned());
        }
        reasons.extend(self.shared_devices());
        reasons
    }

    /// Devices that two nodes share although each device switches only one machine. It is unknown which node's machine
    /// that is, so these devices are never used.
    pub fn shared_devices(&self) -> BTreeMap<DeviceId, String> {
        self.shared_devices_after_dns_lookup(&BTreeMap::new())
    }

    /// The host names of the fencing devices in use. Only a node can resolve them.
    pub fn device_host_names(&self) -> BTreeSet<String> {
        let device_uses = self.node_device_pairs();
        let addresses =
            device_uses.iter().filter_map(|(node, _, device)| device.address(node, device.controls_one_machine()));
        let hosts = addresses.map(|address| host_and_port(address).0);
        hosts.filter(|host| host.parse::<IpAddr>().is_err()).collect()
    }

    /// One entry for each node and each device in its fencing levels.
    fn node_device_pairs(&self) -> Vec<(&NodeId, &DeviceId, &FencingDevice)> {
        let mut device_uses = Vec::new();
        for (node, definition) in &self.nodes {
            let names: BTreeSet<&DeviceId> = definition.fencing.iter().flatten().collect();
            for name in names {
                if let Some(device) = self.devices.get(name) {
                    device_uses.push((node, name, device));
                }
            }
        }
        device_uses
    }

    /// Like [`Self::shared_devices`], but also detects a device that appears under different host names.
    /// `addresses_by_host` has the IP addresses of each host name.
    pub fn shared_devices_after_dns_lookup(
        &self,
        addresses_by_host: &BTreeMap<String, Vec<IpAddr>>,
    ) -> BTreeMap<DeviceId, String> {
        let device_uses = self.node_device_pairs();
        let aliases = host_aliases(addresses_by_host);
        let mut reasons = BTreeMap::new();
        for (index, other_index) in
            FencingDevice::find_conflicts_with_aliases(&device_uses, FencingDevice::controls_one_machine, &aliases)
        {
            let (node, name, _) = device_uses[index];
            let (other_node, other_name, _) = device_uses[other_index];
            let reason = compat::shared_device_text(node, other_node);
            reasons.entry(name.clone()).or_insert_with(|| reason.clone());
            reasons.entry(other_name.clone()).or_insert(reason);
        }
        reasons
    }
}

/// Maps each name and address of a host to one canonical name, so that hosts can be compared.
type HostAliases = BTreeMap<String, String>;

fn host_aliases(addresses_by_host: &BTreeMap<String, Vec<IpAddr>>) -> HostAliases {
    let mut aliases = HostAliases::new();
    for (name, addresses) in addresses_by_host {
        let addresses: Vec<String> = addresses.iter().map(|address| address.to_canonical().to_string()).collect();
        let canonical_name = addresses.iter().find_map(|address| aliases.get(address)).unwrap_or(name).clone();
        for spelling in addresses.into_iter().chain([name.clone()]) {
            aliases.entry(spelling).or_insert_with(|| canonical_name.clone());
        }
    }
    aliases
}

/// Parses an IP address as leniently as fence agents do. It may have leading zeros, a prefix length or a port, or be
/// inside a URL.
pub fn parse_host_address(text: &str) -> Option<IpAddr> {
    host_and_port(text.trim()).0.parse().ok()
}

/// Agents accept `-` and `_` in parameter names, so compare them with `_`.
fn normalize_param_name(name: &str) -> String {
    name.replace('-', "_")
}

/// Removes leading zeros from an outlet number, because `01` and `1` are the same outlet. Names of virtual machines
/// stay as they are.
fn normalize_outlet(plug: &str) -> String {
    let plug = plug.trim();
    plug.parse::<u32>().map_or_else(|_| plug.to_owned(), |number| number.to_string())
}

/// Splits an address or URL into its normalized host and its port, if it has one.
fn host_and_port(text: &str) -> (String, Option<String>) {
    let text = text.split_once("://").map_or(text, |(_, remainder)| remainder);
    let text = text.split('/').next().unwrap_or(text);
    let text = text.rsplit_once('@').map_or(text, |(_, host)| host);

    let (host, port) = match (text.strip_prefix('['), text.rsplit_once(':')) {
        (Some(after_bracket), _) => {
            let (host, remainder) = after_bracket.split_once(']').unwrap_or((after_bracket, ""));
            (host, remainder.strip_prefix(':').filter(|port| is_port(port)))
        }
        (None, Some((host, port))) if !host.contains(':') && is_port(port) => (host, Some(port)),
        (None, _) => (text, None),
    };
    (canonical_host(host), port.map(str::to_owned))
}

fn is_port(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether the value of a boolean parameter is anything other than a clear "no".
fn is_truthy(value: &str) -> bool {
    let value = value.trim().trim_matches('"').to_ascii_lowercase();
    !matches!(value.as_str(), "" | "0" | "no" | "off" | "false")
}

fn canonical_host(host: &str) -> String {
    let host = host.trim().trim_end_matches('.').to_ascii_lowercase();
    let (address, zone) = host.split_once('%').map_or((host.as_str(), None), |(address, zone)| (address, Some(zone)));
    if let Ok(address) = address.parse::<IpAddr>() {
        let address = address.to_canonical();
        return zone.map_or_else(|| address.to_string(), |zone| format!("{address}%{zone}"));
    }
    // Also accept leading zeros, as in `192.0.2.021`: the standard library refuses them.
    let octets: Vec<Option<u8>> = host.split('.').map(|part| part.parse().ok()).collect();
    match octets.as_slice() {
        [Some(a), Some(b), Some(c), Some(d)] => format!("{a}.{b}.{c}.{d}"),
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn method_of(agent: &str, params: &[&str]) -> Option<&'static str> {
        let params: Vec<String> = params.iter().map(ToString::to_string).collect();
        non_power_fencing_method(agent, params.iter())
    }

    #[test]
    fn switches_and_storage_cut_no_power_and_bmcs_do() {
        for agent in ["fence_scsi", "fence_mpath", "fence_brocade", "fence_cisco_mds", "fence_heuristics_ping"] {
            assert!(method_of(agent, &[]).is_some(), "{agent}");
        }
        for agent in ["fence_ipmilan", "fence_redfish", "fence_cisco_ucs", "fence_apc", "redfish", "fence_dummy"] {
            assert_eq!(method_of(agent, &["ip", "network-fencing"]), None, "{agent}");
        }
    }

    #[test]
    fn ping_sbd_and_network_fencing_agents_cut_no_power() {
        assert!(method_of("fence_crosslink", &["crosscableip"]).is_some());
        assert!(method_of("fence_sbd", &["devices"]).is_some());
        assert_eq!(method_of("fence_azure_arm", &["resourceGroup"]), None);
        for name in ["network-fencing", "network_fencing"] {
            assert!(method_of("fence_azure_arm", &["resourceGroup", name]).is_some(), "{name}");
        }
    }
}
