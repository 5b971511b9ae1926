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
use super::report::Report;
use crate::SourceFile;
use crate::yaml::tree::{Node, Span, Value, YamlDocument};
use hafen_model::text::suggest;
use std::collections::BTreeMap;

/// The first word of such a comment, after `#` and spaces.
const MARK: &str = "hafen:";
const WORD: &str = "ignore";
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
    at: Span,
    /// The first and the last line to which the waiver applies.
    lines: (u32, u32),
    used: bool,
}

impl Waivers {
    /// The reason of the waiver that covers this finding. None: no waiver covers it.
    pub fn reason(&mut self, code: Code, file: usize, line: u32) -> Option<String> {
        let mut fits = self.by_file.get_mut(&file)?.iter_mut().filter(|waiver| {
            waiver.code == code && (waiver.lines.0..=waiver.lines.1).contains(&line) && code.can_be_waived()
        });
        let first = fits.next()?;
        first.used = true;
        Some(first.reason.clone())
    }

    /// The places and codes of waivers that matched no finding.
    pub fn unused(&self) -> Vec<(usize, Span, Code)> {
        let of_file = |(file, waivers): (&usize, &Vec<Waiver>)| {
            let unused = waivers.iter().filter(|waiver| !waiver.used);
            unused.map(|waiver| (*file, waiver.at, waiver.code)).collect::<Vec<_>>()
        };
        self.by_file.iter().flat_map(of_file).collect()
    }
}

/// Reads the waivers of all files.
pub fn find(files: &[&SourceFile], documents: &[(usize, YamlDocument)], report: &mut Report) -> Waivers {
    let mut waivers = Waivers::default();
    for (place, file) in files.iter().enumerate() {
        let Some(text) = file.text() else { continue };
        if !text.contains(MARK) {
            continue;
        }
        let roots: Vec<&Node> = documents.iter().filter(|(of, _)| *of == place).map(|(_, doc)| &doc.root).collect();
        let found = of_file(place, &text, &roots, report);
        if !found.is_empty() {
            waivers.by_file.insert(place, found);
        }
    }
    waivers
}

fn of_file(file: usize, text: &str, roots: &[&Node], report: &mut Report) -> Vec<Waiver> {
    let lines: Vec<&str> = text.lines().collect();
    let mut waivers = Vec::new();
    for (number, line) in lines.iter().enumerate() {
        let Some(comment) = comment_in(line) else { continue };
        let before = &line[..comment];
        let number = number as u32 + 1;
        let column = before.chars().count() as u32 + 1;
        if roots.iter().any(|root| within_scalar(root, number, column)) {
            continue;
        }
        let rest = line[comment + 1..].trim_start();
        let start = column + (line[comment..].chars().count() - rest.chars().count()) as u32;
        let span = |from: usize, to: usize| Span {
            line: number,
            column: start + rest[..from].chars().count() as u32,
            end_line: number,
            end_column: start + rest[..to].chars().count() as u32,
            ..Span::default()
        };
        let lines = match before.trim().is_empty() {
            true => extent(&lines, number, roots),
            false => (number, number),
        };
        for (code, reason, from, to) in directive(file, rest, &span, report) {
            if waivers.len() < MAX_WAIVERS {
                waivers.push(Waiver { code, reason: reason.to_owned(), at: span(from, to), lines, used: false });
            } else {
                let message = format!("more than {MAX_WAIVERS} waivers in one file; this one is not read");
                report.add(Code::BadWaiver, file, span(from, to), message, None);
            }
        }
    }
    waivers
}

/// The column where a hafen comment begins in this line, if there is one.
fn comment_in(line: &str) -> Option<usize> {
    let ours = |(place, _): &(usize, &str)| {
        let apart = *place == 0 || line.as_bytes().get(place - 1).is_some_and(|byte| matches!(byte, b' ' | b'\t'));
        apart && line[place + 1..].trim_start().starts_with(MARK)
    };
    line.match_indices('#').find(ours).map(|(place, _)| place)
}

type Found<'a> = (Code, &'a str, usize, usize);

