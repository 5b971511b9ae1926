//! Turns `login` and the addresses in `networks` into files for cloud-init, and checks them.
//!
//! Neither uses the user data, which belong to the admin's `cloudInit`. The files are JSON, which is also YAML, so that
//! no value can change their structure.

use super::GuestDocument;
use super::check::GuestChecker;
use crate::findings::Code;
use crate::schema::guest::{RawLogin, RawNetwork};
use crate::yaml::tree::SourceSpan;
use base64::Engine;
use ipnet::IpNet;
use serde_json::{Value, json};
use std::net::IpAddr;

/// The first line of user data that cloud-init renders with its own Jinja.
const JINJA_HEADER: &str = "## template: jinja";
const MAX_USER_NAME_LEN: usize = 32;

/// The vendor data of a guest with `login` or a fixed address.
pub(super) fn vendor_data(guest: &GuestDocument<'_>) -> Option<String> {
    if !guest.has_generated_seed_files() {
        return None;
    }
    // By default cloud-init configures the network only at the first boot.
    let mut config = json!({ "updates": { "network": { "when": ["boot-new-instance", "boot"] } } });
    if let Some(login) = &guest.raw.login {
        config["users"] = json!([user(login)]);
        if login.user.0 == "root" {
            config["disable_root"] = false.into();
        }
    }
    Some(format!("#cloud-config\n{config:#}\n"))
}

pub(super) fn user(login: &RawLogin) -> Value {
    let keys: Vec<&str> = login.ssh_keys.iter().map(|key| key.0.trim()).collect();
    json!({
        "name": login.user.0,
        // A group of the user's name cannot be created if the image has one, as Ubuntu has for `admin`.
        "primary_group": "users",
        "shell": "/bin/bash",
        "sudo": "ALL=(ALL) NOPASSWD:ALL",
        "ssh_authorized_keys": keys,
    })
}

/// The network configuration of a guest with a fixed address, in version 1, which every renderer of cloud-init reads.
pub(super) fn network_config(guest: &GuestDocument<'_>) -> Option<String> {
    if !guest.has_fixed_address() {
        return None;
    }
    let mut cards = Vec::new();
    for (index, (card, mac)) in guest.networks().enumerate() {
        let name = format!("eth{index}");
        cards.push(json!({ "type": "physical", "name": name, "mac_address": mac, "subnets": [subnet(card)] }));
    }
    Some(format!("{:#}\n", json!({ "version": 1, "config": cards })))
}

fn subnet(card: &RawNetwork) -> Value {
    let Some(address) = &card.address else { return json!({ "type": "dhcp4" }) };
    let is_ipv6 = parse_address_with_prefix(&address.0).is_some_and(|network| network.addr().is_ipv6());
    let mut subnet = json!({ "type": if is_ipv6 { "static6" } else { "static" }, "address": address.0 });
    if let Some(gateway) = &card.gateway {
        subnet["gateway"] = gateway.0.as_str().into();
    }
    if let Some(servers) = &card.dns {
        subnet["dns_nameservers"] = servers.iter().map(|server| server.0.as_str()).collect();
    }
    subnet
}

/// Whether user data are a template for cloud-init's Jinja instead of hafen's. With `{% raw %}` they are one for both.
pub(super) fn is_template_for_cloud_init(user_data: &str) -> bool {
    let has_raw_block =
        user_data.split("{%").skip(1).any(|tag| tag.trim_start_matches(['-', '+', ' ']).starts_with("raw"));
    user_data.starts_with(JINJA_HEADER) && !has_raw_block
}

/// Reads a text such as `192.0.2.50/24`.
pub(super) fn parse_address_with_prefix(text: &str) -> Option<IpNet> {
    let (address, prefix) = crate::address::parse_cidr(text)?;
    IpNet::new(address, prefix?).ok()
}

fn is_user_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_lowercase() || c == '_')
        && text.len() <= MAX_USER_NAME_LEN
        && text.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "_-.".contains(c))
}

