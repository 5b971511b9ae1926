//! Expands the `address` of a Resource into documents: an `IPaddr2` resource with its Order and its Colocation.
//!
//! Every value of these has the place of the address, so that findings point there.

use super::API_VERSION;
use super::yaml::tree::{Entry, Node, Scalar, Span, Value, YamlDocument};
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Settings without which the address would go while its service stays.
const SHARED: [&str; 3] = ["managed", "maintenance", "quorumLoss"];

/// The address and the length of its prefix.
pub(super) fn parse(text: &str) -> Option<(IpAddr, Option<u8>)> {
    let Some((address, prefix)) = text.split_once('/') else { return Some((text.parse().ok()?, None)) };
    let (address, prefix): (IpAddr, u8) = (address.parse().ok()?, prefix.parse().ok()?);
    (1..=if address.is_ipv4() { 32 } else { 128 }).contains(&prefix).then_some((address, Some(prefix)))
}

/// The documents that the addresses in these stand for. One that is written out, as `hafen render` prints it, is not
/// made again.
pub(super) fn expand(documents: &[(usize, YamlDocument)]) -> Vec<(usize, YamlDocument)> {
    let of_kind = |kind| documents.iter().filter(move |(_, document)| text(&document.root, &["kind"]) == Some(kind));
    let clones: BTreeMap<_, _> =
        of_kind("Clone").map(|(_, clone)| (text(&clone.root, &["spec", "resource"]), &clone.root)).collect();
    let mut made = Vec::new();
    for (file, YamlDocument { root, .. }) in of_kind("Resource") {
        let roots = of_resource(root, clones.get(&text(root, &["metadata", "name"])).copied()).into_iter().flatten();
        made.extend(roots.map(|root| (*file, YamlDocument { root, broken: false, cut: false })));
    }
    if !made.is_empty() {
        let written: std::collections::BTreeSet<_> =
            documents.iter().map(|(_, document)| identity(&document.root)).collect();
        made.retain(|(_, document)| !written.contains(&identity(&document.root)));
    }
    made
}

/// A resource of the same name with another address is a duplicate, and gets its finding.
fn identity(root: &Node) -> [Option<&str>; 3] {
    [text(root, &["kind"]), text(root, &["metadata", "name"]), text(root, &["spec", "params", "ip"])]
}

fn text<'a>(root: &'a Node, path: &[&str]) -> Option<&'a str> {
    root.at(path)?.as_str()
}

fn of_resource(resource: &Node, clone: Option<&Node>) -> Option<[Node; 3]> {
    let written = resource.at(&["spec", "address"])?;
    let (ip, prefix) = parse(written.as_str()?)?;
    let name = format!("{}-address", text(resource, &["metadata", "name"])?);
    let service = text(clone.unwrap_or(resource), &["metadata", "name"])?;
    let mut address = json!({ "agent": "ocf:heartbeat:IPaddr2", "params": { "ip": ip } });
    if let Some(prefix) = prefix {
        address["params"]["cidr_netmask"] = prefix.to_string().into();
    }
    for field in SHARED {
        if let Some(value) = [Some(resource), clone].into_iter().flatten().find_map(|from| from.at(&["spec", field])) {
            address[field] = super::schema::structure::to_json(value);
        }
    }
    let (own, mut first, mut with) =
        (json!({ "resource": name }), json!({ "resource": service }), json!({ "resource": service }));
    if clone.is_some_and(|clone| clone.at(&["spec", "promotable"]).is_some()) {
        (first["action"], with["role"]) = ("Promote".into(), "Promoted".into());
    }
    let order =
        if clone.is_some() { json!({ "first": first, "then": own }) } else { json!({ "first": own, "then": first }) };
    let specs = [("Resource", address), ("Order", order), ("Colocation", json!({ "resource": name, "with": with }))];
    let document =
        |(kind, spec)| json!({ "apiVersion": API_VERSION, "kind": kind, "metadata": { "name": name }, "spec": spec });
    Some(specs.map(|spec| node(&document(spec), written.span)))
}

pub(super) fn node(json: &Json, span: Span) -> Node {
    let quoted = |text: &str| Scalar { text: text.to_owned(), plain: false };
    let entry = |(key, value): (&String, &Json)| Entry { key: quoted(key), key_span: span, value: node(value, span) };
    let value = match json {
        Json::Object(fields) => Value::Map(fields.iter().map(entry).collect()),
        Json::Array(items) => Value::List(items.iter().map(|item| node(item, span)).collect()),
        Json::String(text) => Value::Scalar(quoted(text)),
        other => Value::Scalar(Scalar { text: other.to_string(), plain: true }),
    };
    Node { span, value }
}
