//! Finds the directories that belong to a cluster.
//!
//! An Overlay document names base directories, whose manifests the cluster uses too. Each base and the cluster's own
//! directory become one [`OverlayLayer`], and each layer is listed after its bases. A finding is reported for a base
//! that does not exist, forms a cycle, is nested too deep, or is used twice.
//!
//! Invariants: every file belongs to exactly one layer, that of the innermost base directory that contains it. Files
//! outside all bases belong to the cluster itself. The order of layers and files does not depend on which directory the
//! paths are relative to.
//!
//! Deliberately absent: reading directories. [`add_overlay_base_files`] asks its caller for the files of a base.

use super::OverlayDocument;
use crate::SourceFile;
use crate::findings::{Code, FindingReport};
use crate::yaml::parser;
use crate::yaml::tree::{SourceSpan, YamlDocument, YamlNode};
use hafen_model::Kind;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum nesting depth of overlay bases (a base of a base, and so on). Two or three are enough in practice.
const MAX_OVERLAY_BASE_DEPTH: usize = 8;
/// The maximum total number of base directories that the overlays of one cluster may use.
const MAX_OVERLAY_BASES: usize = 32;

/// One directory of manifests (a base, or the cluster's own directory), with its Overlay document if it has one.
#[derive(Default)]
pub(super) struct OverlayLayer {
    /// The index of this directory's Overlay in the list of all Overlay documents.
    pub overlay: Option<usize>,
    pub documents: Vec<(usize, YamlDocument)>,
    /// The indexes of the layers that this layer uses as bases. They come earlier in the list of layers.
    pub bases: Vec<usize>,
}

/// Adds the files of all base directories that the Overlays in `files` name, recursively. `read_dir` returns the files
/// of one directory, or an empty list if it does not exist. Its argument is relative to the same root as the paths in
/// `files`, and begins with `..` for a base outside that root.
pub fn add_overlay_base_files<E>(
    mut files: Vec<SourceFile>,
    mut read_dir: impl FnMut(&str) -> Result<Vec<SourceFile>, E>,
) -> Result<Vec<SourceFile>, E> {
    let mut requested_dirs = BTreeSet::new();
    let mut scanned_file_count = 0;
    while scanned_file_count < files.len() {
        let base_dirs: Vec<String> = files[scanned_file_count..].iter().flat_map(overlay_base_dirs_in).collect();
        scanned_file_count = files.len();
        let mut known_paths: BTreeSet<String> = files.iter().map(|file| file.path.clone()).collect();
        for dir in base_dirs {
            if requested_dirs.len() < MAX_OVERLAY_BASES && requested_dirs.insert(dir.clone()) {
                files.extend(read_dir(&dir)?.into_iter().filter(|file| known_paths.insert(file.path.clone())));
            }
        }
    }
    Ok(files)
}

/// The directory of each cluster, if the files describe several clusters. A cluster's directory has an Overlay and is
/// not the base of another Overlay. The result is empty for a single cluster. It is also empty if such directories are
/// nested, or if some file belongs to no cluster.
pub fn cluster_dirs(files: &[SourceFile]) -> Vec<String> {
    let bases: BTreeSet<String> = files.iter().flat_map(overlay_base_dirs_in).collect();
    let mut files_outside_bases = Vec::new();
    let mut cluster_directories = BTreeSet::new();
    for file in files {
        if bases.iter().any(|base| dir_contains(base, &file.path)) {
            continue;
        }
        files_outside_bases.push(file);
        if !overlays_in(file).is_empty() {
            cluster_directories.insert(parent_dir(&file.path));
        }
    }
    let are_dirs_nested = cluster_directories
        .iter()
        .any(|a| cluster_directories.iter().any(|b| a != b && is_root_or_contains(a, &format!("{b}/"))));
    let are_all_files_used = files_outside_bases
        .iter()
        .all(|file| cluster_directories.iter().any(|dir| is_root_or_contains(dir, &file.path)));
    if cluster_directories.len() <= 1 || are_dirs_nested || !are_all_files_used {
        return Vec::new();
    }
    cluster_directories.into_iter().map(str::to_owned).collect()
}

