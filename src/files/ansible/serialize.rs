//! Writes values as JSON and YAML, in the layout of Python's `json` module and of PyYAML.

use super::collections::entries;
use super::{add_builtin_filter, argument, charge_bytes, python_text, require_defined};
use crate::template::invalid;
use libyaml_safer::{Emitter, Encoding, Event, MappingStyle, ScalarStyle, SequenceStyle};
use minijinja::value::{Kwargs, ValueKind};
use minijinja::{Environment, Error, State, Value};
use regex::Regex;
use std::fmt::Write as _;
use std::sync::LazyLock;

/// The deepest nesting of lists and maps that filters accept. It bounds their recursion.
const MAX_VALUE_DEPTH: usize = 64;

/// The texts that YAML 1.1 reads as something else than a string, unless they have quotes.
static NOT_A_YAML_STRING: LazyLock<Regex> = LazyLock::new(|| {
    let alternatives = [
        "|~|null|Null|NULL|=|<<",
        "yes|Yes|YES|no|No|NO|true|True|TRUE|false|False|FALSE|on|On|ON|off|Off|OFF",
        "[-+]?(0b[01_]+|0[0-7_]*|0x[0-9a-fA-F_]+|[1-9][0-9_]*(:[0-5]?[0-9])*)",
        r"([-+]?[0-9][0-9_]*\.[0-9_]*|\.[0-9][0-9_]*)([eE][-+][0-9]+)?",
        r"[-+]?[0-9][0-9_]*(:[0-5]?[0-9])+\.[0-9_]*|[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)",
        r"[0-9]{4}-[0-9]{2}-[0-9]{2}",
        r"[0-9]{4}(-[0-9]{1,2}){2}([Tt]|[ \t]+)[0-9]{1,2}(:[0-9]{2}){2}(\.[0-9]*)?([ \t]*(Z|[-+][0-9]{1,2}(:[0-9]{2})?))?",
    ];
    Regex::new(&format!("^({})$", alternatives.join("|"))).expect("the pattern is valid")
});

pub fn add_to(environment: &mut Environment<'static>) {
    for (name, is_nice) in [("to_json", false), ("to_nice_json", true)] {
        add_builtin_filter(
            environment,
            name,
            move |state: &State, value: Value, indent: Option<u8>, kwargs: Kwargs| {
                to_json(state, &value, indent, &kwargs, is_nice)
            },
        );
    }
    environment.add_filter("tojson", to_html_safe_json);
    for (name, is_nice) in [("to_yaml", false), ("to_nice_yaml", true)] {
        add_builtin_filter(
            environment,
            name,
            move |state: &State, value: Value, indent: Option<u8>, kwargs: Kwargs| {
                to_yaml(state, &value, indent, &kwargs, is_nice)
            },
        );
    }
}

/// Counts all that a value contains against the engine's limit. Fails if it has an undefined item or is too deep.
pub fn charge_for_contents(state: &State, value: &Value) -> Result<(), Error> {
    charge_at_depth(state, value, 0)
}

fn charge_at_depth(state: &State, value: &Value, depth: usize) -> Result<(), Error> {
    if depth > MAX_VALUE_DEPTH {
        return Err(invalid(format!("this value is nested more than {MAX_VALUE_DEPTH} levels deep")));
    }
    charge_bytes(state, require_defined(value)?.as_str().map_or(0, str::len))?;
    if is_scalar(value) {
        return Ok(());
    }
    for item in value.try_iter()? {
        if value.kind() == ValueKind::Map {
            charge_at_depth(state, &value.get_item(&item)?, depth + 1)?;
        }
        charge_at_depth(state, &item, depth + 1)?;
    }
    Ok(())
}

fn is_scalar(value: &Value) -> bool {
    !matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable | ValueKind::Map)
}

/// The text of `none`, a boolean or a number, which is the same in JSON and YAML. None for any other value.
fn literal(value: &Value) -> Option<String> {
    match value.kind() {
        ValueKind::None => Some("null".to_owned()),
        ValueKind::Bool => Some(value.is_true().to_string()),
        ValueKind::Number => Some(python_text(value)),
        _ => None,
    }
}

fn entries_in_order(map: &Value, sorts_keys: bool) -> Result<Vec<(Value, Value)>, Error> {
    let mut entries = entries(map)?;
    if sorts_keys {
        entries.sort_by(|(a, _), (b, _)| a.cmp(b));
    }
    Ok(entries)
}

fn to_json(state: &State, value: &Value, indent: Option<u8>, kwargs: &Kwargs, is_nice: bool) -> Result<Value, Error> {
    charge_for_contents(state, value)?;
    let mut writer = JsonWriter {
        indent: argument(indent, kwargs, "indent")?.or(is_nice.then_some(4)),
        sorts_keys: kwargs.get::<Option<bool>>("sort_keys")?.unwrap_or(is_nice),
        is_ascii_only: kwargs.get::<Option<bool>>("ensure_ascii")?.unwrap_or(true),
        text: String::new(),
    };
    kwargs.assert_all_used()?;
    writer.write_value(state, value, 0)?;
    Ok(Value::from_safe_string(writer.text))
}

/// Jinja2's own filter, which sorts the keys and escapes what is special in HTML.
fn to_html_safe_json(state: &State, value: &Value, indent: Option<u8>, kwargs: Kwargs) -> Result<Value, Error> {
    charge_for_contents(state, value)?;
    let indent = argument(indent, &kwargs, "indent")?;
    kwargs.assert_all_used()?;
    let mut writer = JsonWriter { indent, sorts_keys: true, is_ascii_only: true, text: String::new() };
    writer.write_value(state, value, 0)?;
    for c in ['<', '>', '&', '\''] {
        writer.text = writer.text.replace(c, &format!("\\u{:04x}", u32::from(c)));
    }
    Ok(Value::from_safe_string(writer.text))
}

