//! Configures the template engine: its limits, how it writes values, and the filters of both dialects.

use super::rewrite::RewrittenTemplate;
use super::{SharedReads, TemplateSyntax, resolve_relative_path};
use crate::ansible;
use base64::Engine as _;
use hafen_model::text::redact::SECRET_PLACEHOLDER_PREFIX;
use hafen_model::{Delimiters, FileSets, TemplateDialect};
use minijinja::value::{Kwargs, Rest, StringInput, ValueKind, ValueOrKwargs};
use minijinja::{AutoEscape, Environment, Error, ErrorKind, State, UndefinedBehavior, Value, filters};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// The most instructions that the template engine may execute for one file. A loop over all pairs of 64 nodes takes a
/// tenth of this. The limit also bounds the memory.
pub const MAX_TEMPLATE_INSTRUCTIONS: u64 = 1_000_000;
/// The recursion limit of the template engine. It allows ten nested includes: the engine counts ten for each include,
/// and one for each loop.
const MAX_TEMPLATE_RECURSION: usize = 120;

/// Compiles and runs the templates of one commit. It compiles each template once for each syntax.
pub struct Engine {
    texts: Arc<TemplateTexts>,
    pub reads: SharedReads,
    environments: Mutex<BTreeMap<TemplateSyntax, Arc<Environment<'static>>>>,
}

struct TemplateTexts {
    sets: Arc<FileSets>,
    /// The texts that are used instead of those in `sets`, by the name of the template.
    replacements: BTreeMap<String, String>,
}

impl TemplateTexts {
    fn get(&self, name: &str) -> Option<&str> {
        self.replacements.get(name).or_else(|| self.sets.templates.get(name)).map(String::as_str)
    }
}

impl Engine {
    pub fn new(sets: &Arc<FileSets>, reads: SharedReads) -> Self {
        let texts = TemplateTexts { sets: Arc::clone(sets), replacements: BTreeMap::new() };
        Self { texts: Arc::new(texts), reads, environments: Mutex::default() }
    }

    /// An engine in which one template has another text.
    pub fn with_text(&self, name: &str, text: String) -> Self {
        let mut replacements = self.texts.replacements.clone();
        replacements.insert(name.to_owned(), text);
        let texts = TemplateTexts { sets: Arc::clone(&self.texts.sets), replacements };
        Self { texts: Arc::new(texts), reads: self.reads.clone(), environments: Mutex::default() }
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        self.texts.get(name)
    }

    pub fn dialect(&self) -> TemplateDialect {
        self.texts.sets.dialect
    }

    /// The syntax of a template, which also applies to the templates that it includes.
    pub fn syntax_of(&self, name: &str, delimiters: Delimiters) -> Result<TemplateSyntax, Error> {
        TemplateSyntax::new(self.dialect(), delimiters).with_header_of(self.text(name).unwrap_or_default())
    }

    pub fn render(&self, name: &str, delimiters: Delimiters, variables: Value) -> Result<String, Error> {
        let written = self.text(name).ok_or(ErrorKind::TemplateNotFound)?;
        if delimiters == Delimiters::None {
            return Ok(written.to_owned());
        }
        let text = self.environment(self.syntax_of(name, delimiters)?)?.get_template(name)?.render(variables)?;
        match self.dialect() {
            TemplateDialect::MiniJinja => Ok(text),
            TemplateDialect::Ansible => Ok(with_final_newlines_of(written, text)),
        }
    }

    /// Evaluates a parameter that contains tags. A single expression keeps the type of its value.
    pub fn evaluate(&self, written: &str, variables: Value) -> Result<Value, Error> {
        let syntax = TemplateSyntax::new(self.dialect(), Delimiters::Braces);
        let environment = self.environment(syntax.clone())?;
        let source = RewrittenTemplate::new(written, &syntax, environment.syntax()).text;
        if let Some(expression) = source.strip_prefix("{{").and_then(|rest| rest.strip_suffix("}}"))
            && !expression.contains("{{")
        {
            return environment.compile_expression_owned(expression.trim_matches('-').to_owned())?.eval(variables);
        }
        Ok(with_final_newlines_of(written, environment.render_str(&source, variables)?).into())
    }

