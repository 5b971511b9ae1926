//! Builds the documents that other documents imply, such as the `IPaddr2` resource of an `address`.

use crate::API_VERSION;
use crate::schema::structure::to_json;
use crate::yaml::tree::{SourceSpan, YamlDocument, YamlEntry, YamlNode, YamlScalar, YamlValue};
use hafen_model::Kind;
use serde_json::{Value as Json, json};

/// The root nodes of all documents of one kind, each with the index of its file.
pub(super) fn document_roots_of_kind(documents: &[(usize, YamlDocument)], kind: Kind) -> Vec<(usize, &YamlNode)> {
    let roots = documents.iter().map(|(file, document)| (*file, &document.root));
    roots.filter(|(_, root)| root.kind() == Some(kind)).collect()
}

/// Builds a generated document. All its keys and values get `span`, so that findings about them point at the field that
/// the document was generated from.
pub(super) fn new_document(kind: Kind, name: &str, spec: &Json, span: SourceSpan) -> YamlDocument {
    let json = json!({ "apiVersion": API_VERSION, "kind": kind.as_str(), "metadata": { "name": name }, "spec": spec });
    YamlDocument { root: json_to_yaml(&json, span), has_errors: false, is_truncated: false }
}

/// The `spec` of a document. Returns `None` if it is malformed, which the schema check reports later.
pub(super) fn parse_spec<T: serde::de::DeserializeOwned>(root: &YamlNode) -> Option<T> {
    // `document` uses the same deserializer, so the code for each type is compiled only once.
    serde_path_to_error::deserialize(to_json(root.get("spec")?)).ok()
}

/// Copies these fields of a written document's `spec` into a generated document, with their source spans. A written
/// value replaces a generated one.
pub(super) fn copy_fields(written: &YamlNode, fields: &[&str], generated: &mut YamlNode) {
    if let Some(written_spec) = written.get("spec") {
        copy_entries(written_spec, fields, generated);
    }
}

/// Like [`copy_fields`], from any map.
pub(super) fn copy_entries(written: &YamlNode, fields: &[&str], generated: &mut YamlNode) {
    let Some(generated_spec) = generated.get_path_mut(&["spec"]) else { return };
    let entries = written.entries_at(&[]).iter().filter(|entry| fields.contains(&entry.key.text.as_str()));
    merge(generated_spec, &YamlNode { span: written.span, value: YamlValue::Map(entries.cloned().collect()) });
}

/// Sets a field of the map at `path`, and replaces the value that it had.
pub(super) fn set_field(root: &mut YamlNode, path: &[&str], key: &str, value: &Json, span: SourceSpan) {
    let Some(YamlNode { value: YamlValue::Map(entries), .. }) = root.get_path_mut(path) else { return };
    let value = json_to_yaml(value, span);
    match entries.iter_mut().find(|entry| entry.key.text == key) {
        Some(entry) => entry.value = value,
        None => entries.push(YamlEntry { key: quoted_scalar(key), key_span: span, value }),
    }
}

/// Like [`set_field`], but keeps a value that the field has.
pub(super) fn set_default(root: &mut YamlNode, path: &[&str], key: &str, value: &Json, span: SourceSpan) {
    if root.get_path(path).is_some_and(|map| map.get(key).is_none()) {
        set_field(root, path, key, value, span);
    }
}

fn merge(generated: &mut YamlNode, written: &YamlNode) {
    let (YamlValue::Map(fields), YamlValue::Map(written_fields)) = (&mut generated.value, &written.value) else {
        return generated.clone_from(written);
    };
    for written_field in written_fields {
        match fields.iter_mut().find(|field| field.key.text == written_field.key.text) {
            Some(field) => merge(&mut field.value, &written_field.value),
            None => fields.push(written_field.clone()),
        }
    }
}

fn json_to_yaml(json: &Json, span: SourceSpan) -> YamlNode {
    let value = match json {
        Json::Object(fields) => {
            let mut entries = Vec::new();
            for (key, value) in fields {
                entries.push(YamlEntry { key: quoted_scalar(key), key_span: span, value: json_to_yaml(value, span) });
            }
            YamlValue::Map(entries)
        }
        Json::Array(items) => YamlValue::List(items.iter().map(|item| json_to_yaml(item, span)).collect()),
        Json::String(text) => YamlValue::Scalar(quoted_scalar(text)),
        other => YamlValue::Scalar(YamlScalar { text: other.to_string(), is_plain: true }),
    };
    YamlNode { span, value }
}

fn quoted_scalar(text: &str) -> YamlScalar {
    YamlScalar { text: text.to_owned(), is_plain: false }
}
