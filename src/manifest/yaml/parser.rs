//! Reads YAML as a tree that records the source span of every value.
//!
//! Each document of a file becomes a [`YamlNode`] whose keys and values have their [`SourceSpan`]s. Syntax errors are
//! added to the [`FindingReport`].
//!
//! Invariants: a document with a finding is marked as broken, but its readable part is kept, so that other documents
//! can still refer to its name. After an error, reading continues at the next `---`, so one error does not hide the
//! following documents. Depth, size, aliases and the number of errors are limited. No recursion is deeper than
//! [`MAX_NESTING_DEPTH`].
//!
//! Deliberately absent: the meaning of the values (`scalar`, `structure`), and the causes of syntax errors
//! (`syntax_errors`).

use super::scalar::ResolvedScalar;
use super::surrogates;
use super::syntax_errors::{self, SyntaxMistake};
use super::tree::{SourceSpan, YAML_NODE_OVERHEAD_BYTES, YamlDocument, YamlEntry, YamlNode, YamlScalar, YamlValue};
use crate::findings::{Code, FindingReport};
use crate::{Purpose, SourceFile};
use hafen_model::text;
use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, Tag};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The maximum nesting depth of lists and maps. Typical manifests need about five levels. A much deeper document is a
/// mistake, or an attempt to overflow the stack of a recursive function.
pub const MAX_NESTING_DEPTH: usize = 32;
/// The maximum size of a manifest file.
pub const MAX_FILE_BYTES: usize = hafen_model::git::files::MAX_FILE_BYTES as usize;
/// The prefixes of git's merge conflict markers. `=======` is left out, because it can also occur in a valid string.
const CONFLICT_MARKERS: [&str; 3] = ["<<<<<<< ", "||||||| ", ">>>>>>> "];
/// The maximum number of bytes of memory that anchors and aliases may take in one file. Without a limit, a few lines
/// could become gigabytes.
const MAX_ALIAS_EXPANSION_BYTES: usize = 16 << 20;

/// The maximum number of keys in one map, because keys are searched linearly. Agents have at most about a hundred
/// parameters.
const MAX_KEYS_PER_MAP: usize = 2_000;
/// The number of syntax errors after which the rest of a file is skipped. More errors would not help the user, and each
/// one restarts the parser.
const MAX_SYNTAX_ERRORS: usize = 20;

/// Like [`parse`], but discards the findings.
pub fn parse_ignoring_errors(file: &SourceFile) -> Vec<YamlDocument> {
    parse(0, &file.bytes, &mut FindingReport::new(Purpose::Plan, &[file]))
}

/// Reads all documents of one file. Empty documents are left out.
pub fn parse(file: usize, bytes: &[u8], report: &mut FindingReport) -> Vec<YamlDocument> {
    let Some(text) = decode_text(file, bytes, report) else {
        return Vec::new();
    };
    // Look for git conflict markers first. The YAML parser would read them as keys or strings, and report confusing
    // errors.
    if let Some(span) = conflict_marker_span(&text) {
        let help = "keep one of the two sides, and remove the lines that begin with `<<<<<<<`, `=======` and `>>>>>>>`";
        report.add(Code::Syntax, file, span, "unresolved merge conflict", Some(help.to_owned()));
        return Vec::new();
    }
    let mut documents = Vec::new();
    let masked_text = surrogates::mask_surrogates(&text);
    let mut unparsed_text = masked_text.as_deref().unwrap_or(&text);
    let mut builder = YamlTreeBuilder::new(file, &text, masked_text.is_some());
    for error_count in 1.. {
        let Err(error) = builder.parse_documents(unparsed_text, report, &mut documents) else {
            break;
        };
        builder.report_syntax_error(&error, report);
        if error_count == MAX_SYNTAX_ERRORS {
            let message = "too many syntax errors; the rest of the file was not read";
            report.add(Code::LimitExceeded, file, builder.last_event_span, message, None);
            break;
        }
        let Some((offset, line_offset)) = builder.next_document_after_error(&error, unparsed_text) else {
            break;
        };
        unparsed_text = &unparsed_text[offset..];
        builder = builder.restart_after_lines(line_offset);
    }
    documents
}

