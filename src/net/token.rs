//! One-time join tokens: the string that `hafen token` prints, and the record that the cluster keeps.
//!
//! [`JoinToken`] converts to and from that string. [`check`] verifies a token's secret against the cluster's record.
//!
//! Invariants: the cluster stores only a hash of the secret, so nobody can join with the content of the Raft log or of
//! a Raft snapshot. A token works once: the command that accepts it also marks it as used. A secret has 256 bits and
//! cannot be guessed, so wrong guesses need no rate limit.

use super::NetError;
use super::identity::{hex, random_bytes};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hafen_model::Digest;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::str::FromStr;

/// The prefix of every token. Its number is the version of the format.
const TOKEN_PREFIX: &str = "hafen1.";
/// The maximum length of a token; a longer string is not decoded. A token with 64 addresses is shorter.
const MAX_TOKEN_CHARS: usize = 4096;

/// The content of a token: addresses of members, the CA to trust, and the secret. `Debug` does not show the secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// Addresses of members, tried in this order.
    pub addresses: Vec<SocketAddr>,
    /// SHA-256 of the CA's certificate (DER).
    pub ca_fingerprint: Digest,
    /// The id of the token's record, shown in hex. Not a secret.
    pub id: TokenId,
    pub secret: TokenSecret,
}

/// The id of a token record: 64 random bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TokenId(pub u64);

/// 256 random bits that prove the right to join.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenSecret(pub [u8; 32]);

/// The role that a token gives to its holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TokenRole {
    /// A member of the cluster. Its Node document defines what it may do.
    Node,
    /// May read the API.
    Viewer,
    /// May read and write the API.
    Operator,
}

/// The record that the cluster keeps of a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    pub id: TokenId,
    pub secret_hash: Digest,
    pub role: TokenRole,
    /// When the token expires, in ms since 1970 by the cluster-wide clock in the Raft log.
    pub expires_ms: u64,
    /// Whether the token was already used. A token works only once.
    pub used: bool,
}

/// Why a token is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// There is no such record, or the secret is wrong. The error does not say which, so that it reveals nothing.
    #[error("the token is unknown")]
    Unknown,
    #[error("the token has already been used (create a new one with `hafen token`)")]
    Used,
    #[error("the token has expired (create a new one with `hafen token`)")]
    Expired,
    #[error("the token is for the role {found:?}, not {wanted:?}")]
    WrongRole { found: TokenRole, wanted: TokenRole },
}

/// Creates a token for `role` that is valid until `expires_ms`, and its record. Store the record before you show the
/// token.
pub fn create(
    addresses: Vec<SocketAddr>,
    ca_fingerprint: Digest,
    role: TokenRole,
    expires_ms: u64,
) -> Result<(JoinToken, TokenRecord), NetError> {
    let id = TokenId(u64::from_be_bytes(random_bytes()?));
    let secret = TokenSecret(random_bytes()?);
    let record = TokenRecord { id, secret_hash: secret.hash(), role, expires_ms, used: false };
    Ok((JoinToken { addresses, ca_fingerprint, id, secret }, record))
}

/// Generates a secret of 256 random bits, in URL-safe base64 so that it can be used in a link or a cookie.
pub fn new_secret() -> Result<String, NetError> {
    random_bytes::<32>().map(|bytes| URL_SAFE_NO_PAD.encode(bytes))
}

/// Checks whether a token gives its holder the required role. `record` is the record with the token's id, if there is
/// one.
pub fn check(
    record: Option<&TokenRecord>,
    secret: &TokenSecret,
    required_role: TokenRole,
    now_ms: u64,
) -> Result<(), TokenError> {
    // Compare the hashes, so that the time of the comparison reveals nothing about the secret. Check the secret first:
    // a caller without it learns nothing else about the token.
    let record = record.filter(|record| record.secret_hash == secret.hash()).ok_or(TokenError::Unknown)?;
    if record.role != required_role {
        Err(TokenError::WrongRole { found: record.role, wanted: required_role })
    } else if record.used {
        Err(TokenError::Used)
    } else if now_ms >= record.expires_ms {
        Err(TokenError::Expired)
    } else {
        Ok(())
    }
}

