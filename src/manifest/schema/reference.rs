//! The fields of all kinds as Markdown tables, for `docs/manifests.md`.
//!
//! The tables are generated from the [`ManifestSchemas`]. Each kind gets one table, with a row for each field and for
//! each described value of an enum. The descriptions are the doc comments of the types, so each field is described
//! once. The fields that several kinds inherit have a table of their own.
//!
//! Invariant: a cell has at most [`MAX_SENTENCES_PER_CELL`] sentences.

use super::json_schema::ManifestSchemas;
use hafen_model::Kind;
use serde_json::{Map, Value};

/// The fields that a Resource, a Group, a Clone, a Bundle and the Cluster's `defaults` share.
const INHERITED_FIELDS_SCHEMA_NAME: &str = "RawDefaults";
/// The objects that several kinds have, with the headings of their tables.
const SHARED_OBJECTS: [(&str, &str); 3] =
    [("RawSecret", "Fields of a secret"), ("RawFile", "Fields of a file"), ("RawHealth", "Fields of a health check")];
/// The maximum number of sentences in one table cell. Longer explanations belong in the prose of `docs/manifests.md`.
const MAX_SENTENCES_PER_CELL: usize = 2;
const MAX_LINE_WIDTH: usize = 120;

/// The tables of all kinds, and the table of inherited fields.
pub fn field_reference_markdown() -> String {
    let schemas = ManifestSchemas::generate();
    let inherited_schema = schemas.definition(INHERITED_FIELDS_SCHEMA_NAME);
    let mut text = String::from("\n### All kinds\n");
    text += &FieldTable::build(&schemas, "metadata.", schemas.definition("RawMetadata")).to_markdown();
    for kind in Kind::ALL {
        let spec = schemas.resolve_ref(&schemas.for_kind(kind)["properties"]["spec"]);
        text += &format!("\n### {kind}\n\n{}\n", wrap(&description(spec)));
        text += &FieldTable::build(&schemas, "", spec).to_markdown();
    }
    text += "\n### Fields that resources inherit\n";
    text += &FieldTable::build(&schemas, "", inherited_schema).to_markdown();
    for (name, heading) in SHARED_OBJECTS {
        text += &format!("\n### {heading}\n");
        text += &FieldTable::build(&schemas, "", schemas.definition(name)).to_markdown();
    }
    text
}

struct FieldTable<'a> {
    schemas: &'a ManifestSchemas,
    inherited_schema: &'a Value,
    /// The object schemas that enclose the current one. A Location rule can contain rules, so the recursion must stop
    /// at a schema that is already in this list.
    ancestors: Vec<&'a Value>,
    rows: String,
    has_inherited_fields: bool,
}

impl<'a> FieldTable<'a> {
    fn build(schemas: &'a ManifestSchemas, prefix: &str, object: &'a Value) -> Self {
        let inherited_schema = schemas.definition(INHERITED_FIELDS_SCHEMA_NAME);
        let mut table =
            Self { schemas, inherited_schema, ancestors: Vec::new(), rows: String::new(), has_inherited_fields: false };
        table.add_object(prefix, object);
        table
    }

    fn to_markdown(&self) -> String {
        let mut text = String::new();
        if !self.rows.is_empty() {
            text += "\n| field | meaning |\n|---|---|\n";
            text += &self.rows;
        }
        if self.has_inherited_fields {
            text += "\nIt also has the [fields that resources inherit](#fields-that-resources-inherit).\n";
        }
        text
    }

    fn add_row(&mut self, field: &str, meaning: &str) {
        assert!(count_sentences(meaning) <= MAX_SENTENCES_PER_CELL, "shorten the doc comment of {field}: {meaning}");
        self.rows += &format!("| {field} | {} |\n", meaning.replace('|', "\\|"));
    }

