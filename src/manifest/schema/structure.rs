//! Checks that a document has the fields of its kind, with values of the right form.
//!
//! A YAML document is compared with the JSON Schema of its kind, and each violation is reported with its source span. A
//! document without violations is converted to a `serde_json` value, from which the types in `raw` are deserialized.
//!
//! The schema is generated from the raw types, so both always have the same fields. This code understands only the
//! parts of JSON Schema that schemars writes for those types: objects, maps, lists, strings with our formats, integers,
//! booleans, choices.
//!
//! Deliberately absent: rules that involve several fields or documents.

use super::formats::{FormatError, check_format, help_for_unquoted};
use super::json_schema::ManifestSchemas;
use super::proposals::{help_when_list_expected, help_when_map_expected, propose};
use crate::findings::{Code, FindingReport, did_you_mean};
use crate::names::is_valid_name;
use crate::yaml::scalar::{ResolvedScalar, Yaml11Meaning};
use crate::yaml::tree::{SourceSpan, YamlEntry, YamlNode, YamlScalar, YamlValue};
use hafen_model::Kind;
use hafen_model::text::{self, ConfusableChar};
use serde_json::Value as Json;

/// Checks one document against the schema of its kind. Returns true if there are no findings.
pub fn check(
    schemas: &ManifestSchemas,
    schema: &Json,
    file: usize,
    root: &YamlNode,
    report: &mut FindingReport,
) -> bool {
    let suppresses_typo_warnings = root.kind() == Some(Kind::Overlay);
    let mut checker =
        SchemaChecker { schemas, file, report, is_valid: true, suppresses_typo_warnings, confusable_char: None };
    checker.check_node(schema, root, "");
    checker.is_valid
}

/// Converts a YAML node that passed [`check`] to JSON.
pub fn to_json(node: &YamlNode) -> Json {
    match &node.value {
        YamlValue::List(items) => items.iter().map(to_json).collect(),
        YamlValue::Map(entries) => {
            Json::Object(entries.iter().map(|entry| (entry.key.text.clone(), to_json(&entry.value))).collect())
        }
        YamlValue::Scalar(scalar) => match scalar.resolve() {
            ResolvedScalar::Null => Json::Null,
            ResolvedScalar::Bool(value) => value.into(),
            ResolvedScalar::Int(value) => i64::try_from(value).map_or(Json::Null, Json::from),
            ResolvedScalar::Float(value) => value.into(),
            ResolvedScalar::Str => scalar.text.clone().into(),
        },
    }
}

/// Whether these entries are the fields of one object of this schema, and cannot be several such objects.
fn are_fields_of(schema: &Json, entries: &[YamlEntry]) -> bool {
    entries.len() > 1
        && schema["type"] == "object"
        && entries.iter().all(|entry| schema["properties"].get(&entry.key.text).is_some())
        && entries.iter().any(|entry| matches!(entry.value.value, YamlValue::Scalar(_)))
}

struct SchemaChecker<'a, 'r> {
    schemas: &'a ManifestSchemas,
    /// The index of the file in the list of source files.
    file: usize,
    report: &'a mut FindingReport<'r>,
    is_valid: bool,
    /// Whether the current strings are exempt from the warnings about confusable characters and continued lines. This
    /// is true in `annotations`, which no agent reads, and in an Overlay, whose strings are checked where they are
    /// used.
    suppresses_typo_warnings: bool,
    /// A confusable character, such as a no-break space, in the current key or value. It is cleared once a finding has
    /// mentioned it.
    confusable_char: Option<ConfusableChar>,
}

impl SchemaChecker<'_, '_> {
    fn add_finding(&mut self, code: Code, span: SourceSpan, message: String, help: Option<String>) {
        self.is_valid = false;
        // If the value has a confusable character, name it in the help: it is the likely cause, and the value looks
        // correct.
        let help = self.confusable_char.take().map(|confusable_char| confusable_char.to_string()).or(help);
        self.report.add(code, self.file, span, message, help);
    }

    fn scan_for_confusable_char(&mut self, text: &str) {
        self.confusable_char = if self.suppresses_typo_warnings { None } else { text::first_confusable(text) };
    }

