//! Shows documents after the overlays are applied, with the origin of each field: `hafen render`.
//!
//! The result is the YAML text of each document of one cluster, with a [`FieldOrigin`] for every field. Parsing that
//! text gives the same documents again. If some documents could not be read, the result also has the findings that say
//! why.
//!
//! Deliberately absent: defaults of fields that are not written (see `hafen schema`), comments, and checks of the
//! documents (`load`).

use super::findings::FindingReport;
use super::listing::{is_scalar_or_scalar_list, join_field_path};
use super::overlay::ProvenanceKind;
use super::schema::structure::to_json;
use super::yaml::scalar::{ResolvedScalar, yaml11_meaning};
use super::yaml::tree::{SourceSpan, YamlDocument, YamlEntry, YamlNode, YamlScalar, YamlValue};
use super::{Purpose, SourceFile, parse_files, sorted_by_path};
use hafen_model::{Diagnostic, Origin, duration, text};
use serde::Serialize;
use serde_json::Value as Json;

/// The documents of one cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct RenderedManifests {
    pub documents: Vec<RenderedDocument>,
    /// Findings about the files or their overlays. If one of them is an error, some documents are missing.
    pub diagnostics: Vec<Diagnostic>,
}

/// One manifest document as `hafen render` prints it, after overlays are applied.
#[derive(Debug, Clone, PartialEq)]
pub struct RenderedDocument {
    /// The file, line and column of the document's name.
    pub origin: Origin,
    pub value: Json,
    pub lines: Vec<RenderedLine>,
}

/// One line of the document's YAML.
#[derive(Debug, Clone, PartialEq)]
pub struct RenderedLine {
    pub text: String,
    /// The field whose value is on this line. `None` if the line has only a key, and the value follows on the lines
    /// below.
    pub field: Option<RenderedField>,
}

/// A field with a scalar, a list of scalars, or an empty map.
#[derive(Debug, Clone, PartialEq, Serialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RenderedField {
    /// The full path, such as `spec.params.ip`. It begins with `apiVersion`, `kind`, `metadata` or `spec`.
    pub path: String,
    pub value: Json,
    pub origin: FieldOrigin,
}

/// The origin of a field.
#[derive(Debug, Clone, PartialEq, Serialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FieldOrigin {
    pub from: FieldSource,
    /// The file that contains the value.
    pub file: String,
    /// The line number, starting at 1.
    pub line: u32,
    /// The column in characters, starting at 1.
    pub column: u32,
    /// The variables that gave the whole value or a part of it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub variables: Vec<String>,
    /// Related source locations, as `FILE:LINE:COLUMN`. If the whole value is a variable, this is where the variable is
    /// used. If variables are interpolated into a string, this is where their values are defined.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "see")]
    pub related: Vec<String>,
}

/// The kind of source that a field comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, schemars::JsonSchema)]
#[schemars(rename = "From")]
pub enum FieldSource {
    /// A document in the cluster's own directory.
    Own,
    /// A document in a base directory of an overlay.
    Base,
    /// A patch of an overlay.
    Patch,
    /// The value of a variable, set by an overlay.
    Variable,
    /// The default of a variable.
    Default,
    /// A string that contains variables.
    Text,
}

/// Renders the documents of these files.
pub fn render_manifests(files: &[SourceFile]) -> RenderedManifests {
    let files = sorted_by_path(files);
    let mut report = FindingReport::new(Purpose::Plan, &files);
    let documents = parse_files(&files, &mut report);
    let mut documents =
        super::apply_overlays_and_expand(&files, documents, &crate::FirstVersionGuests::None, &mut report);
    for (file, document) in &mut documents {
        make_template_paths_root_relative(&files, *file, &mut document.root);
    }
    let documents =
        documents.iter().map(|(file, document)| render_document(&files, &report, *file, document)).collect();
    RenderedManifests { documents, diagnostics: report.finish().0 }
}

