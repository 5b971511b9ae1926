//! Exports a running cluster as a document that may be given away: with its manifests, and without secrets.
//!
//! The export is a [`StateDocument`] in which [`REDACTED`] replaces three things: values whose name marks them as
//! secrets, passwords within addresses and settings, and every other occurrence of these strings. When the document is
//! read, a redacted value is restored from the caller's manifests, if the rest of the string matches.
//!
//! Invariant: read together with the target's own manifests, the document gives the same state again, as far as a
//! document can hold it.
//!
//! The export does not detect a secret whose parameter name does not mark it as one.

use super::sections::ExportedSections;
use crate::deploy::upload::spec_to_chunks;
use crate::{DiskRecord, FileReports, PrimaryRecord, State, StateDocument, StateDocumentError, Target, UpdateRecord};
use hafen_model::spec::guest::{Guest, GuestSpecs};
use hafen_model::text::redact::{REDACTED, SecretRedactor};
use hafen_model::{
    AgentRef, AgentTraits, Balancing, DiskId, FileSets, InstanceDefinition, LogIndex, ManifestListing, MonitorDepths,
    Pair, ResourceId, Revision, Spec, UpdatePolicy,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The JSON names of fields with text from people or agents. Such text may repeat a secret.
const FREE_TEXT_FIELDS: [&str; 12] = [
    "Unfit",
    "Refused",
    "note",
    "trouble",
    "text",
    "reason",
    "why",
    "lastFailure",
    "last_failure",
    "Failed",
    "Unknown",
    "by",
];

/// Names of maps whose keys and values come from people or agents.
const USER_DEFINED_MAP_FIELDS: [&str; 4] = ["params", "attributes", "permanentAttributes", "permanent_attributes"];

/// The target that a cluster follows, with its manifests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ExportedTarget {
    pub revision: Revision,
    pub accepted_at: LogIndex,
    pub accepted_ms: u64,
    pub by: String,
    /// The resolved manifests.
    pub spec: Spec,
    /// The metadata of the agents that the manifests name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub agents: BTreeMap<AgentRef, AgentTraits>,
    /// The check level (`OCF_CHECK_LEVEL`) of each resource's monitors.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub depths: BTreeMap<ResourceId, MonitorDepths>,
    /// The Cluster's `pair`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pair: Option<Pair>,
    /// The `update` of each clone that has one.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub update_policies: BTreeMap<ResourceId, UpdatePolicy>,
    /// The rolling updates that have begun.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub updates: BTreeMap<ResourceId, UpdateRecord>,
    /// The Balancers and gates.
    #[serde(default, skip_serializing_if = "Balancing::is_empty")]
    pub balancing: Balancing,
    /// The file sets, without the contents of their templates.
    #[serde(default, skip_serializing_if = "FileSets::is_empty")]
    pub files: FileSets,
    /// The status of each file set on each node.
    #[serde(rename = "fits", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub file_reports: FileReports,
    /// Which replicas have the newest data.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub primaries: BTreeMap<ResourceId, PrimaryRecord>,
    /// The last definitions of those `primaries` that were removed from git. They may return under another name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removed_definitions: BTreeMap<ResourceId, InstanceDefinition>,
    /// The settings of each `VirtualMachine` beyond those that every resource has.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub guests: BTreeMap<ResourceId, Arc<Guest>>,
    /// The settings with which each guest was started.
    #[serde(rename = "started", default, skip_serializing_if = "BTreeMap::is_empty")]
    pub started_guests: BTreeMap<ResourceId, Arc<Guest>>,
    /// The disks of guests.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub disks: BTreeMap<DiskId, DiskRecord>,
    /// The other records and settings that plans depend on.
    #[serde(default, skip_serializing_if = "ExportedSections::is_empty")]
    pub sections: ExportedSections,
    /// The documents of the manifests as they are written, with their file positions.
    #[serde(default)]
    pub documents: ManifestListing,
}