/// Like [`dir_contains`], but the root directory contains every path.
fn is_root_or_contains(dir: &str, path: &str) -> bool {
    dir.is_empty() || dir_contains(dir, path)
}

/// The roots of the Overlay documents in a file.
fn overlays_in(file: &SourceFile) -> Vec<YamlNode> {
    // Few files contain an overlay, and the others need not be parsed here.
    if !file.text().is_some_and(|text| text.contains("Overlay")) {
        return Vec::new();
    }
    parser::parse_ignoring_errors(file).into_iter().map(|document| document.root).filter(is_overlay).collect()
}

/// The directories that the overlays in a file use as bases.
fn overlay_base_dirs_in(file: &SourceFile) -> Vec<String> {
    let overlays = overlays_in(file);
    overlays.iter().flat_map(|root| declared_bases(root, &file.path)).filter_map(|base| base.dir).collect()
}

pub(super) fn is_overlay(root: &YamlNode) -> bool {
    root.kind() == Some(Kind::Overlay)
}

/// An item of the `bases` of an overlay.
struct DeclaredBase {
    /// The resolved path of the base directory. `None` if the item is not a relative path.
    dir: Option<String>,
    span: SourceSpan,
}

/// The bases of an overlay in the file at `path`.
fn declared_bases(root: &YamlNode, path: &str) -> Vec<DeclaredBase> {
    let mut bases = Vec::new();
    for item in root.items_at(&["spec", "bases"]) {
        if let Some(text) = item.as_str() {
            bases.push(DeclaredBase { dir: resolve_base_dir(parent_dir(path), text), span: item.span });
        }
    }
    bases
}

/// The parent directory of a file, without a trailing slash. Empty for a file at the top level.
fn parent_dir(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

/// Resolves a base relative to a directory, and removes `.` and `..` where possible. Returns `None` if `base` is not a
/// relative path.
fn resolve_base_dir(dir: &str, base: &str) -> Option<String> {
    if base.is_empty() || base.starts_with('/') || base.contains(['\\', '\0']) {
        return None;
    }
    let is_absolute = dir.starts_with('/');
    let mut parts: Vec<&str> = Vec::new();
    for part in dir.split('/').chain(base.split('/')) {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => {
                parts.pop();
            }
            ".." if is_absolute => return None,
            name => parts.push(name),
        }
    }
    Some(if is_absolute { format!("/{}", parts.join("/")) } else { parts.join("/") })
}

/// Whether a file is in this directory or below it. A directory such as `../..` contains every path that begins with at
/// most as many `..` components.
fn dir_contains(dir: &str, path: &str) -> bool {
    if dir.split('/').all(|part| part.is_empty() || part == "..") && !dir.starts_with('/') {
        return leading_dot_dot_count(path) <= leading_dot_dot_count(dir);
    }
    path.strip_prefix(dir).is_some_and(|rest| rest.starts_with('/'))
}

/// The number of `..` at the beginning of a path.
fn leading_dot_dot_count(path: &str) -> usize {
    path.split('/').take_while(|part| *part == "..").count()
}