/// Rewrites template paths to be relative to the root of the manifests. A rendered document is in no file, so paths
/// relative to its manifest would be meaningless.
fn make_template_paths_root_relative(files: &[&SourceFile], file: usize, root: &mut YamlNode) {
    let Some(YamlValue::Map(entries)) = root.get_path_mut(&["spec", "files"]).map(|files_node| &mut files_node.value)
    else {
        return;
    };
    for entry in entries {
        let Some((path, None)) = super::templates::template_source(files, file, &entry.value) else { continue };
        if let Some(template) = entry.value.get_path_mut(&["template"]) {
            template.value = YamlValue::Scalar(YamlScalar { text: path, is_plain: false });
        }
    }
}

fn render_document(
    files: &[&SourceFile],
    report: &FindingReport,
    file: usize,
    document: &YamlDocument,
) -> RenderedDocument {
    let root = &document.root;

    let mut writer = YamlWriter { files, report, file, lines: Vec::new() };
    match &root.value {
        YamlValue::Map(fields) if !fields.is_empty() => writer.write_map(root, 0, "", ""),
        YamlValue::Map(_) | YamlValue::List(_) | YamlValue::Scalar(_) => writer.write_line(String::new(), root, ""),
    }
    RenderedDocument { origin: root.name_span().origin(files, file), value: to_json(root), lines: writer.lines }
}

struct YamlWriter<'a, 'r> {
    files: &'a [&'a SourceFile],
    report: &'a FindingReport<'r>,
    /// The index of the file in the list of source files.
    file: usize,
    lines: Vec<RenderedLine>,
}

impl YamlWriter<'_, '_> {
    /// Writes a map in block style. `first_prefix`, such as a list dash, replaces the indentation of the first key. The
    /// parser's nesting limit bounds the recursion.
    fn write_map(&mut self, node: &YamlNode, depth: usize, first_prefix: &str, path: &str) {
        for (index, entry) in node.entries().iter().enumerate() {
            let indent = "  ".repeat(depth);
            let prefix = if index == 0 && !first_prefix.is_empty() { first_prefix } else { &indent };
            let key = format!("{prefix}{}:", format_key(entry));
            let path = join_field_path(path, &entry.key.text);
            match &entry.value.value {
                YamlValue::Map(fields) if !fields.is_empty() => {
                    self.lines.push(RenderedLine { text: key, field: None });
                    self.write_map(&entry.value, depth + 1, "", &path);
                }
                YamlValue::List(items) if !items.is_empty() && !self.should_write_list_inline(&entry.value) => {
                    self.lines.push(RenderedLine { text: key, field: None });
                    self.write_list(items, depth + 1, &path);
                }
                YamlValue::Map(_) | YamlValue::List(_) | YamlValue::Scalar(_) => {
                    self.write_line(key + " ", &entry.value, &path)
                }
            }
        }
    }

    fn write_list(&mut self, items: &[YamlNode], depth: usize, path: &str) {
        for (index, item) in items.iter().enumerate() {
            let path = format!("{path}[{index}]");
            let item_prefix = format!("{}- ", "  ".repeat(depth));
            match &item.value {
                YamlValue::Map(fields) if !fields.is_empty() => self.write_map(item, depth + 1, &item_prefix, &path),
                // Everything else goes on one line. That includes a nested list, even if `should_write_list_inline`
                // would reject it.
                YamlValue::Map(_) | YamlValue::List(_) | YamlValue::Scalar(_) => {
                    self.write_line(item_prefix, item, &path)
                }
            }
        }
    }

    /// Whether to write a list on one line, in brackets. All its items must be scalars from the same file, variable or
    /// patch, because each line shows only one origin.
    fn should_write_list_inline(&self, list: &YamlNode) -> bool {
        fn provenances(node: &YamlNode) -> Vec<(u32, u32)> {
            match &node.value {
                YamlValue::List(items) => items.iter().flat_map(provenances).collect(),
                YamlValue::Map(_) | YamlValue::Scalar(_) => vec![(node.span.file, node.span.provenance_id)],
            }
        }
        is_scalar_or_scalar_list(list) && provenances(list).windows(2).all(|pair| pair[0] == pair[1])
    }

