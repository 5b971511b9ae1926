//! The document of `hafen keys`.

use crate::types::{ApiVersion, KeysKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The keys of the members, and the secrets that a member can read. It contains no secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct KeysView {
    pub api_version: ApiVersion,
    pub kind: KeysKind,
    pub nodes: Vec<NodeKeyView>,
    /// Whether the keys of the nodes or the heartbeat key are being renewed.
    pub renewing: bool,
    /// The nodes for which the renewal waits.
    pub awaited_nodes: Vec<String>,
    /// The secrets of the deployed revision, those of fencing devices first.
    pub secrets: Vec<SecretUseView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeKeyView {
    pub name: String,
    /// SHA-256 of the node's public key. Null if it is not pinned yet.
    pub key: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SecretUseView {
    /// The field that names the secret.
    pub name: String,
    /// The file on the nodes or in git that holds it.
    pub location: String,
}
