//! The document of `hafen secret list`.

use crate::types::{ApiVersion, SecretsKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The secrets of a directory of manifests, without their values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SecretsView {
    pub api_version: ApiVersion,
    pub kind: SecretsKind,
    pub secrets: Vec<SecretView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SecretView {
    /// The name for `hafen secret set`. Null if that does not manage the secret.
    pub name: Option<String>,
    /// A path in the repository or on the nodes.
    pub location: String,
    /// When `hafen secret set` wrote it, in RFC 3339.
    pub last_modified: Option<String>,
    /// Such as "password of db". Null if the manifests have errors.
    pub used_by: Option<Vec<String>>,
}