    /// Adds rows for the fields of an object, and for the fields below them.
    fn add_object(&mut self, prefix: &str, object: &'a Value) {
        let Some(fields) = object["properties"].as_object() else { return };
        if let Some((_, heading)) =
            SHARED_OBJECTS.iter().find(|(name, _)| std::ptr::eq(self.schemas.definition(name), object))
            && !prefix.is_empty()
        {
            let heading = heading.to_lowercase();
            return self.add_row(&format!("`{prefix}…`"), &format!("The [{heading}](#{}).", heading.replace(' ', "-")));
        }
        if self.ancestors.iter().any(|other| std::ptr::eq(*other, object)) {
            return;
        }
        self.ancestors.push(object);
        // A Colocation has a field with the name of an inherited one, but with another meaning.
        let inherited_count =
            fields.keys().filter(|name| self.inherited_schema["properties"].get(name).is_some()).count();
        let can_inherit = prefix.is_empty() && !std::ptr::eq(self.inherited_schema, object) && inherited_count > 1;
        let common_schema = self.schema_shared_by_all_fields(fields);
        for (name, schema) in fields {
            if can_inherit && self.inherited_schema["properties"].get(name).is_some() {
                self.has_inherited_fields = true;
                continue;
            }
            let path = format!("{prefix}{name}");
            let (element, is_map) = self.element_schema(schema);
            let mut meaning = description(schema);
            if meaning.is_empty() {
                meaning = description(element);
            }
            if is_required(object, name) {
                self.add_row(&format!("`{path}` (required)"), &meaning);
            } else if !meaning.is_empty() || element["properties"].is_null() {
                self.add_row(&format!("`{path}`"), &meaning);
            }
            self.add_enum_values(&path, element);
            if std::ptr::eq(element, self.inherited_schema) {
                self.has_inherited_fields = true;
            } else if common_schema.is_none() {
                let name_segment = if is_map { "NAME." } else { "" };
                self.add_object(&format!("{path}.{name_segment}"), element);
            }
        }
        if let Some(shared_schema) = common_schema {
            let names: Vec<String> = fields.keys().map(|name| format!("`{name}`")).collect();
            self.add_row(&format!("`{prefix}NAME`"), &format!("One of {}.", names.join(", ")));
            self.add_object(&format!("{prefix}NAME."), shared_schema);
        }
        self.ancestors.pop();
    }

    /// Adds a row for each value that has a description, and one row for all other values.
    fn add_enum_values(&mut self, path: &str, element: &Value) {
        let mut row_prefix = "One of";
        let mut undescribed_values = Vec::new();
        for choice in element["oneOf"].as_array().into_iter().flatten().chain([element]) {
            if let Some(value) = choice["const"].as_str()
                && choice["description"].is_string()
            {
                self.add_row(&format!("`{path}: {value}`"), &description(choice));
                row_prefix = "Also";
                continue;
            }
            let values = choice["enum"].as_array().into_iter().flatten().chain(choice.get("const"));
            undescribed_values.extend(values.filter_map(Value::as_str).map(|value| format!("`{value}`")));
        }
        if !undescribed_values.is_empty() {
            self.add_row(&format!("`{path}: …`"), &format!("{row_prefix} {}.", undescribed_values.join(", ")));
        }
    }

    /// The schema of a field's value, or of its elements if the field is a list or map. The flag is true if a map was
    /// unwrapped to reach the elements.
    fn element_schema(&self, schema: &'a Value) -> (&'a Value, bool) {
        let mut schema = self.schemas.resolve_ref(schema);
        let mut is_map = false;
        while schema["properties"].is_null() {
            if schema["items"].is_object() {
                schema = self.schemas.resolve_ref(&schema["items"]);
            } else if schema["additionalProperties"].is_object() {
                is_map = true;
                schema = self.schemas.resolve_ref(&schema["additionalProperties"]);
            } else if let Some(object) = self.object_or_list_of_it(schema) {
                schema = object;
            } else {
                break;
            }
        }
        (schema, is_map)
    }

    /// The object of a field that takes one of them or a list.
    fn object_or_list_of_it(&self, schema: &'a Value) -> Option<&'a Value> {
        let [one, list] = schema["anyOf"].as_array()?.as_slice() else { return None };
        let object = self.schemas.resolve_ref(one);
        (object["properties"].is_object() && std::ptr::eq(object, self.schemas.resolve_ref(&list["items"])))
            .then_some(object)
    }

    /// The object schema that all these fields have in common, if any. For example, all fields of `operations` have the
    /// same schema.
    fn schema_shared_by_all_fields(&self, fields: &'a Map<String, Value>) -> Option<&'a Value> {
        let mut element_schemas = fields.values().map(|field| self.element_schema(field).0);
        let first_schema = element_schemas.next()?;
        let is_common = fields.len() > 1
            && first_schema["properties"].is_object()
            && element_schemas.all(|other| std::ptr::eq(other, first_schema));
        is_common.then_some(first_schema)
    }
}

fn is_required(object: &Value, field: &str) -> bool {
    object["required"].as_array().is_some_and(|names| names.iter().any(|name| name == field))
}

fn description(schema: &Value) -> String {
    schema["description"].as_str().unwrap_or_default().replace('\n', " ")
}

fn count_sentences(text: &str) -> usize {
    text.split_terminator(". ").count()
}

/// Breaks a paragraph into lines of at most [`MAX_LINE_WIDTH`] characters.
fn wrap(paragraph: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in paragraph.split(' ') {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= MAX_LINE_WIDTH => {
                line.push(' ');
                line.push_str(word);
            }
            Some(_) | None => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}
