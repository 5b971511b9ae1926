//! Expands `volumes` into resources, with the Orders and Colocations that tie them to their services.
//!
//! The planner follows a Colocation in one direction, so a service with two of them may find no node. Therefore all
//! storage of a service is placed with one resource. That is the first piece of storage, which then stays mounted for
//! repairs while the service is stopped. If the service has a Colocation of its own, it is the service.

use super::{Service, VolumeEntry, items, strings};
use crate::generated::{copy_entries, copy_fields, new_document, set_default};
use crate::names::is_valid_name;
use crate::schema::structure::to_json;
use crate::yaml::tree::{SourceSpan, YamlDocument, YamlNode};
use hafen_model::Kind;
use hafen_model::spec::storage::VOLUME_AGENT;
use hafen_model::spec::storage::reservation::RESERVATION_AGENT;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Storage gets these from its services, if they agree, so that it is available whenever and wherever they run.
const FIELDS_COPIED_FROM_SERVICE: [&str; 6] =
    ["nodes", "managed", "maintenance", "quorumLoss", "targetRole", "priority"];

pub fn expand(documents: &mut Vec<(usize, YamlDocument)>) {
    let roots = Vec::from_iter(documents.iter().map(|(_, document)| &document.root));
    let mut entries = Vec::new();
    for (index, service) in Service::find_all(&roots) {
        entries.extend(service.volumes().into_iter().map(|entry| (documents[index].0, entry)));
    }
    entries.retain(|(_, entry)| is_valid_name(&entry.name()));
    if entries.is_empty() {
        return;
    }
    let mut expansion = Expansion { colocated_services: colocated_services(&roots), ..Expansion::default() };
    // Several services may use a volume group, so it must be the first piece of storage of each.
    for (file, entry) in &entries {
        expansion.add_shared_group(*file, entry, &entries);
    }
    for (file, entry) in &entries {
        expansion.add_volume(*file, entry);
    }
    let clones =
        BTreeSet::from_iter(entries.iter().filter_map(|(_, entry)| entry.service.clone?.name().map(str::to_owned)));
    let mut generated = expansion.documents;
    let mut existing = BTreeSet::from_iter(roots.iter().map(|root| document_dedup_key(root)));
    generated.retain(|(_, document)| existing.insert(document_dedup_key(&document.root)));

    // Otherwise a mount on one node would restart the instances on all others.
    for (_, YamlDocument { root, .. }) in documents.iter_mut() {
        if root.kind() == Some(Kind::Clone) && root.name().is_some_and(|name| clones.contains(name)) {
            set_default(root, &["spec"], "interleave", &true.into(), root.name_span());
        }
    }
    documents.extend(generated);
}

/// A document that exists already, as in the output of `hafen render`, is not generated again. One of the same name
/// that says something else is later reported as a duplicate.
fn document_dedup_key(root: &YamlNode) -> String {
    let fields = ["agent", "params", "resource", "with", "first", "then"]
        .map(|field| root.get_path(&["spec", field]).map(to_json));
    json!([root.str_at(&["kind"]), root.name(), fields]).to_string()
}

/// The services whose node a written Colocation decides.
fn colocated_services<'a>(roots: &[&'a YamlNode]) -> BTreeSet<&'a str> {
    let mut services = BTreeSet::new();
    for root in roots.iter().filter(|root| root.kind() == Some(Kind::Colocation)) {
        if let Some(resource) = root.str_at(&["spec", "resource"])
            && root.name() != Some(&service_colocation_name(resource))
        {
            services.insert(resource);
        }
        for set in items(root.get_path(&["spec", "sets"])) {
            services.extend(strings(set.get("members")));
        }
    }
    services
}

fn service_colocation_name(service: &str) -> String {
    format!("{service}-volumes")
}

fn shared_group_resource_name(group: &str) -> String {
    format!("{group}-lvm")
}

#[derive(Default)]
struct Expansion<'a> {
    colocated_services: BTreeSet<&'a str>,
    /// For each service, group or clone, the resource with which its storage is placed.
    placed_with: BTreeMap<&'a str, String>,
    documents: Vec<(usize, YamlDocument)>,
}

impl<'a> Expansion<'a> {
    fn add(&mut self, file: usize, entry: &VolumeEntry<'_>, kind: Kind, name: &str, spec: &Value) {
        self.documents.push((file, new_document(kind, name, spec, key_span(entry))));
    }

    fn add_order(&mut self, file: usize, entry: &VolumeEntry<'_>, first: &str, then: &str) {
        let spec = json!({ "first": { "resource": first }, "then": { "resource": then } });
        self.add(file, entry, Kind::Order, &format!("{first}-before-{then}"), &spec);
    }

    fn add_colocation(&mut self, file: usize, entry: &VolumeEntry<'_>, name: &str, resource: &str, with: &str) {
        self.add(file, entry, Kind::Colocation, name, &json!({ "resource": resource, "with": { "resource": with } }));
    }

    /// Keeps a piece of storage on the node of the entry's service.
    fn place(&mut self, file: usize, entry: &VolumeEntry<'a>, storage: &str) {
        let service = entry.service.outermost_name();
        let members = entry.service.group_members();
        let is_colocated =
            members.chain([service, entry.service.name]).any(|name| self.colocated_services.contains(name));
        let first_choice = if is_colocated { service } else { storage };
        let with = self.placed_with.entry(service).or_insert_with(|| first_choice.to_owned()).clone();
        if with == storage {
            self.add_colocation(file, entry, &service_colocation_name(service), service, storage);
        } else {
            self.add_colocation(file, entry, &format!("{storage}-with-{with}"), storage, &with);
        }
    }

