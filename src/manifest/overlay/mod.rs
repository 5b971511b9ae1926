//! Applies Overlay documents, with which several clusters share manifests. An Overlay names shared directories (its
//! bases), patches their documents, and sets the values of typed variables.
//!
//! This module applies the Overlay documents to the other documents. The result is the documents of one cluster, as if
//! they had been written out in full, and later steps see only this result. If there is no Overlay, the documents stay
//! unchanged, and `${` is normal text.
//!
//! First `layers` finds the files of each base, and `variables` replaces each `${name}` by its value. Then `patches`
//! changes and removes documents of the bases. Finally [`coerce_to_schema`] converts numbers to strings in fields that
//! need a string.
//!
//! Invariants: every value keeps its source span, even in another file, and records which variable or patch produced it
//! ([`Provenance`]). Findings, `hafen diff` and `hafen render` use this to show where a value comes from. If an overlay
//! has an error, there is no result. Values are only inserted: they are not evaluated, and variables inside values are
//! not replaced.
//!
//! Deliberately absent: conditions, loops, changes inside lists (a patch replaces the whole list), variables in keys.

mod layers;
mod patches;
mod raw;
mod variables;

use super::SourceFile;
use super::document;
use super::findings::{Code, FindingReport};
use super::schema::json_schema::ManifestSchemas;
use super::schema::structure;
use super::yaml::tree::{SourceSpan, YamlDocument, YamlNode, YamlValue};
use serde_json::Value as Json;

pub use layers::{add_overlay_base_files, cluster_dirs};
pub(super) use raw::RawOverlay;

/// The maximum number of variable substitutions, and of patched fields, in one cluster. The limit is high enough for
/// 10,000 documents with 20 changes each.
const MAX_OVERLAY_CHANGES: usize = 200_000;

/// Records that a value in a document comes from an overlay variable or patch.
#[derive(Debug, Clone)]
pub(super) struct Provenance {
    /// The file index and span at which the value is used: the `${name}` reference, or the name of the patched
    /// document.
    pub used_at: (usize, SourceSpan),
    pub kind: ProvenanceKind,
}

#[derive(Debug, Clone)]
pub(super) enum ProvenanceKind {
    /// The value comes from a variable, or from the variable's default.
    Variable { name: String, is_default: bool },
    /// The value is a string into which variables were interpolated. `variables` has the name of each, with the file
    /// index and span of its value.
    Text { original_text: String, variables: Vec<(String, (usize, SourceSpan))> },
    /// The value comes from a patch. `target` is the kind and name of the patched document.
    Patch { target: String },
}

impl Provenance {
    /// A note for findings that names the origin of the value.
    pub fn describe(&self, format_location: impl Fn(usize, SourceSpan) -> String) -> String {
        let used_at = format_location(self.used_at.0, self.used_at.1);
        match &self.kind {
            ProvenanceKind::Variable { name, .. } => format!("the value comes from `{name}`, used at {used_at}"),
            ProvenanceKind::Text { original_text, variables } => {
                let mut descriptions = Vec::new();
                for (name, (file, span)) in variables {
                    descriptions.push(format!("`{name}` is set at {}", format_location(*file, *span)));
                }
                format!("the value comes from `{original_text}`: {}", descriptions.join(", "))
            }
            ProvenanceKind::Patch { target } => format!("the value comes from a patch of {target} at {used_at}"),
        }
    }
}

/// One Overlay document.
pub(super) struct OverlayDocument {
    /// The index of the file in the list of source files.
    file: usize,
    root: YamlNode,
    spec: RawOverlay,
}

/// Applies all bases, variables and patches, and returns the resulting documents of one cluster. The Overlay documents
/// themselves are not included.
pub(super) fn apply_overlays(
    files: &[&SourceFile],
    documents: Vec<(usize, YamlDocument)>,
    report: &mut FindingReport,
) -> Vec<(usize, YamlDocument)> {
    if !documents.iter().any(|(_, document)| layers::is_overlay(&document.root)) {
        return documents;
    }
    let schemas = ManifestSchemas::generate();
    merge_layers(files, documents, &schemas, report).unwrap_or_default()
}

