//! Secrets in a desired state: a reference to a file, or the encrypted text. Never the clear text.
//!
//! A secret has one of three forms: a file on the node that runs the agent; a value in the manifest, encrypted with
//! age; a value in a SOPS file of the same commit. For the last two, the node that runs the agent decrypts the value
//! with its own key, just before it runs the agent.
//!
//! Invariant: nothing here was ever decrypted, so it may be in the log, in a snapshot and in a digest.
//!
//! Deliberately absent: parsing these forms (`manifest`), decrypting them (`agent`).

use crate::{Digest, Origin};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The longest secret, in bytes: enough for a private key with its certificate chain. An agent gets the secret as an
/// environment variable, which Linux limits to 128 KiB.
pub const MAX_SECRET_BYTES: usize = 64 * 1024;

/// The secrets of one resource or fencing device, by parameter name.
pub type SecretRefs = BTreeMap<String, SecretRef>;

/// A reference to one secret: the path of a file, or an encrypted value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretRef {
    /// Path of a file on the node that runs the agent.
    File {
        file: String,
    },
    Age(AgeSecret),
    Sops(SopsSecret),
}

/// A secret that the daemon itself needs: a file with the same path on every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretFile {
    /// The absolute path of the file. The file's first line is the secret.
    pub file: String,
}

/// A value that is encrypted with age (age-encryption.org/v1).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgeSecret {
    /// Where the manifest contains the value.
    #[serde(rename = "at")]
    pub origin: Origin,
    /// A digest of the encrypted text, to notice changes.
    #[serde(rename = "seal")]
    pub ciphertext_digest: Digest,
    /// The kinds of keys that decrypt it (`X25519`, `ssh-ed25519`), one for each recipient. An age file does not say
    /// whose keys they are.
    pub recipients: Vec<String>,
    /// The encrypted text in ASCII armor. Empty in an exported state (`state::export`); then nobody can decrypt it.
    pub armor: String,
}

/// A value of a SOPS file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SopsSecret {
    /// Where the manifest refers to the value.
    #[serde(rename = "at")]
    pub origin: Origin,
    /// A digest of this value's encrypted text, to notice changes. Changes of other values in the file do not matter.
    /// Neither do new recipients: `sops updatekeys` restarts nothing.
    #[serde(rename = "seal")]
    pub ciphertext_digest: Digest,
    /// The file, relative to the root of the manifests.
    pub file: String,
    /// The path of keys to the value, joined by dots.
    pub key: String,
    /// The parts of the SOPS file that are needed to decrypt the value. None in an exported state, so that nobody can
    /// decrypt it there.
    pub document: Option<Arc<SopsDocument>>,
}

/// The parts of a SOPS file that are needed to decrypt one value and to check that no value was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SopsDocument {
    /// All values of the SOPS file, in their original order. The message authentication code (MAC) depends on that
    /// order.
    pub values: Vec<SopsValue>,
    /// The encrypted message authentication code, from the field `sops.mac`.
    pub mac: String,
    /// The timestamp from the field `sops.lastmodified`, exactly as it is written in the file.
    pub last_modified: String,
    /// Whether the MAC covers only the encrypted values, from the field `sops.mac_only_encrypted`.
    pub mac_only_encrypted: bool,
    /// `sops.age`: the recipients that can decrypt the file.
    pub recipients: Vec<SopsRecipient>,
}

/// One value of a SOPS file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SopsValue {
    /// The path to the value: keys and positions in lists, joined by dots.
    pub key: String,
    /// The associated data of the AES-GCM encryption. It consists of the keys in the value's path, each followed by a
    /// colon. List indexes are left out.
    #[serde(rename = "bound_to")]
    pub associated_data: String,
    pub text: SopsText,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SopsText {
    /// An encrypted value, written as `ENC[AES256_GCM,…]`.
    Sealed(String),
    /// Clear text, in the form that SOPS uses for the authentication code.
    Clear(String),
}

/// The data key of a SOPS file, encrypted for one age recipient.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SopsRecipient {
    /// The recipient's public age key, which begins with `age1`.
    pub recipient: String,
    /// The encrypted data key, in ASCII armor.
    pub armor: String,
}

impl SecretRef {
    /// A string by which secrets are compared without decrypting them: the file's path, or a digest of the encrypted
    /// value.
    pub fn comparison_key(&self) -> String {
        match self {
            Self::File { file } => format!("file {file}"),
            Self::Age(AgeSecret { ciphertext_digest, .. }) | Self::Sops(SopsSecret { ciphertext_digest, .. }) => {
                encrypted_placeholder(ciphertext_digest)
            }
        }
    }

    /// Whether both secrets are equal, judged as in [`Self::comparison_key`].
    pub fn is_equivalent(&self, other: &Self) -> bool {
        match (self.ciphertext_digest(), other.ciphertext_digest()) {
            (Some(a), Some(b)) => a == b,
            (None, None) => self.comparison_key() == other.comparison_key(),
            (Some(_), None) | (None, Some(_)) => false,
        }
    }

    /// The public keys that can decrypt a SOPS secret. The other forms do not name any.
    pub fn sops_recipients(&self) -> Vec<&str> {
        match self {
            Self::Sops(SopsSecret { document: Some(document), .. }) => {
                document.recipients.iter().map(|entry| entry.recipient.as_str()).collect()
            }
            Self::Sops(_) | Self::File { .. } | Self::Age(_) => Vec::new(),
        }
    }

    fn ciphertext_digest(&self) -> Option<&Digest> {
        match self {
            Self::File { .. } => None,
            Self::Age(AgeSecret { ciphertext_digest, .. }) | Self::Sops(SopsSecret { ciphertext_digest, .. }) => {
                Some(ciphertext_digest)
            }
        }
    }

    /// The secret without its encrypted text: it can still be compared, but not decrypted.
    pub fn redacted(&self) -> Self {
        match self {
            Self::File { .. } => self.clone(),
            Self::Age(age) => Self::Age(AgeSecret { armor: String::new(), ..age.clone() }),
            Self::Sops(sops) => Self::Sops(SopsSecret { document: None, ..sops.clone() }),
        }
    }
}

/// The placeholder that listings show for an encrypted value. It contains the first digits of the digest, so that a
/// change is visible.
pub fn encrypted_placeholder(digest: &Digest) -> String {
    let text = digest.to_string();
    format!("(sealed {})", text.get(..12).unwrap_or(&text))
}

/// Parameters and secrets together, in a form for comparison. Secrets are replaced by their file name or digest.
pub fn comparable_params(params: &BTreeMap<String, String>, secrets: &SecretRefs) -> BTreeMap<String, String> {
    let secrets = secrets.iter().map(|(name, secret)| (name.clone(), secret.comparison_key()));
    params.iter().map(|(name, text)| (name.clone(), text.clone())).chain(secrets).collect()
}

// The names that earlier releases used.
#[doc(hidden)]
pub use self::{comparable_params as comparable, encrypted_placeholder as sealed};
