//! Formats a file of manifests: `hafen fmt`.
//!
//! A formatted file is indented by two spaces per level, and lists are indented below their key like maps. One space
//! follows `:` and `-`, and every line ends with one line feed and no trailing space. `---` appears only between
//! documents. An empty line never follows another one, and never stands next to `---`.
//!
//! Formatting changes only whitespace and removes redundant `---` lines. The order of keys, quotes, the text inside
//! `{}` and `[]`, long lines and all comments stay. A comment on its own line gets the indentation of the line below
//! it, or of the earlier line with which it is aligned.
//!
//! Invariants: the result reads as the same documents, has the same lines except for whitespace, and does not change if
//! it is formatted again. All three are checked before the result is returned. If a check fails, the file stays as it
//! is ([`FormatFileError::WouldChangeContent`]).

use super::findings::FindingReport;
use super::yaml::parser::{self, is_document_start};
use super::yaml::tree::{SourceSpan, YamlDocument, YamlEntry, YamlNode, YamlValue};
use super::{Purpose, SourceFile};
use hafen_model::{Diagnostic, Severity};

/// The number of spaces per indentation level.
const INDENT_WIDTH: usize = 2;

/// Why a file cannot be formatted.
#[derive(Debug, Clone, PartialEq)]
pub enum FormatFileError {
    /// The file has errors.
    InvalidFile(Vec<Diagnostic>),
    /// The file is valid, but formatting it would change more than whitespace.
    WouldChangeContent,
}

/// Returns the canonically formatted text of a manifest file, as `hafen fmt` writes it.
pub fn format_file(file: &SourceFile) -> Result<String, FormatFileError> {
    if super::sops::is_sops_file(file) {
        // `sops` writes these files in a format of its own, so leave them unchanged.
        return String::from_utf8(file.bytes.clone()).map_err(|_| FormatFileError::WouldChangeContent);
    }
    let documents = parse_documents(file).map_err(FormatFileError::InvalidFile)?;
    let text = file.text().ok_or(FormatFileError::WouldChangeContent)?;
    let formatted_text = format_text(&text, &documents);
    let formatted_file = SourceFile { path: file.path.clone(), bytes: formatted_text.clone().into_bytes() };
    let reparsed_documents = parse_documents(&formatted_file).map_err(|_| FormatFileError::WouldChangeContent)?;
    let has_same_documents = documents.len() == reparsed_documents.len()
        && documents.iter().zip(&reparsed_documents).all(|(a, b)| has_same_content(&a.root, &b.root));
    let has_same_lines = whitespace_stripped_lines(&text).eq(whitespace_stripped_lines(&formatted_text));
    let is_idempotent = format_text(&formatted_text, &reparsed_documents) == formatted_text;
    if has_same_documents && has_same_lines && is_idempotent {
        Ok(formatted_text)
    } else {
        Err(FormatFileError::WouldChangeContent)
    }
}

fn parse_documents(file: &SourceFile) -> Result<Vec<YamlDocument>, Vec<Diagnostic>> {
    let files = [file];
    let mut report = FindingReport::new(Purpose::Run, &files);
    let documents = parser::parse(0, &file.bytes, &mut report);
    let diagnostics = report.finish().0;
    if diagnostics.iter().any(|diagnostic| diagnostic.severity == Severity::Error) {
        Err(diagnostics)
    } else {
        Ok(documents)
    }
}

/// Whether two YAML nodes have the same content, ignoring their source spans.
fn has_same_content(a: &YamlNode, b: &YamlNode) -> bool {
    match (&a.value, &b.value) {
        (YamlValue::Scalar(a), YamlValue::Scalar(b)) => a.text == b.text && a.is_plain == b.is_plain,
        (YamlValue::List(a), YamlValue::List(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| has_same_content(a, b))
        }
        (YamlValue::Map(a), YamlValue::Map(b)) => {
            a.len() == b.len()
                && a.iter().zip(b).all(|(a, b)| a.key.text == b.key.text && has_same_content(&a.value, &b.value))
        }
        (YamlValue::Scalar(_) | YamlValue::List(_) | YamlValue::Map(_), _) => false,
    }
}

