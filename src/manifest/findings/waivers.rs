//! Reads waivers: comments that accept a known finding, such as `# hafen: ignore[HA0605] measured: it starts in a
//! second`.
//!
//! Input → output: the text of the files and their documents → [`Waivers`]. The report looks up every finding in it.
//!
//! Where a waiver applies: after other text, to that line. Alone on its line, to the field or list item that begins on
//! the next line, with everything below it. Above the first line of a document, to the whole document.
//!
//! Invariants: a waiver without a reason, with an unknown code or for a code that cannot be waived has no effect and is
//! itself a finding. So is a waiver that matches no finding. Findings that make a tree unreadable or unsafe cannot be
//! waived ([`Code::can_be_waived`]).
//!
//! Deliberately absent: waivers for whole trees. The user decides about `--deny-warnings`, not a file.

use super::codes::{self, Code};
use super::report::FindingReport;
use crate::SourceFile;
use crate::yaml::tree::{SourceSpan, YamlDocument, YamlNode, YamlValue};
use hafen_model::text::suggest;
use std::collections::BTreeMap;

/// The first word of such a comment, after `#` and spaces.
const COMMENT_PREFIX: &str = "hafen:";
const IGNORE_KEYWORD: &str = "ignore";
/// The most waivers in one file. Each finding is compared with all waivers of its file.
const MAX_WAIVERS: usize = 1_000;

/// The waivers of all files.
#[derive(Default)]
pub struct Waivers {
    by_file: BTreeMap<usize, Vec<Waiver>>,
}

struct Waiver {
    code: Code,
    reason: String,
    /// The place of the waiver's code.
    code_span: SourceSpan,
    /// The first and the last line to which the waiver applies.
    line_range: (u32, u32),
    is_used: bool,
}

impl Waivers {
    /// The reason of the waiver that covers this finding. None: no waiver covers it.
    pub fn use_waiver(&mut self, code: Code, file: usize, line: u32) -> Option<String> {
        let mut matching = self.by_file.get_mut(&file)?.iter_mut().filter(|waiver| {
            waiver.code == code && (waiver.line_range.0..=waiver.line_range.1).contains(&line) && code.can_be_waived()
        });
        let first = matching.next()?;
        first.is_used = true;
        Some(first.reason.clone())
    }

    /// The places and codes of waivers that matched no finding.
    pub fn unused(&self) -> Vec<(usize, SourceSpan, Code)> {
        let unused_in_file = |(file, waivers): (&usize, &Vec<Waiver>)| {
            let unused = waivers.iter().filter(|waiver| !waiver.is_used);
            unused.map(|waiver| (*file, waiver.code_span, waiver.code)).collect::<Vec<_>>()
        };
        self.by_file.iter().flat_map(unused_in_file).collect()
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
        if !text.contains(COMMENT_PREFIX) {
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
        let Some(comment_offset) = comment_offset_in(line) else { continue };
        let before = &line[..comment_offset];
        let line_number = line_index as u32 + 1;
        let column = before.chars().count() as u32 + 1;
        if roots.iter().any(|root| is_within_scalar(root, line_number, column)) {
            continue;
        }
        let rest = line[comment_offset + 1..].trim_start();
        let text_column = column + (line[comment_offset..].chars().count() - rest.chars().count()) as u32;
        let span_of = |from: usize, to: usize| SourceSpan {
            line: line_number,
            column: text_column + rest[..from].chars().count() as u32,
            end_line: line_number,
            end_column: text_column + rest[..to].chars().count() as u32,
            ..SourceSpan::default()
        };
        let line_range = match before.trim().is_empty() {
            true => covered_lines(&lines, line_number, roots),
            false => (line_number, line_number),
        };
        for (code, reason, from, to) in parse_directive(file, rest, &span_of, report) {
            if waivers.len() < MAX_WAIVERS {
                waivers.push(Waiver {
                    code,
                    reason: reason.to_owned(),
                    code_span: span_of(from, to),
                    line_range,
                    is_used: false,
                });
            } else {
                let message = format!("more than {MAX_WAIVERS} waivers in one file; this one is not read");
                report.add(Code::BadWaiver, file, span_of(from, to), message, None);
            }
        }
    }
    waivers
}

/// The column where a hafen comment begins in this line, if there is one.
fn comment_offset_in(line: &str) -> Option<usize> {
    let is_hafen_comment = |(offset, _): &(usize, &str)| {
        let follows_space =
            *offset == 0 || line.as_bytes().get(offset - 1).is_some_and(|byte| matches!(byte, b' ' | b'\t'));
        follows_space && line[offset + 1..].trim_start().starts_with(COMMENT_PREFIX)
    };
    line.match_indices('#').find(is_hafen_comment).map(|(offset, _)| offset)
}

type WaivedCodeEntry<'a> = (Code, &'a str, usize, usize);

