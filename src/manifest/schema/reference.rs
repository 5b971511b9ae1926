//! The fields of all kinds as Markdown tables, for `docs/manifests.md`.
//!
//! Input → output: the [`ManifestSchemas`] → one table for each kind, with a row for each field. The descriptions are the comments
//! of the types, so each field is described once. The fields that several kinds inherit have a table of their own.

use super::json_schema::ManifestSchemas;
use hafen_model::Kind;
use serde_json::Value;
use std::fmt::Write;

/// The fields that a Resource, a Group, a Clone, a Bundle and the Cluster's `defaults` share.
const INHERITED_DEFINITION: &str = "RawDefaults";

/// The tables of all kinds, and the table of inherited fields.
pub fn field_reference() -> String {
    let schemas = ManifestSchemas::generate();
    let inherited = schemas.definition(INHERITED_DEFINITION);
    let mut text = String::new();
    let metadata = schemas.definition("RawMetadata");
    let mut table =
        FieldTable { schemas: &schemas, inherited: &Value::Null, text: String::new(), has_inherited_fields: false };
    table.add_rows("metadata.", metadata, &mut Vec::new());
    let _ = write!(text, "\n### All kinds\n\n| field | meaning |\n|---|---|\n{}", table.text);
    for kind in Kind::ALL {
        let spec = schemas.resolve_ref(&schemas.for_kind(kind)["properties"]["spec"]);
        let mut table = FieldTable { schemas: &schemas, inherited, text: String::new(), has_inherited_fields: false };
        table.add_rows("", spec, &mut Vec::new());
        let _ = write!(text, "\n### {kind}\n\n{}\n", description(spec));
        if !table.text.is_empty() {
            let _ = write!(text, "\n| field | meaning |\n|---|---|\n{}", table.text);
        }
        if table.has_inherited_fields {
            text.push_str("\nAnd the [fields that resources inherit](#fields-that-resources-inherit).\n");
        }
    }
    let mut table =
        FieldTable { schemas: &schemas, inherited: &Value::Null, text: String::new(), has_inherited_fields: false };
    table.add_rows("", inherited, &mut Vec::new());
    let _ = write!(text, "\n### Fields that resources inherit\n\n| field | meaning |\n|---|---|\n{}", table.text);
    text
}

struct FieldTable<'a> {
    schemas: &'a ManifestSchemas,
    inherited: &'a Value,
    text: String,
    has_inherited_fields: bool,
}

impl<'a> FieldTable<'a> {
    /// Adds a row for each field of an object, and for the fields below it. `above`: the objects around it, to end at
    /// conditions that contain conditions.
    fn add_rows(&mut self, prefix: &str, object: &'a Value, ancestors: &mut Vec<&'a Value>) {
        let Some(fields) = object["properties"].as_object() else { return };
        if ancestors.iter().any(|other| std::ptr::eq(*other, object)) {
            return;
        }
        ancestors.push(object);
        let inherited_fields =
            self.inherited["properties"].as_object().filter(|_| !std::ptr::eq(self.inherited, object));
        let common_schema = self.common_object_schema(fields.values());
        for (name, schema) in fields {
            if inherited_fields.is_some_and(|inherited_fields| prefix.is_empty() && inherited_fields.contains_key(name))
            {
                self.has_inherited_fields = true;
                continue;
            }
            let path = format!("{prefix}{name}");
            let is_required =
                object["required"].as_array().is_some_and(|names| names.iter().any(|other| other == name));
            let (element, is_map) = self.element_schema(schema);
            if std::ptr::eq(element, self.inherited) {
                let _ = writeln!(self.text, "| `{path}` | {} |", meaning_cell(schema, element, is_required));
                self.has_inherited_fields = true;
                continue;
            }
            let text = meaning_cell(schema, element, is_required);
            if !text.is_empty() || element["properties"].is_null() {
                let _ = writeln!(self.text, "| `{path}` | {text} |");
            }
            if common_schema.is_none() {
                let name_segment = if is_map { "NAME." } else { "" };
                self.add_rows(&format!("{path}.{name_segment}"), element, ancestors);
            }
        }
        if let Some(common) = common_schema {
            let names: Vec<String> = fields.keys().map(|name| format!("`{name}`")).collect();
            let _ = writeln!(self.text, "| `{prefix}NAME` | One of {}. |", names.join(", "));
            self.add_rows(&format!("{prefix}NAME."), common, ancestors);
        }
        ancestors.pop();
    }

    /// The schema of a field's value, or of the elements of a list or map; and whether it is a map, whose keys are names.
    fn element_schema(&self, schema: &'a Value) -> (&'a Value, bool) {
        let mut schema = self.schemas.resolve_ref(schema);
        let mut is_map = false;
        for _ in 0..4 {
            let child = [&schema["items"], &schema["additionalProperties"]].into_iter().find(|child| child.is_object());
            match child {
                Some(child) if schema["properties"].is_null() => {
                    is_map |= schema["additionalProperties"].is_object();
                    schema = self.schemas.resolve_ref(child);
                }
                Some(_) | None => break,
            }
        }
        (schema, is_map)
    }

    /// The object that all these fields have in common, as the operations do.
    fn common_object_schema(&self, fields: impl Iterator<Item = &'a Value>) -> Option<&'a Value> {
        let mut elements = fields.map(|field| self.element_schema(field).0);
        let first = elements.next().filter(|first| first["properties"].is_object())?;
        let mut rest = elements.peekable();
        rest.peek()?;
        rest.all(|other| std::ptr::eq(other, first)).then_some(first)
    }
}

fn description(schema: &Value) -> String {
    schema["description"].as_str().unwrap_or_default().replace('\n', " ")
}

/// What a row says: the description of the field, and the values that it may have.
fn meaning_cell(schema: &Value, element: &Value, is_required: bool) -> String {
    let mut parts: Vec<String> = Vec::new();
    parts.extend(is_required.then(|| "Required.".to_owned()));
    let own_description = description(schema);
    parts.push(if own_description.is_empty() { description(element) } else { own_description });
    let (mut undescribed, description_parts) = (Vec::new(), parts.len());
    for choice in element["oneOf"].as_array().into_iter().flatten().chain([element]) {
        let values = choice["enum"].as_array().into_iter().flatten().chain(choice.get("const"));
        for value in values.filter_map(Value::as_str) {
            match choice["description"].as_str().filter(|_| choice.get("const").is_some()) {
                Some(text) => parts.push(format!("`{value}`: {}", text.replace('\n', " "))),
                None => undescribed.push(format!("`{value}`")),
            }
        }
    }
    if !undescribed.is_empty() {
        let lead_in = if parts.len() > description_parts { "Also" } else { "Values:" };
        parts.push(format!("{lead_in} {}.", undescribed.join(", ")));
    }
    parts.retain(|part| !part.is_empty());
    parts.join(" ").replace('|', "\\|")
}
