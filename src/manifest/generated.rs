//! Builds the documents that other documents imply, such as the `IPaddr2` resource of an `address`.

use crate::API_VERSION;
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
