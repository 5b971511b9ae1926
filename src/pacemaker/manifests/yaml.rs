//! Writes documents as YAML.
//!
//! Each document is a JSON object. Maps are written in block style, lists of maps with dashes, and other lists in
//! brackets. A string is quoted only if YAML could read it as something else.

use hafen_model::duration;
use hafen_model::text::quoted;
use serde_json::{Map, Value};

/// Formats a document as YAML.
pub(crate) fn to_yaml(document: &Value) -> String {
    let mut text = String::new();
    if let Value::Object(map) = document {
        write_block_mapping(map, 0, false, &mut text);
    }
    text
}

/// Writes a map in YAML block style. `continues_line` is true if the caller has just written a list item's `- `, so the
/// first key needs no indentation.
fn write_block_mapping(map: &Map<String, Value>, depth: usize, continues_line: bool, text: &mut String) {
    for (index, (name, value)) in map.iter().enumerate() {
        if index > 0 || !continues_line {
            text.push_str(&"  ".repeat(depth));
        }
        text.push_str(&format_scalar(name));
        text.push(':');
        match value {
            Value::Object(nested) if !nested.is_empty() => {
                text.push('\n');
                write_block_mapping(nested, depth + 1, false, text);
            }
            Value::Array(list) if list.iter().any(Value::is_object) => {
                text.push('\n');
                for item in list {
                    text.push_str(&"  ".repeat(depth + 1));
                    text.push_str("- ");
                    match item {
                        Value::Object(nested) if !nested.is_empty() => {
                            write_block_mapping(nested, depth + 2, true, text)
                        }
                        other => text.push_str(&(format_inline(other) + "\n")),
                    }
                }
            }
            other => text.push_str(&format!(" {}\n", format_inline(other))),
        }
    }
}

fn format_inline(value: &Value) -> String {
    match value {
        Value::Array(list) => format!("[{}]", list.iter().map(format_inline).collect::<Vec<_>>().join(", ")),
        Value::String(text) => format_scalar(text),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

/// Writes a string, without quotes if YAML cannot read it as anything else.
fn format_scalar(text: &str) -> String {
    const RESERVED_WORDS: [&str; 10] = ["true", "false", "yes", "no", "on", "off", "y", "n", "null", "nan"];
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./:".contains(c))
        && !text.ends_with(':')
        && !RESERVED_WORDS.contains(&text.to_ascii_lowercase().as_str());
    if is_plain || duration::parse(text).is_ok() { text.to_owned() } else { quoted(text) }
}
