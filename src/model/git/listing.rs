//! A listing of manifests as they were written: every field of every document, with its file and line.

use crate::text::redact::{REDACTED, SecretRedactor, redact_urls};
use crate::{Kind, Origin};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The documents of a tree of manifests, as written: without defaults, and with references left as names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ManifestListing {
    /// All documents, by kind and then by name.
    pub objects: BTreeMap<Kind, BTreeMap<String, ListedDocument>>,
}

/// One document in a listing of manifests, with the fields that it sets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ListedDocument {
    /// The file and line of the document's name.
    #[serde(rename = "at")]
    pub origin: Origin,
    /// The fields by their path. Paths are relative to `spec` (`params.ip`), except for those in `metadata`
    /// (`metadata.labels.rack`).
    pub fields: BTreeMap<String, ListedField>,
}

/// One field in a listing of manifests. Its value is a scalar or a list of scalars, formatted as a string.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ListedField {
    pub value: String,
    /// The last part of the field's path. It decides whether the value is secret.
    pub name: String,
    #[serde(rename = "at")]
    pub origin: Origin,
}

/// This `key` only says which value of a SOPS file is meant.
fn is_sops_key(path: &str) -> bool {
    path.ends_with(".sops.key")
}

impl ManifestListing {
    /// The same listing without secret values.
    pub fn redacted(&self) -> Self {
        let redactor = SecretRedactor::from_fields(self.fields());
        let mut redacted_listing = self.clone();
        let objects =
            redacted_listing.objects.values_mut().flat_map(|documents_by_name| documents_by_name.values_mut());
        for (path, field) in objects.flat_map(|document| &mut document.fields) {
            if is_sops_key(path) {
                continue;
            }
            field.value = redactor.redact_field(&field.name, &field.value);
            // Whoever knows the URL of a webhook can use it, and any part of the URL may be the secret.
            if path.starts_with("notify[") || path.starts_with("deadMansSwitch.") {
                field.value = redact_urls(&field.value);
            }
            // A token may have been pasted into a template.
            if path.starts_with("notify[") && (path.contains("].headers") || path.ends_with("].body")) {
                field.value = REDACTED.to_owned();
            }
        }
        redacted_listing
    }

    /// The name and the value of every field that may be secret.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        let fields = self.documents().flat_map(|(_, _, document)| &document.fields);
        fields.filter(|(path, _)| !is_sops_key(path)).map(|(_, field)| (field.name.as_str(), field.value.as_str()))
    }

    /// All documents with their kinds and names, in order.
    pub fn documents(&self) -> impl Iterator<Item = (Kind, &String, &ListedDocument)> {
        self.objects.iter().flat_map(|(kind, documents_by_name)| {
            documents_by_name.iter().map(move |(name, document)| (*kind, name, document))
        })
    }

    pub fn get(&self, kind: Kind, name: &str) -> Option<&ListedDocument> {
        self.objects.get(&kind)?.get(name)
    }
}