/// The non-empty lines of a file, comments included, with all whitespace removed. `---` lines are skipped, because the
/// number of documents is compared separately.
fn whitespace_stripped_lines(text: &str) -> impl Iterator<Item = String> {
    text.lines().map(|line| line.replace(char::is_whitespace, "")).filter(|line| !line.is_empty() && line != "---")
}

/// How the formatter re-indents one line of the file.
#[derive(Debug, Clone, Copy, PartialEq)]
enum LineIndentRule {
    /// The line contains no part of a value: it is empty, a comment or a `---`.
    BlankCommentOrSeparator,
    /// A key, a list item or a value begins on this line. `indent` is the new indentation, `dash_count` is the number
    /// of leading list dashes, and `content_column` is the current column of the text after the dashes.
    ValueStart { indent: usize, dash_count: usize, content_column: usize },
    /// A continuation line of a flow collection (`[…]` or `{…}`). It moves by `shift_columns`.
    FlowCollectionContinuation { shift_columns: isize },
    /// A continuation line of a plain or quoted scalar. It moves by `shift_columns`.
    ScalarContinuation { shift_columns: isize },
    /// A line of a block scalar (`|` or `>`). It moves by `shift_columns`. `old_indent` is the scalar's current
    /// indentation, and `parent_indent` is the new indentation of its key or list dash.
    BlockScalar { shift_columns: isize, old_indent: usize, parent_indent: usize },
}

struct YamlFormatter {
    lines: Vec<Vec<char>>,
    line_indent_rules: Vec<LineIndentRule>,
    /// For each line, the column ranges between a key and its value. Each range is rewritten as `: `.
    key_value_gaps: Vec<Vec<(usize, usize)>>,
}

fn format_text(text: &str, documents: &[YamlDocument]) -> String {
    let lines: Vec<Vec<char>> = text.lines().map(|line| line.chars().collect()).collect();
    let line_count = lines.len();
    let mut formatter = YamlFormatter {
        lines,
        line_indent_rules: vec![LineIndentRule::BlankCommentOrSeparator; line_count],
        key_value_gaps: vec![Vec::new(); line_count],
    };
    for document in documents {
        let root = &document.root;
        match &root.value {
            YamlValue::Map(entries) if !formatter.is_flow_style(root) => formatter.record_map_indents(entries, 0),
            YamlValue::List(items) if !formatter.is_flow_style(root) => formatter.record_list_indents(items, 0),
            YamlValue::Map(_) | YamlValue::List(_) | YamlValue::Scalar(_) => {}
        }
    }
    formatter.render()
}

/// The line and the column where a span begins, both from 0.
fn start_position(span: SourceSpan) -> (usize, usize) {
    ((span.line as usize).saturating_sub(1), (span.column as usize).saturating_sub(1))
}

fn is_blank(line: &[char]) -> bool {
    line.iter().all(|c| c.is_whitespace())
}

fn leading_whitespace(line: &[char]) -> usize {
    line.iter().take_while(|c| matches!(c, ' ' | '\t')).count()
}

fn leading_spaces(line: &[char]) -> usize {
    line.iter().take_while(|c| **c == ' ').count()
}

/// Whether this column is the first of its line or follows a space.
fn is_word_start(line: &[char], column: usize) -> bool {
    column == 0 || line[column - 1].is_whitespace()
}

fn without_comment(line: &[char]) -> &[char] {
    let comment_start = (0..line.len()).find(|column| line[*column] == '#' && is_word_start(line, *column));
    &line[..comment_start.unwrap_or(line.len())]
}

/// Whether the character at `column` is the dash of a list item. `line` is the text before the item's value. Only
/// anchors, tags and block scalar indicators (`|`, `>`) may follow the dash.
fn is_list_item_dash(line: &[char], column: usize) -> bool {
    if line[column] != '-' || !is_word_start(line, column) {
        return false;
    }
    let text_after_dash: String = line[column + 1..].iter().collect();
    text_after_dash.split_whitespace().all(|word| word.starts_with(['&', '!', '|', '>']))
}

