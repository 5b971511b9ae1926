//! Tells templates from manifests, and finds the templates that the manifests refer to.

use super::findings::FindingReport;
use super::yaml::tree::YamlNode;
use super::{FirstVersionGuests, Purpose, SourceFile, apply_overlays_and_expand, parse_files, sorted_by_path};
use hafen_files::{MAX_TOTAL_TEMPLATE_BYTES, included_paths, resolve_relative_path};
use hafen_model::Digest;
use hafen_model::git::files::{SNIFF_BYTES, begins_like_manifest, is_manifest};
use std::collections::BTreeSet;

/// Adds to `files` the templates that the manifests name, and the templates that those include. `read_file` returns
/// `None` if a path is not a regular file of the repository. `read_file` need not read more than `MAX_TEMPLATE_BYTES`
/// plus one byte, which is enough to detect an oversized template.
pub fn add_template_files<E>(
    mut files: Vec<SourceFile>,
    mut read_file: impl FnMut(&str) -> Result<Option<Vec<u8>>, E>,
) -> Result<Vec<SourceFile>, E> {
    let mut unread_paths = referenced_templates(&files);
    let mut total_bytes = 0;
    let mut requested_paths: BTreeSet<String> = files.iter().map(|file| file.path.clone()).collect();
    while total_bytes <= MAX_TOTAL_TEMPLATE_BYTES
        && let Some(path) = unread_paths.pop()
    {
        if !is_manifest(path.as_bytes())
            && requested_paths.insert(path.clone())
            && let Some(content) = read_file(&path)?
        {
            total_bytes += content.len();
            let file = SourceFile { path, bytes: content };
            unread_paths.extend(included_paths(&file.path, &file.text().unwrap_or_default()));
            files.push(file);
        }
    }
    Ok(files)
}

fn referenced_templates(files: &[SourceFile]) -> Vec<String> {
    // Most manifests use no templates. This cheap text search avoids parsing them.
    let may_name_template =
        |text: String| ["files", "VirtualMachine", "Balancer"].iter().any(|word| text.contains(word));
    if !files.iter().filter_map(SourceFile::text).any(may_name_template) {
        return Vec::new();
    }
    let files = sorted_by_path(files);
    let mut report = FindingReport::new(Purpose::Plan, &files);
    let documents = parse_files(&files, &mut report);
    let documents = apply_overlays_and_expand(&files, documents, &FirstVersionGuests::None, &mut report);
    let mut paths = Vec::new();
    for (file, document) in &documents {
        for entry in document.root.entries_at(&["spec", "files"]) {
            paths.extend(templates_of_file_entry(&files, *file, &entry.value));
        }
    }
    paths
}

/// The paths of the template files that one entry of `spec.files` refers to: its `template`, or the includes of its
/// inline `text`.
pub(super) fn templates_of_file_entry(files: &[&SourceFile], file: usize, entry: &YamlNode) -> Vec<String> {
    match template_source(files, file, entry) {
        Some((name, Some(text))) => included_paths(&name, text),
        Some((path, None)) => vec![path],
        None => Vec::new(),
    }
}

/// The template of one entry of `spec.files`. For a `template` field, returns its resolved path and no text. For an
/// inline `text`, returns a generated name and the text.
pub(super) fn template_source<'a>(
    files: &[&SourceFile],
    file: usize,
    entry: &'a YamlNode,
) -> Option<(String, Option<&'a str>)> {
    let value = entry.get("template").or(entry.get("text"))?;
    let text = value.as_str()?;
    // The path is relative to the file in which it is written. For a patched field, that is the overlay's file.
    let manifest_path = &files.get(value.span.file_index_or(file))?.path;
    if entry.get("template").is_some() {
        return Some((resolve_relative_path(manifest_path, text)?, None));
    }
    Some((format!("{manifest_path}#{:.16}", Digest::of(text.as_bytes()).to_string()), Some(text)))
}

/// Whether a file is a template rather than a manifest. If there is only one input file, it is a manifest regardless of
/// its name.
pub(super) fn is_template(file: &SourceFile, file_count: usize) -> bool {
    file_count > 1
        && !is_manifest(file.path.as_bytes())
        && !begins_like_manifest(&file.bytes[..file.bytes.len().min(SNIFF_BYTES)])
}

/// The position of a file among files that are sorted by path.
pub(super) fn file_index_of(files: &[&SourceFile], path: &str) -> Option<usize> {
    files.binary_search_by(|file| file.path.as_str().cmp(path)).ok()
}
