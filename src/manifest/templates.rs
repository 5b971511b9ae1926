//! Which files are templates, and which templates the manifests name.

use super::findings::Report;
use super::listing::entries;
use super::yaml::tree::Node;
use super::{Purpose, SourceFile, in_order, parse_all, put_together};
use hafen_files::{MAX_TEMPLATES_BYTES, beside, includes};
use hafen_model::Digest;
use hafen_model::git::files::{LOOKED_AT, begins_like_one, is_manifest};
use std::collections::BTreeSet;

/// Adds the templates that these manifests name, and those that the templates include. `read` returns None if a path is
/// no plain file of the repository, and may stop reading one byte past `MAX_TEMPLATE_BYTES`.
pub fn with_templates<E>(
    mut files: Vec<SourceFile>,
    mut read: impl FnMut(&str) -> Result<Option<Vec<u8>>, E>,
) -> Result<Vec<SourceFile>, E> {
    let (mut open, mut bytes) = (named(&files), 0);
    let mut asked: BTreeSet<String> = files.iter().map(|file| file.path.clone()).collect();
    while let Some(path) = open.pop().filter(|_| bytes <= MAX_TEMPLATES_BYTES) {
        if !is_manifest(path.as_bytes())
            && asked.insert(path.clone())
            && let Some(content) = read(&path)?
        {
            bytes += content.len();
            let file = SourceFile { path, bytes: content };
            open.extend(includes(&file.path, &file.text().unwrap_or_default()));
            files.push(file);
        }
    }
    Ok(files)
}

fn named(files: &[SourceFile]) -> Vec<String> {
    // Most trees have no templates, and need not be parsed for this.
    if !files.iter().filter_map(SourceFile::text).any(|text| text.contains("files") || text.contains("VirtualMachine"))
    {
        return Vec::new();
    }
    let files = in_order(files);
    let mut report = Report::new(Purpose::Plan, &files);
    let documents = put_together(&files, parse_all(&files, &mut report), &mut report);
    let mut paths = Vec::new();
    for (file, document) in &documents {
        for entry in entries(document.root.at(&["spec", "files"])) {
            paths.extend(named_by(&files, *file, &entry.value));
        }
    }
    paths
}

/// The files of the repository that one entry of `files` names.
pub(super) fn named_by(files: &[&SourceFile], file: usize, entry: &Node) -> Vec<String> {
    match template_of(files, file, entry) {
        Some((name, Some(text))) => includes(&name, text),
        Some((path, None)) => vec![path],
        None => Vec::new(),
    }
}

/// The name of the template of one entry of `files`, and its text if the manifest holds that itself.
pub(super) fn template_of<'a>(
    files: &[&SourceFile],
    file: usize,
    entry: &'a Node,
) -> Option<(String, Option<&'a str>)> {
    // A patch names templates relative to its own file.
    let written_in = |value: &Node| files.get(value.span.file_or(file)).map(|file| file.path.as_str());
    if let Some(path) = entry.get("template") {
        return Some((beside(written_in(path)?, path.as_str()?)?, None));
    }
    let value = entry.get("text")?;
    let text = value.as_str()?;
    Some((format!("{}#{:.16}", written_in(value)?, Digest::of(text.as_bytes()).to_string()), Some(text)))
}

/// Whether one of several files is a template. A single file is a manifest whatever its name is.
pub(super) fn is_template(file: &SourceFile, among: usize) -> bool {
    among > 1 && !is_manifest(file.path.as_bytes()) && !begins_like_one(&file.bytes[..file.bytes.len().min(LOOKED_AT)])
}

/// The position of a file among files that are in order.
pub(super) fn position(files: &[&SourceFile], path: &str) -> Option<usize> {
    files.binary_search_by(|file| file.path.as_str().cmp(path)).ok()
}
