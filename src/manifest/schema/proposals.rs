//! The helps for a value that should be a list or a map.
//!
//! Invariant: a help proposes only a value that the schema of its field accepts, apart from placeholders.

use super::json_schema::ManifestSchemas;
use super::structure;
use crate::findings::FindingReport;
use crate::names::is_valid_name;
use crate::yaml::parser::parse_ignoring_errors;
use crate::yaml::scalar::ResolvedScalar;
use crate::yaml::tree::{YamlNode, YamlValue};
use crate::{Purpose, SourceFile};
use serde_json::Value as Json;
use std::net::SocketAddr;

/// The format of a list whose items have spaces, such as public keys.
const LIST_OF_TEXTS: &str = "hafen-texts";

/// The help that proposes the first of these values that `schema` accepts.
pub(super) fn propose(
    schemas: &ManifestSchemas,
    schema: &Json,
    values: impl IntoIterator<Item = String>,
) -> Option<String> {
    let value = values.into_iter().find(|value| is_accepted(schemas, schema, value))?;
    Some(format!("write `{value}`"))
}

fn is_accepted(schemas: &ManifestSchemas, schema: &Json, value: &str) -> bool {
    let file = SourceFile { path: String::new(), bytes: format!("value: {value}").into_bytes() };
    let documents = parse_ignoring_errors(&file);
    let [document] = documents.as_slice() else { return false };
    let Some(node) = document.root.get("value") else { return false };
    !document.has_errors && structure::check(schemas, schema, 0, node, &mut FindingReport::new(Purpose::Run, &[&file]))
}

pub(super) fn help_when_map_expected(schemas: &ManifestSchemas, schema: &Json, node: &YamlNode) -> Option<String> {
    let YamlValue::Scalar(scalar) = &node.value else { return None };
    let text = &scalar.text;
    if let Ok(server) = text.parse::<SocketAddr>()
        && schema.pointer("/properties/port").is_some()
    {
        let values = [format!("{}", server.ip()), format!("\"{}\"", server.ip())];
        return propose(schemas, schema, values.map(|ip| format!("{{ address: {ip}, port: {} }}", server.port())));
    }
    if schema.pointer("/properties/resource").is_some() {
        let name = if is_valid_name(text) { quote_unless_word(text) } else { "NAME".to_owned() };
        let mut fields = vec![format!("resource: {name}")];
        for key in schema["required"].as_array().into_iter().flatten().filter_map(Json::as_str) {
            if key != "resource" {
                fields.push(format!("{key}: …"));
            }
        }
        return Some(format!("write `{{ {} }}`", fields.join(", ")));
    }
    // YAML reads a mistyped field such as `a = b` or `a:b` as one string.
    (scalar.is_plain && text.contains([':', '='])).then(|| "write `KEY: VALUE`, with a space after the `:`".to_owned())
}

pub(super) fn help_when_list_expected(schemas: &ManifestSchemas, schema: &Json, node: &YamlNode) -> String {
    let general_help = "begin each item with `- `, or put the items between `[` and `]`".to_owned();
    let YamlValue::Scalar(scalar) = &node.value else { return general_help };
    let text = scalar.text.trim();
    if schema["format"] == LIST_OF_TEXTS {
        let is_one_line = !text.contains('\n');
        return propose(schemas, schema, is_one_line.then(|| format!("[{}]", Json::from(text))))
            .unwrap_or(general_help);
    }
    if scalar.is_plain && text.starts_with('-') {
        return "write a space after every `-`".to_owned();
    }
    if text.contains(['\'', '"', '|', ';', '$', '>', '&']) {
        return format!("write a list; for a shell command that is `[sh, -c, {}]`", Json::from(text));
    }
    let items = Vec::from_iter(text.split([' ', ',']).filter(|item| !item.is_empty()));
    let plain = items.join(", ");
    let quoted = Vec::from_iter(items.into_iter().map(quote_unless_word)).join(", ");
    propose(schemas, schema, [format!("[{plain}]"), format!("[{quoted}]"), format!("[[{quoted}]]")])
        .unwrap_or(general_help)
}

/// Without quotes, YAML would read some items as numbers or booleans, such as the option `-0`.
fn quote_unless_word(text: &str) -> String {
    let file = SourceFile { path: String::new(), bytes: format!("value: [{text}]").into_bytes() };
    let documents = parse_ignoring_errors(&file);
    let item = documents.first().and_then(|document| match &document.root.get("value")?.value {
        YamlValue::List(items) => items.first(),
        YamlValue::Scalar(_) | YamlValue::Map(_) => None,
    });
    match item.map(|item| &item.value) {
        Some(YamlValue::Scalar(scalar))
            if scalar.text == text && scalar.resolve() == ResolvedScalar::Str && scalar.yaml11_meaning().is_none() =>
        {
            text.to_owned()
        }
        Some(_) | None => Json::from(text).to_string(),
    }
}