    /// Warns of a confusable character in the current key or value, unless another finding has already mentioned it.
    fn report_confusable_char(&mut self, field: &str, span: SourceSpan) {
        if let Some(confusable_char) = self.confusable_char.take() {
            let help = "retype the value".to_owned();
            self.report.add(
                Code::ConfusableCharacter,
                self.file,
                span,
                format!("in `{field}`, {confusable_char}"),
                Some(help),
            );
        }
    }

    /// Checks a node against its schema, recursively. `field` is the key under which the node is stored, for use in
    /// messages.
    fn check_node(&mut self, schema: &Json, node: &YamlNode, field: &str) {
        if let YamlValue::Scalar(scalar) = &node.value {
            self.scan_for_confusable_char(&scalar.text);
        }
        self.check_value(schema, node, field);
        self.report_confusable_char(field, node.span);
        if let YamlValue::Scalar(scalar) = &node.value {
            self.report_field_read_as_continuation(scalar, node.span, field);
        }
    }

    /// Warns if an unquoted scalar continues on the next line, and that line looks like a field without the space after
    /// its colon (`user:root`).
    fn report_field_read_as_continuation(&mut self, scalar: &YamlScalar, span: SourceSpan, field: &str) {
        if self.suppresses_typo_warnings || !scalar.is_plain || span.line == span.end_line {
            return;
        }
        if let Some((key, value)) = scalar.text.split_whitespace().skip(1).find_map(split_key_value_without_space) {
            let message = format!("`{field}` continues on the next line, so `{key}:{value}` is part of its value");
            let help = format!("write `{key}: {value}` with the indentation of `{field}`, or put the value in quotes");
            self.report.add(Code::FieldReadAsContinuation, self.file, span, message, Some(help));
        }
    }

    fn check_value(&mut self, schema: &Json, node: &YamlNode, field: &str) {
        let schemas = self.schemas;
        let schema = schemas.resolve_ref(schema);
        if string_format_of(schema) == "hafen-typed-param" && !is_anchor_without_value(node) {
            return self.check_typed_param(schema, node, field);
        }
        if let YamlValue::Scalar(scalar) = &node.value
            && scalar.resolve() == ResolvedScalar::Null
        {
            let help = match schema.get("type").and_then(Json::as_str) {
                _ if is_anchor_without_value(node) => "a string that begins with `&` needs quotes",
                Some("object") => "write `{}` for an empty map, or remove the line",
                Some("array") => "write `[]` for an empty list, or remove the line",
                _ => "give it a value, or remove the line",
            };
            self.add_finding(Code::NoValue, node.span, format!("`{field}` has no value"), Some(help.into()));
            return;
        }
        if let Some(allowed_values) = enum_values(schema) {
            self.check_enum(schema, &allowed_values, node, field);
        } else if let Some(alternatives) = schema.get("anyOf").and_then(Json::as_array) {
            self.check_any_of(alternatives, node, field);
        } else {
            match (schema.get("type").and_then(Json::as_str), &node.value) {
                (Some("object"), YamlValue::Map(entries)) => self.check_object(schema, node, entries, field),
                (Some("array"), YamlValue::List(items)) => {
                    let items_schema = schema.get("items").unwrap_or(&Json::Null);
                    let expects_lists = schemas.type_of(items_schema) == Some("array");
                    if expects_lists && let Some(texts) = scalar_texts(items) {
                        let message = format!("`{field}` must be a list of lists, not a list of strings");
                        let help = propose(schemas, schema, [format!("[[{}]]", texts.join(", "))]);
                        return self.add_finding(Code::WrongType, node.short_span(), message, help);
                    }
                    for item in items {
                        self.check_node(items_schema, item, field);
                    }
                }
                (Some("string"), YamlValue::Scalar(scalar)) => self.check_string(schema, scalar, node.span, field),
                (Some("integer"), YamlValue::Scalar(scalar)) => self.check_integer(schema, scalar, node.span, field),
                (Some("boolean"), YamlValue::Scalar(scalar)) => self.check_boolean(scalar, node.span, field),
                (Some("string"), _) if string_format_of(schema) == "hafen-param" => {
                    let message = format!("`{field}` must be a string, not {}", describe_type(node));
                    let help = "write it as one string, in the form that the agent expects".to_owned();
                    self.add_finding(Code::NotAString, node.short_span(), message, Some(help));
                }
                // The user wrote the secret itself instead of `{ file: PATH }`. That secret is now exposed in git, so
                // the help says to create a new one.
                (Some("object"), YamlValue::Scalar(_)) if schema.pointer("/properties/file").is_some() => {
                    let message = format!("`{field}` must be a map, not {}", describe_type(node));
                    let help = format!(
                        "write the secret to a file on the nodes and refer to it: `{field}: {{ file: \
                         /etc/hafen/secrets/NAME }}`; if the secret was committed, replace it with a new one"
                    );
                    self.add_finding(Code::WrongType, node.short_span(), message, Some(help));
                }
                // The schema names no single type. That is the case for the values of variables and patches, which
                // `overlay` checks when it applies them.
                (None, _) if schema.is_object() => {}
                _ => self.report_wrong_type(schema, node, field),
            }
        }
    }

