//! The template language: Jinja2, strict and bounded, with no clock, randomness, environment or network.

use base64::Engine as _;
use hafen_model::text::redact::SECRET_PLACEHOLDER_PREFIX;
use hafen_model::{Delimiters, FileSets};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, StringInput, ValueKind};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, State, UndefinedBehavior, Value, filters};
use std::sync::Arc;

/// The most instructions that the template engine may execute for one file. A loop over all pairs of 64 nodes takes a
/// tenth of this. The limit also bounds the memory.
pub(super) const MAX_TEMPLATE_INSTRUCTIONS: u64 = 1_000_000;
/// The recursion limit of the template engine. It allows ten nested includes: the engine counts ten for each include,
/// and one for each loop.
const MAX_TEMPLATE_RECURSION: usize = 120;

pub(super) fn template_environment(sets: &Arc<FileSets>, delimiters: Delimiters) -> Environment<'static> {
    let mut syntax = SyntaxConfig::builder();
    syntax.trim_blocks(true).keep_trailing_newline(true);
    if delimiters == Delimiters::Brackets {
        syntax.block_delimiters("[%", "%]").variable_delimiters("[[", "]]").comment_delimiters("[#", "#]");
    }
    let mut environment = Environment::new();
    environment.set_syntax(syntax.build().expect("the delimiters differ"));
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_fuel(Some(MAX_TEMPLATE_INSTRUCTIONS));
    environment.set_recursion_limit(MAX_TEMPLATE_RECURSION);
    environment.set_debug(false);
    environment.remove_global("debug");
    let sets = Arc::clone(sets);
    environment.set_loader(move |name| Ok(sets.templates.get(name).cloned()));
    environment.set_path_join_callback(|name, parent| {
        resolve_relative_path(parent, name).unwrap_or_else(|| name.to_owned()).into()
    });
    // Enable a custom escape mode. Without one, the output of a macro is not marked as safe, and its line breaks would
    // be refused.
    environment.set_auto_escape_callback(|_| AutoEscape::Custom("lines".into()));
    environment.set_formatter(|out, _, value| Ok(out.write_str(&format_value(value)?)?));
    add_filters(&mut environment);
    environment
}

fn add_filters(environment: &mut Environment<'static>) {
    environment.add_filter("quote", escape_filter(|text| format!("'{}'", text.replace('\'', r"'\''"))));
    environment.add_filter("sql", escape_filter(|text| text.replace('\'', "''")));
    environment.add_filter("b64encode", escape_filter(|text| base64::engine::general_purpose::STANDARD.encode(text)));
    for name in ["xml", "escape", "e"] {
        environment.add_filter(name, escape_filter(|text| quick_xml::escape::escape(text).into_owned()));
    }
    environment.add_filter(
        "join",
        |state: &mut State, list: &Value, joiner: Option<StringInput<'_>>, field: Option<&str>, kwargs: Kwargs| {
            if let Some(field) = field.or(kwargs.peek("attribute")?) {
                let attribute_kwargs = Kwargs::from_iter([("attribute", Value::from(field))]);
                reject_undefined_values(&state.apply_filter("map", &[list.clone(), attribute_kwargs.into()])?)?;
            }
            filters::join(state, reject_undefined_values(list)?, joiner, field, kwargs)
        },
    );
    // `int` passes the placeholder of a secret through unchanged. Only a node that decrypts the secret knows whether it
    // is a number.
    environment.add_filter("int", |state: &State, value: &Value, default, base, kwargs| match value.as_str() {
        Some(text) if text.starts_with(SECRET_PLACEHOLDER_PREFIX) => Ok(value.clone()),
        _ => filters::int(state, value, default, base, kwargs),
    });
    environment.add_filter("tojson", |value: &Value, indent: Option<Value>, kwargs: Kwargs| {
        filters::tojson(reject_undefined_values(value)?, indent, kwargs)
    });
}

/// A filter that escapes a text, and marks the result as safe to write.
fn escape_filter(escape: fn(&str) -> String) -> impl Fn(String) -> Value {
    move |text| Value::from_safe_string(escape(&text))
}

/// Fails if a value contains an undefined item.
///
/// The engine's own filters would write an undefined item as nothing, or as `null`.
fn reject_undefined_values(value: &Value) -> Result<&Value, Error> {
    let mut pending_values = vec![value.clone()];
    let mut visited_count = 0;
    while let Some(item) = pending_values.pop() {
        let previous_len = pending_values.len();
        match item.kind() {
            ValueKind::Undefined => return Err(ErrorKind::UndefinedError.into()),
            ValueKind::Seq | ValueKind::Iterable => {
                pending_values.extend(item.try_iter()?.take(MAX_TEMPLATE_INSTRUCTIONS as usize))
            }
            ValueKind::Map => pending_values.extend(item.try_iter()?.filter_map(|key| item.get_item(&key).ok())),
            _ => {}
        }
        visited_count += (pending_values.len() - previous_len) as u64;
        if visited_count >= MAX_TEMPLATE_INSTRUCTIONS {
            return Err(ErrorKind::OutOfFuel.into());
        }
    }
    Ok(value)
}

/// Converts a value to text. Refuses line breaks, so that no parameter adds a line to a file by accident.
fn format_value(value: &Value) -> Result<String, Error> {
    // An inline `a if false` without `else` evaluates to undefined. That is not an error, and prints nothing.
    let text = if value.is_undefined() { String::new() } else { reject_undefined_values(value)?.to_string() };
    let message = if value.is_none() {
        "this value is `none` and cannot be written to a file"
    } else if !value.is_safe() && text.contains(|c: char| c.is_control() && c != '\t') {
        "this value contains a line break or another control character; if that is intended, add `| safe`"
    } else {
        return Ok(text);
    };
    Err(Error::new(ErrorKind::InvalidOperation, message))
}

/// Resolves `path` relative to the directory of `including_file`. Returns None if `path` is absolute or has an empty
/// component.
pub fn resolve_relative_path(including_file: &str, path: &str) -> Option<String> {
    let mut parts: Vec<&str> = including_file.split('/').collect();
    parts.pop();
    for part in path.split('/') {
        match part {
            "" => return None,
            "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => _ = parts.pop(),
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// The paths that a template includes, imports or extends, with `{% %}` or `[% %]`. Only string literals are found:
/// hafen must know which files to read from a commit without running the template.
pub fn included_paths(name: &str, text: &str) -> Vec<String> {
    let tags = text.split("{%").skip(1).chain(text.split("[%").skip(1));
    tags.filter_map(included_path).filter_map(|path| resolve_relative_path(name, path)).collect()
}

/// The quoted path in a tag that loads another template. `tag` starts after the opening delimiter.
fn included_path(tag: &str) -> Option<&str> {
    let tag = tag.trim_start_matches(['-', '+']).trim_start();
    let keywords = ["include", "import", "from", "extends"];
    let argument = keywords.iter().find_map(|keyword| tag.strip_prefix(keyword))?.trim_start();
    let quote = argument.chars().next().filter(|c| matches!(c, '"' | '\''))?;
    let (path, _) = argument[1..].split_once(quote)?;
    Some(path)
}
