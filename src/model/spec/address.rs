//! What the parameters of an `IPaddr2` resource say about its address.
//!
//! The field `address` becomes such a resource, and keeps the agent's name. But hafen adds and removes the address
//! itself, unless the resource needs something that only the agent can do.

use crate::{AgentRef, AgentTraits, Resource};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

pub const ADDRESS_AGENT: &str = "ocf:heartbeat:IPaddr2";
/// The parameters that the field `address` generates.
pub const BASIC_PARAMS: [&str; 3] = ["ip", "cidr_netmask", "nic"];
/// The further ones that [`AddressSettings`] has. No address runs duplicate address detection, so `nodad` always holds.
const FURTHER_PARAMS: [&str; 5] = ["iflabel", "broadcast", "noprefixroute", "preferred_lft", "nodad"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressSettings {
    pub address: IpAddr,
    /// None: that of the node's own network.
    pub prefix_length: Option<u8>,
    /// None: the one that is in the network of the address.
    pub interface: Option<String>,
    /// What follows the colon in a label such as `eth0:web`.
    pub label: Option<String>,
    /// None: the last address of the subnet.
    pub broadcast: Option<Ipv4Addr>,
    pub has_subnet_route: bool,
    /// Whether programs on the node may connect from this IPv6 address without asking for it.
    pub may_be_source: bool,
}

/// The address of an interface on its link, such as `02:00:00:00:00:09`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct HardwareAddress(String);

impl HardwareAddress {
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self(Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).join(":"))
    }
}

impl fmt::Display for HardwareAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// For each floating address that two machines have, the other machine.
pub type AddressConflicts = BTreeMap<IpAddr, HardwareAddress>;

impl Resource {
    /// None unless the resource is a floating address in the network namespace of its node.
    pub fn address_settings(&self) -> Option<AddressSettings> {
        let address = self.floating_address()?;
        let param = |name: &str| self.params.get(name).map(String::as_str).filter(|value| !value.is_empty());
        if param("network_namespace").is_some() {
            return None;
        }
        let (interface, label) = match param("nic").and_then(|nic| nic.split_once(':')) {
            Some((interface, label)) => (Some(interface), Some(label)),
            None => (param("nic"), param("iflabel")),
        };
        Some(AddressSettings {
            address,
            prefix_length: param("cidr_netmask").and_then(parse_prefix_length),
            interface: interface.map(str::to_owned),
            label: label.map(str::to_owned),
            broadcast: param("broadcast").and_then(|text| text.parse().ok()),
            has_subnet_route: !param("noprefixroute").is_some_and(is_true),
            may_be_source: param("preferred_lft").is_some_and(|seconds| seconds != "0"),
        })
    }

    /// Whether the resource is an address that the field `address` could have generated.
    pub fn is_basic_address(&self) -> bool {
        self.agent.is_standard_address()
            && self.floating_address().is_some()
            && self.secrets.is_empty()
            && self.params.keys().all(|name| BASIC_PARAMS.contains(&name.as_str()))
            && self.params.get("cidr_netmask").is_none_or(|text| parse_prefix_length(text).is_some())
    }
}

impl AgentRef {
    /// Unlike [`Self::is_floating_address`], false for a copy of the agent under another provider.
    pub fn is_standard_address(&self) -> bool {
        matches!(self, Self::Ocf { provider, name } if provider == "heartbeat" && name == "IPaddr2")
    }

    /// What the metadata of the agent would say, for nodes that do not have it.
    pub fn address_traits(&self) -> Option<AgentTraits> {
        let unique = BTreeMap::from([("ip".to_owned(), BTreeSet::from(["ip".to_owned()]))]);
        self.is_standard_address().then_some(AgentTraits { unique, reload: None })
    }
}

/// Whether a parameter has its effect when hafen adds the address itself.
pub fn is_built_in_param(name: &str) -> bool {
    BASIC_PARAMS.contains(&name) || FURTHER_PARAMS.contains(&name)
}

fn parse_prefix_length(text: &str) -> Option<u8> {
    match text.parse::<Ipv4Addr>() {
        Ok(netmask) => ipnet::ipv4_mask_to_prefix(netmask).ok(),
        Err(_) => text.parse().ok(),
    }
}

/// As `ocf_is_true` decides it.
fn is_true(text: &str) -> bool {
    ["yes", "true", "1", "ja", "on"].contains(&text.to_lowercase().as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resource(agent: &str, params: &[(&str, &str)]) -> Resource {
        let mut resource = Resource::new(agent.parse().unwrap());
        resource.params = params.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        resource
    }

    #[test]
    fn only_an_address_with_more_than_the_basic_parameters_needs_its_agent() {
        let ip = ("ip", "192.0.2.80");
        assert!(resource(ADDRESS_AGENT, &[ip]).is_basic_address());
        assert!(resource(ADDRESS_AGENT, &[ip, ("cidr_netmask", "24"), ("nic", "eth0")]).is_basic_address());
        assert!(!resource(ADDRESS_AGENT, &[ip, ("lvs_support", "true")]).is_basic_address());
        assert!(!resource(ADDRESS_AGENT, &[ip, ("cidr_netmask", "wide")]).is_basic_address());
        assert!(!resource(ADDRESS_AGENT, &[("ip", "192.0.2.80/24")]).is_basic_address());
        assert!(!resource("ocf:mine:IPaddr2", &[ip]).is_basic_address());
    }

    #[test]
    fn settings_are_read_in_each_form_that_the_agent_takes() {
        let params =
            [("ip", "192.0.2.80"), ("cidr_netmask", "255.255.255.128"), ("nic", "eth0:web"), ("noprefixroute", "Yes")];
        let settings = resource(ADDRESS_AGENT, &params).address_settings().unwrap();
        assert_eq!(settings.prefix_length, Some(25));
        assert_eq!((settings.interface.as_deref(), settings.label.as_deref()), (Some("eth0"), Some("web")));
        assert!(!settings.has_subnet_route && !settings.may_be_source);
        assert_eq!(resource(ADDRESS_AGENT, &[params[0], ("network_namespace", "blue")]).address_settings(), None);
    }
}