struct JsonWriter {
    /// None: everything is on one line.
    indent: Option<u8>,
    sorts_keys: bool,
    is_ascii_only: bool,
    text: String,
}

impl JsonWriter {
    fn write_value(&mut self, state: &State, value: &Value, depth: usize) -> Result<(), Error> {
        if is_scalar(value) {
            match literal(value) {
                Some(literal) => self.text.push_str(&literal),
                None => self.write_string(&value.to_string()),
            }
            return Ok(());
        }
        let (brackets, members): (_, Vec<(Option<Value>, Value)>) = if value.kind() == ValueKind::Map {
            let entries = entries_in_order(value, self.sorts_keys)?;
            (['{', '}'], entries.into_iter().map(|(key, value)| (Some(key), value)).collect())
        } else {
            (['[', ']'], value.try_iter()?.map(|item| (None, item)).collect())
        };
        self.text.push(brackets[0]);
        for (index, (key, member)) in members.iter().enumerate() {
            if index > 0 {
                self.text.push_str(if self.indent.is_some() { "," } else { ", " });
            }
            self.begin_line(state, depth + 1)?;
            if let Some(key) = key {
                self.write_string(&literal(key).unwrap_or_else(|| key.to_string()));
                self.text.push_str(": ");
            }
            self.write_value(state, member, depth + 1)?;
        }
        if !members.is_empty() {
            self.begin_line(state, depth)?;
        }
        self.text.push(brackets[1]);
        Ok(())
    }

    fn begin_line(&mut self, state: &State, depth: usize) -> Result<(), Error> {
        let Some(indent) = self.indent else { return Ok(()) };
        let width = usize::from(indent) * depth;
        charge_bytes(state, width)?;
        Ok(write!(self.text, "\n{:width$}", "")?)
    }

    fn write_string(&mut self, text: &str) {
        for c in serde_json::Value::from(text).to_string().chars() {
            if c <= '~' || !self.is_ascii_only {
                self.text.push(c);
                continue;
            }
            for unit in c.encode_utf16(&mut [0; 2]) {
                self.text.push_str(&format!("\\u{unit:04x}"));
            }
        }
    }
}

#[derive(Clone, Copy)]
struct YamlLayout {
    sorts_keys: bool,
    /// Whether lists and maps are written with brackets. None: only those that contain no further ones are.
    is_flow_style: Option<bool>,
}

fn to_yaml(state: &State, value: &Value, indent: Option<u8>, kwargs: &Kwargs, is_nice: bool) -> Result<Value, Error> {
    charge_for_contents(state, value)?;
    let layout = YamlLayout {
        sorts_keys: kwargs.get::<Option<bool>>("sort_keys")?.unwrap_or(true),
        is_flow_style: kwargs.get::<Option<bool>>("default_flow_style")?.or(is_nice.then_some(false)),
    };
    let has_explicit_start = kwargs.get::<Option<bool>>("explicit_start")?.unwrap_or(false);
    let mut events = vec![Event::stream_start(Encoding::Utf8), Event::document_start(None, &[], !has_explicit_start)];
    add_yaml_events(value, layout, &mut events)?;
    events.extend([Event::document_end(true), Event::stream_end()]);

    let mut bytes = Vec::new();
    let mut emitter = Emitter::new();
    emitter.set_indent(argument(indent, kwargs, "indent")?.unwrap_or(if is_nice { 4 } else { 2 }).into());
    emitter.set_width(kwargs.get::<Option<i32>>("width")?.unwrap_or(80));
    kwargs.assert_all_used()?;
    emitter.set_unicode(true);
    emitter.set_output(&mut bytes);
    for event in events {
        emitter.emit(event).map_err(|error| invalid(error.to_string()))?;
    }
    drop(emitter);
    Ok(Value::from_safe_string(String::from_utf8_lossy(&bytes).into_owned()))
}

fn add_yaml_events(value: &Value, layout: YamlLayout, events: &mut Vec<Event>) -> Result<(), Error> {
    if is_scalar(value) {
        let literal = literal(value);
        let is_string = literal.is_none();
        let text = literal.unwrap_or_else(|| value.to_string());
        let may_be_plain = !is_string || !NOT_A_YAML_STRING.is_match(&text);
        events.push(Event::scalar(None, None, &text, may_be_plain, is_string, ScalarStyle::Plain));
        return Ok(());
    }
    let is_map = value.kind() == ValueKind::Map;
    let children: Vec<Value> = if is_map {
        entries_in_order(value, layout.sorts_keys)?.into_iter().flat_map(<[Value; 2]>::from).collect()
    } else {
        value.try_iter()?.collect()
    };
    let is_flow_style = layout.is_flow_style.unwrap_or_else(|| children.iter().all(is_scalar));
    events.push(match (is_map, is_flow_style) {
        (true, true) => Event::mapping_start(None, None, true, MappingStyle::Flow),
        (true, false) => Event::mapping_start(None, None, true, MappingStyle::Block),
        (false, true) => Event::sequence_start(None, None, true, SequenceStyle::Flow),
        (false, false) => Event::sequence_start(None, None, true, SequenceStyle::Block),
    });
    for child in &children {
        add_yaml_events(child, layout, events)?;
    }
    events.push(if is_map { Event::mapping_end() } else { Event::sequence_end() });
    Ok(())
}
