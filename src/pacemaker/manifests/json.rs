//! Builds documents as JSON values, without the fields that are empty or have their default value.

use hafen_manifest::API_VERSION;
use hafen_model::duration;
use serde_json::{Map, Value, json};
use std::time::Duration;

pub(super) fn document(kind: &str, name: &str, spec: Value) -> Value {
    json!({ "apiVersion": API_VERSION, "kind": kind, "metadata": { "name": name }, "spec": spec })
}

/// Builds a JSON object from `fields`, leaving out those whose value is null or an empty map.
pub(super) fn object_without_empty_fields<const N: usize>(fields: [(&str, Value); N]) -> Value {
    let mut object = Map::new();
    for (name, value) in fields {
        let is_empty = value.is_null() || value.as_object().is_some_and(Map::is_empty);
        if !is_empty {
            object.insert(name.to_owned(), value);
        }
    }
    Value::Object(object)
}

/// Adds the fields of another object to an object.
pub(super) fn append_fields(object: &mut Value, other: Value) {
    if let (Value::Object(fields), Value::Object(other_fields)) = (object, other) {
        fields.extend(other_fields);
    }
}

/// Converts a list to JSON. An empty list becomes null, which [`object_without_empty_fields`] leaves out.
pub(super) fn null_if_empty<T: serde::Serialize>(items: &[T]) -> Value {
    if items.is_empty() { Value::Null } else { json!(items) }
}

/// Converts a value to JSON. The default value becomes null, which [`object_without_empty_fields`] leaves out.
pub(super) fn null_if_default<T: PartialEq + serde::Serialize>(value: T, default: T) -> Value {
    if value == default { Value::Null } else { json!(value) }
}

pub(super) fn duration_or_null_if_default(value: Duration, default: Duration) -> Value {
    if value == default { Value::Null } else { json!(duration::format(value)) }
}
