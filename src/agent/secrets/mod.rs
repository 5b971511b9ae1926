//! Reads and decrypts secrets on the node that needs them, just before the agent runs.
//!
//! The caller passes [`SecretRefs`], and gets the plain values by parameter name, or an error. The error says where the
//! secret is written, for which recipients it is encrypted, and which key this node has. The key is an age identity
//! file that only root can read (age-encryption.org/v1, X25519).
//!
//! Invariants: a decrypted secret is never stored, logged or part of an error, and its memory is wiped when it is
//! dropped. The sizes of secrets and key files are limited, which also bounds the time that decryption takes.
//! Passphrases are not supported, because they are slow by design.
//!
//! The module `sops` decrypts SOPS files, and `encrypt` writes them. `inspect` describes the file of a secret.

pub mod encrypt;
mod error;
pub mod inspect;
mod previous_names;
pub(crate) mod sops;

pub use error::{DecryptError, InvalidSecret, KeyError, KeyFileProblem, SecretError, SecretFileError, SopsValueError};
#[doc(hidden)]
pub use previous_names::*;

use age::secrecy::ExposeSecret;
use age::x25519::Identity;
use hafen_fs::FileMode;
use hafen_model::secrets::MAX_SECRET_BYTES;
use hafen_model::{AgeSecret, SecretRef, SecretRefs, SopsSecret};
use nix::unistd::Uid;
use std::collections::BTreeMap;
use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// Environment variable with the path of this node's key file, if it is not [`KEY_FILE`].
pub const KEY_FILE_VARIABLE: &str = "HAFEN_AGE_KEY";
pub const KEY_FILE: &str = "/etc/hafen/age.key";
/// The largest key file. A key has 75 bytes; the rest is room for comments.
const MAX_KEY_FILE_BYTES: u64 = 64 * 1024;
/// The most keys in a key file, old ones included. Decryption tries each key with each recipient of a secret.
const MAX_KEYS: usize = 16;
/// The lines of a multi-line secret are also redacted one by one, if they have at least this length.
const MIN_REDACTED_LINE_LENGTH: usize = 16;

/// The decrypted secrets, by parameter name.
pub type DecryptedSecrets = BTreeMap<String, Zeroizing<String>>;

/// The path of this node's key file.
pub fn key_file() -> PathBuf {
    std::env::var_os(KEY_FILE_VARIABLE).map_or_else(|| KEY_FILE.into(), PathBuf::from)
}

/// The keys of this node, the newest first.
pub struct AgeKeys {
    file: PathBuf,
    identities: Vec<Identity>,
}

impl AgeKeys {
    /// Reads a file of age identities, as `age-keygen` and `hafen keygen` write it.
    ///
    /// # Errors
    ///
    /// The file is missing; it does not belong to root or the current user; others may read it; or it contains
    /// something else.
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        let text = read_key_file(path)?;
        let identities =
            parse_identities(&text).map_err(|problem| KeyError::Unusable { path: path.to_owned(), problem })?;
        Ok(Self { file: path.to_owned(), identities })
    }

    /// Reads a person's keys. Unlike a node's, they may come from a pipe, and beside keys of age's plugins.
    ///
    /// # Errors
    ///
    /// The file cannot be read, or has no key that hafen can use.
    pub fn read_personal(path: &Path) -> Result<Self, KeyError> {
        let mut text = Zeroizing::new(String::new());
        File::open(path)
            .and_then(|file| file.take(MAX_KEY_FILE_BYTES).read_to_string(&mut text))
            .map_err(|source| KeyError::Read { path: path.to_owned(), source })?;
        let identities: Vec<Identity> = text.lines().filter_map(|line| line.trim().parse().ok()).collect();
        if identities.is_empty() {
            return Err(KeyError::Unusable { path: path.to_owned(), problem: KeyFileProblem::NoPersonalKey });
        }
        Ok(Self { file: path.to_owned(), identities })
    }

    /// The public keys of this node, the newest first. Encrypt for one of them so that this node can read the secret.
    pub fn recipients(&self) -> Vec<String> {
        self.identities.iter().map(|identity| identity.to_public().to_string()).collect()
    }

    /// Decrypts an ASCII-armored age file. Returns None if it is not encrypted for any key of this node.
    pub(super) fn decrypt(&self, armor: &str) -> Result<Option<Zeroizing<Vec<u8>>>, DecryptError> {
        let decryptor = age::Decryptor::new_buffered(age::armor::ArmoredReader::new(armor.as_bytes()))?;
        if decryptor.is_scrypt() {
            return Err(DecryptError::EncryptedWithPassphrase);
        }
        let keys = self.identities.iter().map(|identity| identity as &dyn age::Identity);
        let reader = match decryptor.decrypt(keys) {
            Ok(reader) => reader,
            Err(age::DecryptError::NoMatchingKeys) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let plaintext = read_up_to_secret_size_limit(reader)?.ok_or(InvalidSecret::TooLong)?;
        Ok(Some(plaintext))
    }

    fn wrong_recipient_error(&self, recipients: Vec<String>) -> DecryptError {
        DecryptError::WrongRecipient { recipients, own_recipients: self.recipients(), key_file: self.file.clone() }
    }
}

