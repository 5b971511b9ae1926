//! The documents of `hafen token`.

use crate::types::{ApiVersion, TokenKind, TokensKind};
use hafen_model::open_enum::allow_other_values;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The longest lifetime of a token that can change the cluster: 30 days.
const MAX_WRITING_TOKEN_TTL_MS: u64 = 30 * 24 * 3_600_000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TokenRequest {
    pub role: TokenRoleName,
    /// The lifetime. Unless the role is Viewer, one of more than 30 days is shortened.
    pub ttl_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

impl TokenRequest {
    pub fn granted_ttl_ms(&self) -> u64 {
        match self.role {
            TokenRoleName::Viewer => self.ttl_ms,
            TokenRoleName::Node | TokenRoleName::Operator | TokenRoleName::Other => {
                self.ttl_ms.min(MAX_WRITING_TOKEN_TTL_MS)
            }
        }
    }

    pub fn expires_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_add(self.granted_ttl_ms()).min(TokenView::NEVER_MS)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, clap::ValueEnum)]
#[schemars(transform = allow_other_values)]
pub enum TokenRoleName {
    /// Lets one node join the cluster
    Node,
    /// Gives read-only access to the API
    Viewer,
    /// Gives read and write access to the API
    Operator,
    /// A value of a newer version.
    #[serde(other)]
    #[value(skip)]
    Other,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TokenView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: TokenKind,
    /// The token itself. Keep it secret: whoever has it can use it.
    pub token: String,
    pub role: TokenRoleName,
    /// For a token that never expires, this is the first day of the year 9999.
    pub expires_ms: u64,
}

impl TokenView {
    /// The expiry of a token that lasts until it is revoked. It is a date, so that released versions can handle it.
    pub const NEVER_MS: u64 = hafen_state::NEVER_MS;
}

/// The valid tokens, without their secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TokensView {
    pub api_version: ApiVersion,
    pub kind: TokensKind,
    pub tokens: Vec<ListedToken>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ListedToken {
    /// The name of the token, or else its id.
    pub name: String,
    pub role: TokenRoleName,
    pub by: String,
    /// The node on which the token was created. Null if an older version has stored it.
    pub node: Option<String>,
    /// The node that has joined with the token.
    pub used_by: Option<String>,
    /// Null if the token lasts until it is revoked.
    pub expires_ms: Option<u64>,
}
