//! Why a secret or a key cannot be used. No error holds any part of a secret.

use super::MAX_KEYS;
use hafen_model::Origin;
use hafen_model::compat::THIS_NODE_PHRASE;
use hafen_model::secrets::MAX_SECRET_BYTES;
use std::io;
use std::path::PathBuf;

/// The most age recipients (public keys) that an error message lists.
const MAX_SHOWN_RECIPIENTS: usize = 4;

/// Why a secret is not available. The message includes the cause, because it is reported as one line.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error("failed to read secret `{name}` from `{file}`: {cause}")]
    ReadFile { name: String, file: String, cause: SecretFileError },
    #[error("secret `{name}` ({origin}) cannot be opened: {cause}")]
    Decrypt { name: String, origin: Origin, cause: Box<DecryptError> },
    #[error("secret `{name}` is empty")]
    Empty { name: String },
}

/// Why a file on the node does not hold a secret.
#[derive(Debug, thiserror::Error)]
pub enum SecretFileError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Invalid(#[from] InvalidSecret),
    #[error("the file is empty")]
    Empty,
}

/// Why some bytes cannot be passed to an agent.
#[derive(Debug, thiserror::Error)]
pub enum InvalidSecret {
    #[error("it is longer than {} KiB", MAX_SECRET_BYTES / 1024)]
    TooLong,
    #[error("it is no text (UTF-8)")]
    NotUtf8,
    #[error("it has a zero byte, which no agent can be given")]
    ContainsNulByte,
}

/// Why an encrypted secret cannot be decrypted.
#[derive(Debug, thiserror::Error)]
pub enum DecryptError {
    #[error("{}", message_with_source_error(.0))]
    Key(#[from] KeyError),
    #[error(transparent)]
    Age(#[from] age::DecryptError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Invalid(#[from] InvalidSecret),
    #[error("it is encrypted with a passphrase")]
    EncryptedWithPassphrase,
    #[error(
        "it is encrypted for {} other recipient(s) ({}); {}'s is {} (`{}`)",
        recipients.len(),
        abbreviate_recipients(recipients),
        THIS_NODE_PHRASE,
        own_recipients.join(", "),
        key_file.display()
    )]
    WrongRecipient { recipients: Vec<String>, own_recipients: Vec<String>, key_file: PathBuf },

    // The remaining variants apply only to secrets in SOPS files.
    #[error("its file was left out of this copy")]
    SopsDocumentOmitted,
    #[error("its data key for {recipient}: {cause}")]
    UndecryptableSopsDataKey { recipient: String, cause: Box<DecryptError> },
    #[error("its data key has a wrong length")]
    WrongSopsDataKeyLength,
    #[error("`{key}`: {cause}")]
    UndecryptableSopsValue { key: String, cause: SopsValueError },
    #[error("its authentication code does not fit: values were changed without `sops`")]
    MacMismatch,
    #[error("it has no encrypted value `{key}`")]
    NoSuchSopsValue { key: String },
}

/// Why one value of a SOPS file cannot be decrypted.
#[derive(Debug, thiserror::Error)]
pub enum SopsValueError {
    #[error("it is not as SOPS writes it")]
    Malformed,
    #[error("its nonce or tag has a wrong length")]
    WrongNonceOrTagLength,
    #[error("it was changed, or moved from elsewhere")]
    GcmAuthenticationFailed,
}

/// Why this node's keys cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("{} has no key: there is no `{}`; `hafen keygen` makes one", THIS_NODE_PHRASE, .path.display())]
    Missing { path: PathBuf },
    #[error("failed to read `{}`", .path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("failed to write `{}`", .path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("`{}` {problem}", .path.display())]
    Unusable { path: PathBuf, problem: KeyFileProblem },
}

/// What is wrong with a key file. Each message is printed after the file's path.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyFileProblem {
    #[error("is not a file")]
    NotAFile,
    #[error("may be read by others (mode {mode:04o}): `chmod 600` it")]
    ReadableByOthers { mode: u32 },
    #[error("is not root's: `chown root` it")]
    WrongOwner,
    #[error("is too large for a file of keys")]
    TooLarge,
    #[error("has no age key of kind X25519 in line {line}")]
    InvalidKey { line: usize },
    #[error("has no key; `hafen keygen` makes one")]
    NoKey,
    #[error("has more than {} keys", MAX_KEYS)]
    TooManyKeys,
}

fn abbreviate_recipients(recipients: &[String]) -> String {
    if recipients.len() > MAX_SHOWN_RECIPIENTS {
        format!("{}, …", recipients[..MAX_SHOWN_RECIPIENTS].join(", "))
    } else {
        recipients.join(", ")
    }
}

fn message_with_source_error(error: &KeyError) -> String {
    match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}
