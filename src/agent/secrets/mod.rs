//! Reads and decrypts secrets on the node that needs them, just before the agent runs.
//!
//! [`SecretRefs`] → the values by parameter name, or an error. The error says where the secret is written, for which
//! recipients it is encrypted, and which key this node has. The key is an age identity file that only root can read
//! (age-encryption.org/v1, X25519).
//!
//! Invariants: a decrypted secret is never stored, logged or part of an error, and its memory is wiped when it is
//! dropped. Sizes are limited, and so is the time. Passphrases are not supported, because they are slow by design.
//!
//! Not here: SOPS files (`sops`); removing secrets from the output of agents (`ocf::scrub`).

pub(crate) mod sops;

use age::secrecy::ExposeSecret;
use age::x25519::Identity;
use hafen_fs::FileMode;
use hafen_model::secrets::MAX_SECRET_BYTES;
use hafen_model::{AgeSecret, SecretRef, SecretRefs};
use nix::unistd::Uid;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// Environment variable with the path of this node's key file, if it is not [`KEY_FILE`].
pub const KEY_FILE_VARIABLE: &str = "HAFEN_AGE_KEY";
pub const KEY_FILE: &str = "/etc/hafen/age.key";
/// The largest key file. A key has 75 bytes; the rest is room for comments.
const MAX_KEY_FILE_BYTES: u64 = 64 * 1024;
/// The largest number of keys, old ones included. Each key is tried with each recipient of a secret.
const MAX_KEYS: usize = 16;
/// In a secret of several lines, each line of at least this length is also hidden by itself.
const MIN_REDACTED_LINE_LENGTH: usize = 16;
/// How many recipients an error names.
const MAX_SHOWN_RECIPIENTS: usize = 4;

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

/// Why this node's keys cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("this node has no key: there is no `{}`; `hafen keygen` makes one", .path.display())]
    Missing { path: PathBuf },
    #[error("failed to read `{}`", .path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("failed to write `{}`", .path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("`{}` {why}", .path.display())]
    Unusable { path: PathBuf, why: String },
}

impl AgeKeys {
    /// Reads a file of age identities, as `age-keygen` and `hafen keygen` write it.
    ///
    /// # Errors The file is missing; it does not belong to root or the present user; others may read it; or it contains
    /// something else.
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        let read_error = |source: io::Error| match source.kind() {
            io::ErrorKind::NotFound => KeyError::Missing { path: path.to_owned() },
            _ => KeyError::Read { path: path.to_owned(), source },
        };
        let unusable = |reason: &str| KeyError::Unusable { path: path.to_owned(), why: reason.to_owned() };
        // Opening a pipe would block. A pipe is never a key file.
        let file = OpenOptions::new().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path).map_err(read_error)?;
        let metadata = file.metadata().map_err(read_error)?;
        if !metadata.is_file() {
            return Err(unusable("is not a file"));
        }
        if metadata.mode() & 0o077 != 0 {
            let reason = format!("may be read by others (mode {:04o}): `chmod 600` it", metadata.mode() & 0o7777);
            return Err(unusable(&reason));
        }
        if metadata.uid() != 0 && metadata.uid() != Uid::effective().as_raw() {
            return Err(unusable("is not root's: `chown root` it"));
        }
        if metadata.len() > MAX_KEY_FILE_BYTES {
            return Err(unusable("is too large for a file of keys"));
        }
        let mut text = Zeroizing::new(String::new());
        file.take(MAX_KEY_FILE_BYTES).read_to_string(&mut text).map_err(read_error)?;
        let mut identities = Vec::new();
        for (line, text) in text.lines().enumerate().map(|(line, text)| (line + 1, text.trim())) {
            if text.is_empty() || text.starts_with('#') {
                continue;
            }
            let identity =
                text.parse().map_err(|_| unusable(&format!("has no age key of kind X25519 in line {line}")))?;
            identities.push(identity);
        }
        match identities.len() {
            0 => Err(unusable("has no key; `hafen keygen` makes one")),
            1..=MAX_KEYS => Ok(Self { file: path.to_owned(), identities }),
            _ => Err(unusable(&format!("has more than {MAX_KEYS} keys"))),
        }
    }

    /// The public keys of this node, the newest first. Encrypt for one of them so that this node can read the secret.
    pub fn recipients(&self) -> Vec<String> {
        self.identities.iter().map(|identity| identity.to_public().to_string()).collect()
    }

    /// Decrypts an armored age file. None: it is not encrypted for this node.
    ///
    /// # Errors What is wrong with the file.
    pub(super) fn decrypt(&self, armor: &str) -> Result<Option<Zeroizing<Vec<u8>>>, String> {
        let armored = age::armor::ArmoredReader::new(armor.as_bytes());
        let decryptor = age::Decryptor::new_buffered(armored).map_err(|error| error.to_string())?;
        if decryptor.is_scrypt() {
            return Err("it is encrypted with a passphrase".to_owned());
        }
        let keys = self.identities.iter().map(|identity| identity as &dyn age::Identity);
        let reader = match decryptor.decrypt(keys) {
            Ok(reader) => reader,
            Err(age::DecryptError::NoMatchingKeys) => return Ok(None),
            Err(error) => return Err(error.to_string()),
        };
        // Reserve the largest size: a buffer that grows would leave copies of the secret in memory.
        let mut plaintext = Zeroizing::new(Vec::with_capacity(MAX_SECRET_BYTES + 1));
        reader.take(MAX_SECRET_BYTES as u64 + 1).read_to_end(&mut plaintext).map_err(|error| error.to_string())?;
        if plaintext.len() > MAX_SECRET_BYTES { Err(too_long_error()) } else { Ok(Some(plaintext)) }
    }

    /// The error text for a secret that is encrypted for other nodes.
    fn wrong_recipient_error(&self, recipients: &[&str]) -> String {
        let shown = recipients[..recipients.len().min(MAX_SHOWN_RECIPIENTS)].join(", ");
        let ellipsis = if recipients.len() > MAX_SHOWN_RECIPIENTS { ", …" } else { "" };
        let own_recipients = self.recipients().join(", ");
        format!(
            "it is encrypted for {} other recipient(s) ({shown}{ellipsis}); this node's is {own_recipients} (`{}`)",
            recipients.len(),
            self.file.display()
        )
    }
}