/// Assigns each document to the layer of its directory. Returns `None` after reporting an error, such as an invalid
/// base.
pub(super) fn build_layers(
    files: &[&SourceFile],
    overlays: &[OverlayDocument],
    documents: Vec<(usize, YamlDocument)>,
    report: &mut FindingReport,
) -> Option<Vec<OverlayLayer>> {
    let overlay_bases: Vec<Vec<DeclaredBase>> =
        overlays.iter().map(|overlay| declared_bases(&overlay.root, &files[overlay.file].path)).collect();
    let base_dirs: BTreeSet<String> = overlay_bases.iter().flatten().filter_map(|base| base.dir.clone()).collect();
    let mut overlay_by_dir: BTreeMap<Option<&String>, usize> = BTreeMap::new();
    for (index, overlay) in overlays.iter().enumerate() {
        if let Some(first_overlay) = overlay_by_dir.insert(innermost_base_dir(&base_dirs, files[overlay.file]), index) {
            let location =
                report.format_location(overlays[first_overlay].file, overlays[first_overlay].root.name_span());
            let message = format!("this directory already has an Overlay at {location}");
            let help = "a directory can have only one Overlay; if these are two clusters, put each in its own \
                directory and select one: `hafen plan DIR`, or for pushes `source.path` in the Cluster, plus `git \
                push -o path=DIR` for the first push (`hafen validate` checks all of them)";
            report.add(Code::SeveralOverlays, overlay.file, overlay.root.name_span(), message, Some(help.to_owned()));
            return None;
        }
    }
    let mut walker = LayerWalker {
        files,
        overlays,
        overlay_bases: &overlay_bases,
        overlay_by_dir: &overlay_by_dir,
        layers: Vec::new(),
        layer_dirs: Vec::new(),
        overlay_chain: Vec::new(),
    };
    let Some(top_overlay) = overlay_by_dir.get(&None) else {
        // No Overlay is in the cluster's own directory. So each one is in the base of another, and the bases form a
        // cycle. Follow the bases from any overlay to report it.
        let first_overlay = *overlay_by_dir.values().next()?;
        walker.visit_overlay(
            Some(first_overlay),
            innermost_base_dir(&base_dirs, files[overlays[first_overlay].file]),
            None,
            report,
        );
        return None;
    };
    walker.visit_overlay(Some(*top_overlay), None, None, report)?;
    let mut layers = walker.layers;
    for (file, document) in documents {
        let base_dir = innermost_base_dir(&base_dirs, files[file]);
        // Skip documents in directories that only the overlays of other clusters use. This cluster does not use those
        // directories.
        if let Some(index) = walker.layer_dirs.iter().position(|dir| *dir == base_dir) {
            layers[index].documents.push((file, document));
        }
    }
    Some(layers)
}

/// The base that a file belongs to. Returns `None` if the file belongs to the cluster itself.
fn innermost_base_dir<'a>(base_dirs: &'a BTreeSet<String>, file: &SourceFile) -> Option<&'a String> {
    base_dirs.iter().filter(|dir| dir_contains(dir, &file.path)).max_by_key(|dir| dir_depth(dir))
}

fn dir_depth(dir: &str) -> usize {
    // Each name adds one level of depth and each `..` subtracts one. The offset of 1000 keeps the result positive.
    let leading_dot_dot_count = dir.split('/').filter(|part| *part == "..").count();
    1000 + dir.split('/').filter(|part| !part.is_empty() && *part != "..").count() - leading_dot_dot_count.min(500)
}

struct LayerWalker<'a> {
    files: &'a [&'a SourceFile],
    overlays: &'a [OverlayDocument],
    overlay_bases: &'a [Vec<DeclaredBase>],
    overlay_by_dir: &'a BTreeMap<Option<&'a String>, usize>,
    /// The layers so far, without their documents.
    layers: Vec<OverlayLayer>,
    /// The directory of each layer. `None` stands for the cluster's own directory.
    layer_dirs: Vec<Option<&'a String>>,
    /// The indexes of the overlays that are being visited, outermost first. Each one is a base of the one before it.
    overlay_chain: Vec<usize>,
}