/// The span of the first git conflict marker in the text.
fn conflict_marker_span(text: &str) -> Option<SourceSpan> {
    let mut lines = (1..).zip(text.lines());
    let (line_number, line) = lines.find(|(_, line)| CONFLICT_MARKERS.iter().any(|marker| line.starts_with(marker)))?;
    Some(SourceSpan::in_line(line_number, 1..line.chars().count() + 1))
}

/// Whether the line is a `---` between documents, possibly with more text after it.
pub fn is_document_start(line: &str) -> bool {
    line.strip_prefix("---").is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\t', '\r', '\n']))
}

/// Returns the file as text if it is text, has no control characters and is not too large.
fn decode_text(file: usize, bytes: &[u8], report: &mut FindingReport) -> Option<String> {
    if bytes.len() > MAX_FILE_BYTES {
        let message = format!("the file has {} bytes; the limit is {MAX_FILE_BYTES}", bytes.len());
        report.add(
            Code::LimitExceeded,
            file,
            SourceSpan::default(),
            message,
            Some("split it into several files".into()),
        );
        return None;
    }
    let Some(text) = text::decode(bytes.to_vec()) else {
        // Point the finding at the first byte that is not valid UTF-8. In a damaged UTF-16 file, that is the byte order
        // mark.
        let valid_len = std::str::from_utf8(bytes).map_or_else(|error| error.valid_up_to(), str::len);
        let span = span_of_next_char(&String::from_utf8_lossy(&bytes[..valid_len]));
        report.add(Code::NotText, file, span, "this byte is not UTF-8 text", None);
        return None;
    };
    // Refuse control characters before parsing. The YAML parser would take a NUL character for the end of the file.
    if let Some((offset, c)) = text.char_indices().find(|(_, c)| c.is_control() && !matches!(c, '\t' | '\n')) {
        let message = format!("the control character U+{:04X} is not allowed", c as u32);
        let help = if c == '\0' { None } else { Some(format!("write it in double quotes as \"\\u{:04x}\"", c as u32)) };
        report.add(Code::NotText, file, span_of_next_char(&text[..offset]), message, help);
        return None;
    }
    Some(text)
}

/// The source span of the character that follows this text.
fn span_of_next_char(preceding_text: &str) -> SourceSpan {
    let line = preceding_text.matches('\n').count() + 1;
    let column = preceding_text.rsplit('\n').next().map_or(0, |last_line| last_line.chars().count()) + 1;
    SourceSpan::in_line(line, column..column + 1)
}

/// A list or map that is not finished yet.
struct OpenCollection {
    start: SourceSpan,
    anchor_id: usize,
    /// Whether this list or map is used as the key of a map, which is not allowed.
    is_key: bool,
    content: CollectionContent,
}
enum CollectionContent {
    List(Vec<YamlNode>),
    Map { entries: Vec<YamlEntry>, line_number_by_key: BTreeMap<String, u32>, key: Option<PendingKey> },
}

/// A key whose value has not been read yet.
enum PendingKey {
    Accepted(YamlScalar, SourceSpan),
    /// The key is invalid and has been reported. Its value will be dropped too.
    Refused,
}

struct YamlTreeBuilder<'a> {
    /// The index of the file in the list of source files.
    file: usize,
    /// The text of the whole file, even if the parser has restarted in the middle of it.
    text: &'a str,
    /// Whether the parser's input has its surrogate pair escapes masked (see `surrogates`). Scalars must then be
    /// unmasked.
    has_masked_surrogates: bool,
    /// The number of lines before the parser's current input. It is above 0 once the parser has restarted after a
    /// syntax error.
    line_offset: u32,
    open_collections: Vec<OpenCollection>,
    /// The anchored nodes of the current document, by the parser's anchor ID.
    anchors: BTreeMap<usize, YamlNode>,
    /// The estimated memory that the copies for anchors and aliases in this file have used so far.
    alias_expansion_bytes: usize,
    has_errors: bool,
    root: Option<YamlNode>,
    last_event_span: SourceSpan,
    /// By how many nesting levels the current node exceeds [`MAX_NESTING_DEPTH`].
    levels_beyond_max_depth: usize,
    /// Whether a key at the top level of the current document was repeated.
    has_duplicate_top_level_key: bool,
}

