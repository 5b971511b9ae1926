//! Signing in to the console: `hafen login`, `hafen sessions`.

use super::{ApiVersion, LoginKind, SessionsKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LoginRequest {
    /// The git author for commits of this session, as `NAME <MAIL>`. Null means the user who sends the request.
    pub author: Option<String>,
    /// Whether the session may run operations and edit manifests. Otherwise it may only read.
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
    /// The URL that signs a browser in. It works once, and must be kept secret until then.
    pub link: String,
    /// SHA-256 of the certificate that the browser will show.
    pub fingerprint: String,
    pub session: SessionView,
}

/// The sessions of the web console, including login links that are not used yet.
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
    /// The public id of the session, for `hafen sessions --end`. It is not a secret.
    pub id: String,
    /// The user who ran `hafen login`.
    pub user: String,
    /// The node on which `hafen login` was run.
    pub node: String,
    pub author: String,
    /// Whether the session may run operations and edit manifests. Otherwise it may only read.
    pub may_act: bool,
    /// When the session was created, in ms since 1970.
    pub made_ms: u64,
    /// When the login link expires. Null if the link has been used.
    pub link_ends_ms: Option<u64>,
    pub ends_ms: u64,
    /// Whether the session exists only in the memory of its node, because the cluster could not store it. Such a
    /// session may only read, and ends when that node's daemon stops.
    pub local: bool,
}
