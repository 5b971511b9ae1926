//! Expands a VirtualMachine into a Resource with its files, and a Location if its disks lie on certain nodes.
//!
//! Copied fields keep their places, and all others have the place of the name, so that findings point into the
//! document.

use super::{GuestDocument, domain};
use crate::API_VERSION;
use crate::address::json_to_yaml;
use crate::listing::map_entries;
use crate::schema::guest::RawVirtualMachine;
use crate::schema::raw::RawCluster;
use crate::schema::structure::to_json;
use crate::yaml::tree::{YamlDocument, YamlNode, YamlValue};
use hafen_model::spec::guest::{GUEST_AGENT, domain_path, user_data_path};
use hafen_model::{NodeId, duration};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// The fields that the Resource takes as they are written.
const COPIED_FIELDS: [&str; 14] = [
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
const QEMU_OVERHEAD_MIB: u64 = 128;
/// How long a stop may take after the guest's time to shut down is over.
const POWER_OFF_TIMEOUT: Duration = Duration::from_secs(30);

/// What the other documents mean for all guests.
struct GuestExpansionContext {
    nodes: BTreeSet<String>,
    has_memory_capacity: bool,
    /// Without a quorum a guest may go on, because only a device proves its node off.
    freezes_by_default: bool,
}

/// The documents that the guests among these stand for. One that is written out, as `hafen render` prints it, is not
/// made again.
pub fn expand(documents: &[(usize, YamlDocument)]) -> Vec<(usize, YamlDocument)> {
    let of_kind = |kind| documents.iter().filter(move |(_, document)| str_at(&document.root, &["kind"]) == Some(kind));
    if of_kind("VirtualMachine").next().is_none() {
        return Vec::new();
    }
    let roots = |kind| of_kind(kind).map(|(_, document)| &document.root);
    let cluster = roots("Cluster").next();
    let cluster_name = cluster.and_then(|root| str_at(root, &["metadata", "name"])).unwrap_or_default();
    let cluster: Option<RawCluster> = cluster.and_then(parse_spec);
    let sets_quorum_loss = |raw: &RawCluster| {
        raw.quorum_loss.or(raw.defaults.as_ref().and_then(|defaults| defaults.quorum_loss)).is_some()
    };
    let context = GuestExpansionContext {
        nodes: roots("Node").filter_map(|root| str_at(root, &["metadata", "name"])).map(str::to_owned).collect(),
        has_memory_capacity: roots("Node").any(|root| root.get_path(&["spec", "capacity", "memory"]).is_some()),
        freezes_by_default: !cluster.as_ref().is_some_and(sets_quorum_loss)
            && !roots("FencingDevice").any(|root| str_at(root, &["spec", "agent"]) == Some("watchdog")),
    };
    let existing: BTreeSet<_> = documents.iter().map(|(_, document)| document_identity(&document.root)).collect();
    let (mut generated, mut names) = (Vec::new(), BTreeSet::new());
    for (file, YamlDocument { root, .. }) in of_kind("VirtualMachine") {
        let Some(name) = str_at(root, &["metadata", "name"]).filter(|name| names.insert(*name)) else { continue };
        let roots = match parse_spec::<RawVirtualMachine>(root) {
            Some(raw) => guest_documents(
                root,
                &GuestDocument { name, raw: &raw, cluster_name, cluster: cluster.as_ref() },
                &context,
            ),
            // The document gets its own findings. References to its name stay right.
            None => vec![new_document(root, "Resource", name, &json!({ "agent": GUEST_AGENT }))],
        };
        let new_roots = roots.into_iter().filter(|root| !existing.contains(&document_identity(root)));
        generated.extend(new_roots.map(|root| (*file, YamlDocument { root, has_errors: false, is_truncated: false })));
    }
    generated
}

/// A document of the same name with another agent or resource is a duplicate, and gets its finding.
fn document_identity(root: &YamlNode) -> [Option<&str>; 4] {
    [&["kind"][..], &["metadata", "name"], &["spec", "agent"], &["spec", "resource"]].map(|path| str_at(root, path))
}

fn str_at<'a>(root: &'a YamlNode, path: &[&str]) -> Option<&'a str> {
    root.get_path(path)?.as_str()
}