impl<'a> YamlTreeBuilder<'a> {
    fn new(file: usize, text: &'a str, has_masked_surrogates: bool) -> Self {
        Self {
            file,
            text,
            has_masked_surrogates,
            line_offset: 0,
            open_collections: Vec::new(),
            anchors: BTreeMap::new(),
            alias_expansion_bytes: 0,
            has_errors: false,
            root: None,
            last_event_span: SourceSpan::default(),
            levels_beyond_max_depth: 0,
            has_duplicate_top_level_key: false,
        }
    }

    /// Creates a builder for the rest of the file, after the first `line_offset` lines. The memory used for aliases
    /// carries over.
    fn restart_after_lines(self, line_offset: u32) -> Self {
        Self {
            line_offset,
            alias_expansion_bytes: self.alias_expansion_bytes,
            ..Self::new(self.file, self.text, self.has_masked_surrogates)
        }
    }

    /// Finds the next document start after a syntax error. Returns its byte offset in `parsed_text`, and the number of
    /// lines before it in the file.
    ///
    /// A line that begins with `---` always starts a new document, even after an error (YAML 1.2.2, section 9.1.2).
    fn next_document_after_error(&self, error: &ScanError, parsed_text: &str) -> Option<(usize, u32)> {
        let error_line = error.marker().line().max(1) as u32 - 1 + self.line_offset;
        let last_read_line = self.last_event_span.line.max(1) - 1;
        let mut offset = 0;
        for (line, line_text) in (self.line_offset..).zip(parsed_text.split_inclusive('\n')) {
            // If the parser reports the error on a `---` line, the cause is in the document above. Parsing can resume
            // at that same line.
            if line >= error_line && line > last_read_line && is_document_start(line_text) {
                return Some((offset, line));
            }
            offset += line_text.len();
        }
        None
    }

    fn parse_documents(
        &mut self,
        text: &str,
        report: &mut FindingReport,
        documents: &mut Vec<YamlDocument>,
    ) -> Result<(), ScanError> {
        let mut parser = Parser::new_from_str(text);
        let result = loop {
            if self.is_over_alias_limit() {
                break Ok(());
            }
            match parser.next_event() {
                None => break Ok(()),
                Some(Err(error)) => break Err(error),
                Some(Ok((event, span))) => {
                    self.last_event_span = self.convert_span(span);
                    self.handle_event(event, report);
                }
            }
            if self.open_collections.is_empty() && self.root.is_some() {
                // The document is complete. Keep it now: if the rest of the file has a syntax error, its name is still
                // known.
                self.finish_document(false, documents);
            }
        };
        if result.is_err() || self.is_over_alias_limit() {
            self.has_errors = true;
            while let Some(collection) = self.open_collections.pop() {
                let end = self.last_event_span;
                self.close_collection(collection, end, report);
            }
            self.finish_document(true, documents);
        }
        result
    }

    /// Whether the copies made for anchors and aliases exceed their memory limit. If so, the rest of the file is not
    /// read.
    fn is_over_alias_limit(&self) -> bool {
        self.alias_expansion_bytes > MAX_ALIAS_EXPANSION_BYTES
    }

