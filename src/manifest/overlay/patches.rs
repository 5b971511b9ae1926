//! Applies the patches of an overlay to the documents of its bases.
//!
//! The variables in the patches must already be replaced. A finding is reported for a patch of a document that does not
//! exist or has another kind, for two patches of one field, and for a patched field without a value.
//!
//! Rules: maps are merged; scalars and lists are replaced. To remove a field, list it under `remove`; an empty value
//! does not remove it. An overlay may set a field only once. Another overlay that has this one as its base may set the
//! field again.
//!
//! The patched documents are not validated here. They go through the same later checks as all other documents.

use super::variables::set_provenance;
use super::{MAX_OVERLAY_CHANGES, OverlayDocument, Provenance, ProvenanceKind};
use crate::findings::{Code, FindingReport, did_you_mean};
use crate::listing::join_field_path;
use crate::yaml::scalar::ResolvedScalar;
use crate::yaml::tree::{SourceSpan, YamlDocument, YamlEntry, YamlNode, YamlScalar, YamlValue};
use std::collections::BTreeMap;
use std::fmt;

type DocumentsWithFileIndex = [(usize, YamlDocument)];

/// The document that a patch changes.
#[derive(Clone, Copy, PartialEq)]
struct PatchTarget<'a> {
    kind: &'a str,
    name: &'a str,
}

impl PatchTarget<'_> {
    /// The kind and name as owned strings. A map with these keys does not borrow the documents, so they can still be
    /// modified.
    fn key(self) -> (String, String) {
        (self.kind.to_owned(), self.name.to_owned())
    }
}

impl fmt::Display for PatchTarget<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} `{}`", self.kind, self.name)
    }
}

/// The fields that this overlay has set or removed so far, by the index of the document and the path of the field.
#[derive(Default)]
struct PatchedFields {
    set_fields: BTreeMap<(usize, String), SourceSpan>,
    removed_fields: BTreeMap<(usize, String), SourceSpan>,
}

impl PatchedFields {
    /// The span of any patch entry that set or removed a field of this document.
    fn span_of_any_patched_field(&self, document_index: usize) -> Option<SourceSpan> {
        let mut fields = self.set_fields.iter().chain(&self.removed_fields);
        fields.find(|((index, _), _)| *index == document_index).map(|(_, span)| *span)
    }

    /// The span of an earlier patch that conflicts with setting this field. Such a patch set the same field, or removed
    /// the field or one of its parents.
    fn patch_conflicting_with_set(&self, document_index: usize, path: &str) -> Option<SourceSpan> {
        if let Some(span) = self.set_fields.get(&(document_index, path.to_owned())) {
            return Some(*span);
        }
        for ((index, removed_path), span) in &self.removed_fields {
            if *index == document_index && is_at_or_below(path, removed_path) {
                return Some(*span);
            }
        }
        None
    }

    /// The span of an earlier patch that conflicts with removing this field. Such a patch set the field or one of its
    /// children, or removed the same field.
    fn patch_conflicting_with_remove(&self, document_index: usize, path: &str) -> Option<SourceSpan> {
        for ((index, set_path), span) in &self.set_fields {
            if *index == document_index && is_at_or_below(set_path, path) {
                return Some(*span);
            }
        }
        self.removed_fields.get(&(document_index, path.to_owned())).copied()
    }
}

struct DocumentPatcher<'a, 'r> {
    /// The index of the file in the list of source files.
    file: usize,
    patched_fields: PatchedFields,
    provenances: &'a mut Vec<Provenance>,
    report: &'a mut FindingReport<'r>,
}

/// Applies an overlay's `patches` and `remove` to the documents of its bases. `own_documents` are the documents in the
/// overlay's own directory, which it cannot patch. If `were_all_files_read` is false, unknown patch targets are not
/// reported, because they may be in the unreadable file.
pub(super) fn apply(
    documents: &mut Vec<(usize, YamlDocument)>,
    overlay: &OverlayDocument,
    own_documents: &DocumentsWithFileIndex,
    were_all_files_read: bool,
    provenances: &mut Vec<Provenance>,
    report: &mut FindingReport,
) {
    let index_by_name = document_indexes_by_name(documents);
    let mut patcher =
        DocumentPatcher { file: overlay.file, patched_fields: PatchedFields::default(), provenances, report };
    for patch in overlay.root.items_at(&["spec", "patches"]) {
        let Some((target, span)) = patch_target(patch) else { continue };
        match index_by_name.get(&target.key()) {
            Some(document_index) => {
                patcher.apply_patch(*document_index, &mut documents[*document_index], target, patch)
            }
            None if were_all_files_read => {
                report_unknown_patch_target(target, (overlay.file, span), documents, own_documents, patcher.report)
            }
            None => {}
        }
    }
    let mut removed_indexes = Vec::new();
    for item in overlay.root.items_at(&["spec", "remove"]) {
        let Some((target, span)) = patch_target(item) else { continue };
        let Some(document_index) = index_by_name.get(&target.key()) else {
            if were_all_files_read {
                report_unknown_patch_target(target, (overlay.file, span), documents, own_documents, patcher.report);
            }
            continue;
        };
        if let Some(earlier_span) = patcher.patched_fields.span_of_any_patched_field(*document_index) {
            let location = patcher.report.format_location(overlay.file, earlier_span);
            patcher.report_duplicate_patch(span, format!("{target} is removed, but also patched at {location}"));
        } else if removed_indexes.contains(document_index) {
            patcher.report_duplicate_patch(span, format!("{target} is removed twice"));
        }
        removed_indexes.push(*document_index);
    }
    let mut document_index = 0;
    documents.retain(|_| {
        document_index += 1;
        !removed_indexes.contains(&(document_index - 1))
    });
}