/// Removes the empty lines at the end, but keeps at least `protected_line_count` lines.
fn drop_trailing_blank_lines(output: &mut Vec<String>, protected_line_count: usize) {
    while output.len() > protected_line_count && output.last().is_some_and(String::is_empty) {
        output.pop();
    }
}

impl YamlFormatter {
    fn line(&self, line: usize) -> &[char] {
        self.lines.get(line).map_or(&[], Vec::as_slice)
    }

    /// The column of the first character at or after `start_column` that is neither a space nor a tab.
    fn skip_spaces(&self, line: usize, start_column: usize) -> usize {
        let remaining_chars = self.line(line).iter().skip(start_column);
        start_column + remaining_chars.take_while(|c| matches!(c, ' ' | '\t')).count()
    }

    /// Skips YAML anchors (`&a`) and tags (`!t`) from `start_column` on, and returns the column after them.
    fn skip_anchors_and_tags(&self, line: usize, start_column: usize) -> usize {
        let mut column = self.skip_spaces(line, start_column);
        while matches!(self.line(line).get(column), Some('&' | '!')) {
            let anchor_or_tag_len =
                self.line(line).iter().skip(column).take_while(|c| !matches!(c, ' ' | '\t')).count();
            column = self.skip_spaces(line, column + anchor_or_tag_len);
        }
        column
    }

    fn is_alias(&self, node: &YamlNode) -> bool {
        let (line, column) = start_position(node.span);
        self.line(line).get(column) == Some(&'*')
    }

    /// Whether a node is written in YAML flow style: a scalar, an alias, or a collection in brackets. The span of a
    /// block collection begins at its first item. So if that item begins with a bracket, the bracket does not make the
    /// collection flow style.
    fn is_flow_style(&self, node: &YamlNode) -> bool {
        let (line, column) = start_position(node.span);
        let first_item_position = match &node.value {
            YamlValue::Scalar(_) => return true,
            YamlValue::List(items) => items.first().map(|item| start_position(item.span)),
            YamlValue::Map(entries) => entries.first().map(|entry| start_position(entry.key_span)),
        };
        let column = self.skip_anchors_and_tags(line, column);
        let has_bracket = matches!(self.line(line).get(column), Some('{' | '['));
        (has_bracket && first_item_position != Some((line, column))) || self.is_alias(node)
    }

    fn record_line_indent(&mut self, line: usize, indent: usize) {
        let content_column = self.skip_spaces(line, 0);
        if let Some(indent_rule @ LineIndentRule::BlankCommentOrSeparator) = self.line_indent_rules.get_mut(line) {
            *indent_rule = LineIndentRule::ValueStart { indent, dash_count: 0, content_column };
        }
    }

    fn record_map_indents(&mut self, entries: &[YamlEntry], indent: usize) {
        for entry in entries {
            let (line, column) = start_position(entry.key_span);
            self.record_line_indent(line, indent);
            let key_end = (entry.key_span.end_column as usize).saturating_sub(1);
            let colon_column = self.skip_spaces(line, key_end);
            if self.line(line).get(colon_column) != Some(&':') {
                // This is an explicit YAML key (`? key`). No colon follows it on this line, so there is no spacing to
                // fix.
                continue;
            }
            let value_column = self.skip_spaces(line, colon_column + 1);
            let has_value = value_column < self.line(line).len() && self.line(line).get(value_column) != Some(&'#');
            if has_value && value_column > colon_column + 1 {
                self.key_value_gaps[line].push((key_end, value_column));
            }
            self.record_value_indents(&entry.value, line, colon_column + 1, column, indent);
        }
    }

    fn record_list_indents(&mut self, items: &[YamlNode], indent: usize) {
        for item in items {
            let Some((line, dash_column)) = self.find_list_item_dash(item) else { continue };
            let content_column = self.skip_spaces(line, dash_column + 1);
            match self.line_indent_rules.get_mut(line) {
                Some(LineIndentRule::ValueStart { dash_count, content_column: dash_content_column, .. }) => {
                    *dash_count += 1;
                    *dash_content_column = content_column;
                }
                Some(indent_rule @ LineIndentRule::BlankCommentOrSeparator) => {
                    *indent_rule = LineIndentRule::ValueStart { indent, dash_count: 1, content_column }
                }
                Some(
                    LineIndentRule::FlowCollectionContinuation { .. }
                    | LineIndentRule::ScalarContinuation { .. }
                    | LineIndentRule::BlockScalar { .. },
                )
                | None => continue,
            }
            self.record_value_indents(item, line, dash_column + 1, dash_column, indent);
        }
    }