    /// Counts `size_bytes` towards the memory limit for anchors and aliases. Returns false, and reports it once, if the
    /// limit is exceeded.
    fn reserve_alias_bytes(&mut self, size_bytes: usize, report: &mut FindingReport) -> bool {
        let was_over_limit = self.is_over_alias_limit();
        self.alias_expansion_bytes = self.alias_expansion_bytes.saturating_add(size_bytes);
        if self.is_over_alias_limit() && !was_over_limit {
            let message =
                format!("anchors and aliases copy more than {} MiB in this file", MAX_ALIAS_EXPANSION_BYTES >> 20);
            let help = "the rest of the file was not read; repeat less, or split the file".to_owned();
            report.add(Code::LimitExceeded, self.file, self.last_event_span, message, Some(help));
        }
        !self.is_over_alias_limit()
    }

    fn finish_document(&mut self, is_truncated: bool, documents: &mut Vec<YamlDocument>) {
        if let Some(root) = self.root.take() {
            let is_empty = matches!(&root.value, YamlValue::Scalar(scalar) if scalar.resolve() == ResolvedScalar::Null);
            if !is_empty {
                documents.push(YamlDocument { root, has_errors: self.has_errors, is_truncated });
            }
        }
        self.has_errors = false;
        self.has_duplicate_top_level_key = false;
    }

    fn convert_span(&self, parser_span: saphyr_parser::Span) -> SourceSpan {
        SourceSpan {
            line: parser_span.start.line() as u32 + self.line_offset,
            column: parser_span.start.col() as u32 + 1,
            end_line: parser_span.end.line() as u32 + self.line_offset,
            end_column: parser_span.end.col() as u32 + 1,
            file: self.file as u32 + 1,
            provenance_id: 0,
        }
    }

    fn handle_event(&mut self, parser_event: Event, report: &mut FindingReport) {
        let event_span = self.last_event_span;
        match parser_event {
            Event::DocumentStart(_) => {
                self.anchors.clear();
                self.has_errors = false;
            }
            Event::Scalar(text, style, anchor_id, tag) => {
                let text = if self.has_masked_surrogates {
                    surrogates::unmask_surrogates(&text, style == ScalarStyle::DoubleQuoted)
                } else {
                    text.into_owned()
                };
                if text.contains('\0') {
                    self.has_errors = true;
                    let help = "remove it; programs cannot receive a string that contains this character".to_owned();
                    report.add(Code::NotText, self.file, event_span, "the character U+0000 is not allowed", Some(help));
                }
                let is_plain = style == ScalarStyle::Plain && !self.check_tag_is_string(tag, report);
                let scalar = YamlScalar { text, is_plain };
                self.add_node(YamlNode { span: event_span, value: YamlValue::Scalar(scalar) }, anchor_id, report);
            }
            Event::Alias(anchor_id) => self.expand_alias(anchor_id, report),
            Event::SequenceStart(anchor_id, tag) => {
                self.check_tag_is_string(tag, report);
                self.open_collection(anchor_id, CollectionContent::List(Vec::new()), report);
            }
            Event::MappingStart(anchor_id, tag) => {
                self.check_tag_is_string(tag, report);
                let map =
                    CollectionContent::Map { entries: Vec::new(), line_number_by_key: BTreeMap::new(), key: None };
                self.open_collection(anchor_id, map, report);
            }
            Event::SequenceEnd | Event::MappingEnd => {
                if self.levels_beyond_max_depth > 0 {
                    self.levels_beyond_max_depth -= 1;
                } else if let Some(collection) = self.open_collections.pop() {
                    self.close_collection(collection, event_span, report);
                }
            }
            Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentEnd => {}
        }
    }

    fn open_collection(&mut self, anchor_id: usize, content: CollectionContent, report: &mut FindingReport) {
        if self.levels_beyond_max_depth > 0 || self.open_collections.len() >= MAX_NESTING_DEPTH {
            if self.levels_beyond_max_depth == 0 {
                self.has_errors = true;
                let message = format!("more than {MAX_NESTING_DEPTH} levels of nesting");
                report.add(Code::LimitExceeded, self.file, self.last_event_span, message, None);
            }
            self.levels_beyond_max_depth += 1;
            return;
        }
        let is_key = matches!(
            self.open_collections.last(),
            Some(OpenCollection { content: CollectionContent::Map { key: None, .. }, .. })
        );
        self.open_collections.push(OpenCollection { start: self.last_event_span, anchor_id, is_key, content });
    }