/// Reads `hafen: ignore[CODE, CODE] reason`, and reports what is wrong with it.
fn parse_directive<'a>(
    file: usize,
    text: &'a str,
    span_of: &dyn Fn(usize, usize) -> SourceSpan,
    report: &mut FindingReport,
) -> Vec<WaivedCodeEntry<'a>> {
    let syntax_help = "write `# hafen: ignore[CODE] reason`";
    let body_start =
        COMMENT_PREFIX.len() + text[COMMENT_PREFIX.len()..].len() - text[COMMENT_PREFIX.len()..].trim_start().len();
    let body = &text[body_start..];
    let keyword_len = body.find(|c: char| !c.is_ascii_alphanumeric() && c != '-').unwrap_or(body.len());
    let (keyword, after) = body.split_at(keyword_len);
    if keyword != IGNORE_KEYWORD {
        // Other comments may begin with `hafen:` too. Report the comment only if it looks like a mistyped waiver.
        if after.starts_with('[') || suggest::closest_match(keyword, [IGNORE_KEYWORD]).is_some() {
            let message = format!("`# hafen: {keyword}` is not a known comment");
            let error_span = span_of(body_start, body_start + keyword_len);
            report.add(
                Code::BadWaiver,
                file,
                error_span,
                message,
                Some(format!("did you mean `{IGNORE_KEYWORD}`? {syntax_help}")),
            );
        }
        return Vec::new();
    }
    let codes_start = body_start + keyword_len + 1;
    let list = after.strip_prefix('[').and_then(|list| list.split_once(']'));
    let Some((codes, reason)) = list.filter(|(codes, _)| !codes.trim().is_empty()) else {
        let error_span = span_of(body_start, body_start + keyword_len);
        let help = format!("{syntax_help}; `hafen validate` prints the codes");
        report.add(Code::BadWaiver, file, error_span, "the waiver does not name a code in brackets", Some(help));
        return Vec::new();
    };
    let reason = reason.trim();
    if !reason.chars().any(char::is_alphanumeric) {
        let error_span = span_of(body_start, codes_start + codes.len() + 1);
        let help = "say behind the bracket why this is as it should be".to_owned();
        report.add(
            Code::WaiverWithoutReason,
            file,
            error_span,
            "the waiver has no reason, so it has no effect",
            Some(help),
        );
        return Vec::new();
    }
    let mut entries = Vec::new();
    let mut item_start = codes_start;
    for item in codes.split(',') {
        let code = item.trim();
        let from = item_start + (item.len() - item.trim_start().len());
        let to = from + code.len();
        item_start += item.len() + 1;
        match codes::parse_code(code) {
            Some(code) if code.can_be_waived() => entries.push((code, reason, from, to)),
            Some(code) => {
                let message = format!("{code} cannot be waived: {}", code.title());
                let help = format!("correct what it points at; `hafen explain {code}` says how");
                report.add(Code::BadWaiver, file, span_of(from, to), message, Some(help));
            }
            None => {
                let known_codes: Vec<String> = Code::ALL.iter().map(ToString::to_string).collect();
                let nearest = suggest::closest_match(code, known_codes.iter().map(String::as_str));
                let help =
                    nearest.map_or_else(|| syntax_help.to_owned(), |nearest| format!("did you mean `{nearest}`?"));
                report.add(Code::BadWaiver, file, span_of(from, to), format!("there is no code `{code}`"), Some(help));
            }
        }
    }
    entries
}

/// The lines to which a waiver applies that is alone on its line: the field, item or document that begins below it.
fn covered_lines(lines: &[&str], comment_line: u32, roots: &[&YamlNode]) -> (u32, u32) {
    let is_skipped = |line: &&&str| {
        let text = line.trim();
        text.is_empty() || text.starts_with('#') || text == "---"
    };
    let skipped = lines.iter().skip(comment_line as usize).take_while(is_skipped).count() as u32;
    let first_line = comment_line + skipped + 1;
    let end_line = roots.iter().find_map(|root| end_of_node_starting_at(root, first_line));
    (first_line, end_line.unwrap_or(first_line))
}

/// The last line of the outermost field, item or document that begins on this line.
fn end_of_node_starting_at(node: &YamlNode, line: u32) -> Option<u32> {
    if !(node.span.line..=last_line(node)).contains(&line) {
        return None;
    }
    if node.span.line == line && matches!(node.value, YamlValue::Map(_) | YamlValue::List(_)) {
        return Some(last_line(node));
    }
    match &node.value {
        YamlValue::Scalar(_) => None,
        YamlValue::List(items) => items.iter().find_map(|item| {
            if item.span.line == line { Some(last_line(item)) } else { end_of_node_starting_at(item, line) }
        }),
        YamlValue::Map(entries) => entries.iter().find_map(|entry| {
            if entry.key_span.line == line {
                Some(last_line(&entry.value))
            } else {
                end_of_node_starting_at(&entry.value, line)
            }
        }),
    }
}

/// The last line with text of this node. The parser's own end of a list or map cannot be used, because it is where the
/// next value begins.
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

/// Whether a place is inside a text. There `#` does not begin a comment.
fn is_within_scalar(node: &YamlNode, line: u32, column: u32) -> bool {
    match &node.value {
        YamlValue::Scalar(_) => {
            let span = node.span;
            (span.line, span.column) <= (line, column) && (line, column) < (span.end_line, span.end_column)
        }
        YamlValue::List(items) => items.iter().any(|item| is_within_scalar(item, line, column)),
        YamlValue::Map(entries) => entries.iter().any(|entry| {
            let key = entry.key_span;
            ((key.line, key.column) <= (line, column) && (line, column) < (key.end_line, key.end_column))
                || is_within_scalar(&entry.value, line, column)
        }),
    }
}