/// Whether a line has a type and a whole key of that type. A key is a list of fields, each with its length before it,
/// and the first field repeats the type (RFC 4253, section 6.6).
fn is_ssh_public_key(line: &str) -> bool {
    let mut words = line.split_whitespace();
    let (Some(key_type), Some(encoded_key)) = (words.next(), words.next()) else { return false };
    let Ok(key) = base64::engine::general_purpose::STANDARD.decode(encoded_key) else { return false };
    let mut fields = Vec::new();
    let mut rest = key.as_slice();
    while let Some((length, after_length)) = rest.split_first_chunk::<4>() {
        let Some((field, after_field)) = after_length.split_at_checked(u32::from_be_bytes(*length) as usize) else {
            return false;
        };
        fields.push(field);
        rest = after_field;
    }
    rest.is_empty() && fields.len() > 1 && fields[0] == key_type.as_bytes() && !line.contains(char::is_control)
}

impl GuestChecker<'_, '_> {
    pub(super) fn check_login(&mut self) {
        let Some(login) = &self.guest.raw.login else { return };
        if !is_user_name(&login.user.0) {
            let help = format!("write up to {MAX_USER_NAME_LEN} lowercase letters, digits, `_`, `-` and `.`");
            self.add(Code::BadName, self.doc.span(&["login", "user"]), "this is not a valid user name", help);
        }
        for (index, key) in login.ssh_keys.iter().enumerate() {
            if !is_ssh_public_key(key.0.trim()) {
                let span = self.doc.span(&["login", "sshKeys", &index.to_string()]);
                let help = "write the whole line that `cat ~/.ssh/id_ed25519.pub` prints";
                self.add(Code::WrongType, span, "this is not an SSH public key", help);
            }
        }
    }

    fn check_gateway(&mut self, text: &str, network: IpNet, span: SourceSpan) {
        let is_ipv4 = network.addr().is_ipv4();
        let Some(gateway) = text.parse::<IpAddr>().ok().filter(|gateway| gateway.is_ipv4() == is_ipv4) else {
            let message = format!("this is not an {} address", if is_ipv4 { "IPv4" } else { "IPv6" });
            return self.add(Code::WrongType, span, message, "write the router's address without a prefix");
        };
        if gateway == network.addr() {
            return self.add(Code::WrongType, span, "this is the guest's own address", "write the router's address");
        }
        let is_link_local = matches!(gateway, IpAddr::V6(gateway) if gateway.is_unicast_link_local());
        if !network.contains(&gateway) && !is_link_local {
            let message = format!("{gateway} is not in the guest's network {}", network.trunc());
            self.add(Code::GatewayOutsideNetwork, span, message, "check the gateway, and the prefix of `address`");
        }
    }

    pub(super) fn check_addresses(&mut self, index: usize, card: &RawNetwork) {
        let doc = self.doc;
        let index = index.to_string();
        let span_of = |field: &str| doc.span(&["networks", &index, field]);
        let Some(address_text) = &card.address else {
            if card.gateway.is_some() || card.dns.is_some() {
                let span = span_of(if card.gateway.is_some() { "gateway" } else { "dns" });
                let help = "add `address`, or leave both to DHCP";
                self.add(Code::MissingField, span, "`gateway` and `dns` need a fixed address", help);
            }
            return;
        };
        let Some(network) = parse_address_with_prefix(&address_text.0) else {
            let message = "this is not an IP address with the length of its prefix";
            return self.add(Code::WrongType, span_of("address"), message, "write it like `192.0.2.50/24`");
        };
        if is_network_or_broadcast_address(network) {
            let message = format!("no host of the network {} can have this address", network.trunc());
            self.add(Code::WrongType, span_of("address"), message, "check the address, and its prefix");
        }
        self.check_address_unique(card, network.addr(), span_of("address"));
        if let Some(gateway) = &card.gateway {
            self.check_gateway(&gateway.0, network, span_of("gateway"));
        }
        for (server_index, server) in card.dns.iter().flatten().enumerate() {
            if server.0.parse::<IpAddr>().is_err() {
                let span = doc.span(&["networks", &index, "dns", &server_index.to_string()]);
                self.add(Code::WrongType, span, "this is not an IP address", "write it like `192.0.2.53`");
            }
        }
    }
}

/// An IPv4 network of one or two addresses has neither (RFC 3021).
fn is_network_or_broadcast_address(network: IpNet) -> bool {
    let IpNet::V4(network) = network else { return false };
    network.prefix_len() < 31 && [network.network(), network.broadcast()].contains(&network.addr())
}