/// Creates a key if there is none. With `another`, adds one more, which is used first from then on. Old keys are kept:
/// a service that was started with a secret for an old key must be stopped with it.
///
/// # Errors The file cannot be read or written. An existing file is never lost.
pub fn generate_key(path: &Path, add_another: bool) -> Result<AgeKeys, KeyError> {
    match AgeKeys::read(path) {
        Ok(keys) if !add_another => return Ok(keys),
        Ok(_) | Err(KeyError::Missing { .. }) => {}
        Err(error) => return Err(error),
    }
    let write_error = |source| KeyError::Write { path: path.to_owned(), source };
    let identity = Identity::generate();
    let mut text = Zeroizing::new(format!(
        "# public key: {}\n{}\n",
        identity.to_public(),
        Zeroizing::new(identity.to_string().expose_secret().to_owned()).as_str()
    ));
    match File::open(path) {
        Ok(mut old_file) => _ = old_file.read_to_string(&mut text).map_err(write_error)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(write_error(error)),
    }
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir).map_err(write_error)?;
    }
    hafen_fs::replace(path, text.as_bytes(), FileMode::PRIVATE).map_err(write_error)?;
    AgeKeys::read(path)
}

/// Opens all of these secrets.
///
/// # Errors Which secret cannot be opened, and why.
pub fn decrypt_all(secrets: &SecretRefs, key_file: &Path) -> Result<DecryptedSecrets, String> {
    let mut keys = None;
    secrets
        .iter()
        .map(|(name, secret)| Ok((name.clone(), decrypt_secret(name, secret, key_file, &mut keys)?)))
        .collect()
}

/// Opens the secrets that can be opened, and says why the others cannot.
pub fn decrypt_available(secrets: &SecretRefs, key_file: &Path) -> (DecryptedSecrets, Vec<String>) {
    let (mut keys, mut decrypted, mut errors) = (None, DecryptedSecrets::new(), Vec::new());
    for (name, secret) in secrets {
        match decrypt_secret(name, secret, key_file, &mut keys) {
            Ok(text) => _ = decrypted.insert(name.clone(), text),
            Err(error) => errors.push(error),
        }
    }
    (decrypted, errors)
}

