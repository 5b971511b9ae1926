//! Expands a VirtualMachine into a Resource with its files, and a Location if its disks lie on certain nodes.
//!
//! Copied fields keep their places, and all others have the place of the name, so that findings point into the document.

use super::{Written, domain};
use crate::API_VERSION;
use crate::address::node;
use crate::listing::entries;
use crate::schema::guest::RawVirtualMachine;
use crate::schema::raw::RawCluster;
use crate::schema::structure::to_json;
use crate::yaml::tree::{Node, Value, YamlDocument};
use hafen_model::spec::guest::{GUEST_AGENT, domain_path, user_data_path};
use hafen_model::{NodeId, duration};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// The fields that the Resource takes as they are written.
const COPIED: [&str; 14] = [
    "operations",
    "failure",
    "stickiness",
    "priority",
    "targetRole",
    "managed",
    "maintenance",
    "requires",
    "quorumLoss",
    "migratable",
    "multipleActive",
    "influence",
    "utilization",
    "secrets",
];
/// What QEMU needs beside the guest's memory, in MiB.
const OVERHEAD: u64 = 128;
/// How long a stop may take after the guest's time to shut down is over.
const SWITCH_OFF: Duration = Duration::from_secs(30);

/// What the other documents mean for all guests.
struct Around {
    nodes: BTreeSet<String>,
    counts_memory: bool,
    /// Without a quorum a guest may go on, because only a device proves its node off.
    freezes: bool,
}

/// The documents that the guests among these stand for. One that is written out, as `hafen render` prints it, is not
/// made again.
pub fn expand(documents: &[(usize, YamlDocument)]) -> Vec<(usize, YamlDocument)> {
    let of_kind = |kind| documents.iter().filter(move |(_, document)| text(&document.root, &["kind"]) == Some(kind));
    if of_kind("VirtualMachine").next().is_none() {
        return Vec::new();
    }
    let roots = |kind| of_kind(kind).map(|(_, document)| &document.root);
    let cluster = roots("Cluster").next();
    let cluster_name = cluster.and_then(|root| text(root, &["metadata", "name"])).unwrap_or_default();
    let cluster: Option<RawCluster> = cluster.and_then(spec);
    let says = |raw: &RawCluster| raw.quorum_loss.or(raw.defaults.as_ref().and_then(|all| all.quorum_loss)).is_some();
    let around = Around {
        nodes: roots("Node").filter_map(|root| text(root, &["metadata", "name"])).map(str::to_owned).collect(),
        counts_memory: roots("Node").any(|root| root.at(&["spec", "capacity", "memory"]).is_some()),
        freezes: !cluster.as_ref().is_some_and(says)
            && !roots("FencingDevice").any(|root| text(root, &["spec", "agent"]) == Some("watchdog")),
    };
    let written: BTreeSet<_> = documents.iter().map(|(_, document)| identity(&document.root)).collect();
    let (mut made, mut names) = (Vec::new(), BTreeSet::new());
    for (file, YamlDocument { root, .. }) in of_kind("VirtualMachine") {
        let Some(name) = text(root, &["metadata", "name"]).filter(|name| names.insert(*name)) else { continue };
        let roots = match spec::<RawVirtualMachine>(root) {
            Some(raw) => of_guest(root, &Written { name, raw: &raw, cluster_name, cluster: cluster.as_ref() }, &around),
            // The document gets its own findings. References to its name stay right.
            None => vec![document(root, "Resource", name, &json!({ "agent": GUEST_AGENT }))],
        };
        let new = roots.into_iter().filter(|root| !written.contains(&identity(root)));
        made.extend(new.map(|root| (*file, YamlDocument { root, broken: false, cut: false })));
    }
    made
}

/// A document of the same name with another agent or resource is a duplicate, and gets its finding.
fn identity(root: &Node) -> [Option<&str>; 4] {
    [&["kind"][..], &["metadata", "name"], &["spec", "agent"], &["spec", "resource"]].map(|path| text(root, path))
}

