//! Signing in to the console: `hafen login`, `hafen sessions`.

use super::{ApiVersion, LoginKind, SessionsKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LoginRequest {
    /// `NAME <MAIL>`. None: the calling user at this node.
    pub author: Option<String>,
    pub may_act: bool,
    /// How long the session lasts.
    pub ttl_ms: u64,
}

/// A link that signs one browser in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LoginView {
    pub api_version: ApiVersion,
    pub kind: LoginKind,
    /// Secret until it is used.
    pub link: String,
    /// SHA-256 of the certificate that the browser will show.
    pub fingerprint: String,
    pub session: SessionView,
}

/// Who is signed in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SessionsView {
    pub api_version: ApiVersion,
    pub kind: SessionsKind,
    pub sessions: Vec<SessionView>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SessionView {
    /// Not a secret.
    pub id: String,
    /// The user who ran `hafen login`.
    pub user: String,
    /// Where that was.
    pub node: String,
    pub author: String,
    pub may_act: bool,
    pub made_ms: u64,
    /// When the link expires. None: it was used.
    pub link_ends_ms: Option<u64>,
    pub ends_ms: u64,
    /// It was made while the cluster could not store it. It reads only, and ends with the daemon of its node.
    pub local: bool,
}