    /// Checks a parameter of any type. `check::params` later reports those that an agent cannot get.
    fn check_typed_param(&mut self, schema: &Json, node: &YamlNode, field: &str) {
        match &node.value {
            YamlValue::List(items) => {
                for item in items {
                    self.check_nested_param(schema, item, field);
                }
            }
            YamlValue::Map(entries) => {
                for entry in entries {
                    self.check_map_key(entry);
                    if entry.key.resolve() != ResolvedScalar::Str {
                        let help = format!("write `\"{}\"`", entry.key.text);
                        let message = format!("a key in `{field}` must be a string");
                        self.add_finding(Code::NotAString, entry.key_span, message, Some(help));
                    }
                    self.check_nested_param(schema, &entry.value, &entry.key.text);
                }
            }
            YamlValue::Scalar(scalar) => {
                if let Some(meaning) = scalar.yaml11_meaning() {
                    return self.report_yaml11_ambiguity(scalar, node.span, meaning);
                }
                if scalar.resolve() != ResolvedScalar::Str && crate::params::typed_scalar(scalar.resolve()).is_none() {
                    let help = format!("write `\"{}\"`", scalar.text);
                    self.add_finding(
                        Code::OutOfRange,
                        node.span,
                        format!("`{field}` is too large a number"),
                        Some(help),
                    );
                }
            }
        }
    }

    /// Checks a value within a list or map of `params`. Ansible reads a date without quotes as a type of its own, which
    /// `to_yaml` then writes differently from a string.
    fn check_nested_param(&mut self, schema: &Json, node: &YamlNode, field: &str) {
        if let YamlValue::Scalar(scalar) = &node.value
            && scalar.is_plain
            && scalar.text.replace(|c: char| c.is_ascii_digit(), "0") == "0000-00-00"
        {
            let message = format!("`{}` is a date in YAML 1.1 and a string in 1.2", scalar.text);
            let help = format!("write `\"{}\"`", scalar.text);
            return self.add_finding(Code::Yaml11Ambiguity, node.span, message, Some(help));
        }
        self.check_node(schema, node, field);
    }

    fn report_wrong_type(&mut self, schema: &Json, node: &YamlNode, field: &str) {
        let schema = self.schemas.resolve_ref(schema);
        let is_enum = enum_values(schema).is_some();
        let expected = if is_enum { "string" } else { self.schemas.type_of(schema).unwrap_or("nothing") };
        let (expected, help) = match expected {
            "object" => ("a map", help_when_map_expected(self.schemas, schema, node)),
            "array" => ("a list", Some(help_when_list_expected(self.schemas, schema, node))),
            "integer" => ("a whole number", None),
            "boolean" => ("`true` or `false`", None),
            "string" => ("a string", None),
            other => (other, None),
        };
        let field = if field.is_empty() { "the document".to_owned() } else { format!("`{field}`") };
        let message = format!("{field} must be {expected}, not {}", describe_type(node));
        self.add_finding(Code::WrongType, node.short_span(), message, help);
    }

