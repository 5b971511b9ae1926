//! Finds the typing mistake that caused a syntax error.
//!
//! From the file's text and the YAML parser's error, this module builds a [`SyntaxMistake`]: the position to change,
//! what is wrong there, and what to write instead. If it recognises no mistake, the user sees the parser's own message.
//!
//! The parser often notices a mistake only on the next line, so the preceding lines are examined too. This module runs
//! only after a syntax error: it affects the message, never the meaning of valid YAML.

use hafen_model::text::suggest;
use std::ops::Range;

/// A typing mistake. Lines and columns count from 1, columns in characters; the end is exclusive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyntaxMistake {
    pub line: usize,
    pub column: usize,
    pub end_column: usize,
    pub is_caused_by_tab: bool,
    pub message: String,
    pub help: String,
}

/// YAML indicator characters that cannot begin an unquoted scalar.
const YAML_INDICATORS: &str = "@%`,]}|>?*&!";
/// The line that separates two YAML documents.
const DOCUMENT_SEPARATOR: &str = "---";

/// Finds the mistake that made the parser stop with this message at `line` (from 1) and `column` (from 0).
pub fn diagnose(text: &str, parser_message: &str, line: usize, column: usize) -> Option<SyntaxMistake> {
    let lines: Vec<&str> = text.lines().collect();
    let last_content_line = (0..lines.len()).rev().find(|line_index| has_content(lines[*line_index]))?;
    // For an error at the end of the input, the parser reports a position past the last line. Use the end of the last
    // line with content instead.
    let (line_index, column) = if line > last_content_line + 1 {
        (last_content_line, char_count(lines[last_content_line]))
    } else {
        (line.max(1) - 1, column)
    };
    let source = SourceLines { lines };
    match ParserErrorKind::classify(parser_message) {
        ParserErrorKind::TabNotAllowed => source.diagnose_tab_in_indentation(line_index),
        ParserErrorKind::InvalidWhitespace => source.diagnose_tab_after_indicator(line_index),
        ParserErrorKind::UnknownAnchor => source.diagnose_unknown_alias(line_index, column),
        ParserErrorKind::InvalidEscape => source.diagnose_invalid_escape(line_index, column),
        ParserErrorKind::TextAfterClosingQuote => source.diagnose_text_after_quote(line_index, column),
        ParserErrorKind::UnclosedQuotedScalar => source.diagnose_unclosed_quote(line_index, column),
        ParserErrorKind::MalformedFlowCollection => source.diagnose_bracket_mistake(line_index, column),
        ParserErrorKind::MissingColonAfterKey => source.find_mistake_in_or_above_line(line_index, 3),
        ParserErrorKind::MappingValueNotAllowed => source
            .diagnose_colon_in_value(line_index, column)
            .or_else(|| source.find_mistake_in_or_above_line(line_index, 2))
            .or_else(|| Some(source.diagnose_wrong_indentation(line_index))),
        ParserErrorKind::ExpectedKey => source
            .diagnose_text_after_bracket(line_index, column)
            .or_else(|| source.find_mistake_in_or_above_line(line_index, 1))
            .or_else(|| Some(source.diagnose_wrong_indentation(line_index))),
        ParserErrorKind::SequenceEntryNotAllowed => source.diagnose_list_after_key(line_index, column),
        ParserErrorKind::Other => source.diagnose_unquoted_indicator(line_index, column),
    }
}

/// The kinds of errors of `saphyr_parser`, which distinguishes them only by their messages.
#[derive(Clone, Copy)]
enum ParserErrorKind {
    TabNotAllowed,
    InvalidWhitespace,
    UnknownAnchor,
    InvalidEscape,
    TextAfterClosingQuote,
    UnclosedQuotedScalar,
    MalformedFlowCollection,
    MissingColonAfterKey,
    MappingValueNotAllowed,
    ExpectedKey,
    SequenceEntryNotAllowed,
    Other,
}

