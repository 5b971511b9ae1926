//! Writes a spec as manifests.
//!
//! The result is a set of files with YAML documents, in the style in which a person would write them. Names are
//! preserved, default values are omitted, and services keep their order. A constraint with resource sets becomes one
//! document.
//!
//! Invariant: loading the files with `manifest::load_for_purpose(Purpose::Plan)` gives the same spec again, apart from
//! the origins (file and line) and the agent metadata.
//!
//! This module only returns the texts. It does not write them to disk, and it does not convert the cluster's state.

mod cluster;
mod constraints;
pub(crate) mod guests;
mod json;
mod resource_defaults;
mod services;
pub(crate) mod yaml;

pub use guests::{DomainXmlReader, GuestConversion, ReadDomainXmlError, UnconvertedGuest};

use super::ResourceSetConstraints;
use cluster::{cluster_to_json, fencing_device_to_json, node_document};
use constraints::constraint_documents;
use hafen_model::{DocumentRef, Kind, Origin, Spec};
use json::document;
use resource_defaults::ClusterResourceDefaults;
use serde_json::{Value, json};
use services::service_documents;
use std::collections::BTreeMap;
use yaml::to_yaml;

/// Writes a spec as manifests. Returns the name and the content of each file. Files without documents are left out.
pub fn to_manifests(spec: &Spec, sets: &ResourceSetConstraints) -> Vec<(&'static str, String)> {
    let cluster_defaults = ClusterResourceDefaults::from_spec(spec);
    assemble_manifest_files(
        spec,
        sets,
        cluster_to_json(&spec.cluster, &cluster_defaults),
        service_documents(spec, &cluster_defaults),
    )
}

/// Like [`to_manifests()`], with a VirtualMachine for each `VirtualDomain` whose domain can be read.
pub fn to_manifests_with_guests(
    spec: &Spec,
    sets: &ResourceSetConstraints,
    read_domain: DomainXmlReader<'_>,
) -> (Vec<(&'static str, String)>, GuestConversion) {
    let cluster_defaults = ClusterResourceDefaults::from_spec(spec);
    let mut cluster = cluster_to_json(&spec.cluster, &cluster_defaults);
    let mut service_docs = service_documents(spec, &cluster_defaults);
    let mut conversion = GuestConversion::default();
    for document in &mut service_docs {
        conversion.convert_document(spec, document, read_domain);
    }
    if let Some(transport) = conversion.migration_transport
        && transport != guests::MigrationTransport::Ssh
    {
        cluster["hosts"] = json!({ "connect": transport });
    }
    (assemble_manifest_files(spec, sets, cluster, service_docs), conversion)
}

fn assemble_manifest_files(
    spec: &Spec,
    sets: &ResourceSetConstraints,
    cluster: Value,
    service_docs: Vec<Value>,
) -> Vec<(&'static str, String)> {
    let devices = spec
        .devices
        .iter()
        .map(|(name, device)| document("FencingDevice", name.as_str(), fencing_device_to_json(device)));
    let nodes = spec.nodes.iter().map(|(name, node)| node_document(name.as_str(), node));
    let files = [
        ("cluster.yaml", vec![document("Cluster", &spec.cluster.name, cluster)]),
        ("fencing.yaml", devices.collect()),
        ("nodes.yaml", nodes.collect()),
        ("resources.yaml", service_docs),
        ("constraints.yaml", constraint_documents(spec, sets)),
    ];
    let mut texts = Vec::new();
    for (name, documents) in files {
        if !documents.is_empty() {
            texts.push((name, documents.iter().map(to_yaml).collect::<Vec<String>>().join("---\n")));
        }
    }
    texts
}

/// The position of each document's name in the files that [`to_manifests()`] returned.
pub fn find_document_positions(files: &[(&'static str, String)]) -> BTreeMap<DocumentRef, Origin> {
    let mut origins = BTreeMap::new();
    for (file, text) in files {
        let mut kind = None;
        for (line, number) in text.lines().zip(1..) {
            if let Some(kind_name) = line.strip_prefix("kind: ") {
                kind = Kind::from_name(kind_name);
            } else if let Some(name) = line.strip_prefix(METADATA_NAME_LINE_PREFIX)
                && let Some(kind) = kind.take()
            {
                let name = serde_json::from_str(name).unwrap_or_else(|_| name.to_owned());
                let origin = Origin {
                    file: (*file).to_owned(),
                    line: number,
                    column: METADATA_NAME_LINE_PREFIX.len() as u32 + 1,
                };
                origins.insert(DocumentRef { kind, name }, origin);
            }
        }
    }
    origins
}

/// The prefix of the YAML line that holds a document's `metadata.name`.
const METADATA_NAME_LINE_PREFIX: &str = "  name: ";