    /// Checks a value against the `anyOf` branch that has the value's type. In hafen's schemas, no two branches have
    /// the same type.
    fn check_any_of(&mut self, branches: &[Json], node: &YamlNode, field: &str) {
        let schemas = self.schemas;
        match branches.iter().find(|branch| has_type(node, schemas.type_of(branch))) {
            Some(branch) => self.check_node(branch, node, field),
            None => self.report_wrong_type(&branches[0], node, field),
        }
    }

    fn check_object(&mut self, schema: &Json, node: &YamlNode, entries: &[YamlEntry], field: &str) {
        let no_properties = serde_json::Map::new();
        let properties = schema.get("properties").and_then(Json::as_object).unwrap_or(&no_properties);
        // schemars writes a schema in `additionalProperties` for maps with free keys, and `false` for structs.
        let additional_schema = schema.get("additionalProperties").filter(|schema| schema.is_object());
        if additional_schema.is_some_and(|schema| are_fields_of(self.schemas.resolve_ref(schema), entries)) {
            let help = format!("write `{field}: {{ NAME: {{ {}: … }} }}`", entries[0].key.text);
            let message = format!("each entry of `{field}` needs a name");
            return self.add_finding(Code::WrongType, entries[0].key_span, message, Some(help));
        }
        for entry in entries {
            let key = entry.key.text.as_str();
            self.scan_for_confusable_char(key);
            if let Some(schema) = properties.get(key) {
                let suppresses_typo_warnings = self.suppresses_typo_warnings;
                self.suppresses_typo_warnings |= key == "annotations";
                self.check_node(schema, &entry.value, key);
                self.suppresses_typo_warnings = suppresses_typo_warnings;
            } else if let Some(schema) = additional_schema {
                self.check_map_key(entry);
                self.report_confusable_char(key, entry.key_span);
                self.check_node(schema, &entry.value, key);
            } else {
                let known_fields: Vec<&str> = properties.keys().map(String::as_str).collect();
                let help = match split_key_value_without_space(key) {
                    Some((key, value)) => format!("write `{key}: {value}`"),
                    None => did_you_mean(key, known_fields.iter().copied())
                        .unwrap_or_else(|| format!("the fields here are {}", backticked_list(&known_fields))),
                };
                let context = if field.is_empty() { String::new() } else { format!(" in `{field}`") };
                self.add_finding(
                    Code::UnknownField,
                    entry.key_span,
                    format!("unknown field `{key}`{context}"),
                    Some(help),
                );
            }
        }
        let required_keys = schema.get("required").and_then(Json::as_array).map_or(&[][..], Vec::as_slice);
        for key in required_keys.iter().filter_map(Json::as_str).filter(|key| node.get(key).is_none()) {
            let context = if field.is_empty() { "this document".to_owned() } else { format!("`{field}`") };
            self.add_finding(Code::MissingField, node.short_span(), format!("`{key}` is missing in {context}"), None);
        }
    }

    fn check_map_key(&mut self, entry: &YamlEntry) {
        // Accept the keys `y` and `n` although YAML 1.1 reads them as booleans, because parameters often have these
        // names.
        if entry.key.text.len() > 1
            && let Some(meaning) = entry.key.yaml11_meaning()
        {
            self.report_yaml11_ambiguity(&entry.key, entry.key_span, meaning);
        } else if entry.key.text.is_empty() {
            self.add_finding(Code::BadName, entry.key_span, "a key is empty".into(), None);
        }
    }

    fn report_yaml11_ambiguity(&mut self, scalar: &YamlScalar, span: SourceSpan, meaning: Yaml11Meaning) {
        let help = if meaning == Yaml11Meaning::Boolean {
            format!("write `\"{}\"` for a string, or `true` or `false`", scalar.text)
        } else {
            format!("write `\"{}\"` for a string, or a decimal number", scalar.text)
        };
        self.report_yaml11_ambiguity_with_help(scalar, span, meaning, help);
    }

    fn report_yaml11_ambiguity_with_help(
        &mut self,
        scalar: &YamlScalar,
        span: SourceSpan,
        meaning: Yaml11Meaning,
        help: String,
    ) {
        let message = format!("`{}` is {meaning} in YAML 1.1 and something else in 1.2", scalar.text);
        self.add_finding(Code::Yaml11Ambiguity, span, message, Some(help));
    }