    fn add_shared_group(&mut self, file: usize, entry: &VolumeEntry<'a>, entries: &[(usize, VolumeEntry<'a>)]) {
        let Some(group) = entry.raw.shared_group.as_ref().map(|group| &group.0) else { return };
        let all_entries = entries.iter().map(|(_, entry)| entry);
        let users = Vec::from_iter(all_entries.filter(|other| other.raw.shared_group == entry.raw.shared_group));
        let name = shared_group_resource_name(group);
        let params = json!({ "vgname": group, "vg_access_mode": "system_id" });
        self.documents.push((file, resource_document(&name, "ocf:heartbeat:LVM-activate", params, &users)));
        self.place(file, entry, &name);
        self.add_order(file, entry, &name, &entry.name());
        if entry.raw.reserve == Some(true) {
            let reservation = format!("{group}-reservation");
            self.documents
                .push((file, resource_document(&reservation, RESERVATION_AGENT, json!({ "vgname": group }), &users)));
            self.add_order(file, entry, &reservation, &name);
            self.add_colocation(file, entry, &format!("{reservation}-with-{name}"), &reservation, &name);
        }
    }

    fn add_volume(&mut self, file: usize, entry: &VolumeEntry<'a>) {
        let Some(document) = volume_document(entry) else { return };
        self.documents.push((file, document));
        let storage = outermost_name(entry);
        let service = entry.service;
        if storage != entry.name() {
            self.add(file, entry, Kind::Clone, &storage, &json!({ "resource": entry.name(), "interleave": true }));
        }
        self.place(file, entry, &storage);
        self.add_order(file, entry, &storage, service.clone.and_then(YamlNode::name).unwrap_or(service.name));
        for outer in service.volumes().iter().filter(|outer| is_mounted_inside(entry, outer)) {
            self.add_order(file, entry, &outermost_name(outer), &storage);
        }
        if entry.raw.reserve == Some(true)
            && entry.raw.shared_group.is_none()
            && let Some(device) = &entry.raw.device
        {
            let reservation = format!("{storage}-reservation");
            self.documents.push((
                file,
                resource_document(&reservation, RESERVATION_AGENT, json!({ "devices": device }), &[entry]),
            ));
            self.place(file, entry, &reservation);
            self.add_order(file, entry, &reservation, &storage);
        }
    }
}

/// The name of a volume's resource, or of its clone.
fn outermost_name(entry: &VolumeEntry<'_>) -> String {
    if entry.service.clone.is_some() { format!("{}-mounts", entry.name()) } else { entry.name() }
}

fn is_mounted_inside(inner: &VolumeEntry<'_>, outer: &VolumeEntry<'_>) -> bool {
    inner.directory().zip(outer.directory()).is_some_and(|(inner, outer)| inner != outer && inner.starts_with(outer))
}

fn key_span(entry: &VolumeEntry<'_>) -> SourceSpan {
    let written = entry.service.root.get_path(&["spec", "volumes"]).and_then(|volumes| volumes.entry(entry.key));
    written.map_or(entry.node.span, |written| written.key_span)
}

/// None if the entry names no storage.
fn volume_document(entry: &VolumeEntry<'_>) -> Option<YamlDocument> {
    let raw = &entry.raw;
    let (agent, mut params) = match entry.location() {
        Some(location) => {
            (VOLUME_AGENT, json!({ "disk": entry.disk_id(), "device": location.device_path(&entry.disk_id()) }))
        }
        // The default of `force_unmount` would hang while the server is away.
        None => (
            "ocf:heartbeat:Filesystem",
            json!({ "device": raw.source.as_ref()?, "directory": raw.path.as_ref()?, "force_unmount": "safe" }),
        ),
    };
    if let Some(directory) = entry.directory() {
        params["directory"] = directory.to_string_lossy().into();
        params["fstype"] = entry.file_system_type().into();
    }
    if let Some(options) = &raw.options {
        // `mount` would take a space for a part of the next option.
        params["options"] = Vec::from_iter(options.split(',').map(str::trim)).join(",").into();
    }
    for (name, value) in [("owner", &raw.owner), ("group", &raw.group), ("mode", &raw.mode)] {
        if agent == VOLUME_AGENT
            && let Some(value) = value
        {
            params[name] = value.0.as_str().into();
        }
    }
    let mut document = resource_document(&entry.name(), agent, params, &[entry]);
    for (field, param) in [("path", "directory"), ("device", "device"), ("source", "device")] {
        if let Some(written) = entry.node.get(field)
            && let Some(generated) = document.root.get_path_mut(&["spec", "params", param])
        {
            generated.span = written.span;
        }
    }
    Some(document)
}

/// A resource that the volumes in `users` need. There must be at least one.
fn resource_document(name: &str, agent: &str, params: Value, users: &[&VolumeEntry<'_>]) -> YamlDocument {
    // A start may replay a journal, and a stop writes the cache. iSCSI waits two minutes for a lost path.
    let operations =
        json!({ "start": { "timeout": "5m" }, "stop": { "timeout": "3m" }, "monitor": { "timeout": "150s" } });
    let spec = json!({ "agent": agent, "params": params, "operations": operations, "migratable": false });
    let first_user = users[0];
    let mut document = new_document(Kind::Resource, name, &spec, key_span(first_user));
    copy_entries(first_user.node, &["operations"], &mut document.root);
    for field in FIELDS_COPIED_FROM_SERVICE {
        let value = first_user.service.setting(field).map(to_json);
        let is_role = value.as_ref().is_some_and(|value| value == "Promoted" || value == "Unpromoted");
        if !is_role
            && users.iter().all(|user| user.service.setting(field).map(to_json) == value)
            && let Some(root) = first_user.service.document_with(field)
        {
            copy_fields(root, &[field], &mut document.root);
        }
    }
    document
}