impl ExportedTarget {
    /// serde accepts any JSON as a section, so each document must pass this before it is used.
    pub(crate) fn check_sections(&self) -> Result<(), StateDocumentError> {
        let result = self.sections.restore_into(&mut State::default(), &mut self.spec.clone());
        result.map_err(|error| StateDocumentError::Json(error.to_string()))
    }

    /// Makes the exported commit the target of `state`, and restores the records that were exported with it. Returns
    /// its spec.
    pub(crate) fn insert_into(&self, state: &mut State) -> Spec {
        let mut spec = Spec {
            agents: self.agents.clone(),
            depths: self.depths.clone(),
            updates: self.update_policies.clone(),
            balancing: self.balancing.clone(),
            files: Arc::new(self.files.clone()),
            guests: GuestSpecs { all: self.guests.clone(), ..GuestSpecs::default() },
            ..self.spec.clone()
        };
        spec.cluster.pair = self.pair.clone();
        state.file_reports = self.file_reports.clone();
        state.primaries = self.primaries.clone();
        for (name, definition) in &self.removed_definitions {
            let digest = state.store_definition(definition.clone());
            if let Some(record) = state.primaries.get_mut(name) {
                record.definition = Some(digest);
            }
        }
        state.started_guests = self.started_guests.clone();
        state.disks = self.disks.clone();
        state.updates = self.updates.clone();
        self.sections.restore_into(state, &mut spec).expect("`check_sections` has passed");
        state.store_target_definitions(&spec);
        let (digest, _) = spec_to_chunks(&spec);
        state.target = Some(Target {
            revision: self.revision.clone(),
            spec: digest,
            accepted_at: self.accepted_at,
            accepted_ms: self.accepted_ms,
            by: self.by.clone(),
        });
        state.specs.insert(digest, Arc::new(spec.clone()));
        spec
    }
}

impl StateDocument {
    /// Exports a state with its target, and without secrets. `documents` lists the target's manifests as they are
    /// written in git.
    ///
    /// # Errors
    ///
    /// Fails if redacting a secret has changed a string with a fixed syntax, so that the document cannot be parsed
    /// again.
    pub fn export(state: &State, documents: &ManifestListing) -> Result<Self, StateDocumentError> {
        let params = state.definitions.values().flat_map(|definition| &definition.resource.params);
        let devices = state.spec().into_iter().flat_map(|spec| spec.devices.values());
        let all_params = params.chain(devices.flat_map(|device| &device.params));
        let fields = all_params.map(|(name, text)| (name.as_str(), text.as_str())).chain(documents.fields());
        let redactor = SecretRedactor::from_fields(fields);
        // These texts have no field name by which `redact_json` could find them.
        let mut state = state.clone();
        for reason in state.distrusted_devices.values_mut().flat_map(BTreeMap::values_mut) {
            *reason = redactor.redact_field("reason", reason);
        }
        let mut document = Self::from_state(&state);
        document.target = state.target.as_ref().zip(state.spec()).map(|(target, spec)| ExportedTarget {
            revision: target.revision.clone(),
            accepted_at: target.accepted_at,
            accepted_ms: target.accepted_ms,
            by: target.by.clone(),
            spec: Spec::clone(spec),
            agents: spec.agents.clone(),
            depths: spec.depths.clone(),
            pair: spec.cluster.pair.clone(),
            update_policies: spec.updates.clone(),
            updates: state.updates.clone(),
            balancing: spec.balancing.clone(),
            files: spec.files.for_planner(),
            file_reports: state.file_reports.clone(),
            primaries: state.primaries.clone(),
            removed_definitions: removed_definitions(&state, spec),
            guests: spec.guests.all.clone(),
            started_guests: state.started_guests.clone(),
            disks: state.disks.clone(),
            sections: ExportedSections::new(&state, spec),
            documents: documents.redacted(),
        });
        if document.target.is_some() {
            document.origin = None;
        }
        document.redact_encrypted_secrets();
        let mut document_json = serde_json::to_value(&document)?;
        redact_json(&mut document_json, "", JsonTextOrigin::Field, &redactor);
        Self::parse(&document_json.to_string())
    }

