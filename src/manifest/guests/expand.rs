//! Expands a VirtualMachine into a Resource with its files, and a Location if its disks are on certain nodes.
//!
//! Fields that are copied from the VirtualMachine keep their source spans. Generated fields get the span of the
//! VirtualMachine's name. All findings therefore point into the VirtualMachine document.

use super::{FirstVersionGuests, GuestDocument, cloud_init, domain, hardware_version, read_template};
use crate::SourceFile;
use crate::generated::{copy_fields, document_roots_of_kind, new_document, parse_spec};
use crate::schema::guest::RawVirtualMachine;
use crate::schema::raw::RawCluster;
use crate::yaml::tree::{SourceSpan, YamlDocument, YamlNode};
use hafen_model::spec::guest::{GUEST_AGENT, domain_path, network_config_path, user_data_path, vendor_data_path};
use hafen_model::watchdog::WATCHDOG_AGENT;
use hafen_model::{Kind, duration};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// The fields of a VirtualMachine that are copied unchanged into the generated Resource.
const FIELDS_COPIED_TO_RESOURCE: [&str; 15] = [
    "health",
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
/// The memory overhead of QEMU for each guest, in MiB.
const QEMU_OVERHEAD_MIB: u64 = 128;
/// The time for a forced power-off. It is added to the guest's `shutdownTimeout` to get the timeout of the stop
/// operation.
const POWER_OFF_TIMEOUT: Duration = Duration::from_secs(30);

/// A guest with a health check has started only when the check passes, and its first boot can take minutes.
const START_TIMEOUT_WITH_HEALTH_CHECK: &str = "10m";
/// With a monitor every 10 s, a guest that reboots by itself has three minutes to pass its health check again.
const DEFAULT_HEALTH_CHECK_FAILURES: u32 = 18;

/// Facts from the Cluster, Node and FencingDevice documents that affect how every VirtualMachine is expanded.
struct GuestExpansionContext {
    nodes: BTreeSet<String>,
    has_memory_capacity: bool,
    /// Whether guests default to `quorumLoss: Freeze`, and so keep running without quorum. True if the Cluster sets no
    /// `quorumLoss` and there is no watchdog device, which would require guests to stop.
    defaults_to_quorum_loss_freeze: bool,
}

impl GuestExpansionContext {
    fn new(documents: &[(usize, YamlDocument)], cluster: Option<&RawCluster>) -> Self {
        let nodes = document_roots_of_kind(documents, Kind::Node);
        let devices = document_roots_of_kind(documents, Kind::FencingDevice);
        let has_watchdog = devices.iter().any(|(_, root)| root.str_at(&["spec", "agent"]) == Some(WATCHDOG_AGENT));
        Self {
            nodes: nodes.iter().filter_map(|(_, root)| root.name()).map(str::to_owned).collect(),
            has_memory_capacity: nodes.iter().any(|(_, root)| root.get_path(&["spec", "capacity", "memory"]).is_some()),
            defaults_to_quorum_loss_freeze: !has_watchdog && !cluster.is_some_and(has_quorum_loss_setting),
        }
    }
}

fn has_quorum_loss_setting(cluster: &RawCluster) -> bool {
    cluster.quorum_loss.is_some() || cluster.defaults.as_ref().is_some_and(|defaults| defaults.quorum_loss.is_some())
}

/// Generates the Resource, and the Location if one is needed, for each VirtualMachine. Documents that already exist, as
/// in the output of `hafen render`, are not generated again.
pub fn expand(
    files: &[&SourceFile],
    documents: &[(usize, YamlDocument)],
    first_version_guests: &FirstVersionGuests,
) -> Vec<(usize, YamlDocument)> {
    let guests = document_roots_of_kind(documents, Kind::VirtualMachine);
    if guests.is_empty() {
        return Vec::new();
    }
    let cluster_root = document_roots_of_kind(documents, Kind::Cluster).first().map(|(_, root)| *root);
    let cluster_name = cluster_root.and_then(YamlNode::name).unwrap_or_default();
    let cluster: Option<RawCluster> = cluster_root.and_then(parse_spec);
    let context = GuestExpansionContext::new(documents, cluster.as_ref());
    let existing_documents: BTreeSet<_> =
        documents.iter().map(|(_, document)| document_dedup_key(&document.root)).collect();
    let mut generated_documents = Vec::new();
    let mut seen_names = BTreeSet::new();
    for (file, root) in guests {
        let Some(name) = root.name() else { continue };
        if !seen_names.insert(name) {
            continue;
        }
        let mut new_documents = Vec::new();
        if let Some(raw) = parse_spec::<RawVirtualMachine>(root) {
            let hardware_version = hardware_version(name, &raw, first_version_guests);
            let guest = GuestDocument { name, raw: &raw, cluster_name, cluster: cluster.as_ref(), hardware_version };
            let generated_files = files_field(&guest, read_user_data(files, file, root).as_deref());
            new_documents.push(resource_document(root, &guest, generated_files, &context));
            new_documents.extend(location_document(root.name_span(), &guest, &context));
        } else {
            // The VirtualMachine is malformed, which the schema check reports. Generate a placeholder Resource, so that
            // references to its name stay valid.
            new_documents.push(new_document(Kind::Resource, name, &json!({ "agent": GUEST_AGENT }), root.name_span()));
        }
        for document in new_documents {
            if !existing_documents.contains(&document_dedup_key(&document.root)) {
                generated_documents.push((file, document));
            }
        }
    }
    generated_documents
}

/// Two documents with the same kind, name, agent and resource count as the same, so an existing one is not generated
/// again. A document with the same name but another agent or resource does not match, and is later reported as a
/// duplicate name.
fn document_dedup_key(root: &YamlNode) -> [Option<&str>; 4] {
    [root.str_at(&["kind"]), root.name(), root.str_at(&["spec", "agent"]), root.str_at(&["spec", "resource"])]
}

/// The text of the template that `cloudInit` names.
fn read_user_data(files: &[&SourceFile], file: usize, root: &YamlNode) -> Option<String> {
    let path = root.get_path(&["spec", "cloudInit"])?;
    read_template(files, path.span.file_index_or(file), path.as_str()?).map(|(_, text)| text)
}

/// The `files` of a guest's Resource.
fn files_field(guest: &GuestDocument<'_>, user_data: Option<&str>) -> Value {
    let literal_file = |text: String| json!({ "text": text, "delimiters": "None", "mode": "0600" });
    let mut files = json!({});
    files[domain_path(guest.name)] = match &guest.raw.domain {
        Some(template) => json!({ "template": template, "mode": "0600" }),
        None => literal_file(domain::domain_xml(guest)),
    };
    if let Some(template) = &guest.raw.cloud_init {
        let mut file = json!({ "template": template, "mode": "0600" });
        if !guest.hardware_version.is_first() && user_data.is_some_and(cloud_init::is_template_for_cloud_init) {
            file["delimiters"] = "None".into();
        }
        files[user_data_path(guest.name)] = file;
    }
    if let Some(text) = cloud_init::vendor_data(guest) {
        files[vendor_data_path(guest.name)] = literal_file(text);
    }
    if let Some(text) = cloud_init::network_config(guest) {
        files[network_config_path(guest.name)] = literal_file(text);
    }
    files
}

/// Generates the Resource that runs a guest. `root` is the root node of the guest's VirtualMachine document.
fn resource_document(
    root: &YamlNode,
    guest: &GuestDocument<'_>,
    files: Value,
    context: &GuestExpansionContext,
) -> YamlDocument {
    let raw = guest.raw;
    let domain_file = domain_path(guest.name);
    let user_data_file = user_data_path(guest.name);
    let mut spec = json!({
        "agent": GUEST_AGENT,
        "params": { "uuid": guest.uuid() },
        "check": ["virt-xml-validate", domain_file, "domain"],
        "onChange": "Ignore",
        "migratable": guest.is_migratable_by_default(),
        "multipleActive": "StopUnexpected",
        "operations": {
            "start": { "timeout": "2m" },
            "stop": { "timeout": duration::format(guest.shutdown_timeout().saturating_add(POWER_OFF_TIMEOUT)) },
            "migrateTo": { "timeout": "30m" },
            "migrateFrom": { "timeout": "2m" },
        },
    });
    spec["files"] = files;
    if raw.health.is_some() {
        spec["health"]["failures"] = DEFAULT_HEALTH_CHECK_FAILURES.into();
        spec["operations"]["start"]["timeout"] = START_TIMEOUT_WITH_HEALTH_CHECK.into();
    }
    if context.defaults_to_quorum_loss_freeze && raw.inherited().quorum_loss.is_none() {
        spec["quorumLoss"] = "Freeze".into();
    }
    if context.has_memory_capacity {
        spec["utilization"]["memory"] = (raw.memory.0.0 + QEMU_OVERHEAD_MIB).into();
    }
    let mut resource = new_document(Kind::Resource, guest.name, &spec, root.name_span());
    for (field, path) in [("domain", &domain_file), ("cloudInit", &user_data_file)] {
        if let Some(written_node) = root.get_path(&["spec", field])
            && let Some(generated_node) = resource.root.get_path_mut(&["spec", "files", path, "template"])
        {
            generated_node.span = written_node.span;
        }
    }
    copy_fields(root, &FIELDS_COPIED_TO_RESOURCE, &mut resource.root);
    resource
}

/// The Location that keeps a guest on the nodes with its volumes, if it has volumes.
fn location_document(
    span: SourceSpan,
    guest: &GuestDocument<'_>,
    context: &GuestExpansionContext,
) -> Option<YamlDocument> {
    let nodes = guest.eligible_nodes()?;
    // Generate no Location if the volumes share no node or name an unknown node. `guests::check` reports both cases.
    if nodes.is_empty() || !nodes.iter().all(|node| context.nodes.contains(node.as_str())) {
        return None;
    }
    let spec = json!({ "resource": guest.name, "nodes": nodes, "strength": "Required" });
    Some(new_document(Kind::Location, &format!("{}-disks", guest.name), &spec, span))
}
