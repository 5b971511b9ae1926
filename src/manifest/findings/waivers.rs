//! Reads waivers: comments that accept a known finding, such as `# hafen: ignore[HA0605] measured: it starts in a
//! second`.
//!
//! The comments of all files are parsed into [`Waivers`]. Whenever a finding is added to the report, the report looks
//! there for a matching waiver.
//!
//! A waiver at the end of a line applies to that line. A waiver on its own line applies to the field or list item that
//! begins on the next line, including its children. A waiver above the first line of a document applies to the whole
//! document.
//!
//! Invariants: a waiver without a reason, with an unknown code or for a code that cannot be waived has no effect and is
//! itself reported. A waiver that matches no finding is reported too. Findings that make the manifests unreadable or
//! unsafe cannot be waived ([`Code::can_be_waived`]).
//!
//! No waiver applies to all files. Warnings fail a check only if the user passes `--deny-warnings`.

use super::codes::{self, Code};
use super::did_you_mean;
use super::report::FindingReport;
use crate::SourceFile;
use crate::yaml::tree::{SourceSpan, YamlDocument, YamlNode, YamlValue};
use hafen_model::text::suggest;
use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

/// The first word of a waiver comment, after `#` and spaces.
const WAIVER_COMMENT_PREFIX: &str = "hafen:";
const IGNORE_KEYWORD: &str = "ignore";
const WAIVER_SYNTAX_HELP: &str = "write `# hafen: ignore[CODE] reason`";
/// The maximum number of waivers in one file. Each finding is compared with all waivers of its file.
const MAX_WAIVERS_PER_FILE: usize = 1_000;

/// The waivers of all files.
#[derive(Default)]
pub struct Waivers {
    by_file: BTreeMap<usize, Vec<Waiver>>,
}

struct Waiver {
    code: Code,
    reason: String,
    /// The source span of the waiver's code.
    code_span: SourceSpan,
    /// The lines to which the waiver applies.
    lines: RangeInclusive<u32>,
    is_used: bool,
}

impl Waivers {
    /// Looks for a waiver of this code that covers this line. If there is one, marks it as used and returns its reason.
    pub fn apply_matching_waiver(&mut self, code: Code, file: usize, line: u32) -> Option<String> {
        let mut matching_waivers = self
            .by_file
            .get_mut(&file)?
            .iter_mut()
            .filter(|waiver| waiver.code == code && waiver.lines.contains(&line) && code.can_be_waived());
        let waiver = matching_waivers.next()?;
        waiver.is_used = true;
        Some(waiver.reason.clone())
    }

    /// The source spans and codes of waivers that matched no finding.
    pub fn unused(&self) -> Vec<(usize, SourceSpan, Code)> {
        let mut unused_waivers = Vec::new();
        for (file, waivers) in &self.by_file {
            for waiver in waivers.iter().filter(|waiver| !waiver.is_used) {
                unused_waivers.push((*file, waiver.code_span, waiver.code));
            }
        }
        unused_waivers
    }
}

/// Reads the waivers of all files.
pub fn parse_waivers(
    files: &[&SourceFile],
    documents: &[(usize, YamlDocument)],
    report: &mut FindingReport,
) -> Waivers {
    let mut waivers = Waivers::default();
    for (file_index, file) in files.iter().enumerate() {
        let Some(text) = file.text() else { continue };
        if !text.contains(WAIVER_COMMENT_PREFIX) {
            continue;
        }
        let roots: Vec<&YamlNode> = documents
            .iter()
            .filter(|(document_file, _)| *document_file == file_index)
            .map(|(_, doc)| &doc.root)
            .collect();
        let file_waivers = parse_file_waivers(file_index, &text, &roots, report);
        if !file_waivers.is_empty() {
            waivers.by_file.insert(file_index, file_waivers);
        }
    }
    waivers
}

