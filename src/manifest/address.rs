//! Expands the `address` of a Resource into documents: an `IPaddr2` resource with its Order and its Colocation.
//!
//! Every value of these has the place of the address, so that findings point there.

use super::API_VERSION;
use super::yaml::tree::{SourceSpan, YamlDocument, YamlEntry, YamlNode, YamlScalar, YamlValue};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Settings without which the address would go while its service stays.
const COPIED_FIELDS: [&str; 3] = ["managed", "maintenance", "quorumLoss"];

/// The address and the length of its prefix.
pub(super) fn parse_cidr(text: &str) -> Option<(IpAddr, Option<u8>)> {
    let Some((address, prefix)) = text.split_once('/') else { return Some((text.parse().ok()?, None)) };
    let (address, prefix): (IpAddr, u8) = (address.parse().ok()?, prefix.parse().ok()?);
    (1..=if address.is_ipv4() { 32 } else { 128 }).contains(&prefix).then_some((address, Some(prefix)))
}

/// The documents that the addresses in these stand for. One that is written out, as `hafen render` prints it, is not
/// made again.
pub(super) fn expand(documents: &[(usize, YamlDocument)]) -> Vec<(usize, YamlDocument)> {
    let of_kind = |kind| documents.iter().filter(move |(_, document)| str_at(&document.root, &["kind"]) == Some(kind));
    let clones: BTreeMap<_, _> =
        of_kind("Clone").map(|(_, clone)| (str_at(&clone.root, &["spec", "resource"]), &clone.root)).collect();
    let mut generated = Vec::new();
    for (file, YamlDocument { root, .. }) in of_kind("Resource") {
        let roots =
            address_documents(root, clones.get(&str_at(root, &["metadata", "name"])).copied()).into_iter().flatten();
        generated.extend(roots.map(|root| (*file, YamlDocument { root, has_errors: false, is_truncated: false })));
    }
    if !generated.is_empty() {
        let existing: std::collections::BTreeSet<_> =
            documents.iter().map(|(_, document)| document_identity(&document.root)).collect();
        generated.retain(|(_, document)| !existing.contains(&document_identity(&document.root)));
    }
    generated
}

/// A resource of the same name with another address is a duplicate, and gets its finding.
fn document_identity(root: &YamlNode) -> [Option<&str>; 3] {
    [str_at(root, &["kind"]), str_at(root, &["metadata", "name"]), str_at(root, &["spec", "params", "ip"])]
}

fn str_at<'a>(root: &'a YamlNode, path: &[&str]) -> Option<&'a str> {
    root.get_path(path)?.as_str()
}

fn address_documents(resource: &YamlNode, clone: Option<&YamlNode>) -> Option<[YamlNode; 3]> {
    let address_node = resource.get_path(&["spec", "address"])?;
    let (ip, prefix) = parse_cidr(address_node.as_str()?)?;
    let name = format!("{}-address", str_at(resource, &["metadata", "name"])?);
    let service = str_at(clone.unwrap_or(resource), &["metadata", "name"])?;
    let mut address = json!({ "agent": "ocf:heartbeat:IPaddr2", "params": { "ip": ip } });
    if let Some(prefix) = prefix {
        address["params"]["cidr_netmask"] = prefix.to_string().into();
    }
    for field in COPIED_FIELDS {
        if let Some(value) =
            [Some(resource), clone].into_iter().flatten().find_map(|document| document.get_path(&["spec", field]))
        {
            address[field] = super::schema::structure::to_json(value);
        }
    }
    let (address_end, mut service_end, mut colocation_end) =
        (json!({ "resource": name }), json!({ "resource": service }), json!({ "resource": service }));
    if clone.is_some_and(|clone| clone.get_path(&["spec", "promotable"]).is_some()) {
        (service_end["action"], colocation_end["role"]) = ("Promote".into(), "Promoted".into());
    }
    let order = if clone.is_some() {
        json!({ "first": service_end, "then": address_end })
    } else {
        json!({ "first": address_end, "then": service_end })
    };
    let specs =
        [("Resource", address), ("Order", order), ("Colocation", json!({ "resource": name, "with": colocation_end }))];
    let to_document =
        |(kind, spec)| json!({ "apiVersion": API_VERSION, "kind": kind, "metadata": { "name": name }, "spec": spec });
    Some(specs.map(|spec| json_to_yaml(&to_document(spec), address_node.span)))
}

pub(super) fn json_to_yaml(json: &Json, span: SourceSpan) -> YamlNode {
    let quoted_scalar = |text: &str| YamlScalar { text: text.to_owned(), is_plain: false };
    let to_entry = |(key, value): (&String, &Json)| YamlEntry {
        key: quoted_scalar(key),
        key_span: span,
        value: json_to_yaml(value, span),
    };
    let value = match json {
        Json::Object(fields) => YamlValue::Map(fields.iter().map(to_entry).collect()),
        Json::Array(items) => YamlValue::List(items.iter().map(|item| json_to_yaml(item, span)).collect()),
        Json::String(text) => YamlValue::Scalar(quoted_scalar(text)),
        other => YamlValue::Scalar(YamlScalar { text: other.to_string(), is_plain: true }),
    };
    YamlNode { span, value }
}