    fn check_enum(&mut self, schema: &Json, allowed_values: &[&str], node: &YamlNode, field: &str) {
        let text = match &node.value {
            YamlValue::Scalar(scalar) => scalar.text.as_str(),
            YamlValue::List(_) | YamlValue::Map(_) => return self.report_wrong_type(schema, node, field),
        };
        if allowed_values.contains(&text) {
            return;
        }
        let choice_list = backticked_list(allowed_values);
        let help = match did_you_mean(text, allowed_values.iter().copied()) {
            Some(suggestion) => suggestion,
            None if allowed_values.len() == 1 => format!("write `{}`", allowed_values[0]),
            None => format!("one of {choice_list}"),
        };
        self.add_finding(
            Code::UnknownValue,
            node.span,
            format!("`{text}` is not a valid value for `{field}`"),
            Some(help),
        );
    }

    fn check_string(&mut self, schema: &Json, scalar: &YamlScalar, span: SourceSpan, field: &str) {
        let format = string_format_of(schema);
        if let Some(meaning) = scalar.yaml11_meaning() {
            return self.report_yaml11_ambiguity_with_help(
                scalar,
                span,
                meaning,
                help_for_unquoted(format, &scalar.text),
            );
        }
        let resolved_scalar = scalar.resolve();
        if resolved_scalar != ResolvedScalar::Str {
            let text = &scalar.text;
            let kind = describe_scalar(resolved_scalar);
            return match format {
                "hafen-duration" => {
                    let help = help_for_unquoted(format, text);
                    self.add_finding(Code::BadDuration, span, format!("`{text}` is {kind}, not a duration"), Some(help))
                }
                "hafen-param" => {
                    let message = format!("`{field}` must be a string, not {kind}");
                    self.add_finding(Code::NotAString, span, message, Some(format!("write `\"{text}\"`")))
                }
                _ => {
                    let message = format!("`{field}` must be a string, not {kind}");
                    self.add_finding(Code::WrongType, span, message, Some(help_for_unquoted(format, text)))
                }
            };
        }
        if let Err(FormatError { code, message, help }) = check_format(format, &scalar.text) {
            self.add_finding(code, span, message, Some(help));
        }
    }

    fn check_integer(&mut self, schema: &Json, scalar: &YamlScalar, span: SourceSpan, field: &str) {
        if let Some(meaning) = scalar.yaml11_meaning() {
            return self.report_yaml11_ambiguity_with_help(
                scalar,
                span,
                meaning,
                "write a decimal number without a leading zero".to_owned(),
            );
        }
        let is_unsigned = schema.get("format").and_then(Json::as_str) == Some("uint32");
        let min = schema["minimum"].as_i64().unwrap_or(if is_unsigned { 0 } else { i32::MIN.into() });
        let max = schema["maximum"].as_i64().unwrap_or(if is_unsigned { u32::MAX.into() } else { i32::MAX.into() });
        match scalar.resolve() {
            ResolvedScalar::Int(number) if (i128::from(min)..=i128::from(max)).contains(&number) => {}
            ResolvedScalar::Int(number) => {
                let message = format!("`{field}` must be between {min} and {max}, not {number}");
                self.add_finding(Code::OutOfRange, span, message, None);
            }
            resolved_scalar => {
                let is_quoted_number = scalar.text.parse().is_ok_and(|number: i64| (min..=max).contains(&number));
                let help =
                    if is_quoted_number { Some(format!("write `{}` without quotes", scalar.text)) } else { None };
                let actual_description = match resolved_scalar {
                    ResolvedScalar::Float(_) => format!("`{}`", scalar.text),
                    ResolvedScalar::Null | ResolvedScalar::Bool(_) | ResolvedScalar::Int(_) | ResolvedScalar::Str => {
                        describe_scalar(resolved_scalar).to_owned()
                    }
                };
                let message = format!("`{field}` must be a whole number, not {actual_description}");
                self.add_finding(Code::WrongType, span, message, help);
            }
        }
    }