/// The texts that output must not show: each secret, and each long line of a secret with several lines.
pub(super) fn values_to_redact(decrypted: &DecryptedSecrets) -> Vec<Zeroizing<String>> {
    let long_lines_of = |secret: &Zeroizing<String>| -> Vec<Zeroizing<String>> {
        let long_lines =
            secret.lines().filter(|line| line.len() >= MIN_REDACTED_LINE_LENGTH && *line != secret.as_str());
        long_lines.map(|line| Zeroizing::new(line.to_owned())).collect()
    };
    decrypted.values().flat_map(|secret| [vec![secret.clone()], long_lines_of(secret)].concat()).collect()
}

/// Opens one secret. An empty one is missing: that is what a renewal on a full disk leaves behind.
fn decrypt_secret(
    name: &str,
    secret: &SecretRef,
    key_file: &Path,
    keys: &mut Option<AgeKeys>,
) -> Result<Zeroizing<String>, String> {
    let text = secret_text(name, secret, key_file, keys)?;
    if !text.trim().is_empty() {
        return Ok(text);
    }
    Err(match secret {
        SecretRef::File { file } => format!("failed to read secret `{name}` from `{file}`: the file is empty"),
        SecretRef::Age(_) | SecretRef::Sops(_) => format!("secret `{name}` is empty"),
    })
}

/// The text of a secret. `keys` are read when the first encrypted secret needs them.
fn secret_text(
    name: &str,
    secret: &SecretRef,
    key_file: &Path,
    keys: &mut Option<AgeKeys>,
) -> Result<Zeroizing<String>, String> {
    let origin = match secret {
        SecretRef::File { file } => {
            return read_secret_file(Path::new(file))
                .map_err(|error| format!("failed to read secret `{name}` from `{file}`: {error}"));
        }
        SecretRef::Age(age) => &age.at,
        SecretRef::Sops(sops) => &sops.at,
    };
    let decrypt_error = |reason: String| format!("secret `{name}` ({origin}) cannot be opened: {reason}");
    let keys = match keys {
        Some(keys) => keys,
        None => keys.insert(AgeKeys::read(key_file).map_err(|error| decrypt_error(error_chain(&error)))?),
    };
    let plaintext = match secret {
        SecretRef::Age(AgeSecret { armor, recipients, .. }) => {
            let recipients: Vec<&str> = recipients.iter().map(String::as_str).collect();
            keys.decrypt(armor).and_then(|plaintext| plaintext.ok_or_else(|| keys.wrong_recipient_error(&recipients)))
        }
        SecretRef::Sops(sops) => match &sops.document {
            None => Err("its file was left out of this copy".to_owned()),
            Some(document) => sops::decrypt_value(document, &sops.key, keys).and_then(|plaintext| {
                let recipients: Vec<&str> =
                    document.recipients.iter().map(|recipient| recipient.recipient.as_str()).collect();
                plaintext.ok_or_else(|| keys.wrong_recipient_error(&recipients))
            }),
        },
        // Already handled above.
        SecretRef::File { .. } => Err("it is a file".to_owned()),
    };
    decode_text(&plaintext.map_err(decrypt_error)?).map_err(decrypt_error)
}

fn read_secret_file(path: &Path) -> io::Result<Zeroizing<String>> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_SECRET_BYTES + 1));
    File::open(path)?.take(MAX_SECRET_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_SECRET_BYTES {
        return Err(io::Error::other(too_long_error()));
    }
    decode_text(&bytes).map_err(io::Error::other)
}

fn too_long_error() -> String {
    format!("it is longer than {} KiB", MAX_SECRET_BYTES / 1024)
}

/// Removes line breaks at the end: editors add them, and they are not part of the secret.
fn decode_text(bytes: &[u8]) -> Result<Zeroizing<String>, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is no text (UTF-8)".to_owned())?;
    if text.contains('\0') {
        return Err("it has a zero byte, which no agent can be given".to_owned());
    }
    Ok(Zeroizing::new(text.trim_end_matches(['\n', '\r']).to_owned()))
}

fn error_chain(error: &KeyError) -> String {
    match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests;