    fn environment(&self, syntax: TemplateSyntax) -> Result<Arc<Environment<'static>>, Error> {
        let mut environments = self.environments.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(environment) = environments.get(&syntax) {
            return Ok(Arc::clone(environment));
        }
        let environment = Arc::new(self.new_environment(syntax.clone())?);
        environments.insert(syntax, Arc::clone(&environment));
        Ok(environment)
    }

    fn new_environment(&self, syntax: TemplateSyntax) -> Result<Environment<'static>, Error> {
        let dialect = syntax.dialect;
        let config = syntax.config()?;
        let mut environment = Environment::new();
        environment.set_syntax(config.clone());
        environment.set_undefined_behavior(UndefinedBehavior::Strict);
        environment.set_fuel(Some(MAX_TEMPLATE_INSTRUCTIONS));
        environment.set_recursion_limit(MAX_TEMPLATE_RECURSION);
        environment.set_debug(false);
        environment.remove_global("debug");
        let texts = Arc::clone(&self.texts);
        environment.set_loader(move |name| {
            Ok(texts.get(name).map(|text| RewrittenTemplate::new(text, &syntax, &config).text))
        });
        environment.set_path_join_callback(|name, parent| {
            resolve_relative_path(parent, name).unwrap_or_else(|| name.to_owned()).into()
        });
        // Enable a custom escape mode. Without one, the output of a macro is not marked as safe, and its line breaks
        // would be refused.
        environment.set_auto_escape_callback(|_| AutoEscape::Custom("lines".into()));
        let reads = self.reads.clone();
        environment.set_formatter(move |out, _, value| Ok(out.write_str(&format_value(value, dialect, &reads)?)?));
        add_common_filters(&mut environment);
        match dialect {
            TemplateDialect::MiniJinja => sort_all_maps(&mut environment),
            TemplateDialect::Ansible => ansible::add_to(&mut environment, &self.reads),
        }
        Ok(environment)
    }
}

pub fn invalid(message: impl Into<Cow<'static, str>>) -> Error {
    Error::new(ErrorKind::InvalidOperation, message)
}

/// Ansible adds newlines until a result ends with as many as its template, unless the result is empty.
fn with_final_newlines_of(written: &str, mut text: String) -> String {
    if text.is_empty() && !written.trim_end_matches('\n').is_empty() {
        return text;
    }
    let count_final_newlines = |text: &str| text.len() - text.trim_end_matches('\n').len();
    let missing_count = count_final_newlines(written).saturating_sub(count_final_newlines(&text));
    text.push_str(&"\n".repeat(missing_count));
    text
}

fn add_common_filters(environment: &mut Environment<'static>) {
    environment.add_filter("quote", escape_filter(ansible::always_quoted));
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
        Some(_) => filters::int(state, value, default, base, kwargs).map_err(|error| match error.kind() {
            ErrorKind::InvalidOperation => {
                invalid("this text is not a number; write `int(0)` to get 0 for such a text")
            }
            _ => error,
        }),
        None => filters::int(state, value, default, base, kwargs),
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

/// Released versions kept every map sorted by its keys. `rewrite` passes map literals to the filter `_sorted`.
fn sort_all_maps(environment: &mut Environment<'static>) {
    environment.add_filter("_sorted", sorted_map);
    let Some((_, dict)) = environment.globals().find(|(name, _)| *name == "dict") else { return };
    environment.add_function("dict", move |state: &mut State, arguments: Rest<ValueOrKwargs>| {
        sorted_map(&dict.call(state, &arguments.into_values())?)
    });
}

fn sorted_map(map: &Value) -> Result<Value, Error> {
    let mut sorted = BTreeMap::new();
    for key in map.try_iter()? {
        sorted.insert(key.clone(), map.get_item(&key)?);
    }
    Ok(Value::from(sorted))
}

/// Converts a value to text. Refuses line breaks that may come from `params` or `secrets`, so that those add no line to
/// a file by accident. Also refuses `none` if it may stand for a service that runs nowhere.
fn format_value(value: &Value, dialect: TemplateDialect, reads: &SharedReads) -> Result<String, Error> {
    let is_strict = dialect == TemplateDialect::MiniJinja;
    if value.is_none() && (is_strict || reads.lock().resource_without_node.is_some()) {
        return Err(invalid("this value is `none` and cannot be written to a file"));
    }
    // An inline `a if false` without `else` evaluates to undefined. That is not an error, and prints nothing.
    if value.is_undefined() || value.is_none() {
        return Ok(String::new());
    }
    reject_undefined_values(value)?;
    let text = if is_strict { value.to_string() } else { ansible::python_text(value) };
    let has_control_char = text.contains(|c: char| c.is_control() && c != '\t');
    if has_control_char && !value.is_safe() && (is_strict || reads.lock().has_read_control_char) {
        return Err(invalid(
            "this value contains a line break or another control character; if that is intended, add `| safe`",
        ));
    }
    Ok(text)
}