fn read_key_file(path: &Path) -> Result<Zeroizing<String>, KeyError> {
    // Without `O_NONBLOCK`, opening a FIFO would block.
    let open_result = OpenOptions::new().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path);
    let file = open_result.map_err(|source| key_read_error(path, source))?;
    let metadata = file.metadata().map_err(|source| key_read_error(path, source))?;
    check_key_file(&metadata).map_err(|problem| KeyError::Unusable { path: path.to_owned(), problem })?;
    let mut text = Zeroizing::new(String::new());
    file.take(MAX_KEY_FILE_BYTES).read_to_string(&mut text).map_err(|source| key_read_error(path, source))?;
    Ok(text)
}

fn key_read_error(path: &Path, source: io::Error) -> KeyError {
    match source.kind() {
        io::ErrorKind::NotFound => KeyError::Missing { path: path.to_owned() },
        _ => KeyError::Read { path: path.to_owned(), source },
    }
}

/// Checks the type, permissions, owner and size of a key file.
fn check_key_file(metadata: &Metadata) -> Result<(), KeyFileProblem> {
    if !metadata.is_file() {
        return Err(KeyFileProblem::NotAFile);
    }
    if metadata.mode() & 0o077 != 0 {
        return Err(KeyFileProblem::ReadableByOthers { mode: metadata.mode() & 0o7777 });
    }
    if metadata.uid() != 0 && metadata.uid() != Uid::effective().as_raw() {
        return Err(KeyFileProblem::WrongOwner);
    }
    if metadata.len() > MAX_KEY_FILE_BYTES {
        return Err(KeyFileProblem::TooLarge);
    }
    Ok(())
}

fn parse_identities(text: &str) -> Result<Vec<Identity>, KeyFileProblem> {
    let mut identities = Vec::new();
    for (index, line) in text.lines().map(str::trim).enumerate() {
        if !line.is_empty() && !line.starts_with('#') {
            identities.push(line.parse().map_err(|_| KeyFileProblem::InvalidKey { line: index + 1 })?);
        }
    }
    match identities.len() {
        0 => Err(KeyFileProblem::NoKey),
        1..=MAX_KEYS => Ok(identities),
        _ => Err(KeyFileProblem::TooManyKeys),
    }
}

/// Creates a key if there is none. With `add_another`, adds one more, which is used first from then on. Old keys are
/// kept: stopping a service needs the secrets that it was started with, and these may be encrypted for an old key.
///
/// # Errors
///
/// The file cannot be read or written. An existing file is never lost.
pub fn generate_key(path: &Path, add_another: bool) -> Result<AgeKeys, KeyError> {
    match AgeKeys::read(path) {
        Ok(keys) if !add_another => return Ok(keys),
        Ok(_) | Err(KeyError::Missing { .. }) => {}
        Err(error) => return Err(error),
    }
    prepend_new_key(path).map_err(|source| KeyError::Write { path: path.to_owned(), source })?;
    AgeKeys::read(path)
}

fn prepend_new_key(path: &Path) -> io::Result<()> {
    #[expect(deprecated, reason = "nodes of earlier releases accept only X25519 keys")]
    let identity = Identity::generate();
    let secret_key = Zeroizing::new(identity.to_string().expose_secret().to_owned());
    let mut text = Zeroizing::new(format!("# public key: {}\n{}\n", identity.to_public(), secret_key.as_str()));
    if let Some(mut old_file) = crate::files::none_if_missing(File::open(path))? {
        old_file.read_to_string(&mut text)?;
    }
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    hafen_fs::replace(path, text.as_bytes(), FileMode::PRIVATE)
}

/// Reads or decrypts all of these secrets, and stops at the first error.
pub fn decrypt_all(secrets: &SecretRefs, key_file: &Path) -> Result<DecryptedSecrets, SecretError> {
    let mut reader = SecretReader { key_file, keys: None };
    let mut decrypted_secrets = DecryptedSecrets::new();
    for (name, secret) in secrets {
        decrypted_secrets.insert(name.clone(), reader.read(name, secret)?);
    }
    Ok(decrypted_secrets)
}

/// Reads or decrypts as many of these secrets as possible, and returns the errors of the others.
pub fn decrypt_as_many_as_possible(secrets: &SecretRefs, key_file: &Path) -> (DecryptedSecrets, Vec<SecretError>) {
    let mut reader = SecretReader { key_file, keys: None };
    let mut decrypted_secrets = DecryptedSecrets::new();
    let mut errors = Vec::new();
    for (name, secret) in secrets {
        match reader.read(name, secret) {
            Ok(text) => {
                decrypted_secrets.insert(name.clone(), text);
            }
            Err(error) => errors.push(error),
        }
    }
    (decrypted_secrets, errors)
}