    /// Finds the line and column of the `-` that introduces a list item. The dash is on the item's line or on a line
    /// above.
    fn find_list_item_dash(&self, item: &YamlNode) -> Option<(usize, usize)> {
        let (mut line, column) = start_position(item.span);
        let mut end_column = column.min(self.line(line).len());
        loop {
            let line_prefix = &self.line(line)[..end_column];
            let line_prefix = without_comment(line_prefix);
            if !is_blank(line_prefix) {
                let dash_column =
                    (0..line_prefix.len()).rev().find(|column| is_list_item_dash(line_prefix, *column))?;
                return Some((line, dash_column));
            }
            line = line.checked_sub(1)?;
            end_column = self.line(line).len();
        }
    }

    /// Decides how to re-indent the lines of the value after a key or a list dash. `parent_column` is the current
    /// column of that key or dash, and `indent` is its new column.
    fn record_value_indents(
        &mut self,
        node: &YamlNode,
        line: usize,
        start_column: usize,
        parent_column: usize,
        indent: usize,
    ) {
        let column = self.skip_anchors_and_tags(line, start_column);
        if matches!(self.line(line).get(column), Some('|' | '>')) {
            return self.record_block_scalar_indents(line, column, parent_column, indent);
        }
        if matches!(&node.value, YamlValue::Scalar(scalar) if scalar.is_plain && scalar.text.is_empty()) {
            // The value is empty.
            return;
        }
        if self.is_flow_style(node) {
            let (first_line, _) = start_position(node.span);
            if first_line != line {
                self.record_line_indent(first_line, indent + INDENT_WIDTH);
            }
            return self.record_continuation_indents(node, first_line);
        }
        match &node.value {
            YamlValue::Map(entries) => self.record_map_indents(entries, indent + INDENT_WIDTH),
            YamlValue::List(items) => self.record_list_indents(items, indent + INDENT_WIDTH),
            YamlValue::Scalar(_) => {}
        }
    }

    /// Decides how to re-indent the continuation lines of a multi-line scalar or flow collection.
    fn record_continuation_indents(&mut self, node: &YamlNode, first_line: usize) {
        let span = node.span;
        let last_line = if span.end_column <= 1 { span.end_line.saturating_sub(1) } else { span.end_line } as usize;
        let Some(LineIndentRule::ValueStart { indent, dash_count, content_column }) =
            self.line_indent_rules.get(first_line).copied()
        else {
            return;
        };
        let shift_columns = (indent + dash_count * INDENT_WIDTH) as isize - content_column as isize;
        let indent_rule = match &node.value {
            _ if self.is_alias(node) => return,
            YamlValue::Scalar(_) => LineIndentRule::ScalarContinuation { shift_columns },
            YamlValue::List(_) | YamlValue::Map(_) => LineIndentRule::FlowCollectionContinuation { shift_columns },
        };
        for line in first_line + 1..last_line.min(self.line_indent_rules.len()) {
            self.line_indent_rules[line] = indent_rule;
        }
    }