fn text<'a>(root: &'a Node, path: &[&str]) -> Option<&'a str> {
    root.at(path)?.as_str()
}

fn spec<T: serde::de::DeserializeOwned>(root: &Node) -> Option<T> {
    serde_json::from_value(to_json(root.get("spec")?)).ok()
}

fn document(guest: &Node, kind: &str, name: &str, spec: &Json) -> Node {
    let span = guest.at(&["metadata", "name"]).map_or(guest.span, |name| name.span);
    node(&json!({ "apiVersion": API_VERSION, "kind": kind, "metadata": { "name": name }, "spec": spec }), span)
}

fn of_guest(root: &Node, guest: &Written<'_>, around: &Around) -> Vec<Node> {
    let (raw, homes) = (guest.raw, guest.homes());
    let (domain, user_data) = (domain_path(guest.name), user_data_path(guest.name));
    let mut spec = json!({
        "agent": GUEST_AGENT,
        "params": { "uuid": guest.uuid() },
        "check": ["virt-xml-validate", domain, "domain"],
        "onChange": "Ignore",
        "migratable": raw.tpm != Some(true) && homes.as_ref().is_none_or(|homes| homes.len() > 1),
        "multipleActive": "StopUnexpected",
        "operations": {
            "start": { "timeout": "2m" },
            "stop": { "timeout": duration::format(guest.shutdown_timeout().saturating_add(SWITCH_OFF)) },
            "migrateTo": { "timeout": "30m" },
            "migrateFrom": { "timeout": "2m" },
        },
    });
    spec["files"][&domain] = match &raw.domain {
        Some(template) => json!({ "template": template, "mode": "0600" }),
        None => json!({ "text": domain::xml(guest), "delimiters": "None", "mode": "0600" }),
    };
    if let Some(template) = &raw.cloud_init {
        spec["files"][&user_data] = json!({ "template": template, "mode": "0600" });
    }
    if around.freezes && raw.inherited().quorum_loss.is_none() {
        spec["quorumLoss"] = "Freeze".into();
    }
    if around.counts_memory {
        spec["utilization"]["memory"] = (raw.memory.0.0 + OVERHEAD).into();
    }
    let mut resource = document(root, "Resource", guest.name, &spec);
    for (field, path) in [("domain", &domain), ("cloudInit", &user_data)] {
        if let Some((written, made)) =
            root.at(&["spec", field]).zip(resource.at_mut(&["spec", "files", path, "template"]))
        {
            made.span = written.span;
        }
    }
    if let Some((written, made)) = root.get("spec").zip(resource.at_mut(&["spec"])) {
        let copied = entries(Some(written)).iter().filter(|entry| COPIED.contains(&entry.key.text.as_str()));
        merge(made, &Node { span: written.span, value: Value::Map(copied.cloned().collect()) });
    }
    // Without a common node, or with an unknown one, the guest gets a finding of its own.
    let is_right = |homes: &Vec<NodeId>| !homes.is_empty() && homes.iter().all(|it| around.nodes.contains(it.as_str()));
    let location = homes.filter(is_right).map(|homes| {
        let spec = json!({ "resource": guest.name, "nodes": homes, "strength": "Required" });
        document(root, "Location", &format!("{}-disks", guest.name), &spec)
    });
    [resource].into_iter().chain(location).collect()
}

/// Overrides the generated fields with those that the admin wrote.
fn merge(made: &mut Node, written: &Node) {
    let (Value::Map(fields), Value::Map(others)) = (&mut made.value, &written.value) else {
        return made.clone_from(written);
    };
    for other in others {
        match fields.iter_mut().find(|field| field.key.text == other.key.text) {
            Some(field) => merge(&mut field.value, &other.value),
            None => fields.push(other.clone()),
        }
    }
}