    fn close_collection(&mut self, collection: OpenCollection, end: SourceSpan, report: &mut FindingReport) {
        let span = SourceSpan { end_line: end.end_line, end_column: end.end_column, ..collection.start };
        let value = match collection.content {
            CollectionContent::List(items) => YamlValue::List(items),
            CollectionContent::Map { entries, .. } => YamlValue::Map(entries),
        };
        let node = YamlNode { span, value };
        if collection.is_key {
            self.has_errors = true;
            let message = "a list or a map cannot be a key";
            let help = "put a string that begins with a bracket in quotes".to_owned();
            report.add(Code::UnsupportedYaml, self.file, node.short_span(), message, Some(help));
            if let Some(OpenCollection { content: CollectionContent::Map { key, .. }, .. }) =
                self.open_collections.last_mut()
            {
                *key = Some(PendingKey::Refused);
            }
            return;
        }
        self.add_node(node, collection.anchor_id, report);
    }

    fn expand_alias(&mut self, anchor_id: usize, report: &mut FindingReport) {
        let Some(anchored_node) = self.anchors.get(&anchor_id) else {
            self.has_errors = true;
            let help = "write the value out".to_owned();
            report.add(
                Code::UnsupportedYaml,
                self.file,
                self.last_event_span,
                "this alias is inside the value that it refers to",
                Some(help),
            );
            self.add_node(null_node(self.last_event_span), 0, report);
            return;
        };
        let size_bytes = estimated_bytes(anchored_node);
        let depth = nesting_depth(anchored_node);
        // The expanded alias must also stay within the nesting limit.
        let mut node = null_node(self.last_event_span);
        if depth + self.open_collections.len() > MAX_NESTING_DEPTH {
            self.has_errors = true;
            report.add(
                Code::LimitExceeded,
                self.file,
                self.last_event_span,
                "an alias makes this document too deep",
                None,
            );
        } else if self.reserve_alias_bytes(size_bytes, report)
            && let Some(anchored_node) = self.anchors.get(&anchor_id)
        {
            node.value = anchored_node.value.clone();
        }
        self.add_node(node, 0, report);
    }

    /// Adds a finished node to its list, map or document.
    fn add_node(&mut self, node: YamlNode, anchor_id: usize, report: &mut FindingReport) {
        if self.levels_beyond_max_depth > 0 {
            return;
        }
        if anchor_id > 0 && self.reserve_alias_bytes(estimated_bytes(&node), report) {
            self.anchors.insert(anchor_id, node.clone());
        }
        let file = self.file;
        let is_top_level = self.open_collections.len() == 1;
        match self.open_collections.last_mut().map(|collection| &mut collection.content) {
            None => self.root = Some(node),
            Some(CollectionContent::List(items)) => items.push(node),
            Some(CollectionContent::Map { entries, line_number_by_key, key }) => match key.take() {
                None => {
                    let span = node.span;
                    let YamlValue::Scalar(scalar) = node.value else {
                        self.has_errors = true;
                        report.add(Code::UnsupportedYaml, file, span, "a list or a map cannot be a key", None);
                        *key = Some(PendingKey::Refused);
                        return;
                    };
                    let is_merge_key = scalar.is_plain && scalar.text == "<<";
                    if let Some(line) = line_number_by_key.insert(scalar.text.clone(), span.line) {
                        self.has_errors = true;
                        let message = format!("the key `{}` is already set on line {line}", scalar.text);
                        let help = match (is_top_level, scalar.text.as_str()) {
                            (true, "apiVersion" | "kind") => {
                                "if another document begins here, write a `---` line above it"
                            }
                            _ => "keep one of the two; most YAML parsers would silently use the last",
                        };
                        // If a `---` is missing between two documents, every key is repeated. Report only the first.
                        if !(is_top_level && self.has_duplicate_top_level_key) {
                            report.add(Code::DuplicateKey, file, span, message, Some(help.into()));
                        }
                        self.has_duplicate_top_level_key |= is_top_level;
                    } else if is_merge_key {
                        self.has_errors = true;
                        let help = "write the fields out; aliases of single values work";
                        let message = "merge keys (`<<`) are a YAML 1.1 feature and are not supported";
                        report.add(Code::UnsupportedYaml, file, span, message, Some(help.into()));
                    }
                    *key = Some(if is_merge_key { PendingKey::Refused } else { PendingKey::Accepted(scalar, span) });
                }
                Some(PendingKey::Accepted(_, key_span)) if entries.len() == MAX_KEYS_PER_MAP => {
                    if !self.has_errors {
                        let message = format!("more than {MAX_KEYS_PER_MAP} keys in one map");
                        report.add(Code::LimitExceeded, file, key_span, message, None);
                    }
                    self.has_errors = true;
                }
                Some(PendingKey::Accepted(key, key_span)) => entries.push(YamlEntry { key, key_span, value: node }),
                Some(PendingKey::Refused) => {}
            },
        }
    }