    /// Decides how to re-indent the lines of a block scalar, which begins with `|` or `>` (YAML 1.2.2, section 8.1).
    fn record_block_scalar_indents(&mut self, header_line: usize, column: usize, parent_column: usize, indent: usize) {
        let indicators: Vec<char> =
            self.line(header_line)[column + 1..].iter().take_while(|c| !c.is_whitespace()).copied().collect();
        let explicit_indent =
            indicators.iter().find_map(|c| c.to_digit(10)).map(|explicit_indent| explicit_indent as usize);

        let first_text_line = (header_line + 1..self.lines.len()).find(|line| !is_blank(self.line(*line)));
        let old_indent = match (explicit_indent, first_text_line) {
            (Some(explicit_indent), _) => parent_column + explicit_indent,
            (None, Some(text_line)) => leading_spaces(self.line(text_line)),
            (None, None) => return,
        };
        let shift_columns = match explicit_indent {
            Some(_) => indent as isize - parent_column as isize,
            None => (indent + INDENT_WIDTH) as isize - old_indent as isize,
        };

        if explicit_indent.is_none() && old_indent <= parent_column {
            // The next line is not indented deeper, so the block scalar is empty.
            return;
        }
        let mut scalar_lines = Vec::new();
        for (index, line) in self.lines.iter().enumerate().skip(header_line + 1) {
            if !is_blank(line) && leading_spaces(line) < old_indent {
                break;
            }
            scalar_lines.push(index);
        }
        if !indicators.contains(&'+') {
            // Trailing blank lines are not part of the block scalar, unless they are longer than its indentation. In
            // that case the extra spaces are content.
            while scalar_lines
                .last()
                .is_some_and(|line| is_blank(self.line(*line)) && self.line(*line).len() <= old_indent)
            {
                scalar_lines.pop();
            }
        }
        for line in scalar_lines {
            self.line_indent_rules[line] =
                LineIndentRule::BlockScalar { shift_columns, old_indent, parent_indent: indent };
        }
    }

    fn render(&self) -> String {
        let mut output: Vec<String> = Vec::new();
        // The number of output lines up to the end of the last multi-line scalar. Empty lines before this point may be
        // part of a scalar, so they must not be removed.
        let mut protected_line_count = 0;
        let value_line_above = self.nearest_lines_with_yaml_value(0..self.lines.len());
        let value_line_below = self.nearest_lines_with_yaml_value((0..self.lines.len()).rev());
        for (line_index, line) in self.lines.iter().enumerate() {
            match self.line_indent_rules[line_index] {
                LineIndentRule::BlockScalar { shift_columns, old_indent, .. } => {
                    output.push(if is_blank(line) && line.len() <= old_indent {
                        String::new()
                    } else {
                        shift_line_indent(line, shift_columns)
                    });
                    protected_line_count = output.len();
                }
                LineIndentRule::ScalarContinuation { shift_columns } => {
                    output.push(if is_blank(line) { String::new() } else { shift_line_indent(line, shift_columns) });
                    protected_line_count = output.len();
                }
                _ if is_blank(line) => {
                    let follows_multiline_scalar = protected_line_count > 0 && output.len() == protected_line_count;
                    if follows_multiline_scalar
                        || output.last().is_some_and(|last| !last.is_empty() && !is_document_start(last))
                    {
                        output.push(String::new());
                    }
                }
                LineIndentRule::FlowCollectionContinuation { shift_columns } => {
                    output.push(shift_line_indent(line, shift_columns).trim_end().to_owned())
                }
                LineIndentRule::ValueStart { indent, dash_count, content_column } => {
                    let content = self.normalize_colon_spacing(line_index, content_column);
                    let text = format!("{}{}{content}", " ".repeat(indent), "- ".repeat(dash_count));
                    output.push(text.trim_end().to_owned());
                }
                LineIndentRule::BlankCommentOrSeparator => {
                    let text: String = line.iter().collect();
                    let text = text.trim_end();
                    if text.trim_start().starts_with('#') {
                        output.push(format!(
                            "{}{}",
                            " ".repeat(self.comment_indent(
                                line_index,
                                value_line_above[line_index],
                                value_line_below[line_index]
                            )),
                            text.trim_start()
                        ));
                    } else if is_document_start(text) {
                        drop_trailing_blank_lines(&mut output, protected_line_count);
                        let is_redundant = text == "---" && output.last().is_none_or(|last| last == "---");
                        if !is_redundant {
                            output.push(text.to_owned());
                        }
                    } else {
                        output.push(text.to_owned());
                    }
                }
            }
        }
        drop_trailing_blank_lines(&mut output, protected_line_count);
        while output.len() > protected_line_count && output.last().is_some_and(|last| last == "---") {
            output.pop();
            drop_trailing_blank_lines(&mut output, protected_line_count);
        }
        output.iter().map(|line| format!("{line}\n")).collect()
    }