/// The position of each document, by kind and name. If two documents have the same kind and name, the first is used;
/// the second is reported elsewhere.
fn document_indexes_by_name(documents: &DocumentsWithFileIndex) -> BTreeMap<(String, String), usize> {
    let mut indexes = BTreeMap::new();
    for (index, (_, document)) in documents.iter().enumerate() {
        if let Some(target) = kind_and_name(&document.root) {
            indexes.entry(target.key()).or_insert(index);
        }
    }
    indexes
}

fn kind_and_name(root: &YamlNode) -> Option<PatchTarget<'_>> {
    Some(PatchTarget { kind: root.str_at(&["kind"])?, name: root.name()? })
}

/// The kind and name of the document that a patch changes, and the source span of that name.
fn patch_target(patch: &YamlNode) -> Option<(PatchTarget<'_>, SourceSpan)> {
    let name = patch.get("name")?;
    Some((PatchTarget { kind: patch.str_at(&["kind"])?, name: name.as_str()? }, name.span))
}

fn report_unknown_patch_target(
    target: PatchTarget,
    patch_location: (usize, SourceSpan),
    documents: &DocumentsWithFileIndex,
    own_documents: &DocumentsWithFileIndex,
    report: &mut FindingReport,
) {
    // The patch's target may be a document that could not be parsed.
    if documents.iter().any(|(_, document)| document.is_truncated) {
        return;
    }
    let PatchTarget { kind, name } = target;
    let base_targets: Vec<PatchTarget> =
        documents.iter().filter_map(|(_, document)| kind_and_name(&document.root)).collect();
    let own_document = own_documents.iter().find(|(_, document)| kind_and_name(&document.root) == Some(target));
    let (message, help) = if let Some((file, document)) = own_document {
        let location = report.format_location(*file, document.root.short_span());
        (
            format!("{target} belongs to this overlay, not to a base"),
            format!("edit the document directly at {location}"),
        )
    } else if let Some(other) = base_targets.iter().find(|other| other.name == name) {
        let help = format!("write `kind: {}`; a patch does not change the kind", other.kind);
        (format!("`{name}` is a {}, not a {kind}", other.kind), help)
    } else {
        let names_of_kind = base_targets.iter().filter(|other| other.kind == kind).map(|other| other.name);
        let help = did_you_mean(name, names_of_kind).unwrap_or_else(|| {
            "a patch only changes documents of the bases; put new documents in files next to the Overlay".to_owned()
        });
        (format!("there is no {target} in the bases"), help)
    };
    report.add(Code::UnknownPatchTarget, patch_location.0, patch_location.1, message, Some(help));
}

impl DocumentPatcher<'_, '_> {
    fn apply_patch(
        &mut self,
        document_index: usize,
        file_document: &mut (usize, YamlDocument),
        target: PatchTarget,
        patch: &YamlNode,
    ) {
        let (file, document) = file_document;
        let name_span = document.root.get_path(&["metadata", "name"]).map_or(document.root.span, YamlNode::short_span);
        let kind = ProvenanceKind::Patch { target: target.to_string() };
        self.provenances.push(Provenance {
            used_at: (name_span.file_index_or(*file), SourceSpan { provenance_id: 0, ..name_span }),
            kind,
        });
        let provenance_id = self.provenances.len() as u32;
        let mut change_count = 0;
        if let Some(labels) = patch.get("labels") {
            change_count += 1;
            let metadata = document.root.get_path_mut(&["metadata"]);
            if let Some(labels_node) = metadata.and_then(|metadata| get_or_insert_labels(metadata, labels.span)) {
                self.merge(document_index, labels_node, labels, "metadata.labels", provenance_id);
            }
        }
        if let Some(fields) = patch.get("spec") {
            change_count += 1;
            if let Some(spec) = document.root.get_path_mut(&["spec"]) {
                self.merge(document_index, spec, fields, "", provenance_id);
            }
        }
        for path in patch.items_at(&["remove"]) {
            change_count += 1;
            self.remove_field(document_index, &mut document.root, target, path);
        }
        if change_count == 0 {
            let message = format!("this patch of {target} changes nothing");
            let help = "write `spec`, `labels` or `remove`".to_owned();
            self.report.add(Code::NoEffect, self.file, patch.short_span(), message, Some(help));
        }
    }