impl ParserErrorKind {
    /// Maps phrases in the parser's error messages to kinds of errors. The first phrase that matches wins.
    const MESSAGE_PHRASES: [(&str, Self); 15] = [
        ("tab", Self::TabNotAllowed),
        ("valid YAML whitespace", Self::InvalidWhitespace),
        ("unknown anchor", Self::UnknownAnchor),
        ("escape", Self::InvalidEscape),
        ("hexadecimal", Self::InvalidEscape),
        ("trailing content", Self::TextAfterClosingQuote),
        ("quoted scalar", Self::UnclosedQuotedScalar),
        ("flow", Self::MalformedFlowCollection),
        ("',' or", Self::MalformedFlowCollection),
        ("illegal placement", Self::MalformedFlowCollection),
        ("simple key", Self::MissingColonAfterKey),
        ("mapping values", Self::MappingValueNotAllowed),
        ("expected key", Self::ExpectedKey),
        ("block collection", Self::ExpectedKey),
        ("block sequence entries", Self::SequenceEntryNotAllowed),
    ];

    fn classify(message: &str) -> Self {
        Self::MESSAGE_PHRASES
            .into_iter()
            .find(|(phrase, _)| message.contains(phrase))
            .map_or(Self::Other, |(_, kind)| kind)
    }
}

struct SourceLines<'a> {
    lines: Vec<&'a str>,
}