    /// The rest of a line from a column on, with exactly `: ` after its keys.
    fn normalize_colon_spacing(&self, line_index: usize, content_column: usize) -> String {
        let line = &self.lines[line_index];
        let mut text = String::new();
        let mut start_column = content_column;
        for (start, end) in &self.key_value_gaps[line_index] {
            text.extend(line.get(start_column..*start).unwrap_or_default());
            text.push_str(": ");
            start_column = *end;
        }
        text.extend(line.get(start_column..).unwrap_or_default());
        text
    }

    /// For each line, finds the nearest line of the same document that holds part of a value. An ascending `line_order`
    /// finds the nearest such line above, and a descending one the nearest below.
    fn nearest_lines_with_yaml_value(&self, line_order: impl Iterator<Item = usize>) -> Vec<Option<usize>> {
        let mut nearest_lines = vec![None; self.lines.len()];
        let mut last_value_line = None;
        for line in line_order {
            nearest_lines[line] = last_value_line;
            if self.line_indent_rules[line] != LineIndentRule::BlankCommentOrSeparator {
                last_value_line = Some(line);
            } else if self.is_document_boundary(line) {
                last_value_line = None;
            }
        }
        nearest_lines
    }

    fn is_document_boundary(&self, line: usize) -> bool {
        self.line_indent_rules[line] == LineIndentRule::BlankCommentOrSeparator
            && is_document_start(&self.lines[line].iter().collect::<String>())
    }

    /// The current and the new indentation of a line on which a key, an item or a value begins.
    fn old_and_new_indent(&self, line: usize) -> Option<(usize, usize)> {
        let LineIndentRule::ValueStart { indent, .. } = self.line_indent_rules[line] else { return None };
        Some((leading_whitespace(&self.lines[line]), indent))
    }

    /// The new indentation of a comment that is alone on its line. `value_line_above` and `value_line_below` are the
    /// nearest lines that contain a part of a value.
    fn comment_indent(
        &self,
        line_index: usize,
        value_line_above: Option<usize>,
        value_line_below: Option<usize>,
    ) -> usize {
        /// How many lines to search upwards for a line with which the comment is aligned. The limit keeps formatting
        /// fast even for a maliciously long file.
        const MAX_LOOKBACK_LINES: usize = 10_000;
        let column = leading_whitespace(&self.lines[line_index]);
        let line_below = value_line_below.and_then(|line| self.old_and_new_indent(line));
        if let Some((old_indent, indent)) = line_below
            && old_indent == column
        {
            return indent;
        }
        let max_indent = match value_line_above.map(|line| self.line_indent_rules[line]) {
            // If the comment were indented deeper, it would become part of the block scalar above it.
            Some(LineIndentRule::BlockScalar { parent_indent, .. }) => parent_indent,
            Some(
                LineIndentRule::BlankCommentOrSeparator
                | LineIndentRule::ValueStart { .. }
                | LineIndentRule::FlowCollectionContinuation { .. }
                | LineIndentRule::ScalarContinuation { .. },
            )
            | None => usize::MAX,
        };

        let candidate_lines = value_line_above.map_or(0..0, |line| line.saturating_sub(MAX_LOOKBACK_LINES)..line + 1);
        let enclosing_line = candidate_lines
            .rev()
            .take_while(|line| !self.is_document_boundary(*line))
            .filter_map(|line| self.old_and_new_indent(line))
            .find(|(old_indent, _)| *old_indent <= column);
        match (enclosing_line, line_below) {
            (Some((old_indent, indent)), _) => {
                max_indent.min(indent + if column > old_indent { INDENT_WIDTH } else { 0 })
            }
            (None, Some((_, indent))) => indent,
            (None, None) => 0,
        }
    }
}

fn shift_line_indent(line: &[char], shift_columns: isize) -> String {
    let old_indent = leading_spaces(line);
    let new_indent = old_indent.saturating_add_signed(shift_columns);
    " ".repeat(new_indent).chars().chain(line[old_indent..].iter().copied()).collect()
}

#[cfg(test)]
mod tests;