    fn write_line(&mut self, prefix: String, node: &YamlNode, path: &str) {
        // All items of an inline list have the same origin (see `should_write_list_inline`), so the first item stands
        // for all.
        let item_span = match &node.value {
            YamlValue::List(_) => first_scalar(node).map(|item| item.span).filter(|span| span.provenance_id > 0),
            YamlValue::Map(_) | YamlValue::Scalar(_) => None,
        };
        let origin = self.field_origin(item_span.unwrap_or_else(|| node.short_span()));
        let field = RenderedField { path: path.to_owned(), value: to_json(node), origin };
        self.lines.push(RenderedLine { text: format!("{prefix}{}", format_inline(node)), field: Some(field) });
    }

    fn field_origin(&self, span: SourceSpan) -> FieldOrigin {
        let Origin { file, line, column } = span.origin(self.files, self.file);
        let mut origin =
            FieldOrigin { from: FieldSource::Own, file, line, column, variables: Vec::new(), related: Vec::new() };
        let Some(provenance) = self.report.provenance(span) else {
            if self.report.is_overlay_base_file(span.file_index_or(self.file)) {
                origin.from = FieldSource::Base;
            }
            return origin;
        };
        match &provenance.kind {
            ProvenanceKind::Variable { name, is_default } => {
                let (file, span) = provenance.used_at;
                origin.from = if *is_default { FieldSource::Default } else { FieldSource::Variable };
                origin.variables.push(name.clone());
                origin.related.push(span.origin(self.files, file).to_string());
            }
            ProvenanceKind::Text { variables, .. } => {
                origin.from = FieldSource::Text;
                for (name, (file, span)) in variables {
                    origin.variables.push(name.clone());
                    origin.related.push(span.origin(self.files, *file).to_string());
                }
            }
            ProvenanceKind::Patch { .. } => origin.from = FieldSource::Patch,
        }
        origin
    }
}

impl std::fmt::Display for FieldOrigin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}:{}", self.file, self.line, self.column)?;
        let variables = self.variables.join(", ");
        let related = self.related.join(", ");
        match self.from {
            FieldSource::Own | FieldSource::Base => Ok(()),
            FieldSource::Patch => write!(f, " patch"),
            FieldSource::Variable => write!(f, " value of {variables}, used at {related}"),
            FieldSource::Default => write!(f, " default of {variables}, used at {related}"),
            FieldSource::Text => write!(f, " with {variables} from {related}"),
        }
    }
}

fn first_scalar(node: &YamlNode) -> Option<&YamlNode> {
    match &node.value {
        YamlValue::Scalar(_) => Some(node),
        YamlValue::List(items) => items.iter().find_map(first_scalar),
        YamlValue::Map(_) => None,
    }
}

fn format_inline(node: &YamlNode) -> String {
    match &node.value {
        YamlValue::Scalar(value) => format_scalar(value),
        YamlValue::List(items) => format!("[{}]", items.iter().map(format_inline).collect::<Vec<_>>().join(", ")),
        YamlValue::Map(fields) => {
            let fields: Vec<String> =
                fields.iter().map(|entry| format!("{}: {}", format_key(entry), format_inline(&entry.value))).collect();
            if fields.is_empty() { "{}".to_owned() } else { format!("{{ {} }}", fields.join(", ")) }
        }
    }
}

/// Formats a map key, with quotes if YAML would otherwise read it as another type than a string.
fn format_key(entry: &YamlEntry) -> String {
    format_scalar(&YamlScalar { is_plain: false, ..entry.key.clone() })
}

/// Writes a scalar, with quotes if YAML could read it as another type.
fn format_scalar(value: &YamlScalar) -> String {
    let content = &value.text;
    if value.resolve() != ResolvedScalar::Str {
        return if content.is_empty() { "~".to_owned() } else { content.clone() };
    }
    let unquoted_scalar = YamlScalar { is_plain: true, ..value.clone() };
    let is_plain_safe = content.starts_with(|c: char| c.is_ascii_alphanumeric() || "_/".contains(c))
        && content.chars().all(|c| c.is_ascii_alphanumeric() || "_-./:+@%".contains(c))
        && !content.ends_with(':')
        && unquoted_scalar.resolve() == ResolvedScalar::Str
        && (yaml11_meaning(content).is_none() || duration::parse(content).is_ok());
    if is_plain_safe { content.clone() } else { text::quoted(content) }
}