impl<'a> LayerWalker<'a> {
    /// Adds the layers of an overlay's bases, then the overlay's own layer. Returns the index of that last layer.
    fn visit_overlay(
        &mut self,
        overlay: Option<usize>,
        dir: Option<&'a String>,
        referenced_at: Option<(usize, SourceSpan)>,
        report: &mut FindingReport,
    ) -> Option<usize> {
        let location = referenced_at.unwrap_or_default();
        if let Some(cycle) = overlay.and_then(|overlay| self.base_cycle_through(overlay)) {
            let message = format!("the bases form a cycle: {}", cycle.join(" → "));
            report_bad_base(location, &message, "remove one of them", report);
            return None;
        }
        if self.overlay_chain.len() > MAX_OVERLAY_BASE_DEPTH {
            let message = format!("bases are nested more than {MAX_OVERLAY_BASE_DEPTH} levels deep");
            report_bad_base(location, &message, "merge some of them", report);
            return None;
        }
        if self.layers.len() > MAX_OVERLAY_BASES {
            report_bad_base(location, &format!("more than {MAX_OVERLAY_BASES} bases"), "merge some of them", report);
            return None;
        }
        let bases = match overlay {
            Some(overlay) => self.visit_bases(overlay, report)?,
            None => Vec::new(),
        };
        self.layers.push(OverlayLayer { overlay, documents: Vec::new(), bases });
        self.layer_dirs.push(dir);
        Some(self.layers.len() - 1)
    }

    /// If this overlay is already being visited, the bases form a cycle. Returns the directories of that cycle.
    fn base_cycle_through(&self, overlay: usize) -> Option<Vec<&'a str>> {
        let cycle_start = self.overlay_chain.iter().position(|other| *other == overlay)?;
        let cycle = self.overlay_chain[cycle_start..].iter().chain([&overlay]);
        Some(cycle.map(|index| display_dir(parent_dir(&self.files[self.overlays[*index].file].path))).collect())
    }

    /// Adds the layers of an overlay's bases and returns their indexes. It continues after an invalid base, so that all
    /// errors are reported.
    fn visit_bases(&mut self, overlay: usize, report: &mut FindingReport) -> Option<Vec<usize>> {
        let file = self.overlays[overlay].file;
        let mut layer_indexes = Vec::new();
        self.overlay_chain.push(overlay);
        for base in &self.overlay_bases[overlay] {
            layer_indexes.push(self.visit_base(base.dir.as_ref(), (file, base.span), report));
        }
        self.overlay_chain.pop();
        layer_indexes.into_iter().collect()
    }

    fn visit_base(
        &mut self,
        base_dir: Option<&'a String>,
        referenced_at: (usize, SourceSpan),
        report: &mut FindingReport,
    ) -> Option<usize> {
        let syntax_help =
            "a base is a directory in the same repository, with a path relative to this file: `../../base`";
        let Some(dir) = base_dir else {
            report_bad_base(referenced_at, "this is not a valid path for a base", syntax_help, report);
            return None;
        };
        let overlay = self.overlay_by_dir.get(&base_dir).copied();
        let is_cycle = overlay.is_some_and(|overlay| self.overlay_chain.contains(&overlay));
        if !is_cycle && self.layer_dirs.contains(&base_dir) {
            let help = "remove one of the two; otherwise its documents would be included twice";
            let message = format!("`{dir}` is already a base of this overlay or of another base");
            report_bad_base(referenced_at, &message, help, report);
            return None;
        }
        if !self.files.iter().any(|file| dir_contains(dir, &file.path)) {
            let message = format!("there are no manifests below `{}`", display_dir(dir));
            report_bad_base(referenced_at, &message, syntax_help, report);
            return None;
        }
        self.visit_overlay(overlay, base_dir, Some(referenced_at), report)
    }
}

/// The indexes of the files in base directories, that is, in all layers except the last. Other clusters may use these
/// files too.
pub(super) fn overlay_base_files(layers: &[OverlayLayer], overlays: &[OverlayDocument]) -> BTreeSet<usize> {
    let bases = layers.split_last().map_or(&[][..], |(_, bases)| bases);
    let overlay_files = bases.iter().filter_map(|layer| layer.overlay).map(|overlay| overlays[overlay].file);
    bases.iter().flat_map(|layer| layer.documents.iter().map(|(file, _)| *file)).chain(overlay_files).collect()
}

fn display_dir(dir: &str) -> &str {
    if dir.is_empty() { "." } else { dir }
}

