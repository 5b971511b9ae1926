//! Filters that convert, quote and decorate single values.

use super::{add_builtin_filter, argument, charge_bytes, require_defined};
use crate::template::{SharedReads, invalid};
use base64::Engine as _;
use minijinja::value::{Kwargs, StringInput, ValueKind};
use minijinja::{Environment, Error, State, Value};

pub fn add_to(environment: &mut Environment<'static>, reads: &SharedReads) {
    let reads = reads.clone();
    // The placeholder of a secret always needs quotes. If the secret itself got none, a plan could not show the file.
    add_builtin_filter(environment, "quote", move |value: Value| quote(&value, reads.lock().has_read_secret));
    add_builtin_filter(environment, "bool", to_bool);
    add_builtin_filter(environment, "ternary", ternary);
    add_builtin_filter(environment, "comment", comment);
    add_builtin_filter(environment, "mandatory", |value: Value, _message: Option<String>| {
        require_defined(&value).cloned()
    });
    add_builtin_filter(environment, "basename", |path: String| path.rsplit('/').next().unwrap_or_default().to_owned());
    add_builtin_filter(environment, "dirname", dirname);
    add_builtin_filter(environment, "b64decode", b64decode);
    add_builtin_filter(environment, "type_debug", python_type_name);
    environment.add_filter("indent", indent);
    environment.add_filter("escape", escape_html);
    environment.add_filter("e", escape_html);
}

/// A value as Python's `str` writes it.
pub fn python_text(value: &Value) -> String {
    if value.kind() == ValueKind::Number
        && !value.is_integer()
        && let Ok(number) = f64::try_from(value.clone())
        && number != 0.0
        && !(1e-4..1e16).contains(&number.abs())
        && let Some((mantissa, exponent)) = format!("{number:e}").split_once('e')
        && let Ok(exponent) = exponent.parse::<i32>()
    {
        return format!("{mantissa}e{exponent:+03}");
    }
    value.to_string()
}

/// A text as one word for a shell, in quotes even if it needs none.
pub fn always_quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

fn quote(value: &Value, may_be_secret: bool) -> Result<Value, Error> {
    let text = if value.is_none() { String::new() } else { python_text(require_defined(value)?) };
    Ok(Value::from_safe_string(if may_be_secret { always_quoted(&text) } else { hafen_model::text::shell_word(&text) }))
}

fn to_bool(value: &Value) -> Result<bool, Error> {
    Ok(match require_defined(value)?.as_str() {
        Some(text) => ["yes", "on", "true", "1"].iter().any(|word| word.eq_ignore_ascii_case(text)),
        None => *value == Value::from(true) || *value == Value::from(1),
    })
}

fn ternary(value: &Value, if_true: Value, if_false: Value, if_none: Option<Value>) -> Result<Value, Error> {
    Ok(match if_none {
        Some(if_none) if value.is_none() => if_none,
        _ if require_defined(value)?.is_true() => if_true,
        _ => if_false,
    })
}

/// Turns a text into a comment with a decorated line above and below it.
fn comment(state: &State, text: &str, style: Option<&str>, kwargs: Kwargs) -> Result<Value, Error> {
    let (beginning, decoration, end) = match argument(style, &kwargs, "style")?.unwrap_or("plain") {
        "plain" => ("", "# ", ""),
        "erlang" => ("", "% ", ""),
        "c" => ("", "// ", ""),
        "cblock" => ("/*", " * ", " */"),
        "xml" => ("<!--", " - ", "-->"),
        other => return Err(invalid(format!("`{other}` is not one of the styles plain, c, cblock, erlang and xml"))),
    };
    let option = |name: &'static str, default: &str| -> Result<String, Error> {
        Ok(kwargs.get::<Option<&str>>(name)?.unwrap_or(default).to_owned())
    };
    let decoration = option("decoration", decoration)?;
    let beginning = option("beginning", beginning)?;
    let end = option("end", end)?;
    let prefix = option("prefix", decoration.trim_end())?;
    let postfix = option("postfix", decoration.trim_end())?;
    let prefix_count: usize = kwargs.get::<Option<u16>>("prefix_count")?.unwrap_or(1).into();
    let postfix_count: usize = kwargs.get::<Option<u16>>("postfix_count")?.unwrap_or(1).into();
    kwargs.assert_all_used()?;
    let text_lines: Vec<&str> = text.split('\n').collect();
    let line_count = text_lines.len() + prefix_count + postfix_count;
    charge_bytes(state, line_count.saturating_mul(decoration.len() + prefix.len() + postfix.len() + 1))?;

    let mut lines = Vec::new();
    lines.extend((!beginning.is_empty()).then_some(beginning));
    if !prefix.is_empty() {
        lines.extend(std::iter::repeat_n(if prefix == "\n" { String::new() } else { prefix }, prefix_count));
    }
    for (index, line) in text_lines.iter().enumerate() {
        let is_inner_blank_line = line.is_empty() && index + 1 < text_lines.len();
        lines.push(if is_inner_blank_line { decoration.trim_end().to_owned() } else { format!("{decoration}{line}") });
    }
    lines.extend(std::iter::repeat_n(postfix, postfix_count));
    lines.extend((!end.is_empty()).then_some(end));
    Ok(Value::from_safe_string(lines.join("\n")))
}

/// Indents all lines but the first. Unlike the engine's own filter, it keeps a final newline.
fn indent(
    state: &State,
    text: StringInput<'_>,
    width: Option<u16>,
    first: Option<bool>,
    kwargs: Kwargs,
) -> Result<Value, Error> {
    let indentation = " ".repeat(argument(width, &kwargs, "width")?.unwrap_or(4).into());
    let indents_first_line = argument(first, &kwargs, "first")?.unwrap_or(false);
    let indents_blank_lines = kwargs.get::<Option<bool>>("blank")?.unwrap_or(false);
    kwargs.assert_all_used()?;
    let mut lines = Vec::new();
    for (index, line) in text.as_str().split('\n').enumerate() {
        charge_bytes(state, indentation.len())?;
        let is_indented = if index == 0 { indents_first_line } else { indents_blank_lines || !line.is_empty() };
        lines.push(if is_indented { format!("{indentation}{line}") } else { line.to_owned() });
    }
    Ok(text.preserve_safety(lines.join("\n")))
}

fn dirname(path: &str) -> String {
    let with_slashes = &path[..path.rfind('/').map_or(0, |index| index + 1)];
    let trimmed = with_slashes.trim_end_matches('/');
    if trimmed.is_empty() { with_slashes } else { trimmed }.to_owned()
}

fn b64decode(text: &str) -> Result<String, Error> {
    let bytes = base64::engine::general_purpose::STANDARD.decode(text).ok();
    bytes.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(|| invalid("this is not UTF-8 text in Base64"))
}

fn python_type_name(value: &Value) -> Result<&'static str, Error> {
    Ok(match require_defined(value)?.kind() {
        ValueKind::None => "NoneType",
        ValueKind::Bool => "bool",
        ValueKind::Number if value.is_integer() => "int",
        ValueKind::Number => "float",
        ValueKind::String => "str",
        ValueKind::Seq | ValueKind::Iterable => "list",
        ValueKind::Map => "dict",
        other => return Err(invalid(format!("a {other} has no type in Python"))),
    })
}

fn escape_html(text: String) -> Value {
    let escaped = quick_xml::escape::partial_escape(text.as_str()).replace('"', "&#34;").replace('\'', "&#39;");
    Value::from_safe_string(escaped)
}