/// Reads `hafen: ignore[CODE, CODE] reason`, and reports what is wrong with it.
fn directive<'a>(
    file: usize,
    text: &'a str,
    span: &dyn Fn(usize, usize) -> Span,
    report: &mut Report,
) -> Vec<Found<'a>> {
    let form = "write `# hafen: ignore[CODE] reason`";
    let body_start = MARK.len() + text[MARK.len()..].len() - text[MARK.len()..].trim_start().len();
    let body = &text[body_start..];
    let word_len = body.find(|c: char| !c.is_ascii_alphanumeric() && c != '-').unwrap_or(body.len());
    let (word, after) = body.split_at(word_len);
    if word != WORD {
        // Other comments may begin with `hafen:` too. Report the comment only if it looks like a mistyped waiver.
        if after.starts_with('[') || suggest::nearest(word, [WORD]).is_some() {
            let message = format!("`# hafen: {word}` is not a known comment");
            let at = span(body_start, body_start + word_len);
            report.add(Code::BadWaiver, file, at, message, Some(format!("did you mean `{WORD}`? {form}")));
        }
        return Vec::new();
    }
    let codes_start = body_start + word_len + 1;
    let list = after.strip_prefix('[').and_then(|list| list.split_once(']'));
    let Some((codes, reason)) = list.filter(|(codes, _)| !codes.trim().is_empty()) else {
        let at = span(body_start, body_start + word_len);
        let help = format!("{form}; `hafen validate` prints the codes");
        report.add(Code::BadWaiver, file, at, "the waiver does not name a code in brackets", Some(help));
        return Vec::new();
    };
    let reason = reason.trim();
    if !reason.chars().any(char::is_alphanumeric) {
        let at = span(body_start, codes_start + codes.len() + 1);
        let help = "say behind the bracket why this is as it should be".to_owned();
        report.add(Code::WaiverWithoutReason, file, at, "the waiver has no reason, so it has no effect", Some(help));
        return Vec::new();
    }
    let mut found = Vec::new();
    let mut start = codes_start;
    for item in codes.split(',') {
        let code = item.trim();
        let from = start + (item.len() - item.trim_start().len());
        let to = from + code.len();
        start += item.len() + 1;
        match codes::find(code) {
            Some(code) if code.can_be_waived() => found.push((code, reason, from, to)),
            Some(code) => {
                let message = format!("{code} cannot be waived: {}", code.title());
                let help = format!("correct what it points at; `hafen explain {code}` says how");
                report.add(Code::BadWaiver, file, span(from, to), message, Some(help));
            }
            None => {
                let known: Vec<String> = Code::ALL.iter().map(ToString::to_string).collect();
                let near = suggest::nearest(code, known.iter().map(String::as_str));
                let help = near.map_or_else(|| form.to_owned(), |near| format!("did you mean `{near}`?"));
                report.add(Code::BadWaiver, file, span(from, to), format!("there is no code `{code}`"), Some(help));
            }
        }
    }
    found
}

/// The lines to which a waiver applies that is alone on its line: the field, item or document that begins below it.
fn extent(lines: &[&str], comment: u32, roots: &[&Node]) -> (u32, u32) {
    let passed_over = |line: &&&str| {
        let text = line.trim();
        text.is_empty() || text.starts_with('#') || text == "---"
    };
    let skipped = lines.iter().skip(comment as usize).take_while(passed_over).count() as u32;
    let next = comment + skipped + 1;
    let last = roots.iter().find_map(|root| begins_at(root, next));
    (next, last.unwrap_or(next))
}

/// The last line of the outermost field, item or document that begins on this line.
fn begins_at(node: &Node, line: u32) -> Option<u32> {
    if !(node.span.line..=last_line(node)).contains(&line) {
        return None;
    }
    if node.span.line == line && matches!(node.value, Value::Map(_) | Value::List(_)) {
        return Some(last_line(node));
    }
    match &node.value {
        Value::Scalar(_) => None,
        Value::List(items) => items
            .iter()
            .find_map(|item| if item.span.line == line { Some(last_line(item)) } else { begins_at(item, line) }),
        Value::Map(entries) => entries.iter().find_map(|entry| {
            if entry.key_span.line == line { Some(last_line(&entry.value)) } else { begins_at(&entry.value, line) }
        }),
    }
}

/// The last line with text of this node. The parser's own end of a list or map cannot be used, because it is where the
/// next value begins.
fn last_line(node: &Node) -> u32 {
    let span = node.span;
    let own = if span.end_column <= 1 { span.end_line.saturating_sub(1).max(span.line) } else { span.end_line };
    match &node.value {
        Value::Scalar(_) => own,
        Value::List(items) => items.iter().map(last_line).max().unwrap_or(span.line),
        Value::Map(entries) => {
            entries.iter().map(|entry| last_line(&entry.value).max(entry.key_span.line)).max().unwrap_or(span.line)
        }
    }
}

/// Whether a place is inside a text. There `#` does not begin a comment.
fn within_scalar(node: &Node, line: u32, column: u32) -> bool {
    match &node.value {
        Value::Scalar(_) => {
            let span = node.span;
            (span.line, span.column) <= (line, column) && (line, column) < (span.end_line, span.end_column)
        }
        Value::List(items) => items.iter().any(|item| within_scalar(item, line, column)),
        Value::Map(entries) => entries.iter().any(|entry| {
            let key = entry.key_span;
            ((key.line, key.column) <= (line, column) && (line, column) < (key.end_line, key.end_column))
                || within_scalar(&entry.value, line, column)
        }),
    }
}
