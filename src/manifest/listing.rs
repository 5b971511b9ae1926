//! Lists the fields of documents as written, to compare two versions of the manifests.
//!
//! The result is a [`ManifestListing`]. For each document it has every scalar and every list of scalars, with its
//! source location.
//!
//! Deliberately absent: checks. Documents without a kind or a name are left out; `load` reports them.

use super::findings::FindingReport;
use super::yaml::tree::{YamlDocument, YamlNode, YamlValue};
use super::{Purpose, SourceFile, armor, overlay, parse_files, sops, sorted_by_path, templates};
use crate::check::secret_refs;
use hafen_model::secrets::encrypted_placeholder;
use hafen_model::{Digest, Kind, ListedDocument, ListedField, ManifestListing, Origin, SopsText, SopsValue};
use std::collections::BTreeMap;

/// Lists all fields of these files. If two documents have the same kind and name, the first is used.
pub fn listing(files: &[SourceFile]) -> ManifestListing {
    let files = sorted_by_path(files);
    let mut listing = ManifestListing::default();
    let mut report = FindingReport::new(Purpose::Plan, &files);
    let documents = parse_files(&files, &mut report);
    for (file, document) in overlay::apply_overlays(&files, documents, &mut report) {
        if let Some((kind, name, mut listed_document)) = list_document_fields(&files, file, &document) {
            redact_secrets(&mut listed_document, &files);
            add_template_digest_fields(&mut listed_document, &files, file, &document.root);
            listing.objects.entry(kind).or_default().entry(name).or_insert(listed_document);
        }
    }
    listing
}

fn list_document_fields(
    files: &[&SourceFile],
    file: usize,
    document: &YamlDocument,
) -> Option<(Kind, String, ListedDocument)> {
    let root = &document.root;
    let kind = root.kind()?;
    let name_node = root.get_path(&["metadata", "name"])?;
    let name = name_node.as_str()?.to_owned();
    let mut lister = FieldLister { files, file, fields: BTreeMap::new() };
    for entry in root.entries_at(&["spec"]) {
        lister.add_field(&join_field_path("", &entry.key.text), &entry.key.text, &entry.value);
    }
    for entry in root.entries_at(&["metadata"]).iter().filter(|entry| entry.key.text != "name") {
        lister.add_field(&join_field_path("metadata", &entry.key.text), &entry.key.text, &entry.value);
    }
    let location = name_node.span.origin(files, file);
    Some((kind, name, ListedDocument { origin: location, fields: lister.fields }))
}

/// Adds a field `files.PATH.content` for each template. It holds a digest of the template and its includes, so that a
/// change to any of them appears in a diff.
fn add_template_digest_fields(
    listed_document: &mut ListedDocument,
    files: &[&SourceFile],
    file: usize,
    root: &YamlNode,
) {
    for entry in root.entries_at(&["spec", "files"]) {
        let mut unvisited_paths = templates::templates_of_file_entry(files, file, &entry.value);
        let mut visited_files = Vec::new();
        let mut combined_text = String::new();
        while let Some(path) = unvisited_paths.pop() {
            let Some(file_index) = templates::file_index_of(files, &path) else { continue };
            if visited_files.contains(&file_index) {
                continue;
            }
            let text = files[file_index].text().unwrap_or_default();
            unvisited_paths.extend(hafen_files::included_paths(&path, &text));
            combined_text += &text;
            visited_files.push(file_index);
        }
        if let Some(first_file_index) = visited_files.first() {
            let value = format!("(template {})", Digest::of(combined_text.as_bytes()).short());
            let location = Origin { file: files[*first_file_index].path.clone(), line: 1, column: 1 };
            listed_document.fields.insert(
                join_field_path(&join_field_path("files", &entry.key.text), "content"),
                ListedField { value, name: "content".to_owned(), origin: location },
            );
        }
    }
}

