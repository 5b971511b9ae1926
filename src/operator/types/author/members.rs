//! What an author of manifests needs to know about the nodes (`hafen new`, `hafen secret`).

use crate::types::{ApiVersion, MembersKind, RekeyKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The nodes that have joined the cluster, whether or not the manifests list them yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MembersView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: MembersKind,
    /// The name of the cluster in the manifests, or before the first push the one given to `hafen init`.
    pub cluster: String,
    /// The members, sorted by name.
    pub members: Vec<MemberView>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MemberView {
    pub name: String,
    /// The addresses that the node reported when its daemon started.
    pub addresses: Vec<IpAddr>,
    /// The public age key for which secrets are encrypted. Null if the node has no key.
    pub recipient: Option<String>,
    /// `ID` and `ID_LIKE` of os-release(5). Empty if the node has not answered.
    #[serde(default)]
    pub distribution: Vec<String>,
}

/// The data key of one SOPS file, encrypted once for each of its recipients.
pub type DataKey = Vec<EncryptedKey>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EncryptedKey {
    /// A public age key.
    pub recipient: String,
    /// The encrypted data key, in ASCII armor.
    pub armor: String,
}

impl From<hafen_model::SopsRecipient> for EncryptedKey {
    fn from(entry: hafen_model::SopsRecipient) -> Self {
        Self { recipient: entry.recipient, armor: entry.armor }
    }
}

impl From<EncryptedKey> for hafen_model::SopsRecipient {
    fn from(key: EncryptedKey) -> Self {
        Self { recipient: key.recipient, armor: key.armor }
    }
}

/// Asks the cluster to encrypt data keys for its current members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RekeyRequest {
    pub data_keys: Vec<DataKey>,
}

/// Data keys that are encrypted for the current members, and for nobody else.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RekeyView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: RekeyKind,
    /// The keys in the order of the request. Null for a key that no reachable node can decrypt.
    pub data_keys: Vec<Option<DataKey>>,
}