    /// Whether the tag marks a string. Every other tag is reported, except those for maps and lists.
    fn check_tag_is_string(&mut self, tag: Option<Cow<Tag>>, report: &mut FindingReport) -> bool {
        let Some(tag) = tag else { return false };
        let is_non_specific = tag.handle.is_empty() && tag.suffix == "!";
        if is_non_specific || (tag.is_yaml_core_schema() && tag.suffix == "str") {
            return true;
        }
        if !(tag.is_yaml_core_schema() && matches!(tag.suffix.as_str(), "map" | "seq")) {
            self.has_errors = true;
            let message = format!("tags such as `{tag}` are not supported");
            let help = "remove the tag; use quotes to make a value a string".to_owned();
            report.add(Code::UnsupportedYaml, self.file, self.last_event_span, message, Some(help));
        }
        false
    }

    fn report_syntax_error(&self, error: &ScanError, report: &mut FindingReport) {
        let line = error.marker().line().max(1) + self.line_offset as usize;
        let column = error.marker().col();
        if let Some(mistake) = syntax_errors::diagnose(self.text, error.info(), line, column) {
            return self.report_mistake(mistake, report);
        }
        let span = SourceSpan::in_line(line, column + 1..column + 2);
        report.add(Code::Syntax, self.file, span, format!("invalid YAML: {}", error.info()), None);
    }

    fn report_mistake(&self, mistake: SyntaxMistake, report: &mut FindingReport) {
        let span = SourceSpan::in_line(mistake.line, mistake.column..mistake.end_column);
        let code = if mistake.is_caused_by_tab { Code::TabCharacter } else { Code::Syntax };
        report.add(code, self.file, span, mistake.message, Some(mistake.help));
    }
}

/// The estimated memory of a deep copy of this node, in bytes.
fn estimated_bytes(node: &YamlNode) -> usize {
    YAML_NODE_OVERHEAD_BYTES
        + match &node.value {
            YamlValue::Scalar(scalar) => scalar.text.len(),
            YamlValue::List(items) => items.iter().map(estimated_bytes).sum(),
            YamlValue::Map(entries) => {
                entries.iter().map(|entry| entry.key.text.len() + estimated_bytes(&entry.value)).sum()
            }
        }
}

fn nesting_depth(node: &YamlNode) -> usize {
    1 + match &node.value {
        YamlValue::Scalar(_) => 0,
        YamlValue::List(items) => items.iter().map(nesting_depth).max().unwrap_or(0),
        YamlValue::Map(entries) => entries.iter().map(|entry| nesting_depth(&entry.value)).max().unwrap_or(0),
    }
}

/// The placeholder for an alias that cannot be expanded.
fn null_node(span: SourceSpan) -> YamlNode {
    YamlNode { span, value: YamlValue::Scalar(YamlScalar { text: "~".into(), is_plain: true }) }
}