    /// Merges a patch into a node. The parser's nesting limit bounds the recursion.
    fn merge(
        &mut self,
        document_index: usize,
        target: &mut YamlNode,
        patch: &YamlNode,
        path: &str,
        provenance_id: u32,
    ) {
        for entry in patch.entries() {
            let path = join_field_path(path, &entry.key.text);
            if let YamlValue::Scalar(scalar) = &entry.value.value
                && scalar.resolve() == ResolvedScalar::Null
            {
                let help = "give it a value; to delete the field, list it under `remove` in this patch".to_owned();
                let message = format!("`{}` has no value", entry.key.text);
                self.report.add(Code::NoValue, self.file, entry.key_span, message, Some(help));
                continue;
            }

            let YamlValue::Map(fields) = &mut target.value else { return };
            match fields.iter_mut().find(|field| field.key.text == entry.key.text) {
                Some(field) if field.value.is_map() && entry.value.is_map() => {
                    self.merge(document_index, &mut field.value, &entry.value, &path, provenance_id);
                }
                Some(field) => {
                    self.record_set_field(document_index, &entry.value, &path);
                    field.value = entry.value.clone();
                    set_provenance(&mut field.value, provenance_id);
                    field.key_span = SourceSpan { provenance_id, ..entry.key_span };
                }
                None => {
                    self.record_set_field(document_index, &entry.value, &path);
                    let mut new_entry = entry.clone();
                    set_provenance(&mut new_entry.value, provenance_id);
                    new_entry.key_span.provenance_id = provenance_id;
                    fields.push(new_entry);
                }
            }
        }
    }

    /// Records that a patch sets this field, with all fields below it.
    fn record_set_field(&mut self, document_index: usize, node: &YamlNode, path: &str) {
        if let YamlValue::Map(fields) = &node.value
            && !fields.is_empty()
        {
            for field in fields {
                self.record_set_field(document_index, &field.value, &join_field_path(path, &field.key.text));
            }
            return;
        }
        if self.patched_fields.set_fields.len() >= MAX_OVERLAY_CHANGES {
            self.report.add(Code::LimitExceeded, self.file, node.short_span(), "too many patched fields", None);
            return;
        }
        if let Some(earlier_span) = self.patched_fields.patch_conflicting_with_set(document_index, path) {
            self.report_patched_twice(earlier_span, node.short_span(), path);
        }
        self.patched_fields.set_fields.insert((document_index, path.to_owned()), node.short_span());
    }

    fn report_patched_twice(&mut self, earlier_span: SourceSpan, span: SourceSpan, path: &str) {
        let first_location = self.report.format_location(self.file, earlier_span);
        self.report_duplicate_patch(span, format!("`{path}` is already patched at {first_location}"));
    }

    fn report_duplicate_patch(&mut self, span: SourceSpan, message: String) {
        self.report.add(Code::DuplicatePatch, self.file, span, message, Some("keep one of the two".to_owned()));
    }

    fn remove_field(&mut self, document_index: usize, root: &mut YamlNode, target: PatchTarget, path: &YamlNode) {
        let Some(text) = path.as_str() else {
            let message = "a field path must be a string".to_owned();
            return self.report.add(Code::WrongType, self.file, path.short_span(), message, None);
        };
        let Some(segments) = split_field_path(text) else {
            let help = "write the keys below `spec` joined by dots, such as `operations.monitor.timeout`; write a key \
                 that contains a dot as `params[\"a.b\"]`";
            let message = format!("`{text}` is not a valid field path");
            return self.report.add(Code::UnknownPatchTarget, self.file, path.span, message, Some(help.to_owned()));
        };
        let mut full_path: Vec<&str> = segments.iter().map(String::as_str).collect();
        if full_path.first() != Some(&"metadata") {
            full_path.insert(0, "spec");
        }
        let is_removable = matches!(full_path.as_slice(), ["spec", ..] | ["metadata", "labels", ..]);
        if let Some(earlier_span) = self.patched_fields.patch_conflicting_with_remove(document_index, text) {
            self.report_patched_twice(earlier_span, path.span, text);
            return;
        }
        let result = if is_removable { remove_path(root, &full_path) } else { Err(RemoveFieldError::NotRemovable) };
        if let Err(error) = result {
            let message = format!("{target} has no field `{text}`");
            return self.report.add(Code::UnknownPatchTarget, self.file, path.span, message, error.help());
        }
        self.patched_fields.removed_fields.insert((document_index, text.to_owned()), path.span);
    }
}

