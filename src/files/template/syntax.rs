//! How a template marks its tags and treats the white space around them.

use super::invalid;
use hafen_model::{Delimiters, TemplateDialect};
use minijinja::Error;
use minijinja::syntax::SyntaxConfig;

/// Ansible reads options from a first line that begins with this text.
const HEADER_PREFIX: &str = "#jinja2:";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TemplateSyntax {
    pub dialect: TemplateDialect,
    /// The opening and the closing delimiter of statements.
    pub block: [String; 2],
    pub variable: [String; 2],
    comment: [String; 2],
    trim_blocks: bool,
    lstrip_blocks: bool,
    keep_trailing_newline: bool,
}

impl TemplateSyntax {
    pub fn new(dialect: TemplateDialect, delimiters: Delimiters) -> Self {
        let [block, variable, comment] = match delimiters {
            Delimiters::Brackets => [["[%", "%]"], ["[[", "]]"], ["[#", "#]"]],
            Delimiters::Braces | Delimiters::None => [["{%", "%}"], ["{{", "}}"], ["{#", "#}"]],
        };
        Self {
            dialect,
            block: block.map(str::to_owned),
            variable: variable.map(str::to_owned),
            comment: comment.map(str::to_owned),
            trim_blocks: true,
            lstrip_blocks: false,
            keep_trailing_newline: dialect == TemplateDialect::MiniJinja,
        }
    }

    /// The header line of a template with its newline, or an empty text.
    pub fn header<'a>(&self, text: &'a str) -> &'a str {
        if self.dialect == TemplateDialect::MiniJinja || !text.starts_with(HEADER_PREFIX) {
            return "";
        }
        text.split_inclusive('\n').next().unwrap_or_default()
    }

    /// Applies the options in the header of a template.
    pub fn with_header_of(mut self, text: &str) -> Result<Self, Error> {
        let Some(options) = self.header(text).strip_prefix(HEADER_PREFIX) else { return Ok(self) };
        for option in options.split(',') {
            let Some((name, value)) = option.split_once(':') else {
                return Err(invalid("an option in the `#jinja2:` line is not of the form `NAME: VALUE`"));
            };
            self.set_option(name.trim(), value.trim())?;
        }
        Ok(self)
    }

    fn set_option(&mut self, name: &str, value: &str) -> Result<(), Error> {
        match name {
            "trim_blocks" => self.trim_blocks = parse_boolean(name, value)?,
            "lstrip_blocks" => self.lstrip_blocks = parse_boolean(name, value)?,
            "keep_trailing_newline" => self.keep_trailing_newline = parse_boolean(name, value)?,
            "block_start_string" => self.block[0] = parse_delimiter(name, value)?,
            "block_end_string" => self.block[1] = parse_delimiter(name, value)?,
            "variable_start_string" => self.variable[0] = parse_delimiter(name, value)?,
            "variable_end_string" => self.variable[1] = parse_delimiter(name, value)?,
            "comment_start_string" => self.comment[0] = parse_delimiter(name, value)?,
            "comment_end_string" => self.comment[1] = parse_delimiter(name, value)?,
            _ => return Err(invalid(format!("the option `{name}` in the `#jinja2:` line is not supported"))),
        }
        Ok(())
    }

    pub fn config(&self) -> Result<SyntaxConfig, Error> {
        SyntaxConfig::builder()
            .block_delimiters(self.block[0].clone(), self.block[1].clone())
            .variable_delimiters(self.variable[0].clone(), self.variable[1].clone())
            .comment_delimiters(self.comment[0].clone(), self.comment[1].clone())
            .trim_blocks(self.trim_blocks)
            .lstrip_blocks(self.lstrip_blocks)
            .keep_trailing_newline(self.keep_trailing_newline)
            .build()
    }
}

fn parse_boolean(name: &str, value: &str) -> Result<bool, Error> {
    match value {
        "True" => Ok(true),
        "False" => Ok(false),
        // Older versions of Ansible take any quoted word as true, also "False". Only this one means what it says.
        _ if unquote(value).is_some_and(|word| word.eq_ignore_ascii_case("true")) => Ok(true),
        _ => Err(invalid(format!("`{name}` in the `#jinja2:` line must be `True` or `False`"))),
    }
}

fn parse_delimiter(name: &str, value: &str) -> Result<String, Error> {
    match unquote(value) {
        Some(delimiter) if !delimiter.is_empty() => Ok(delimiter.to_owned()),
        Some(_) | None => Err(invalid(format!("`{name}` in the `#jinja2:` line must be a text in quotes"))),
    }
}

fn unquote(value: &str) -> Option<&str> {
    ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote))
}