/// Replaces each encrypted value by a short digest, so that a diff shows a change but no ciphertext. A value in a SOPS
/// file is not part of the manifest, so its digest is added as an extra field.
fn redact_secrets(listed_document: &mut ListedDocument, files: &[&SourceFile]) {
    let mut sops_keys = BTreeMap::new();
    for (name, field) in listed_document.fields.iter_mut().filter(|(name, _)| name.starts_with("secrets")) {
        if name.ends_with(".age") {
            field.value = encrypted_placeholder(&Digest::of(armor::normalize(&field.value).as_bytes()));
        } else if let Some(secret) = name.strip_suffix(".sops.key") {
            sops_keys.insert(secret.to_owned(), field.clone());
        }
    }
    for (secret, key) in sops_keys {
        let Some(file_field) = listed_document.fields.get(&format!("{secret}.sops.file")) else { continue };
        let path = secret_refs::resolve_path_from_file(&file_field.origin.file, &file_field.value);
        let Some(file) = path.and_then(|path| files.iter().find(|file| file.path == path)) else { continue };
        let Ok(sops_file) = sops::parse_file(file) else { continue };
        let mut values = sops_file.document.values.iter().zip(&sops_file.spans);
        if let Some((SopsValue { text: SopsText::Sealed(text), .. }, span)) =
            values.find(|(value, _)| value.key == key.value)
        {
            let value = encrypted_placeholder(&Digest::of(text.as_bytes()));
            let location = Origin { file: file.path.clone(), line: span.line, column: span.column };
            let field = ListedField { value, name: "value".to_owned(), origin: location };
            listed_document.fields.insert(format!("{secret}.sops.value"), field);
        }
    }
}

/// Appends a key to the path of a field, as `a.b` or as `a["b.c"]`.
pub(super) fn join_field_path(path: &str, key: &str) -> String {
    if key.is_empty() || key.contains(['.', '[', ']', '"', ' ']) {
        format!("{path}[{key:?}]")
    } else if path.is_empty() {
        key.to_owned()
    } else {
        format!("{path}.{key}")
    }
}

struct FieldLister<'a> {
    files: &'a [&'a SourceFile],
    /// The index of the file in the list of source files.
    file: usize,
    fields: BTreeMap<String, ListedField>,
}

impl FieldLister<'_> {
    /// Adds a field, or recursively all fields nested in it. The parser's nesting limit bounds the recursion.
    fn add_field(&mut self, path: &str, name: &str, node: &YamlNode) {
        match &node.value {
            YamlValue::Map(entries) if !entries.is_empty() => {
                for entry in entries {
                    self.add_field(&join_field_path(path, &entry.key.text), &entry.key.text, &entry.value);
                }
            }
            YamlValue::List(items) if !items.iter().all(is_scalar_or_scalar_list) => {
                for (index, item) in items.iter().enumerate() {
                    self.add_field(&format!("{path}[{index}]"), name, item);
                }
            }
            YamlValue::Map(_) | YamlValue::List(_) | YamlValue::Scalar(_) => {
                let location = node.short_span().origin(self.files, self.file);
                let field = ListedField { value: format_inline(node), name: name.to_owned(), origin: location };
                self.fields.insert(path.to_owned(), field);
            }
        }
    }
}

/// Whether this is a scalar, or a list of scalars. A nested list such as `[[ipmi-n1], [pdu-a, pdu-b]]` counts too.
pub(super) fn is_scalar_or_scalar_list(node: &YamlNode) -> bool {
    match &node.value {
        YamlValue::Scalar(_) => true,
        YamlValue::List(items) => items.iter().all(is_scalar_or_scalar_list),
        YamlValue::Map(_) => false,
    }
}