impl<'a> SourceLines<'a> {
    fn line(&self, line_index: usize) -> &'a str {
        self.lines.get(line_index).copied().unwrap_or_default()
    }

    /// The rest of a line from `column` on, without a trailing comment or trailing whitespace.
    fn content_from_column(&self, line_index: usize, column: usize) -> &'a str {
        let rest_of_line = line_from_column(self.line(line_index), column);
        rest_of_line.find(" #").map_or(rest_of_line, |end| &rest_of_line[..end]).trim_end()
    }

    fn mistake_at(
        &self,
        line_index: usize,
        column: usize,
        length: usize,
        message: String,
        help: String,
    ) -> SyntaxMistake {
        let column = column + 1;
        SyntaxMistake {
            line: line_index + 1,
            column,
            end_column: column + length.max(1),
            is_caused_by_tab: false,
            message,
            help,
        }
    }

    /// The line up to a column.
    fn text_before(&self, line_index: usize, column: usize) -> &'a str {
        let line = self.line(line_index);
        &line[..line.len() - line_from_column(line, column).len()]
    }

    /// A mistake that spans a whole line.
    fn whole_line_mistake(&self, line_index: usize, message: impl Into<String>, help: String) -> SyntaxMistake {
        let indent = indent_width(self.line(line_index));
        self.mistake_at(
            line_index,
            indent,
            char_count(self.content_from_column(line_index, indent)),
            message.into(),
            help,
        )
    }

    /// The index of the nearest line above that is neither empty nor a comment.
    fn previous_content_line(&self, line_index: usize) -> Option<usize> {
        (0..line_index).rev().find(|index| has_content(self.line(*index)))
    }

    fn diagnose_tab_in_indentation(&self, reported_line: usize) -> Option<SyntaxMistake> {
        // Check the neighbouring lines too: for a tab before the second line of a scalar, the parser reports the
        // scalar's first line.
        for line_index in reported_line.saturating_sub(1)..=reported_line + 1 {
            let line = self.line(line_index);
            let (indentation, content) = line.split_at(indent_width(line));
            if !content.is_empty()
                && let Some(column) = indentation.find('\t')
            {
                let message = "a tab in the indentation".to_owned();
                let mistake = self.mistake_at(line_index, column, 1, message, "indent with spaces".to_owned());
                return Some(SyntaxMistake { is_caused_by_tab: true, ..mistake });
            }
        }
        None
    }

    fn diagnose_tab_after_indicator(&self, line_index: usize) -> Option<SyntaxMistake> {
        let line = self.line(line_index);
        let indicator_offset = [":\t", "-\t"].iter().find_map(|pattern| line.find(pattern))?;
        let column = char_count(&line[..=indicator_offset]);
        let message = format!("a tab after `{}`", &line[indicator_offset..=indicator_offset]);
        Some(SyntaxMistake {
            is_caused_by_tab: true,
            ..self.mistake_at(line_index, column, 1, message, "write a space instead".to_owned())
        })
    }

    fn diagnose_unknown_alias(&self, line_index: usize, column: usize) -> Option<SyntaxMistake> {
        let alias_text = line_from_column(self.line(line_index), column);
        let name = alias_text.strip_prefix('*')?.split([' ', '\t', ',', ']', '}']).next().unwrap_or_default();
        let document_start = (0..=line_index).rev().find(|line| self.is_document_separator(*line)).unwrap_or(0);
        let document_end = (line_index + 1..self.lines.len())
            .find(|line| self.is_document_separator(*line))
            .unwrap_or(self.lines.len());
        if self.find_anchor(name, document_start..line_index + 1).is_some() {
            return None;
        }
        let (message, help) = if let Some(later_line) = self.find_anchor(name, line_index + 1..document_end) {
            let message = format!("the anchor `{name}` is used before it is defined on line {}", later_line + 1);
            (message, "define it at the first use of the value, and use `*` after that".to_owned())
        } else if let Some(other_line) = self.find_anchor(name, 0..self.lines.len()) {
            let message = format!("the anchor `{name}` is in another document, on line {}", other_line + 1);
            (message, format!("an anchor is valid only until the next `{DOCUMENT_SEPARATOR}`; write the value out"))
        } else {
            let known_anchors = (document_start..=line_index).flat_map(|line| anchors_in(self.line(line)));
            let Some(nearest) = suggest::closest_match(name, known_anchors) else {
                return self.diagnose_unquoted_indicator(line_index, column);
            };
            (format!("there is no anchor `{name}`"), format!("did you mean `*{nearest}`?"))
        };
        Some(self.mistake_at(line_index, column, char_count(name) + 1, message, help))
    }

    fn is_document_separator(&self, line_index: usize) -> bool {
        self.line(line_index).starts_with(DOCUMENT_SEPARATOR)
    }

    /// The first of these lines that defines the anchor.
    fn find_anchor(&self, name: &str, mut lines: Range<usize>) -> Option<usize> {
        lines.find(|line| anchors_in(self.line(*line)).any(|anchor| anchor == name))
    }

    /// Diagnoses an unquoted string that begins with a YAML indicator such as `@`, and so needs quotes.
    fn diagnose_unquoted_indicator(&self, line_index: usize, column: usize) -> Option<SyntaxMistake> {
        let indent = indent_width(self.line(line_index));
        if ["{%", "{{"].iter().any(|prefix| line_from_column(self.line(line_index), indent).starts_with(prefix)) {
            let message = "this line contains template syntax".to_owned();
            return Some(self.whole_line_mistake(
                line_index,
                message,
                "commit the rendered output, not the template".to_owned(),
            ));
        }
        let text = self.content_from_column(line_index, column);
        let is_in_brackets = self.enclosing_bracket(line_index, column).is_some();
        let indicator = text.chars().next().filter(|indicator| YAML_INDICATORS.contains(*indicator))?;
        let is_value = self.text_before(line_index, column).trim_end().ends_with([':', '-']);
        if matches!(indicator, ',' | ']' | '}') && (is_in_brackets || !is_value) {
            return Some(self.mistake_at(
                line_index,
                column,
                1,
                format!("unexpected `{indicator}`"),
                "remove it".to_owned(),
            ));
        }
        let text = if is_in_brackets { text.split([',', ']', '}']).next()?.trim_end() } else { text };
        let (name, help) = match indicator {
            '`' => ("a backtick".to_owned(), "write it in single quotes".to_owned()),
            _ => (format!("`{indicator}`"), format!("write `{}`", single_quoted(text))),
        };
        Some(self.mistake_at(
            line_index,
            column,
            char_count(text),
            format!("a string that begins with {name} needs quotes"),
            help,
        ))
    }

    /// Diagnoses an invalid escape sequence in the double-quoted string that begins at this position.
    fn diagnose_invalid_escape(&self, first_line: usize, column: usize) -> Option<SyntaxMistake> {
        for line_index in first_line..self.lines.len() {
            let start_column = if line_index == first_line { column + 1 } else { 0 };
            let line: Vec<char> = self.line(line_index).chars().collect();
            let mut position = start_column;
            while let Some(c) = line.get(position) {
                match (c, line.get(position + 1)) {
                    ('"', _) => return None,
                    ('\\', Some(escaped_char)) => match escape_length(&line[position..]) {
                        Ok(length) => position += length,
                        Err(length) => {
                            let escape_sequence: String = line[position..].iter().take(length).collect();
                            let (message, help) = match escaped_char {
                                'u' | 'U' if length > 2 => (
                                    format!("`{escape_sequence}` is only half of a surrogate pair"),
                                    "write both halves, such as `\\ud83d\\ude00`, or the character itself",
                                ),
                                _ => (
                                    format!("unknown escape sequence `{escape_sequence}`"),
                                    "in double quotes write `\\\\` for a backslash, or use single quotes",
                                ),
                            };
                            return Some(self.mistake_at(line_index, position, length, message, help.to_owned()));
                        }
                    },
                    (_, _) => position += 1,
                }
            }
        }
        None
    }

    /// Diagnoses extra text after the closing quote of a string.
    fn diagnose_text_after_quote(&self, line_index: usize, column: usize) -> Option<SyntaxMistake> {
        let line_prefix = self.text_before(line_index, column);
        let quote = line_prefix.chars().rev().find(|c| matches!(c, '"' | '\''))?;

        if has_unpaired_quote(quote, line_prefix) {
            // This quote was meant to open a string, but it closes an unterminated string from an earlier line.
            let opening_line =
                (0..line_index).rev().find(|opening_line| has_unpaired_quote(quote, self.line(*opening_line)))?;
            return self
                .diagnose_unclosed_quote(opening_line, char_count(self.line(opening_line).split(quote).next()?));
        }
        let extra_text_width = char_count(self.content_from_column(line_index, column));
        let message = format!("unexpected text after the closing `{quote}`");
        let help = match quote {
            '\'' => "in single quotes write `''` for an apostrophe, or use double quotes",
            _ => "put the whole value in single quotes",
        };
        Some(self.mistake_at(line_index, column, extra_text_width, message, help.to_owned()))
    }

    fn diagnose_unclosed_quote(&self, line_index: usize, column: usize) -> Option<SyntaxMistake> {
        let text = self.content_from_column(line_index, column);
        let quote = text.chars().next().filter(|c| matches!(c, '"' | '\''))?;
        let (message, help) = if text.len() > 2 && text.ends_with("\\\"") {
            ("`\\\"` does not close this string", "write `\\\\` for a backslash, or use single quotes".to_owned())
        } else {
            ("this quote is not closed", format!("write `{quote}` at the end of the string"))
        };
        Some(self.mistake_at(line_index, column, char_count(text), message.to_owned(), help))
    }

    /// The innermost bracket that is open at this position: its line, column and character.
    fn enclosing_bracket(&self, line_index: usize, column: usize) -> Option<(usize, usize, char)> {
        let document_start = (0..line_index).rev().find(|line| self.is_document_separator(*line)).unwrap_or(0);
        let mut open_brackets = Vec::new();
        for line in document_start..=line_index {
            let mut current_quote = None;
            let mut previous_char = ':';
            let end_column = if line == line_index { column } else { usize::MAX };
            let mut follows_space = true;
            for (position, c) in self.line(line).chars().enumerate().take(end_column) {
                let can_begin_value =
                    matches!(previous_char, ',' | '[' | '{') || (follows_space && matches!(previous_char, ':' | '-'));
                match (current_quote, c) {
                    (Some(open_quote), _) if open_quote == c => current_quote = None,
                    (Some(_), _) => {}
                    (None, '"' | '\'') if can_begin_value => current_quote = Some(c),
                    (None, '#') if follows_space => break,
                    (None, '[' | '{') if can_begin_value => open_brackets.push((line, position, c)),
                    (None, ']' | '}') => drop(open_brackets.pop()),
                    (None, _) => {}
                }
                follows_space = c.is_whitespace();
                previous_char = if follows_space { previous_char } else { c };
            }
        }
        open_brackets.pop()
    }

    /// Diagnoses an unclosed bracket, or a missing comma between the items in brackets.
    fn diagnose_bracket_mistake(&self, line_index: usize, column: usize) -> Option<SyntaxMistake> {
        let (bracket_line, bracket_column, opening_bracket) = self.enclosing_bracket(line_index, column)?;

        if bracket_line == line_index && column < char_count(self.line(line_index)) {
            if let Some(closing_bracket) =
                self.content_from_column(line_index, column).chars().next().filter(|c| matches!(c, ']' | '}'))
            {
                let help = "close each bracket with the matching bracket".to_owned();
                return Some(self.mistake_at(
                    line_index,
                    column,
                    1,
                    format!("`{closing_bracket}` does not close `{opening_bracket}`"),
                    help,
                ));
            }
            let word = self.text_before(line_index, column).rsplit([' ', ',', '[', '{']).next().unwrap_or_default();
            return Some(self.missing_comma_mistake(
                line_index,
                column.saturating_sub(char_count(word)),
                char_count(word),
            ));
        }
        let is_in_brackets =
            bracket_line < line_index && indent_width(self.line(line_index)) > indent_width(self.line(bracket_line));
        if is_in_brackets && let Some(above_index) = self.previous_content_line(line_index) {
            let text_above = self.content_from_column(above_index, 0);
            if !text_above.ends_with([',', '[', '{', ':']) {
                return Some(self.missing_comma_mistake(above_index, char_count(text_above), 1));
            }
        }
        let expected_closing = if opening_bracket == '[' { ']' } else { '}' };
        let message = format!("this `{opening_bracket}` is not closed");
        Some(self.mistake_at(
            bracket_line,
            bracket_column,
            1,
            message,
            format!("write `{expected_closing}` after its last value"),
        ))
    }

    fn missing_comma_mistake(&self, line_index: usize, column: usize, length: usize) -> SyntaxMistake {
        let help = "write `,` between two values".to_owned();
        self.mistake_at(line_index, column, length, "a comma is missing".to_owned(), help)
    }

    /// Diagnoses an unquoted string that begins with a bracket and continues after the closing bracket.
    fn diagnose_text_after_bracket(&self, line_index: usize, column: usize) -> Option<SyntaxMistake> {
        let line_prefix = self.text_before(line_index, column);
        if !line_prefix.ends_with([']', '}']) {
            return None;
        }
        let value_offset = line_prefix.find(": ").or(line_prefix.find("- "))? + 2;
        let column = char_count(&line_prefix[..value_offset]);
        let text = self.content_from_column(line_index, column);
        let message = "a string that begins with a bracket needs quotes".to_owned();
        Some(self.mistake_at(line_index, column, char_count(text), message, format!("write `{}`", single_quoted(text))))
    }

    /// Diagnoses an unquoted value that contains a `:`, which YAML reads as the end of a key.
    fn diagnose_colon_in_value(&self, line_index: usize, column: usize) -> Option<SyntaxMistake> {
        let line_prefix = self.text_before(line_index, column);
        let column = char_count(&line_prefix[..line_prefix.find(": ")? + 2]);
        let text = self.content_from_column(line_index, column);
        let message = "a string that contains `: ` or ends with `:` needs quotes".to_owned();
        Some(self.mistake_at(line_index, column, char_count(text), message, format!("write `{}`", single_quoted(text))))
    }

    fn diagnose_list_after_key(&self, line_index: usize, column: usize) -> Option<SyntaxMistake> {
        let text = self.content_from_column(line_index, column);
        let item = text.strip_prefix("- ")?;
        if !self.line(line_index).contains(": ") {
            return None;
        }
        let help = format!("write `{text}` on the next line, or `[{item}]` here");
        Some(self.mistake_at(
            line_index,
            column,
            char_count(text),
            "a list with `-` cannot begin on the same line as its key".to_owned(),
            help,
        ))
    }

    /// The mistake in this line or in one of the lines above. At most `max_lines` lines are examined.
    fn find_mistake_in_or_above_line(&self, line_index: usize, max_lines: usize) -> Option<SyntaxMistake> {
        let start_line =
            if has_content(self.line(line_index)) { Some(line_index) } else { self.previous_content_line(line_index) };
        std::iter::successors(start_line, |line_index| self.previous_content_line(*line_index))
            .take(max_lines)
            .find_map(|line_index| self.mistake_in_line(line_index))
    }

    fn mistake_in_line(&self, line_index: usize) -> Option<SyntaxMistake> {
        let line = self.line(line_index);
        let text = self.content_from_column(line_index, indent_width(line));

        if text == "=======" {
            let help = "keep one of the two sides, and remove the lines that git wrote".to_owned();
            return Some(self.whole_line_mistake(line_index, "unresolved merge conflict", help));
        }
        if text.starts_with("//") {
            return Some(self.whole_line_mistake(line_index, "`//` does not begin a comment", "write `#`".to_owned()));
        }
        if text.len() > 1 && text.chars().all(|c| c == '-') && line.trim_end() != DOCUMENT_SEPARATOR {
            let help = format!("write `{DOCUMENT_SEPARATOR}` at the beginning of the line");
            return Some(self.whole_line_mistake(line_index, "this is not a valid document separator", help));
        }
        if let Some(rest) = line.strip_prefix("--- ").map(str::trim).filter(|rest| !rest.starts_with(['#', '{', '['])) {
            let message = format!("`{DOCUMENT_SEPARATOR}` needs a line of its own");
            return Some(self.whole_line_mistake(line_index, message, format!("write `# {rest}` on the next line")));
        }
        if text.starts_with("{%") || text.starts_with("{{") {
            return self.diagnose_unquoted_indicator(line_index, indent_width(line));
        }
        let is_item = text.starts_with("- ");
        let content = text.strip_prefix("- ").unwrap_or(text).trim_start();
        let has_key = content.contains(": ") || content.ends_with(':');
        if !has_key
            && let Some(item) = content.strip_prefix('-')
            && !item.starts_with([' ', '-'])
        {
            let help = format!("write `- {item}`");
            return Some(self.whole_line_mistake(line_index, "a space is missing after `-`", help));
        }
        if has_key || content.starts_with(['"', '\'', '[', ']', '{', '}', '-']) {
            return None;
        }
        if let Some((key, value)) = content.split_once(':')
            && looks_like_key(key)
            && !value.starts_with("//")
        {
            let message = format!("a space is missing after `{key}:`");
            return Some(self.whole_line_mistake(
                line_index,
                message,
                format!("write `{key}: {}`", value.trim_start()),
            ));
        }
        if is_item {
            return None;
        }
        let key_and_value =
            content.split_once('=').or_else(|| content.split_once(' ')).map(|(key, value)| (key.trim(), value.trim()));
        let help = match key_and_value.filter(|(key, value)| looks_like_key(key) && !value.is_empty()) {
            Some((key, value)) => format!("write `{key}: {value}`"),
            None => "write `KEY: VALUE`; if this line continues a value, indent it deeper than the key".to_owned(),
        };
        Some(self.whole_line_mistake(line_index, "there is no `:` in this line", help))
    }

    fn diagnose_wrong_indentation(&self, line_index: usize) -> SyntaxMistake {
        let help = match self.previous_content_line(line_index) {
            Some(above_index) => {
                format!("indent it like line {}, or like another line above it", above_index + 1)
            }
            None => "begin it in the first column".to_owned(),
        };
        self.whole_line_mistake(line_index, "this line is indented differently from its neighbours", help)
    }
}

