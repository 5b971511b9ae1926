//! Expands the `address` of a Resource into documents: an `IPaddr2` resource with its Order and its Colocation.
//!
//! All values in the generated documents get the source span of the `address` field, so that findings point at that
//! field.

use super::document::DocumentTree;
use super::findings::{Code, FindingReport};
use super::generated::{document_roots_of_kind, new_document};
use super::schema::structure::to_json;
use super::yaml::tree::{YamlDocument, YamlNode, YamlValue};
use hafen_model::spec::address::ADDRESS_AGENT;
use hafen_model::{Kind, Resource, Spec};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The settings that the generated address resource copies from its service, so that the address stays up as long as
/// the service does.
const FIELDS_COPIED_FROM_SERVICE: [&str; 4] = ["managed", "maintenance", "quorumLoss", "stateless"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum AddressKind {
    /// An item of `address`.
    Service { index: usize },
    /// The `readAddress` of a database.
    Read,
}

/// Parses `IP` or `IP/PREFIX` into the IP address and the optional prefix length.
pub(super) fn parse_cidr(text: &str) -> Option<(IpAddr, Option<u8>)> {
    let Some((address, prefix)) = text.split_once('/') else { return Some((text.parse().ok()?, None)) };
    let address: IpAddr = address.parse().ok()?;
    let prefix: u8 = prefix.parse().ok()?;
    let max_prefix = if address.is_ipv4() { 32 } else { 128 };
    (1..=max_prefix).contains(&prefix).then_some((address, Some(prefix)))
}

/// Generates a Resource, an Order and a Colocation for each Resource that has an `address`. Documents that already
/// exist, as in the output of `hafen render`, are not generated again.
pub(super) fn expand(documents: &[(usize, YamlDocument)]) -> Vec<(usize, YamlDocument)> {
    let mut clone_by_resource = BTreeMap::new();
    for (_, clone) in document_roots_of_kind(documents, Kind::Clone) {
        clone_by_resource.insert(clone.str_at(&["spec", "resource"]), clone);
    }
    let mut generated_documents = Vec::new();
    for (file, resource) in document_roots_of_kind(documents, Kind::Resource) {
        let clone = clone_by_resource.get(&resource.name()).copied();
        let addresses = written_addresses(resource).iter().enumerate();
        let addresses = addresses.map(|(index, address)| (AddressKind::Service { index }, address));
        for (kind, address) in addresses.chain(written_read_address(resource).map(|node| (AddressKind::Read, node))) {
            let new_documents = generate_address_documents(resource, clone, address, kind);
            generated_documents.extend(new_documents.into_iter().flatten().map(|document| (file, document)));
        }
    }
    if !generated_documents.is_empty() {
        let existing_documents: BTreeSet<_> =
            documents.iter().map(|(_, document)| document_dedup_key(&document.root)).collect();
        generated_documents.retain(|(_, document)| !existing_documents.contains(&document_dedup_key(&document.root)));
    }
    generated_documents
}

pub(super) fn check_unusable_addresses(tree: &DocumentTree, spec: &Spec, report: &mut FindingReport) {
    for (doc, _) in tree.resources() {
        if let Some((message, help)) = spec.resources.get(doc.name.as_str()).and_then(address_problem) {
            report.add(Code::UnusableValue, doc.file, doc.span(&["params", "ip"]), message, Some(help));
        }
    }
}

/// The message and the help of a finding.
fn address_problem(resource: &Resource) -> Option<(String, String)> {
    match resource.floating_address()? {
        // Every interface has the link-local subnet, so such an address does not say where it belongs.
        IpAddr::V6(address) if address.is_unicast_link_local() && !resource.params.contains_key("nic") => Some((
            format!("the link-local address {address} needs an interface"),
            format!(
                "write it as in `address: {{ ip: \"{address}/64\", interface: eth0 }}`, or set the parameter `nic`"
            ),
        )),
        IpAddr::V6(_) => None,
        IpAddr::V4(address) => {
            // A /31 or a /32 has no reserved addresses.
            let prefix_length: u32 = resource.params.get("cidr_netmask")?.parse().ok().filter(|length| *length < 31)?;
            let host_mask = u32::MAX >> prefix_length;
            let kind = match address.to_bits() & host_mask {
                0 => "network",
                host if host == host_mask => "broadcast",
                _ => return None,
            };
            Some((format!("{address} is the {kind} address of its subnet"), "choose another address".to_owned()))
        }
    }
}

/// Two documents with the same kind, name and IP address count as the same, so an existing one is not generated again.
/// A resource with the same name but another IP address does not match, and is later reported as a duplicate name.
fn document_dedup_key(root: &YamlNode) -> [Option<&str>; 3] {
    [root.str_at(&["kind"]), root.name(), root.str_at(&["spec", "params", "ip"])]
}

/// The items of a resource's `address`, which is one address or a list.
pub(super) fn written_addresses(resource: &YamlNode) -> &[YamlNode] {
    match resource.get_path(&["spec", "address"]) {
        Some(YamlNode { value: YamlValue::List(items), .. }) => items,
        Some(address) => std::slice::from_ref(address),
        None => &[],
    }
}

pub(super) fn written_read_address(resource: &YamlNode) -> Option<&YamlNode> {
    resource.get_path(&["spec", "database", "readAddress"])
}

pub(super) fn read_address_name(database: &str) -> String {
    format!("{database}-readers")
}

/// The value of an item of `address` that holds the IP address.
pub(super) fn ip_node(address: &YamlNode) -> &YamlNode {
    address.get("ip").unwrap_or(address)
}

/// The name of the resource for the address of a service with this index.
pub(super) fn address_resource_name(service: &str, index: usize) -> String {
    if index == 0 { format!("{service}-address") } else { format!("{service}-address-{}", index + 1) }
}

/// The service whose `address` would become a resource of this name.
pub fn service_of_address(resource: &str) -> Option<&str> {
    let (service, suffix) = resource.rsplit_once("-address")?;
    (suffix.is_empty() || suffix.strip_prefix('-')?.parse::<usize>().is_ok()).then_some(service)
}

/// The Resource, the Order and the Colocation for an address, if it is valid.
fn generate_address_documents(
    resource: &YamlNode,
    clone: Option<&YamlNode>,
    address_node: &YamlNode,
    kind: AddressKind,
) -> Option<[YamlDocument; 3]> {
    let (ip, prefix) = parse_cidr(ip_node(address_node).as_str()?)?;
    let address_name = match kind {
        AddressKind::Service { index } => address_resource_name(resource.name()?, index),
        AddressKind::Read => read_address_name(resource.name()?),
    };
    let service_name = clone.unwrap_or(resource).name()?;

    let mut address_spec = json!({ "agent": ADDRESS_AGENT, "params": { "ip": ip } });
    if let Some(prefix) = prefix {
        address_spec["params"]["cidr_netmask"] = prefix.to_string().into();
    }
    if let Some(interface) = address_node.str_at(&["interface"]) {
        address_spec["params"]["nic"] = interface.into();
    }
    for field in FIELDS_COPIED_FROM_SERVICE {
        let path = ["spec", field];
        if let Some(value) = resource.get_path(&path).or_else(|| clone?.get_path(&path)) {
            address_spec[field] = to_json(value);
        }
    }
    if resource.get_path(&["spec", "database", "waitForFencing"]).is_some_and(|value| to_json(value) == false) {
        address_spec["stateless"] = true.into();
    }

    let mut order_spec = match clone {
        Some(_) => json!({ "first": { "resource": service_name }, "then": { "resource": address_name } }),
        None => json!({ "first": { "resource": address_name }, "then": { "resource": service_name } }),
    };
    let mut colocation_spec = json!({ "resource": address_name, "with": { "resource": service_name } });
    if kind != AddressKind::Read && clone.is_some_and(|clone| clone.get_path(&["spec", "promotable"]).is_some()) {
        order_spec["first"]["action"] = "Promote".into();
        colocation_spec["with"]["role"] = "Promoted".into();
    }
    Some([
        new_document(Kind::Resource, &address_name, &address_spec, address_node.span),
        new_document(Kind::Order, &address_name, &order_spec, address_node.span),
        new_document(Kind::Colocation, &address_name, &colocation_spec, address_node.span),
    ])
}
