//! Which files are templates, and which templates the manifests name.

use super::findings::FindingReport;
use super::yaml::tree::YamlNode;
use super::{Purpose, SourceFile, assemble_documents, parse_files, sorted_by_path};
use hafen_files::{MAX_TOTAL_TEMPLATE_BYTES, included_paths, resolve_relative_path};
use hafen_model::Digest;
use hafen_model::git::files::{SNIFF_BYTES, begins_like_manifest, is_manifest};
use std::collections::BTreeSet;

/// Adds the templates that these manifests name, and those that the templates include. `read_file` returns None if a
/// path is no plain file of the repository, and may stop reading one byte past `MAX_TEMPLATE_BYTES`.
pub fn with_templates<E>(
    mut files: Vec<SourceFile>,
    mut read_file: impl FnMut(&str) -> Result<Option<Vec<u8>>, E>,
) -> Result<Vec<SourceFile>, E> {
    let mut pending = referenced_templates(&files);
    let mut total_bytes = 0;
    let mut requested: BTreeSet<String> = files.iter().map(|file| file.path.clone()).collect();
    while total_bytes <= MAX_TOTAL_TEMPLATE_BYTES
        && let Some(path) = pending.pop()
    {
        if !is_manifest(path.as_bytes())
            && requested.insert(path.clone())
            && let Some(content) = read_file(&path)?
        {
            total_bytes += content.len();
            let file = SourceFile { path, bytes: content };
            pending.extend(included_paths(&file.path, &file.text().unwrap_or_default()));
            files.push(file);
        }
    }
    Ok(files)
}

fn referenced_templates(files: &[SourceFile]) -> Vec<String> {
    // Most trees have no templates, and need not be parsed for this.
    if !files.iter().filter_map(SourceFile::text).any(|text| text.contains("files") || text.contains("VirtualMachine"))
    {
        return Vec::new();
    }
    let files = sorted_by_path(files);
    let mut report = FindingReport::new(Purpose::Plan, &files);
    let documents = assemble_documents(&files, parse_files(&files, &mut report), &mut report);
    let mut paths = Vec::new();
    for (file, document) in &documents {
        for entry in document.root.entries_at(&["spec", "files"]) {
            paths.extend(templates_of_entry(&files, *file, &entry.value));
        }
    }
    paths
}

/// The files of the repository that one entry of `files` names.
pub(super) fn templates_of_entry(files: &[&SourceFile], file: usize, entry: &YamlNode) -> Vec<String> {
    match template_source(files, file, entry) {
        Some((name, Some(text))) => included_paths(&name, text),
        Some((path, None)) => vec![path],
        None => Vec::new(),
    }
}

/// The name of the template of one entry of `files`, and its text if the manifest holds that itself.
pub(super) fn template_source<'a>(
    files: &[&SourceFile],
    file: usize,
    entry: &'a YamlNode,
) -> Option<(String, Option<&'a str>)> {
    let value = entry.get("template").or(entry.get("text"))?;
    let text = value.as_str()?;
    // A patch names templates relative to its own file.
    let manifest_path = &files.get(value.span.file_or(file))?.path;
    if entry.get("template").is_some() {
        return Some((resolve_relative_path(manifest_path, text)?, None));
    }
    Some((format!("{manifest_path}#{:.16}", Digest::of(text.as_bytes()).to_string()), Some(text)))
}

/// Whether one of several files is a template. A single file is a manifest whatever its name is.
pub(super) fn is_template(file: &SourceFile, file_count: usize) -> bool {
    file_count > 1
        && !is_manifest(file.path.as_bytes())
        && !begins_like_manifest(&file.bytes[..file.bytes.len().min(SNIFF_BYTES)])
}

/// The position of a file among files that are sorted by path.
pub(super) fn file_index_of(files: &[&SourceFile], path: &str) -> Option<usize> {
    files.binary_search_by(|file| file.path.as_str().cmp(path)).ok()
}