/// The texts that output must not show: each secret, and each long line of a secret with several lines.
pub(super) fn values_to_redact(decrypted_secrets: &DecryptedSecrets) -> Vec<Zeroizing<String>> {
    let mut values = Vec::new();
    for secret in decrypted_secrets.values() {
        values.push(secret.clone());
        for line in secret.lines() {
            if line.len() >= MIN_REDACTED_LINE_LENGTH && line != secret.as_str() {
                values.push(Zeroizing::new(line.to_owned()));
            }
        }
    }
    values
}

/// Reads and decrypts secrets. It loads the key file only for the first encrypted secret, because a node without
/// encrypted secrets need not have one.
struct SecretReader<'a> {
    key_file: &'a Path,
    keys: Option<AgeKeys>,
}

impl SecretReader<'_> {
    /// Returns the plain text of a secret. An empty secret is an error, because rewriting a secret's file on a full
    /// disk leaves it empty.
    fn read(&mut self, name: &str, secret: &SecretRef) -> Result<Zeroizing<String>, SecretError> {
        let name = name.to_owned();
        let (origin, result) = match secret {
            SecretRef::File { file } => {
                return read_secret_file(Path::new(file)).map_err(|cause| SecretError::ReadFile {
                    name,
                    file: file.clone(),
                    cause,
                });
            }
            SecretRef::Age(age) => (&age.origin, self.decrypt_age(age)),
            SecretRef::Sops(sops) => (&sops.origin, self.decrypt_sops(sops)),
        };
        match result {
            Ok(text) if text.trim().is_empty() => Err(SecretError::Empty { name }),
            Ok(text) => Ok(text),
            Err(cause) => Err(SecretError::Decrypt { name, origin: origin.clone(), cause: Box::new(cause) }),
        }
    }

    fn decrypt_age(&mut self, secret: &AgeSecret) -> Result<Zeroizing<String>, DecryptError> {
        let keys = self.keys()?;
        let Some(plaintext) = keys.decrypt(&secret.armor)? else {
            return Err(keys.wrong_recipient_error(secret.recipients.clone()));
        };
        Ok(decode_text(&plaintext)?)
    }

    fn decrypt_sops(&mut self, secret: &SopsSecret) -> Result<Zeroizing<String>, DecryptError> {
        let keys = self.keys()?;
        let document = secret.document.as_ref().ok_or(DecryptError::SopsDocumentOmitted)?;
        let Some(plaintext) = sops::decrypt_value(document, &secret.key, keys)? else {
            let recipients = document.recipients.iter().map(|entry| entry.recipient.clone()).collect();
            return Err(keys.wrong_recipient_error(recipients));
        };
        Ok(decode_text(&plaintext)?)
    }

    fn keys(&mut self) -> Result<&AgeKeys, KeyError> {
        let keys = match self.keys.take() {
            Some(keys) => keys,
            None => AgeKeys::read(self.key_file)?,
        };
        Ok(self.keys.insert(keys))
    }
}

fn read_secret_file(path: &Path) -> Result<Zeroizing<String>, SecretFileError> {
    read_nonempty_text(File::open(path)?)
}

/// Reads a secret by the rules with which a node reads it from a file.
pub fn read_nonempty_text(reader: impl Read) -> Result<Zeroizing<String>, SecretFileError> {
    let bytes = read_up_to_secret_size_limit(reader)?.ok_or(InvalidSecret::TooLong)?;
    let text = decode_text(&bytes)?;
    if text.trim().is_empty() {
        return Err(SecretFileError::Empty);
    }
    Ok(text)
}

/// Reads the bytes of a secret. Returns None if there are more than [`MAX_SECRET_BYTES`].
fn read_up_to_secret_size_limit(reader: impl Read) -> io::Result<Option<Zeroizing<Vec<u8>>>> {
    // Reserve the largest size: a buffer that grows would leave copies of the secret in memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_SECRET_BYTES + 1));
    reader.take(MAX_SECRET_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    Ok(if bytes.len() > MAX_SECRET_BYTES { None } else { Some(bytes) })
}

/// Converts a secret to text, without line breaks at the end: editors add them, and they are not part of the secret.
fn decode_text(bytes: &[u8]) -> Result<Zeroizing<String>, InvalidSecret> {
    let text = std::str::from_utf8(bytes).map_err(|_| InvalidSecret::NotUtf8)?;
    if text.contains('\0') {
        return Err(InvalidSecret::ContainsNulByte);
    }
    Ok(Zeroizing::new(text.trim_end_matches(['\n', '\r']).to_owned()))
}

#[cfg(test)]
mod tests;
