//! The commits that the cluster followed (`hafen history`), and the signature of a revision.

use super::{ApiVersion, HistoryKind};
use hafen_model::open_enum::allow_other_values;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The deployed revision and its ancestors in git.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HistoryView {
    #[serde(default)]
    pub api_version: ApiVersion,
    #[serde(default)]
    pub kind: HistoryKind,
    /// The commits, the newest first. Empty before the first push.
    pub commits: Vec<HistoryCommit>,
    /// The commits of `main` after the deployed revision, which a rollback has undone. The newest is first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub undone_commits: Vec<HistoryCommit>,
}

/// One commit in the history of the cluster's manifests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HistoryCommit {
    pub revision: String,
    /// The author of the commit, as `Name <address>`. It is not verified unless the commit is signed.
    pub author: String,
    /// The first line of the commit message.
    pub subject: String,
    /// Commit time in seconds since 1970, by the clock of the committer.
    pub time: i64,
    /// Whether this commit is the deployed revision, the last good revision, or another earlier commit.
    pub standing: Standing,
    /// When the commit was deployed, in ms since 1970. Null if this node does not know it: it remembers only the time
    /// since its daemon started.
    pub accepted_ms: Option<u64>,
    /// When the cluster rolled back from this commit. It remembers the last 16 rollbacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolled_back_ms: Option<u64>,
    /// The signature of the commit. Null if the manifests require no signatures, or if there was no time to check it.
    pub signature: Option<SignatureView>,
}

/// Whether a commit is the deployed revision, the last good revision, or another earlier commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum Standing {
    /// The deployed revision.
    Target,
    /// The last good revision before the deployed one. A rollback returns to it.
    LastGood,
    Past,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

/// The signature of a commit, checked against the signers that the deployed manifests allow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SignatureView {
    pub state: SignatureState,
    /// For a good signature: the name of the signer in the manifests' list of allowed signers.
    pub signer: Option<String>,
    /// For a good signature: `SHA256:…` of an SSH key, or the fingerprint of an OpenPGP key.
    pub key: Option<String>,
    /// If the commit is signed but the signature is not accepted: the reason.
    pub why: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = allow_other_values)]
pub enum SignatureState {
    Good,
    Unsigned,
    /// The key does not belong to a listed signer, or it has expired or was revoked since.
    NotCounted,
    /// A value of a newer version.
    #[serde(other)]
    Other,
}

impl SignatureView {
    /// A short text for the signature.
    pub fn words(&self) -> String {
        match (self.state, &self.signer) {
            (SignatureState::Good, Some(signer)) => format!("signed by {signer}"),
            (SignatureState::Good, None) => "signed".to_owned(),
            (SignatureState::Unsigned, _) => "not signed".to_owned(),
            (SignatureState::Other, _) => "signature of unknown state".to_owned(),
            (SignatureState::NotCounted, _) => "signature not accepted".to_owned(),
        }
    }
}