pub(super) fn format_inline(node: &YamlNode) -> String {
    match &node.value {
        YamlValue::Scalar(scalar) => scalar.text.clone(),
        YamlValue::List(items) => format!("[{}]", items.iter().map(format_inline).collect::<Vec<_>>().join(", ")),
        YamlValue::Map(_) => "{}".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    fn listed_fields(text: &str) -> Vec<String> {
        let file = SourceFile { path: "a.yaml".into(), bytes: text.as_bytes().to_vec() };
        let listing = listing(&[file]);
        let lines = listing.documents().flat_map(|(kind, name, listed_document)| {
            listed_document
                .fields
                .iter()
                .map(move |(path, field)| format!("{kind}/{name} {path}={} {}", field.value, field.origin))
        });
        lines.collect()
    }

    #[test]
    fn scalars_and_scalar_lists_are_listed_with_their_locations() {
        let text = "apiVersion: hafen/v1alpha1\nkind: Node\nmetadata: { name: n1, labels: { a.b/c: x } }\nspec:\n  \
                    addresses: [192.0.2.1, 192.0.2.2]\n  fencing:\n    - [ipmi]\n    - [pdu-a, pdu-b]\n  capacity: {}\n";
        assert_eq!(
            listed_fields(text),
            [
                "Node/n1 addresses=[192.0.2.1, 192.0.2.2] a.yaml:5:14",
                "Node/n1 capacity={} a.yaml:9:13",
                "Node/n1 fencing=[[ipmi], [pdu-a, pdu-b]] a.yaml:7:7",
                "Node/n1 metadata.labels[\"a.b/c\"]=x a.yaml:3:40",
            ]
        );
    }

    fn sops_file_text(value: &str) -> String {
        format!(
            "db:\n  pw: ENC[AES256_GCM,data:{value}]\n  other: ENC[AES256_GCM,data:z]\nsops:\n  mac: ENC[AES256_GCM,{value}]\n  \
                 lastmodified: t\n  age: [{{ recipient: age1, enc: x }}]\n"
        )
    }

    fn file(path: &str, text: String) -> SourceFile {
        SourceFile { path: path.into(), bytes: text.into_bytes() }
    }

    fn listed_secret_fields(age: &str, value: &str) -> Vec<String> {
        let text = format!(
            "kind: Resource\nmetadata: {{ name: db }}\nspec:\n  secrets:\n    a: {{ age: {age:?} }}\n    \
                 b: {{ sops: {{ file: ../s.enc.yaml, key: db.pw }} }}\n    c: {{ file: /etc/c }}\n"
        );
        let listing = listing(&[file("db/db.yaml", text), file("s.enc.yaml", sops_file_text(value))]);
        let db_document = listing.get(Kind::Resource, "db").unwrap().clone();
        db_document
            .fields
            .into_iter()
            .map(|(path, field)| format!("{path}={} {}", field.value, field.origin))
            .collect::<Vec<_>>()
    }

    fn placeholder_for(text: &str) -> String {
        encrypted_placeholder(&Digest::of(text.as_bytes()))
    }

    #[test]
    fn encrypted_values_are_listed_by_a_digest_that_changes_with_them() {
        expect!["(sealed 527d1b3b75a4)"].assert_eq(&placeholder_for("begin\nend\n"));
        let original_fields = listed_secret_fields("begin\nend", "x");
        assert_eq!(
            original_fields,
            [
                format!("secrets.a.age={} db/db.yaml:5:15", placeholder_for("begin\nend\n")),
                "secrets.b.sops.file=../s.enc.yaml db/db.yaml:6:24".to_owned(),
                "secrets.b.sops.key=db.pw db/db.yaml:6:44".to_owned(),
                format!("secrets.b.sops.value={} s.enc.yaml:2:7", placeholder_for("ENC[AES256_GCM,data:x]")),
                "secrets.c.file=/etc/c db/db.yaml:7:16".to_owned(),
            ]
        );
        assert_eq!(listed_secret_fields("begin \r\nend\n", "x"), original_fields, "how it was pasted is no difference");
        let count_differences =
            |other: Vec<String>| original_fields.iter().zip(other).filter(|(a, b)| **a != *b).count();
        assert_eq!(count_differences(listed_secret_fields("begin\nEnd", "x")), 1);
        assert_eq!(count_differences(listed_secret_fields("begin\nend", "y")), 1);
    }

    #[test]
    fn lists_of_maps_are_listed_by_item_and_invalid_documents_are_skipped() {
        let text = "kind: Order\nmetadata: { name: o }\nspec: { sets: [{ resources: [a, b] }, { resources: [c] }] }\n\
                    ---\nkind: Order\nspec: {}\n---\njust words\n---\nkind: Order\nmetadata: { name: o }\nspec: { a: b }\n";
        assert_eq!(
            listed_fields(text),
            ["Order/o sets[0].resources=[a, b] a.yaml:3:29", "Order/o sets[1].resources=[c] a.yaml:3:52"]
        );
    }
}
