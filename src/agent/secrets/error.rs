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
    #[error("secret `{name}` ({origin}) cannot be decrypted: {cause}")]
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
    #[error("the value is longer than {} KiB", MAX_SECRET_BYTES / 1024)]
    TooLong,
    #[error("the value is not UTF-8 text")]
    NotUtf8,
    #[error("the value contains a NUL byte, which cannot be passed to an agent")]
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
    #[error("it is encrypted with a passphrase, not with a node's key")]
    EncryptedWithPassphrase,
    #[error(
        "it is encrypted only for other keys ({} in total: {}); the key of {} is {} (`{}`). \
         Encrypt it again, with `hafen secret rekey` if it is in the directory `secrets`",
        recipients.len(),
        abbreviate_recipients(recipients),
        THIS_NODE_PHRASE,
        own_recipients.join(", "),
        key_file.display()
    )]
    WrongRecipient { recipients: Vec<String>, own_recipients: Vec<String>, key_file: PathBuf },

    // The remaining variants apply only to secrets in SOPS files.
    #[error("its SOPS file is not included in this copy of the configuration")]
    SopsDocumentOmitted,
    #[error("cannot decrypt the SOPS data key for {recipient}: {cause}")]
    UndecryptableSopsDataKey { recipient: String, cause: Box<DecryptError> },
    #[error("the SOPS data key has the wrong length")]
    WrongSopsDataKeyLength,
    #[error("`{key}`: {cause}")]
    UndecryptableSopsValue { key: String, cause: SopsValueError },
    #[error("the MAC of the SOPS file does not match: values were changed without `sops`")]
    MacMismatch,
    #[error("the SOPS file has no encrypted value `{key}`")]
    NoSuchSopsValue { key: String },
}

/// Why one value of a SOPS file cannot be decrypted.
#[derive(Debug, thiserror::Error)]
pub enum SopsValueError {
    #[error("the value is not in SOPS format")]
    Malformed,
    #[error("the value's nonce or tag has the wrong length")]
    WrongNonceOrTagLength,
    #[error("the encrypted value was modified, or copied from another key or file")]
    GcmAuthenticationFailed,
}

/// Why this node's keys cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error(
        "{} has no decryption key (`{}` does not exist); create one with `hafen keygen`",
        THIS_NODE_PHRASE,
        .path.display()
    )]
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
    #[error("is accessible to other users (mode {mode:04o}); fix that with `chmod 600`")]
    ReadableByOthers { mode: u32 },
    #[error("is not owned by root; fix that with `chown root`")]
    WrongOwner,
    #[error("is too large for a key file")]
    TooLarge,
    #[error("has no valid age X25519 key in line {line}")]
    InvalidKey { line: usize },
    #[error("contains no key; create one with `hafen keygen`")]
    NoKey,
    #[error("has no line that begins with `AGE-SECRET-KEY-`")]
    NoPersonalKey,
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
