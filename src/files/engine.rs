//! The template language: Jinja2, strict and bounded, with no clock, chance, environment or network.

use base64::Engine as _;
use hafen_model::{Delimiters, FileSets};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, StringInput, ValueKind};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, State, UndefinedBehavior, Value, filters};
use std::sync::Arc;

/// The most steps for one file. A loop over all pairs of 64 nodes takes a tenth of them. They bound the memory too.
pub(super) const MAX_STEPS: u64 = 1_000_000;
/// Allows ten levels of includes: the engine counts ten for each, and one for each loop.
const MAX_DEPTH: usize = 120;
/// How the text begins that stands for a secret where no key opens it.
pub(super) const STAND_IN: &str = "(secret ";

pub(super) fn engine(sets: &Arc<FileSets>, delimiters: Delimiters) -> Environment<'static> {
    let mut syntax = SyntaxConfig::builder();
    syntax.trim_blocks(true).keep_trailing_newline(true);
    if delimiters == Delimiters::Brackets {
        syntax.block_delimiters("[%", "%]").variable_delimiters("[[", "]]").comment_delimiters("[#", "#]");
    }
    let mut engine = Environment::new();
    engine.set_syntax(syntax.build().expect("the delimiters differ"));
    engine.set_undefined_behavior(UndefinedBehavior::Strict);
    engine.set_fuel(Some(MAX_STEPS));
    engine.set_recursion_limit(MAX_DEPTH);
    engine.set_debug(false);
    engine.remove_global("debug");
    let sets = Arc::clone(sets);
    engine.set_loader(move |name| Ok(sets.templates.get(name).cloned()));
    engine.set_path_join_callback(|name, parent| beside(parent, name).unwrap_or_else(|| name.to_owned()).into());
    // Only with an escape mode does the output of a macro count as safe.
    engine.set_auto_escape_callback(|_| AutoEscape::Custom("lines".into()));
    engine.set_formatter(|out, _, value| Ok(out.write_str(&printed(value)?)?));
    let escaping = |escape: fn(&str) -> String| move |text: String| Value::from_safe_string(escape(&text));
    engine.add_filter("quote", escaping(|text| format!("'{}'", text.replace('\'', r"'\''"))));
    engine.add_filter("sql", escaping(|text| text.replace('\'', "''")));
    engine.add_filter("b64encode", escaping(|text| base64::engine::general_purpose::STANDARD.encode(text)));
    for name in ["xml", "escape", "e"] {
        engine.add_filter(name, escaping(|text| quick_xml::escape::escape(text).into_owned()));
    }
    engine.add_filter(
        "join",
        |state: &mut State, list: &Value, joiner: Option<StringInput<'_>>, field: Option<&str>, named: Kwargs| {
            if let Some(field) = field.or(named.peek("attribute")?) {
                let by_field = Kwargs::from_iter([("attribute", Value::from(field))]);
                all_defined(&state.apply_filter("map", &[list.clone(), by_field.into()])?)?;
            }
            filters::join(state, all_defined(list)?, joiner, field, named)
        },
    );
    // Only the node knows whether a secret is a number.
    engine.add_filter("int", |state: &State, value: &Value, default, base, named| match value.as_str() {
        Some(text) if text.starts_with(STAND_IN) => Ok(value.clone()),
        _ => filters::int(state, value, default, base, named),
    });
    engine.add_filter("tojson", |value: &Value, indent: Option<Value>, named: Kwargs| {
        filters::tojson(all_defined(value)?, indent, named)
    });
    engine
}

/// The engine's own filters would write an undefined item as nothing, or as `null`.
fn all_defined(value: &Value) -> Result<&Value, Error> {
    let (mut open, mut steps) = (vec![value.clone()], 0);
    while let Some(next) = open.pop() {
        let before = open.len();
        match next.kind() {
            ValueKind::Undefined => return Err(ErrorKind::UndefinedError.into()),
            ValueKind::Seq | ValueKind::Iterable => open.extend(next.try_iter()?.take(MAX_STEPS as usize)),
            ValueKind::Map => open.extend(next.try_iter()?.filter_map(|key| next.get_item(&key).ok())),
            _ => {}
        }
        steps += (open.len() - before) as u64;
        if steps >= MAX_STEPS {
            return Err(ErrorKind::OutOfFuel.into());
        }
    }
    Ok(value)
}

/// Refuses line breaks, so that no parameter adds a line to a file by accident.
fn printed(value: &Value) -> Result<String, Error> {
    // `a if false` is undefined too, and is written as nothing.
    let text = if value.is_undefined() { String::new() } else { all_defined(value)?.to_string() };
    let why = if value.is_none() {
        "this is `none`, which cannot be written"
    } else if !value.is_safe() && text.contains(|c: char| c.is_control() && c != '\t') {
        "this value has a line break or another control character; if that is meant, add `| safe`"
    } else {
        return Ok(text);
    };
    Err(Error::new(ErrorKind::InvalidOperation, why))
}

/// The path that `path` means in the file `from`. None: it is absolute.
pub fn beside(from: &str, path: &str) -> Option<String> {
    let mut parts: Vec<&str> = from.split('/').collect();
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

/// The paths that a template includes, imports or extends, in either kind of delimiters. Only constant paths count, so
/// that a push knows what to take along.
pub fn includes(name: &str, text: &str) -> Vec<String> {
    let tags = text.split("{%").skip(1).chain(text.split("[%").skip(1));
    let path = |tag: &str| {
        let tag = tag.trim_start_matches(['-', '+']).trim_start();
        let rest =
            ["include", "import", "from", "extends"].iter().find_map(|word| tag.strip_prefix(word))?.trim_start();
        let quote = rest.chars().next().filter(|c| matches!(c, '"' | '\''))?;
        beside(name, rest[1..].split_once(quote)?.0)
    };
    tags.filter_map(path).collect()
}