impl TokenSecret {
    pub fn hash(&self) -> Digest {
        Digest::of(&self.0)
    }
}

impl std::fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TokenSecret(..)")
    }
}

impl std::fmt::Display for TokenId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex(&self.0.to_be_bytes()))
    }
}

impl std::fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinToken").field("id", &self.id).field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

impl JoinToken {
    /// Encodes the token as the string that the operator copies. It contains the secret: show it once, and never log
    /// it.
    pub fn to_text(&self) -> Result<String, NetError> {
        let bytes = postcard::to_vec(self)
            .map_err(|_| NetError::Token { text: self.id.to_string(), reason: "it cannot be encoded" })?;
        Ok(format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes)))
    }
}

impl FromStr for JoinToken {
    type Err = NetError;
    fn from_str(text: &str) -> Result<Self, NetError> {
        // The error shows only the beginning of the token, because the rest may contain a secret.
        let invalid_token_error =
            |reason| NetError::Token { text: text.chars().take(12).collect::<String>() + "…", reason };
        let text = text.trim();
        if text.is_empty() {
            return Err(NetError::EmptyToken);
        }
        let base64_text =
            text.strip_prefix(TOKEN_PREFIX).ok_or_else(|| invalid_token_error("it does not start with `hafen1.`"))?;
        if base64_text.len() > MAX_TOKEN_CHARS {
            return Err(invalid_token_error("it is too long"));
        }
        let bytes = URL_SAFE_NO_PAD.decode(base64_text).map_err(|_| invalid_token_error("it is incomplete"))?;
        let (token, trailing_bytes) =
            postcard::take_from_bytes::<Self>(&bytes).map_err(|_| invalid_token_error("it is incomplete"))?;
        if !trailing_bytes.is_empty() || token.addresses.is_empty() {
            return Err(invalid_token_error("it is incomplete"));
        }
        Ok(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_token() -> (JoinToken, TokenRecord) {
        let addresses = vec!["192.0.2.1:7443".parse().unwrap(), "[2001:db8::1]:7443".parse().unwrap()];
        create(addresses, Digest::of(b"ca"), TokenRole::Node, 1_000).unwrap()
    }

    #[test]
    fn a_token_round_trips_through_its_text() {
        let (token, _) = sample_token();
        let text = token.to_text().unwrap();
        assert!(text.len() < 200, "{} characters are too many to copy", text.len());
        assert_eq!(format!("{text}\n").parse::<JoinToken>().unwrap(), token);
    }

    #[test]
    fn damaged_tokens_are_refused_without_showing_the_secret() {
        let text = sample_token().0.to_text().unwrap();
        let truncated_text = &text[..text.len() - 8];
        for damaged_text in ["", "hafen1.", "hafen2.abc", "hafen1.???", truncated_text] {
            let error = damaged_text.parse::<JoinToken>().unwrap_err().to_string();
            assert!(!error.contains(&text[40..60]), "{error}");
        }
    }

    #[test]
    fn a_token_works_once_in_time_and_for_its_role() {
        let (token, record) = sample_token();
        let check_token = |record: &TokenRecord, role, now| check(Some(record), &token.secret, role, now);
        assert_eq!(check_token(&record, TokenRole::Node, 999), Ok(()));
        assert_eq!(check_token(&record, TokenRole::Node, 1_000), Err(TokenError::Expired));
        let used_record = TokenRecord { used: true, ..record.clone() };
        assert_eq!(check_token(&used_record, TokenRole::Node, 0), Err(TokenError::Used));
        let wrong_role = TokenError::WrongRole { found: TokenRole::Node, wanted: TokenRole::Operator };
        assert_eq!(check_token(&record, TokenRole::Operator, 0), Err(wrong_role));
    }

    #[test]
    fn a_wrong_secret_reveals_nothing_about_the_token() {
        let (_, record) = sample_token();
        let wrong_secret = TokenSecret([7; 32]);
        let used_record = TokenRecord { used: true, ..record.clone() };
        for record in [None, Some(&record), Some(&used_record)] {
            assert_eq!(check(record, &wrong_secret, TokenRole::Viewer, 5_000), Err(TokenError::Unknown));
        }
    }
}