/// The length of the escape sequence at the start of `text`. If the escape is invalid, `Err` holds the number of
/// characters to highlight.
fn escape_length(text: &[char]) -> Result<usize, usize> {
    let digit_count = match text.get(1) {
        Some('x') => 2,
        Some('u') => 4,
        Some('U') => 8,
        Some(c) if "0abtnvfre \"/\\N_LP\t".contains(*c) => return Ok(2),
        Some(_) | None => return Err(2),
    };
    let length = 2 + digit_count;
    let Some(code) = parse_hex(text, 2..length) else { return Err(2) };
    let is_surrogate_pair = matches!(code, 0xD800..0xDC00)
        && text.get(length..length + 2) == Some(&['\\', 'u'])
        && matches!(parse_hex(text, length + 2..2 * length), Some(0xDC00..0xE000));
    if is_surrogate_pair {
        return Ok(2 * length);
    }
    if char::from_u32(code).is_some() { Ok(length) } else { Err(length) }
}

fn parse_hex(text: &[char], range: Range<usize>) -> Option<u32> {
    let digits: String = text.get(range)?.iter().collect();
    u32::from_str_radix(&digits, 16).ok()
}

/// The names of the anchors that a line defines.
fn anchors_in(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split([' ', '\t', ',', '[', ']', '{', '}']);
    words.filter_map(|word| word.strip_prefix('&')).filter(|name| !name.is_empty())
}

fn has_unpaired_quote(quote: char, text: &str) -> bool {
    text.matches(quote).count() % 2 == 1
}

/// Whether a string looks like the name of a field.
fn looks_like_key(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "_-./".contains(c))
}

/// Whether a line has more than space and a comment.
fn has_content(line: &str) -> bool {
    !matches!(line.trim_start().chars().next(), None | Some('#'))
}

fn char_count(text: &str) -> usize {
    text.chars().count()
}

/// The number of spaces and tabs at the beginning of a line.
fn indent_width(line: &str) -> usize {
    line.len() - line.trim_start_matches([' ', '\t']).len()
}

/// The rest of a line from `column` on. Columns count characters, from 0.
fn line_from_column(line: &str, column: usize) -> &str {
    line.char_indices().nth(column).map_or("", |(offset, _)| &line[offset..])
}

/// Wraps a string in YAML single quotes, in which backslashes have no special meaning.
fn single_quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
