//! Lets the enums of the API gain values without breaking clients.
//!
//! Such an enum ends with a variant `Other` that is marked `#[serde(other)]`, and names [`allow_other_values`] as the
//! transform of its schema. A daemon never sends `Other`.

use schemars::Schema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// Reads an optional field whose enum cannot have a variant `Other`, because manifests or requests use it too. A value
/// of a newer version counts as absent.
pub fn none_if_unknown<'de, D: Deserializer<'de>, T: DeserializeOwned>(deserializer: D) -> Result<Option<T>, D::Error> {
    Ok(T::deserialize(Value::deserialize(deserializer)?).ok())
}

/// Makes the alternative `Other` of an enum's schema match every name.
pub fn allow_other_values(schema: &mut Schema) {
    let Some(mut alternatives) = schema.remove("oneOf") else { return };
    remove_constant_other(&mut alternatives);
    schema.insert("anyOf".to_owned(), alternatives);
}

fn remove_constant_other(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_constant_other),
        Value::Object(fields) => {
            fields.retain(|name, field| name != "const" || !(field == "Other" || field == "other"));
            fields.values_mut().for_each(remove_constant_other);
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