    fn check_boolean(&mut self, scalar: &YamlScalar, span: SourceSpan, field: &str) {
        let resolved_scalar = scalar.resolve();
        if matches!(resolved_scalar, ResolvedScalar::Bool(_)) {
            return;
        }
        let help = match scalar.text.to_lowercase().as_str() {
            "yes" | "on" | "y" | "true" => "write `true`",
            "no" | "off" | "n" | "false" => "write `false`",
            _ => "write `true` or `false`",
        };
        if scalar.yaml11_meaning().is_some() {
            let message = format!("`{field}` must be `true` or `false`; `{}` means that only in YAML 1.1", scalar.text);
            self.add_finding(Code::Yaml11Ambiguity, span, message, Some(help.into()));
        } else {
            let message = format!("`{field}` must be `true` or `false`, not {}", describe_scalar(resolved_scalar));
            self.add_finding(Code::WrongType, span, message, Some(help.into()));
        }
    }
}

/// Whether the user wrote something like `&abc`, which YAML reads as an anchor without a value. A field with no value
/// at all has an empty span.
fn is_anchor_without_value(node: &YamlNode) -> bool {
    let is_empty = matches!(&node.value, YamlValue::Scalar(scalar) if scalar.is_plain && scalar.text.is_empty());
    is_empty && node.span.column < node.span.end_column
}

/// Splits `key:value`, a field that lacks the space after its colon. Returns `None` for anything else, including URLs.
fn split_key_value_without_space(text: &str) -> Option<(&str, &str)> {
    let (key, value) = text.split_once(':')?;
    let is_key = key.starts_with(char::is_alphabetic) && is_valid_name(key);
    (is_key && !value.is_empty() && !value.starts_with('/')).then_some((key, value))
}

/// Whether a YAML node has this JSON Schema type. This selects the branch of an `anyOf`.
fn has_type(node: &YamlNode, type_name: Option<&str>) -> bool {
    let node_type = match &node.value {
        YamlValue::Map(_) => "object",
        YamlValue::List(_) => "array",
        YamlValue::Scalar(scalar) if matches!(scalar.resolve(), ResolvedScalar::Int(_)) => "integer",
        YamlValue::Scalar(_) => "string",
    };
    type_name == Some(node_type)
}

fn string_format_of(schema: &Json) -> &str {
    schema.get("format").and_then(Json::as_str).unwrap_or_default()
}

/// The allowed values of an enum. The schema lists them as `enum`, as `const`, or (with descriptions) as `oneOf` of
/// these.
fn enum_values(schema: &Json) -> Option<Vec<&str>> {
    if let Some(value) = schema.get("const").and_then(Json::as_str) {
        return Some(vec![value]);
    }
    if let Some(allowed_values) = schema.get("enum").and_then(Json::as_array) {
        return Some(allowed_values.iter().filter_map(Json::as_str).collect());
    }
    let alternatives = schema.get("oneOf")?.as_array()?;
    let allowed_values: Option<Vec<Vec<&str>>> = alternatives.iter().map(enum_values).collect();
    allowed_values.map(|allowed_values| allowed_values.concat())
}

fn describe_type(node: &YamlNode) -> &'static str {
    match &node.value {
        YamlValue::List(_) => "a list",
        YamlValue::Map(_) => "a map",
        YamlValue::Scalar(scalar) => describe_scalar(scalar.resolve()),
    }
}

fn describe_scalar(resolved_scalar: ResolvedScalar) -> &'static str {
    match resolved_scalar {
        ResolvedScalar::Null => "nothing",
        ResolvedScalar::Bool(_) => "a boolean",
        ResolvedScalar::Int(_) | ResolvedScalar::Float(_) => "a number",
        ResolvedScalar::Str => "a string",
    }
}

/// The items of a list, if all of them are scalars.
fn scalar_texts(items: &[YamlNode]) -> Option<Vec<&str>> {
    fn scalar_text(item: &YamlNode) -> Option<&str> {
        match &item.value {
            YamlValue::Scalar(scalar) => Some(scalar.text.as_str()),
            YamlValue::List(_) | YamlValue::Map(_) => None,
        }
    }
    if items.is_empty() { None } else { items.iter().map(scalar_text).collect() }
}

fn backticked_list(items: &[&str]) -> String {
    items.iter().map(|item| format!("`{item}`")).collect::<Vec<_>>().join(", ")
}