fn merge_layers(
    files: &[&SourceFile],
    documents: Vec<(usize, YamlDocument)>,
    schemas: &ManifestSchemas,
    report: &mut FindingReport,
) -> Option<Vec<(usize, YamlDocument)>> {
    let were_all_files_read = !report.has_errors();
    let (overlays, documents): (Vec<_>, Vec<_>) =
        documents.into_iter().partition(|(_, document)| layers::is_overlay(&document.root));
    let parsed_overlays: Vec<Option<OverlayDocument>> =
        overlays.into_iter().map(|(file, document)| read_overlay(schemas, file, document, report)).collect();
    let mut overlays: Vec<OverlayDocument> = parsed_overlays.into_iter().collect::<Option<_>>()?;
    let mut layers = layers::build_layers(files, &overlays, documents, report)?;
    let overlay_base_files = layers::overlay_base_files(&layers, &overlays);

    let mut variables = variables::collect_variables(&layers, &overlays, report);
    for (file, document) in layers.iter_mut().flat_map(|layer| &mut layer.documents) {
        // If a reference cannot be replaced, mark the document as incomplete, so that missing fields are not reported.
        document.is_truncated |= !variables.substitute(*file, &mut document.root, report);
    }
    for overlay in &mut overlays {
        substitute_in_patches(overlay, &mut variables, report);
    }

    variables.report_unused(report);
    let mut provenances = variables.into_provenances();

    let mut merged_layers: Vec<Vec<(usize, YamlDocument)>> = Vec::new();
    for layer in layers {
        let mut documents: Vec<(usize, YamlDocument)> = Vec::new();
        for base in layer.bases {
            documents.append(&mut merged_layers[base]);
        }
        if let Some(overlay) = layer.overlay {
            patches::apply(
                &mut documents,
                &overlays[overlay],
                &layer.documents,
                were_all_files_read,
                &mut provenances,
                report,
            );
        }
        documents.extend(layer.documents);
        merged_layers.push(documents);
    }
    let mut documents = merged_layers.pop().unwrap_or_default();
    for (_, document) in &mut documents {
        if let Some(kind) = document.root.kind() {
            coerce_to_schema(schemas, schemas.for_kind(kind), &mut document.root);
        }
    }
    report.set_overlay_origins(provenances, overlay_base_files);
    Some(documents)
}

/// Replaces the variables in the `labels` and the `spec` of each patch.
fn substitute_in_patches(
    overlay: &mut OverlayDocument,
    variables: &mut variables::OverlayVariables,
    report: &mut FindingReport,
) {
    let Some(YamlNode { value: YamlValue::List(patches), .. }) = overlay.root.get_path_mut(&["spec", "patches"]) else {
        return;
    };
    for patch in patches {
        for section_name in ["labels", "spec"] {
            if let Some(section) = patch.get_path_mut(&[section_name])
                && !variables.substitute(overlay.file, section, report)
            {
                // A variable could not be replaced, which is already reported. Empty this section of the patch, so
                // that it changes nothing.
                section.value = YamlValue::Map(Vec::new());
            }
        }
    }
}

/// Checks and deserializes one Overlay document. Returns `None` if it has errors, which are in the report.
fn read_overlay(
    schemas: &ManifestSchemas,
    file: usize,
    document: YamlDocument,
    report: &mut FindingReport,
) -> Option<OverlayDocument> {
    let root = document.root;
    let kind = document::check_api_version_and_kind(file, &root, document.has_errors, report)?;
    if document.has_errors || !structure::check(schemas, schemas.for_kind(kind), file, &root, report) {
        return None;
    }
    let spec = root.get("spec")?;
    match serde_json::from_value(structure::to_json(spec)) {
        Ok(spec) => Some(OverlayDocument { file, root, spec }),
        Err(error) => {
            report.add(Code::WrongType, file, spec.short_span(), error.to_string(), None);
            None
        }
    }
}

/// Converts values that came from variables or patches to the type that the schema expects. For example, a number
/// becomes a string in a string field.
fn coerce_to_schema(schemas: &ManifestSchemas, schema: &Json, node: &mut YamlNode) {
    let schema = schemas.resolve_ref(schema);
    match &mut node.value {
        YamlValue::Scalar(scalar) => {
            let needs_string = schemas.type_of(schema) == Some("string") || schema.get("oneOf").is_some();
            if needs_string && node.span.provenance_id != 0 {
                scalar.is_plain = false;
            }
        }
        YamlValue::Map(entries) => {
            let schema = any_of_branch_with_type(schemas, schema, "object");
            let additional_schema = schema.get("additionalProperties").filter(|schema| schema.is_object());
            for entry in entries {
                if let Some(field_schema) = schema["properties"].get(&entry.key.text).or(additional_schema) {
                    coerce_to_schema(schemas, field_schema, &mut entry.value);
                }
            }
        }
        YamlValue::List(items) => {
            let Some(item_schema) = any_of_branch_with_type(schemas, schema, "array").get("items") else { return };
            for item in items {
                coerce_to_schema(schemas, item_schema, item);
            }
        }
    }
}

/// The branch of an `anyOf` that has this type, or the schema itself if there is none.
fn any_of_branch_with_type<'a>(schemas: &'a ManifestSchemas, schema: &'a Json, type_name: &str) -> &'a Json {
    for alternative in schema["anyOf"].as_array().into_iter().flatten() {
        if schemas.type_of(alternative) == Some(type_name) {
            return schemas.resolve_ref(alternative);
        }
    }
    schema
}

#[cfg(test)]
mod tests;
