//! Explains an error of the engine at its position in the user's text, and finds the errors after it.

use super::rewrite::RewrittenTemplate;
use super::{Engine, MAX_TEMPLATE_INSTRUCTIONS, TemplateSyntax};
use hafen_model::FileSource;
use hafen_model::text::first_confusable;
use minijinja::{Error, ErrorKind};
use std::fmt;
use std::ops::Range;

/// A mistake in a template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TemplateError {
    /// The destination path of the file that was being rendered.
    pub path: String,
    pub template: String,
    /// The line of the mistake in the template. Lines and columns are counted from 1.
    pub line: u32,
    pub column: u32,
    pub width: u32,
    pub message: String,
    pub help: Option<String>,
}

impl fmt::Display for TemplateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, template, line, message, .. } = self;
        // A template that is written in a manifest is named by the path of that manifest, `#` and a digest.
        match template.rsplit_once('#') {
            Some((manifest, digest)) if digest.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
                write!(f, "{path} cannot be rendered: line {line} of its `text` in {manifest}: {message}")
            }
            Some(_) | None => write!(f, "{path} cannot be rendered: {template}:{line}: {message}"),
        }
    }
}

impl Engine {
    /// Converts an error from rendering the file at `path`, and adds its position and a hint.
    pub fn explain(&self, path: &str, source: &FileSource, mut error: &Error) -> TemplateError {
        // The mistake may be in an included template.
        while let Some(inner) = std::error::Error::source(error).and_then(|inner| inner.downcast_ref()) {
            error = inner;
        }
        let template = error.name().unwrap_or(&source.template).to_owned();
        let text = self.text(&template).unwrap_or_default();
        let range = self.written_range(text, source, error).unwrap_or_default();
        let preceding_text = text.get(..range.start).unwrap_or_default();
        let error_span = text.get(range).unwrap_or_default().lines().next().unwrap_or_default();
        let line = (preceding_text.matches('\n').count() + 1).min(text.lines().count().max(1));
        let line_prefix = preceding_text.rsplit('\n').next().unwrap_or_default();
        let (message, help) = self.message_and_help(error, text.lines().nth(line - 1).unwrap_or_default());
        TemplateError {
            path: path.to_owned(),
            template,
            line: line as u32,
            column: line_prefix.chars().count() as u32 + 1,
            width: error_span.chars().count() as u32,
            message,
            help,
        }
    }

    fn written_range(&self, text: &str, source: &FileSource, error: &Error) -> Option<Range<usize>> {
        let syntax = self.syntax_of(&source.template, source.delimiters).ok()?;
        let rewritten = RewrittenTemplate::new(text, &syntax, &syntax.config().ok()?);
        if let Some(range) = error.range() {
            return Some(rewritten.written_range(range));
        }
        let preceding_lines = text[syntax.header(text).len()..].split_inclusive('\n').take(error.line()? - 1);
        let line_start = syntax.header(text).len() + preceding_lines.map(str::len).sum::<usize>();
        Some(line_start..line_start)
    }

    fn message_and_help(&self, error: &Error, line: &str) -> (String, Option<String>) {
        let detail = error.detail().map_or_else(|| error.kind().to_string(), str::to_owned);
        let help = match error.kind() {
            ErrorKind::UndefinedError => match &self.reads.lock().undefined_name {
                Some(undefined) => return (format!("`{}` is not defined", undefined.name), Some(undefined.help())),
                None => return (detail, None),
            },
            ErrorKind::OutOfFuel => {
                return (format!("the template takes more than {MAX_TEMPLATE_INSTRUCTIONS} steps"), None);
            }
            ErrorKind::SyntaxError => match first_confusable(line) {
                Some(confusable_char) => return (detail, Some(format!("in this line, {confusable_char}"))),
                None => "if the file itself contains such braces, put them between `{% raw %}` and `{% endraw %}`",
            },
            ErrorKind::TemplateNotFound => "write a constant path, relative to this file",
            ErrorKind::UnknownMethod => {
                "use a filter; a list or map cannot be changed, so build a new one with `+` or `combine`"
            }
            _ => return (detail, None),
        };
        (detail, Some(help.to_owned()))
    }

    /// An engine for which the tag that caused `error` does nothing, so that rendering gets to the next mistake. If the
    /// tag cannot be left out, the whole file is. Lines and columns stay the same.
    pub fn without_cause_of(&self, error: &TemplateError, source: &FileSource) -> Self {
        let text = self.text(&error.template).unwrap_or_default();
        let syntax = self.syntax_of(&source.template, source.delimiters);
        match syntax.ok().and_then(|syntax| without_tag_at(text, error, &syntax)) {
            Some(text) => self.with_text(&error.template, text),
            None => self.with_text(&source.template, String::new()),
        }
    }
}

fn without_tag_at(text: &str, error: &TemplateError, syntax: &TemplateSyntax) -> Option<String> {
    let line_start: usize = text.split_inclusive('\n').take(error.line as usize - 1).map(str::len).sum();
    let offset = line_start + text[line_start..].char_indices().nth(error.column as usize - 1)?.0;
    let (start, delimiters) = [&syntax.block, &syntax.variable]
        .into_iter()
        .filter_map(|delimiters| Some((last_start_up_to(text, &delimiters[0], offset)?, delimiters)))
        .max()?;
    let content_start = start + delimiters[0].len();
    let content_end = content_start + text[content_start..].find(delimiters[1].as_str())?;
    if content_end + delimiters[1].len() <= offset {
        return None;
    }
    let content = &text[content_start..content_end];
    let keyword = content.trim_start_matches(['-', '+']).split_whitespace().next().unwrap_or_default();
    // Nothing can stand in for the value of a failed `set`, and errors that only follow from it would mislead.
    let neutral_content = match keyword {
        _ if *delimiters == syntax.variable => "0",
        "if" => "if 0",
        "elif" => "elif 0",
        "for" => "for _ in []",
        "include" => "set _=0",
        _ => return None,
    };
    let blanks: String = content.chars().map(|c| if c == '\n' { c } else { ' ' }).collect();
    let padding = blanks.get(neutral_content.len().min(blanks.find('\n').unwrap_or(blanks.len()))..)?;
    let new_text = [&text[..content_start], neutral_content, padding, &text[content_end..]].concat();
    (new_text != text).then_some(new_text)
}

/// The offset of the last `delimiter` that begins at or before `offset`.
fn last_start_up_to(text: &str, delimiter: &str, offset: usize) -> Option<usize> {
    text.match_indices(delimiter).map(|(start, _)| start).take_while(|start| *start <= offset).last()
}