fn report_bad_base((file, span): (usize, SourceSpan), message: &str, help: &str, report: &mut FindingReport) {
    report.add(Code::BadOverlayBase, file, span, message, Some(help.to_owned()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bases_are_resolved_relative_to_their_overlay() {
        let cases = [
            ("clusters/prod", "../../base", Some("base")),
            ("", "../../base", Some("../../base")),
            ("..", "../x", Some("../../x")),
            ("a", "..", Some("")),
            ("a/b", "./c/../d//", Some("a/b/d")),
            ("/srv/a", "../b", Some("/srv/b")),
            ("/a", "../../b", None),
            ("a", "/b", None),
            ("a", "", None),
        ];
        for (dir, base, expected) in cases {
            assert_eq!(resolve_base_dir(dir, base).as_deref(), expected, "{base} from {dir}");
        }
        assert!(
            dir_contains("base", "base/a.yaml")
                && !dir_contains("base", "based/a.yaml")
                && !dir_contains("base", "base.yaml")
        );
        assert!(
            dir_contains("", "a.yaml")
                && !dir_contains("", "../a.yaml")
                && dir_contains("..", "../a.yaml")
                && dir_contains("..", "b/a.yaml")
        );
    }

    fn file(path: &str, text: &str) -> SourceFile {
        SourceFile { path: path.into(), bytes: text.as_bytes().to_vec() }
    }

    fn overlay_of_shared_base(path: &str) -> SourceFile {
        file(path, "kind: Overlay\nspec: { bases: [../../base] }\n")
    }

    #[test]
    fn clusters_are_listed_only_if_every_file_belongs_to_one() {
        let two_clusters = [
            overlay_of_shared_base("clusters/prod/o.yaml"),
            overlay_of_shared_base("clusters/test/o.yaml"),
            file("base/a.yaml", ""),
        ];
        assert_eq!(cluster_dirs(&two_clusters), ["clusters/prod", "clusters/test"]);
        let mut more_files = two_clusters.to_vec();
        more_files.push(file("clusters/test/more/b.yaml", "kind: Overlays are no Overlay"));
        assert_eq!(cluster_dirs(&more_files).len(), 2);
        more_files.push(file("elsewhere/b.yaml", ""));
        assert!(cluster_dirs(&more_files).is_empty(), "a file of nobody");
        assert!(cluster_dirs(&two_clusters[1..]).is_empty(), "one alone");
        assert!(
            cluster_dirs(&[overlay_of_shared_base("a/b/o.yaml"), overlay_of_shared_base("a/b/c/o.yaml")]).is_empty(),
            "one within the other"
        );
        assert!(
            cluster_dirs(&[overlay_of_shared_base("o.yaml"), overlay_of_shared_base("a/b/o.yaml")]).is_empty(),
            "one within the other"
        );
    }

    fn overlay_with_bases(path: &str, bases: &str) -> SourceFile {
        SourceFile { path: path.into(), bytes: format!("kind: Overlay\nspec: {{ bases: {bases} }}\n").into_bytes() }
    }

    #[test]
    fn nested_bases_are_read_once_and_no_file_is_added_twice() {
        let mut requested_dirs = Vec::new();
        let files = add_overlay_base_files(vec![overlay_with_bases("c/prod/o.yaml", "[../../a, ../../gone]")], |dir| {
            requested_dirs.push(dir.to_owned());
            Ok::<_, ()>(match dir {
                "a" => vec![overlay_with_bases("a/o.yaml", "[../b, ../a]")],
                "b" => vec![SourceFile { path: "b/x.yaml".into(), bytes: Vec::new() }],
                _ => Vec::new(),
            })
        });
        let paths: Vec<String> = files.unwrap().into_iter().map(|file| file.path).collect();
        assert_eq!(
            (requested_dirs.join(" "), paths.join(" ")),
            ("a gone b".into(), "c/prod/o.yaml a/o.yaml b/x.yaml".into())
        );
    }
}