fn parse_file_waivers(file: usize, text: &str, roots: &[&YamlNode], report: &mut FindingReport) -> Vec<Waiver> {
    let lines: Vec<&str> = text.lines().collect();
    let mut waivers = Vec::new();
    for (line_index, line) in lines.iter().enumerate() {
        let Some(comment_offset) = waiver_comment_offset(line) else { continue };
        let text_before_comment = &line[..comment_offset];
        let line_number = line_index as u32 + 1;
        let column = text_before_comment.chars().count() as u32 + 1;
        if roots.iter().any(|root| is_within_scalar(root, line_number, column)) {
            continue;
        }
        let comment_text = line[comment_offset + 1..].trim_start();
        let text_column = column + (line[comment_offset..].chars().count() - comment_text.chars().count()) as u32;
        let comment = WaiverComment { file, text: comment_text, line: line_number, column: text_column };
        let waived_lines = if text_before_comment.trim().is_empty() {
            lines_covered_by_waiver(&lines, line_number, roots)
        } else {
            line_number..=line_number
        };
        for waiver in comment.parse(&waived_lines, report) {
            if waivers.len() < MAX_WAIVERS_PER_FILE {
                waivers.push(waiver);
            } else {
                let message = format!("more than {MAX_WAIVERS_PER_FILE} suppressions in one file; this one is ignored");
                report.add(Code::BadWaiver, file, waiver.code_span, message, None);
            }
        }
    }
    waivers
}

/// The byte offset at which a `# hafen:` comment begins in this line, if there is one.
fn waiver_comment_offset(line: &str) -> Option<usize> {
    for (offset, _) in line.match_indices('#') {
        let follows_space = offset == 0 || line[..offset].ends_with([' ', '\t']);
        if follows_space && line[offset + 1..].trim_start().starts_with(WAIVER_COMMENT_PREFIX) {
            return Some(offset);
        }
    }
    None
}

/// A comment whose text begins with [`WAIVER_COMMENT_PREFIX`].
struct WaiverComment<'a> {
    /// The index of the file in the list of source files.
    file: usize,
    text: &'a str,
    line: u32,
    /// The column at which the text begins.
    column: u32,
}

impl WaiverComment<'_> {
    /// Converts a byte range of the comment's text to a span in the file.
    fn span(&self, bytes: Range<usize>) -> SourceSpan {
        let start_column = self.column as usize + self.text[..bytes.start].chars().count();
        SourceSpan::in_line(self.line as usize, start_column..start_column + self.text[bytes].chars().count())
    }

    /// Reads `hafen: ignore[CODE, CODE] reason` as waivers for these lines, and reports what is wrong with it.
    fn parse(&self, lines: &RangeInclusive<u32>, report: &mut FindingReport) -> Vec<Waiver> {
        let body = self.text[WAIVER_COMMENT_PREFIX.len()..].trim_start();
        let body_start = self.text.len() - body.len();
        let keyword_len = body.find(|c: char| !c.is_ascii_alphanumeric() && c != '-').unwrap_or(body.len());
        let (keyword, after_keyword) = body.split_at(keyword_len);
        let keyword_span = self.span(body_start..body_start + keyword_len);
        if keyword != IGNORE_KEYWORD {
            // Other comments may begin with `hafen:` too. Report the comment only if it looks like a mistyped waiver.
            if after_keyword.starts_with('[') || suggest::closest_match(keyword, [IGNORE_KEYWORD]).is_some() {
                let message = format!("`# hafen: {keyword}` is not a known directive");
                let help = format!("did you mean `{IGNORE_KEYWORD}`? {WAIVER_SYNTAX_HELP}");
                report.add(Code::BadWaiver, self.file, keyword_span, message, Some(help));
            }
            return Vec::new();
        }
        let (code_list, reason) =
            after_keyword.strip_prefix('[').and_then(|rest| rest.split_once(']')).unwrap_or_default();
        if code_list.trim().is_empty() {
            let message = "the suppression does not name a code in brackets";
            let help = format!("{WAIVER_SYNTAX_HELP}; `hafen validate` prints the codes");
            report.add(Code::BadWaiver, self.file, keyword_span, message, Some(help));
            return Vec::new();
        }
        let list_start = body_start + keyword_len + 1;
        if !reason.chars().any(char::is_alphanumeric) {
            let span = self.span(body_start..list_start + code_list.len() + 1);
            let message = "the suppression has no reason, so it has no effect";
            let help = "write the reason after the closing bracket".to_owned();
            report.add(Code::WaiverWithoutReason, self.file, span, message, Some(help));
            return Vec::new();
        }
        let mut waivers = Vec::new();
        let mut item_start = list_start;
        for item in code_list.split(',') {
            let code_start = item_start + (item.len() - item.trim_start().len());
            let code_span = self.span(code_start..code_start + item.trim().len());
            item_start += item.len() + 1;
            if let Some(code) = self.parse_code(item.trim(), code_span, report) {
                let reason = reason.trim().to_owned();
                waivers.push(Waiver { code, reason, code_span, lines: lines.clone(), is_used: false });
            }
        }
        waivers
    }

    /// Reads one code. Reports it instead if it is unknown or cannot be waived.
    fn parse_code(&self, text: &str, span: SourceSpan, report: &mut FindingReport) -> Option<Code> {
        let Some(code) = codes::parse_code(text) else {
            let known_codes: Vec<String> = Code::ALL.iter().map(ToString::to_string).collect();
            let help = did_you_mean(text, known_codes.iter().map(String::as_str))
                .unwrap_or_else(|| WAIVER_SYNTAX_HELP.to_owned());
            report.add(Code::BadWaiver, self.file, span, format!("unknown finding code `{text}`"), Some(help));
            return None;
        };
        if !code.can_be_waived() {
            let message = format!("{code} cannot be suppressed: {}", code.title());
            let help = format!("fix the cause; `hafen explain {code}` shows how");
            report.add(Code::BadWaiver, self.file, span, message, Some(help));
            return None;
        }
        Some(code)
    }
}