/// Why a patch cannot remove a field.
enum RemoveFieldError {
    /// The field is neither a label nor below `spec`.
    NotRemovable,
    /// The path continues below a list or a scalar.
    ParentIsNotAMap,
    /// A map on the path lacks this key.
    UnknownKey { key: String, known_keys: Vec<String> },
}

impl RemoveFieldError {
    fn help(&self) -> Option<String> {
        match self {
            Self::NotRemovable => Some("only labels and fields below `spec` can be removed".to_owned()),
            Self::ParentIsNotAMap => Some("a list can only be replaced as a whole; patch the entire list".to_owned()),
            Self::UnknownKey { key, known_keys } => did_you_mean(key, known_keys.iter().map(String::as_str)),
        }
    }
}

/// Removes the field at this path below `node`.
fn remove_path(node: &mut YamlNode, path: &[&str]) -> Result<(), RemoveFieldError> {
    let Some((key, nested_path)) = path.split_first() else {
        return Err(RemoveFieldError::NotRemovable);
    };
    let YamlValue::Map(fields) = &mut node.value else {
        return Err(RemoveFieldError::ParentIsNotAMap);
    };
    match fields.iter().position(|field| field.key.text == *key) {
        None => {
            let known_keys = fields.iter().map(|field| field.key.text.clone()).collect();
            Err(RemoveFieldError::UnknownKey { key: (*key).to_owned(), known_keys })
        }
        Some(field_index) if nested_path.is_empty() => {
            fields.remove(field_index);
            Ok(())
        }
        Some(field_index) => remove_path(&mut fields[field_index].value, nested_path),
    }
}

/// The labels of a document. Adds an empty map if it has none.
fn get_or_insert_labels(metadata: &mut YamlNode, span: SourceSpan) -> Option<&mut YamlNode> {
    if metadata.get("labels").is_none()
        && let YamlValue::Map(fields) = &mut metadata.value
    {
        let key = YamlScalar { text: "labels".to_owned(), is_plain: true };
        fields.push(YamlEntry { key, key_span: span, value: YamlNode { span, value: YamlValue::Map(Vec::new()) } });
    }
    metadata.get_path_mut(&["labels"])
}

/// Whether `path` is equal to `ancestor` or below it.
fn is_at_or_below(path: &str, ancestor: &str) -> bool {
    path.strip_prefix(ancestor).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// Splits a path into its keys. The path has the same form as in `hafen diff`; this is the reverse of
/// [`join_field_path`].
fn split_field_path(path: &str) -> Option<Vec<String>> {
    let mut segments = Vec::new();
    let mut unparsed_path = path;
    while !unparsed_path.is_empty() {
        if let Some(quoted_key) = unparsed_path.strip_prefix('[') {
            let mut json_strings = serde_json::Deserializer::from_str(quoted_key).into_iter::<String>();
            segments.push(json_strings.next()?.ok()?);
            unparsed_path = quoted_key[json_strings.byte_offset()..].strip_prefix(']')?;
        } else {
            let key_len = unparsed_path.find(['.', '[']).unwrap_or(unparsed_path.len());
            segments.push(unparsed_path[..key_len].to_owned());
            unparsed_path = &unparsed_path[key_len..];
        }
        if let Some(after_dot) = unparsed_path.strip_prefix('.') {
            if after_dot.is_empty() {
                return None;
            }
            unparsed_path = after_dot;
        }
    }
    let is_valid = !segments.is_empty() && segments.iter().all(|segment| !segment.is_empty());
    is_valid.then_some(segments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_paths_are_parsed_as_diff_prints_them() {
        let joined_path = ["operations", "monitor", "a.b/c", "x y", "d"]
            .iter()
            .fold(String::new(), |path, key| join_field_path(&path, key));
        assert_eq!(joined_path, "operations.monitor[\"a.b/c\"][\"x y\"].d");
        assert_eq!(split_field_path(&joined_path).unwrap(), ["operations", "monitor", "a.b/c", "x y", "d"]);
        for invalid_path in ["", ".", "a.", "a..b", "a[b]", "a[\"b\"", ".a"] {
            assert_eq!(split_field_path(invalid_path), None, "{invalid_path}");
        }
    }
}
