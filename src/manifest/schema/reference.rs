//! The fields of all kinds as Markdown tables, for `docs/manifests.md`.
//!
//! Input → output: the [`Schemas`] → one table for each kind, with a row for each field. The descriptions are the comments
//! of the types, so each field is described once. The fields that several kinds inherit have a table of their own.

use super::json_schema::Schemas;
use hafen_model::Kind;
use serde_json::Value;
use std::fmt::Write;

/// The fields that a Resource, a Group, a Clone, a Bundle and the Cluster's `defaults` share.
const INHERITED: &str = "RawDefaults";

/// The tables of all kinds, and the table of inherited fields.
pub fn reference() -> String {
    let schemas = Schemas::generate();
    let inherited = schemas.definition(INHERITED);
    let mut text = String::new();
    let metadata = schemas.definition("RawMetadata");
    let mut rows = Rows { schemas: &schemas, inherited: &Value::Null, text: String::new(), inherits: false };
    rows.fields("metadata.", metadata, &mut Vec::new());
    let _ = write!(text, "\n### All kinds\n\n| field | meaning |\n|---|---|\n{}", rows.text);
    for kind in Kind::ALL {
        let spec = schemas.deref(&schemas.kind(kind)["properties"]["spec"]);
        let mut rows = Rows { schemas: &schemas, inherited, text: String::new(), inherits: false };
        rows.fields("", spec, &mut Vec::new());
        let _ = write!(text, "\n### {kind}\n\n{}\n", sentence(spec));
        if !rows.text.is_empty() {
            let _ = write!(text, "\n| field | meaning |\n|---|---|\n{}", rows.text);
        }
        if rows.inherits {
            text.push_str("\nAnd the [fields that resources inherit](#fields-that-resources-inherit).\n");
        }
    }
    let mut rows = Rows { schemas: &schemas, inherited: &Value::Null, text: String::new(), inherits: false };
    rows.fields("", inherited, &mut Vec::new());
    let _ = write!(text, "\n### Fields that resources inherit\n\n| field | meaning |\n|---|---|\n{}", rows.text);
    text
}

struct Rows<'a> {
    schemas: &'a Schemas,
    inherited: &'a Value,
    text: String,
    inherits: bool,
}

impl<'a> Rows<'a> {
    /// Adds a row for each field of an object, and for the fields below it. `above`: the objects around it, to end at
    /// conditions that contain conditions.
    fn fields(&mut self, prefix: &str, object: &'a Value, above: &mut Vec<&'a Value>) {
        let Some(fields) = object["properties"].as_object() else { return };
        if above.iter().any(|other| std::ptr::eq(*other, object)) {
            return;
        }
        above.push(object);
        let shared = self.inherited["properties"].as_object().filter(|_| !std::ptr::eq(self.inherited, object));
        let alike = self.all_alike(fields.values());
        for (name, schema) in fields {
            if shared.is_some_and(|shared| prefix.is_empty() && shared.contains_key(name)) {
                self.inherits = true;
                continue;
            }
            let path = format!("{prefix}{name}");
            let required = object["required"].as_array().is_some_and(|names| names.iter().any(|other| other == name));
            let (inner, named) = self.inner(schema);
            if std::ptr::eq(inner, self.inherited) {
                let _ = writeln!(self.text, "| `{path}` | {} |", cell(schema, inner, required));
                self.inherits = true;
                continue;
            }
            let text = cell(schema, inner, required);
            if !text.is_empty() || inner["properties"].is_null() {
                let _ = writeln!(self.text, "| `{path}` | {text} |");
            }
            if alike.is_none() {
                let named = if named { "NAME." } else { "" };
                self.fields(&format!("{path}.{named}"), inner, above);
            }
        }
        if let Some(one) = alike {
            let names: Vec<String> = fields.keys().map(|name| format!("`{name}`")).collect();
            let _ = writeln!(self.text, "| `{prefix}NAME` | One of {}. |", names.join(", "));
            self.fields(&format!("{prefix}NAME."), one, above);
        }
        above.pop();
    }

    /// The schema of a field's value, or of the elements of a list or map; and whether it is a map, whose keys are names.
    fn inner(&self, schema: &'a Value) -> (&'a Value, bool) {
        let mut schema = self.schemas.deref(schema);
        let mut named = false;
        for _ in 0..4 {
            let below = [&schema["items"], &schema["additionalProperties"]].into_iter().find(|below| below.is_object());
            match below {
                Some(below) if schema["properties"].is_null() => {
                    named |= schema["additionalProperties"].is_object();
                    schema = self.schemas.deref(below);
                }
                Some(_) | None => break,
            }
        }
        (schema, named)
    }

    /// The object that all these fields have in common, as the operations do.
    fn all_alike(&self, fields: impl Iterator<Item = &'a Value>) -> Option<&'a Value> {
        let mut inner = fields.map(|field| self.inner(field).0);
        let first = inner.next().filter(|first| first["properties"].is_object())?;
        let mut rest = inner.peekable();
        rest.peek()?;
        rest.all(|other| std::ptr::eq(other, first)).then_some(first)
    }
}

fn sentence(schema: &Value) -> String {
    schema["description"].as_str().unwrap_or_default().replace('\n', " ")
}

/// What a row says: the description of the field, and the values that it may have.
fn cell(schema: &Value, inner: &Value, required: bool) -> String {
    let mut parts: Vec<String> = Vec::new();
    parts.extend(required.then(|| "Required.".to_owned()));
    let own = sentence(schema);
    parts.push(if own.is_empty() { sentence(inner) } else { own });
    let (mut plain, before) = (Vec::new(), parts.len());
    for choice in inner["oneOf"].as_array().into_iter().flatten().chain([inner]) {
        let words = choice["enum"].as_array().into_iter().flatten().chain(choice.get("const"));
        for word in words.filter_map(Value::as_str) {
            match choice["description"].as_str().filter(|_| choice.get("const").is_some()) {
                Some(text) => parts.push(format!("`{word}`: {}", text.replace('\n', " "))),
                None => plain.push(format!("`{word}`")),
            }
        }
    }
    if !plain.is_empty() {
        let which = if parts.len() > before { "Also" } else { "Values:" };
        parts.push(format!("{which} {}.", plain.join(", ")));
    }
    parts.retain(|part| !part.is_empty());
    parts.join(" ").replace('|', "\\|")
}