    /// Removes the ciphertext of encrypted secrets, because somebody could keep the export and decrypt the secrets if a
    /// key leaks later. The part that is used to compare two secrets stays.
    fn redact_encrypted_secrets(&mut self) {
        let mut secrets = Vec::new();
        for claim in &mut self.claims {
            for definition in claim.definition.iter_mut().chain(&mut claim.reload) {
                secrets.extend(definition.resource.secrets.values_mut());
            }
        }
        if let Some(target) = &mut self.target {
            for resource in target.spec.resources.values_mut() {
                secrets.extend(resource.secrets.values_mut());
            }
            for definition in target.removed_definitions.values_mut() {
                secrets.extend(definition.resource.secrets.values_mut());
            }
            for device in target.spec.devices.values_mut() {
                secrets.extend(device.secrets.values_mut());
            }
        }
        for document in self.nodes.values_mut().filter_map(|node| node.document.as_mut()) {
            for device in document.devices.values_mut() {
                secrets.extend(device.secrets.values_mut());
            }
        }
        for secret in secrets {
            *secret = secret.redacted();
        }
    }

    /// Replaces redacted parameter values with the real values from this spec.
    pub(crate) fn restore_redacted(&mut self, spec: &Spec) {
        for claim in &mut self.claims {
            let Some(spec_resource) = spec.resources.get(&claim.instance.resource) else { continue };
            for definition in claim.definition.iter_mut().chain(&mut claim.reload) {
                restore_params(&mut definition.resource.params, &spec_resource.params);
            }
        }
        let Some(target) = &mut self.target else { return };
        for (name, resource) in &mut target.spec.resources {
            if let Some(spec_resource) = spec.resources.get(name) {
                restore_params(&mut resource.params, &spec_resource.params);
            }
        }
        for (name, device) in &mut target.spec.devices {
            if let Some(spec_device) = spec.devices.get(name) {
                restore_params(&mut device.params, &spec_device.params);
            }
        }
    }
}

fn removed_definitions(state: &State, spec: &Spec) -> BTreeMap<ResourceId, InstanceDefinition> {
    let mut definitions = BTreeMap::new();
    for (name, record) in state.primaries.iter().filter(|(name, _)| !spec.resources.contains_key(*name)) {
        if let Some(definition) = record.definition.and_then(|digest| state.definitions.get(&digest)) {
            definitions.insert(name.clone(), InstanceDefinition::clone(definition));
        }
    }
    definitions
}

/// Replaces each redacted parameter with its value in the manifests, if redacting that value gives the same text.
fn restore_params(params: &mut BTreeMap<String, String>, spec_params: &BTreeMap<String, String>) {
    let redactor = SecretRedactor::from_fields(spec_params.iter().map(|(name, text)| (name.as_str(), text.as_str())));
    for (name, text) in params {
        if text.contains(REDACTED)
            && let Some(spec_value) = spec_params.get(name)
            && redactor.redact_field(name, spec_value) == *text
        {
            *text = spec_value.clone();
        }
    }
}

/// Where a string in an exported JSON document comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum JsonTextOrigin {
    /// A field of a hafen type.
    Field,
    /// A value in a map such as `params`, whose keys and values come from people or agents.
    UserDefinedMap,
}

/// Hides the secrets in a JSON value. The recursion is bounded, because hafen's types have a limited depth.
fn redact_json(value: &mut Value, name: &str, origin: JsonTextOrigin, redactor: &SecretRedactor) {
    match value {
        Value::String(text) if origin == JsonTextOrigin::UserDefinedMap || FREE_TEXT_FIELDS.contains(&name) => {
            *text = redactor.redact_field(name, text)
        }
        // The other fields hold names, states and file positions. Only passwords in addresses and settings are hidden
        // there.
        Value::String(text) => *text = hafen_model::text::redact::redact(text),
        Value::Array(items) => {
            for item in items {
                redact_json(item, name, origin, redactor);
            }
        }
        Value::Object(fields) => {
            let origin = if USER_DEFINED_MAP_FIELDS.contains(&name) {
                JsonTextOrigin::UserDefinedMap
            } else {
                JsonTextOrigin::Field
            };
            for (key, value) in fields {
                redact_json(value, key, origin, redactor);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
