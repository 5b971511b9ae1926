//! The two forms of the `params` of a Resource or Files document: strings for agents, and typed values for templates.

use crate::document::ManifestDoc;
use crate::yaml::scalar::ResolvedScalar;
use crate::yaml::tree::{YamlEntry, YamlNode, YamlValue};
use hafen_model::{ParamValue, Params};
use serde_json::Value as Json;

/// The parameters that an agent can get, each as it is written. `1.10` stays `1.10`. Lists and maps are left out.
pub(super) fn as_strings(params: &YamlNode) -> Json {
    let mut strings = serde_json::Map::new();
    for entry in params.entries() {
        if let YamlValue::Scalar(scalar) = &entry.value.value {
            strings.insert(entry.key.text.clone(), scalar.text.clone().into());
        }
    }
    strings.into()
}

/// The parameters of a document with their types, in their written order.
pub(super) fn typed(doc: &ManifestDoc) -> Params {
    typed_map(doc.root.entries_at(&["spec", "params"]))
}

fn typed_map(entries: &[YamlEntry]) -> Params {
    Params(entries.iter().map(|entry| (entry.key.text.clone(), typed_value(&entry.value))).collect())
}

fn typed_value(node: &YamlNode) -> ParamValue {
    let scalar = match &node.value {
        YamlValue::List(items) => return ParamValue::List(items.iter().map(typed_value).collect()),
        YamlValue::Map(entries) => return ParamValue::Map(typed_map(entries)),
        YamlValue::Scalar(scalar) => scalar,
    };
    typed_scalar(scalar.resolve()).unwrap_or_else(|| ParamValue::Text(scalar.text.clone()))
}

/// None for a string, and for a number that cannot be stored, which the schema check refuses.
pub(super) fn typed_scalar(scalar: ResolvedScalar) -> Option<ParamValue> {
    match scalar {
        ResolvedScalar::Null => Some(ParamValue::Null),
        ResolvedScalar::Bool(value) => Some(ParamValue::Bool(value)),
        ResolvedScalar::Int(number) => i64::try_from(number).ok().map(ParamValue::Integer),
        ResolvedScalar::Float(number) => number.is_finite().then_some(ParamValue::Float(number)),
        ResolvedScalar::Str => None,
    }
}