fn parse_spec<T: serde::de::DeserializeOwned>(root: &YamlNode) -> Option<T> {
    serde_json::from_value(to_json(root.get("spec")?)).ok()
}

fn new_document(guest: &YamlNode, kind: &str, name: &str, spec: &Json) -> YamlNode {
    let span = guest.get_path(&["metadata", "name"]).map_or(guest.span, |name| name.span);
    json_to_yaml(&json!({ "apiVersion": API_VERSION, "kind": kind, "metadata": { "name": name }, "spec": spec }), span)
}

fn guest_documents(root: &YamlNode, guest: &GuestDocument<'_>, context: &GuestExpansionContext) -> Vec<YamlNode> {
    let (raw, eligible_nodes) = (guest.raw, guest.eligible_nodes());
    let (domain, user_data) = (domain_path(guest.name), user_data_path(guest.name));
    let mut spec = json!({
        "agent": GUEST_AGENT,
        "params": { "uuid": guest.uuid() },
        "check": ["virt-xml-validate", domain, "domain"],
        "onChange": "Ignore",
        "migratable": raw.tpm != Some(true) && eligible_nodes.as_ref().is_none_or(|eligible_nodes| eligible_nodes.len() > 1),
        "multipleActive": "StopUnexpected",
        "operations": {
            "start": { "timeout": "2m" },
            "stop": { "timeout": duration::format(guest.shutdown_timeout().saturating_add(POWER_OFF_TIMEOUT)) },
            "migrateTo": { "timeout": "30m" },
            "migrateFrom": { "timeout": "2m" },
        },
    });
    spec["files"][&domain] = match &raw.domain {
        Some(template) => json!({ "template": template, "mode": "0600" }),
        None => json!({ "text": domain::domain_xml(guest), "delimiters": "None", "mode": "0600" }),
    };
    if let Some(template) = &raw.cloud_init {
        spec["files"][&user_data] = json!({ "template": template, "mode": "0600" });
    }
    if context.freezes_by_default && raw.inherited().quorum_loss.is_none() {
        spec["quorumLoss"] = "Freeze".into();
    }
    if context.has_memory_capacity {
        spec["utilization"]["memory"] = (raw.memory.0.0 + QEMU_OVERHEAD_MIB).into();
    }
    let mut resource = new_document(root, "Resource", guest.name, &spec);
    for (field, path) in [("domain", &domain), ("cloudInit", &user_data)] {
        if let Some((original, generated)) =
            root.get_path(&["spec", field]).zip(resource.get_path_mut(&["spec", "files", path, "template"]))
        {
            generated.span = original.span;
        }
    }
    if let Some((original, generated)) = root.get("spec").zip(resource.get_path_mut(&["spec"])) {
        let copied =
            map_entries(Some(original)).iter().filter(|entry| COPIED_FIELDS.contains(&entry.key.text.as_str()));
        merge_overrides(generated, &YamlNode { span: original.span, value: YamlValue::Map(copied.cloned().collect()) });
    }
    // Without a common node, or with an unknown one, the guest gets a finding of its own.
    let are_known_nodes = |eligible_nodes: &Vec<NodeId>| {
        !eligible_nodes.is_empty() && eligible_nodes.iter().all(|node_id| context.nodes.contains(node_id.as_str()))
    };
    let location = eligible_nodes.filter(are_known_nodes).map(|eligible_nodes| {
        let spec = json!({ "resource": guest.name, "nodes": eligible_nodes, "strength": "Required" });
        new_document(root, "Location", &format!("{}-disks", guest.name), &spec)
    });
    [resource].into_iter().chain(location).collect()
}

/// Overrides the generated fields with those that the admin wrote.
fn merge_overrides(generated: &mut YamlNode, overrides: &YamlNode) {
    let (YamlValue::Map(fields), YamlValue::Map(override_fields)) = (&mut generated.value, &overrides.value) else {
        return generated.clone_from(overrides);
    };
    for override_field in override_fields {
        match fields.iter_mut().find(|field| field.key.text == override_field.key.text) {
            Some(field) => merge_overrides(&mut field.value, &override_field.value),
            None => fields.push(override_field.clone()),
        }
    }
}
