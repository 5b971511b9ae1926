//! The output of `hafen render -o json`: the documents of one cluster, and the origin of every field.

use crate::types::{ApiVersion, RenderedKind};
use hafen_manifest::RenderedField;
use schemars::JsonSchema;
use serde::Serialize;

/// The documents after all overlays were applied.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RenderedView {
    pub api_version: ApiVersion,
    pub kind: RenderedKind,
    pub documents: Vec<RenderedDocumentView>,
    /// The rendered configuration files of one node. They are listed only with `--node`, instead of `documents`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<RenderedFileView>,
}

/// A configuration file as it is rendered for one node, with secrets hidden.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RenderedFileView {
    pub path: String,
    /// The manifest that defines the file, such as `Resource/ldap`.
    pub of: String,
    /// The role for which the file was rendered. Null unless the resource is promotable.
    pub role: Option<hafen_model::Role>,
    /// User, group and mode: `root:openldap 0640`.
    pub access: String,
    pub text: String,
}

/// One manifest after all overlays were applied.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RenderedDocumentView {
    /// Where the document's name is written: `FILE:LINE:COLUMN`.
    pub at: String,
    /// The document itself.
    pub document: serde_json::Value,
    /// Every field with its origin; only with `--show-origin`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<RenderedField>,
}