/// The lines covered by a waiver that stands on its own line. These are the lines of the field, list item or document
/// that begins below the waiver.
fn lines_covered_by_waiver(lines: &[&str], comment_line: u32, roots: &[&YamlNode]) -> RangeInclusive<u32> {
    let mut first_line = comment_line + 1;
    for line in lines.iter().skip(comment_line as usize) {
        let text = line.trim();
        if !text.is_empty() && !text.starts_with('#') && text != "---" {
            break;
        }
        first_line += 1;
    }
    let end_line = roots.iter().find_map(|root| last_line_of_node_at(root, first_line));
    first_line..=end_line.unwrap_or(first_line)
}

/// The last line of the outermost field, item or document that begins on this line.
fn last_line_of_node_at(node: &YamlNode, line: u32) -> Option<u32> {
    if !(node.span.line..=last_line(node)).contains(&line) {
        return None;
    }
    if node.span.line == line && matches!(node.value, YamlValue::Map(_) | YamlValue::List(_)) {
        return Some(last_line(node));
    }
    match &node.value {
        YamlValue::Scalar(_) => None,
        YamlValue::List(items) => items.iter().find_map(|item| {
            if item.span.line == line { Some(last_line(item)) } else { last_line_of_node_at(item, line) }
        }),
        YamlValue::Map(entries) => entries.iter().find_map(|entry| {
            if entry.key_span.line == line {
                Some(last_line(&entry.value))
            } else {
                last_line_of_node_at(&entry.value, line)
            }
        }),
    }
}

/// The last line that holds content of this node. The span of a list or map cannot give that line, because the span
/// extends to where the next value begins.
fn last_line(node: &YamlNode) -> u32 {
    let span = node.span;
    let scalar_end_line =
        if span.end_column <= 1 { span.end_line.saturating_sub(1).max(span.line) } else { span.end_line };
    match &node.value {
        YamlValue::Scalar(_) => scalar_end_line,
        YamlValue::List(items) => items.iter().map(last_line).max().unwrap_or(span.line),
        YamlValue::Map(entries) => {
            entries.iter().map(|entry| last_line(&entry.value).max(entry.key_span.line)).max().unwrap_or(span.line)
        }
    }
}

/// Whether a position is inside a YAML scalar, where `#` does not begin a comment.
fn is_within_scalar(node: &YamlNode, line: u32, column: u32) -> bool {
    match &node.value {
        YamlValue::Scalar(_) => span_contains(node.span, line, column),
        YamlValue::List(items) => items.iter().any(|item| is_within_scalar(item, line, column)),
        YamlValue::Map(entries) => entries
            .iter()
            .any(|entry| span_contains(entry.key_span, line, column) || is_within_scalar(&entry.value, line, column)),
    }
}

fn span_contains(span: SourceSpan, line: u32, column: u32) -> bool {
    ((span.line, span.column)..(span.end_line, span.end_column)).contains(&(line, column))
}
