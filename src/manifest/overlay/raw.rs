//! The document `kind: Overlay` as written.
//!
//! serde reads the document into these types, and its JSON Schema is generated from them, as for the other kinds in
//! `schema::raw`.
//!
//! Deliberately absent: checks of the contents of values and patches. The variable decides which values are valid, and
//! the patched document decides which fields are valid. Both are checked when the overlay is applied.

use crate::schema::values::inline_schema;
use hafen_model::Kind;
use schemars::{JsonSchema, json_schema};
use serde::Deserialize;
use std::collections::BTreeMap;

/// One of several clusters that share manifests: the bases that it uses, and its differences from them.
#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct RawOverlay {
    /// Directories of the same repository whose documents this cluster uses. Paths are relative to the directory of
    /// this file.
    pub bases: Option<Vec<String>>,
    /// Variables that documents use as `${NAME}`, in this directory and in directories that have it as a base.
    pub variables: Option<BTreeMap<String, RawVariable>>,
    /// The values of variables, by name. A value in an overlay replaces the value from its bases.
    pub values: Option<BTreeMap<String, RawValue>>,
    /// Changes to documents of the bases.
    pub patches: Option<Vec<RawPatch>>,
    /// Documents of the bases that this cluster does not use.
    pub remove: Option<Vec<RawTarget>>,
}

/// The type and the default of a variable.
#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct RawVariable {
    /// The type of the variable's values.
    #[serde(rename = "type")]
    pub value_type: VariableType,
    /// The value if no overlay sets one. Without a default every cluster must set a value.
    pub default: Option<RawValue>,
    /// The allowed values. Only for a variable of type Enum.
    pub choices: Option<Vec<String>>,
    /// A free-form description of the variable.
    pub description: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
pub(crate) enum VariableType {
    /// Any string.
    String,
    /// A whole number.
    Integer,
    /// A duration such as `10s` or `1m30s`.
    Duration,
    Boolean,
    /// One of the values in `choices`.
    Enum,
    /// A list of strings. The variable must be the whole value of a field.
    List,
}

/// A patch that changes one document of a base.
#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct RawPatch {
    pub kind: RawKindName,
    /// The name of the document, after variables are replaced by their values.
    pub name: String,
    /// Labels to add or change.
    pub labels: Option<BTreeMap<String, RawValue>>,
    /// Fields to add or change. Maps are merged; lists and scalars are replaced.
    pub spec: Option<RawPatchFields>,
    /// Fields to remove, as paths below `spec`, such as `operations.monitor.timeout`. For labels:
    /// `metadata.labels.NAME`.
    pub remove: Option<Vec<String>>,
}

/// The kind and the name of a document.
#[derive(Debug, Clone, PartialEq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct RawTarget {
    pub kind: RawKindName,
    pub name: String,
}

macro_rules! newtypes_with_schema {
    ($($(#[$meta:meta])* $name:ident($inner:ty) = $schema:expr;)*) => { $(
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Deserialize)]
        #[serde(transparent)]
        pub(crate) struct $name(pub $inner);

        inline_schema!($name, $schema);
    )* };
}

newtypes_with_schema! {
    /// A scalar, or a list of scalars.
    RawValue(serde_json::Value) = json_schema!({ "type": ["string", "integer", "boolean", "array"], "items": { "type": "string" } });
    /// The `spec` of a patch: any subset of the fields of the patched document's `spec`.
    RawPatchFields(serde_json::Value) = json_schema!({ "type": "object", "additionalProperties": {} });
    /// A kind of document that a base can contain.
    RawKindName(String) = {
        let kinds: Vec<&str> = Kind::ALL.iter().filter(|kind| **kind != Kind::Overlay).map(|kind| kind.as_str()).collect();
        json_schema!({ "type": "string", "enum": kinds })
    };
}

/// Whether a string is a valid name for a variable: the same form as names of documents, but without dots.
pub(super) fn is_variable_name(text: &str) -> bool {
    text.len() <= 64
        && text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'))
}
