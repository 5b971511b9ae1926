//! The files that `hafen secret` keeps in a repository: `secrets/NAME.enc.yaml`, each a SOPS file with one value.
//!
//! One file per secret lets anybody set a secret without being able to read the others.

use crate::SourceFile;
use crate::sops::{self, SopsError};
use hafen_model::{SopsDocument, SopsText, SopsValue};

pub const DIRECTORY: &str = "secrets";
/// The key of the only value in each file.
pub const KEY: &str = "value";
const FILE_SUFFIX: &str = ".enc.yaml";
/// The version of SOPS whose format is written. `sops` refuses a file without one.
const SOPS_VERSION: &str = "3.9.0";

/// Why a file cannot be read or written as a stored secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoredSecretError {
    #[error(transparent)]
    Sops(#[from] SopsError),
    #[error("it has other values or other kinds of keys than `hafen secret set` writes")]
    WrittenByOtherTool,
}

/// The path of a secret's file, relative to the directory of the manifests.
pub fn path(name: &str) -> String {
    format!("{DIRECTORY}/{name}{FILE_SUFFIX}")
}

/// The name of the secret at this path, if the path has the form of a stored secret.
pub fn name_from_path(path: &str) -> Option<&str> {
    let (directory, file_name) = path.rsplit_once('/')?;
    if directory.rsplit('/').next() != Some(DIRECTORY) {
        return None;
    }
    file_name.strip_suffix(FILE_SUFFIX)
}

/// What a manifest writes in `secrets` to use a stored secret. `path` is relative to that manifest.
pub fn reference(path: &str) -> String {
    format!("{{ sops: {{ file: {path}, key: {KEY} }} }}")
}

/// Reads a stored secret. Refuses a file of which [`format()`] would lose a part.
pub fn parse(file: &SourceFile) -> Result<SopsDocument, StoredSecretError> {
    let sops_file = sops::parse_file(file)?;
    if sops_file.has_other_key_kinds {
        return Err(StoredSecretError::WrittenByOtherTool);
    }
    encrypted_value(&sops_file.document)?;
    Ok(sops_file.document)
}

/// The text of a stored secret's file.
pub fn format(document: &SopsDocument) -> Result<String, StoredSecretError> {
    let mut text = format!("{KEY}: {}\nsops:\n    age:\n", encrypted_value(document)?);
    for entry in &document.recipients {
        text += &format!("        - recipient: {}\n          enc: |\n", entry.recipient);
        for line in entry.armor.lines() {
            text += &format!("            {line}\n");
        }
    }
    text += &format!("    lastmodified: \"{}\"\n    mac: {}\n", document.last_modified, document.mac);
    text += &format!("    unencrypted_suffix: _unencrypted\n    version: {SOPS_VERSION}\n");
    if text.len() > sops::MAX_SOPS_BYTES {
        return Err(SopsError::TooLarge.into());
    }
    Ok(text)
}

fn encrypted_value(document: &SopsDocument) -> Result<&str, StoredSecretError> {
    match document.values.as_slice() {
        [SopsValue { key, text: SopsText::Sealed(text), .. }] if key == KEY && !document.mac_only_encrypted => Ok(text),
        _ => Err(StoredSecretError::WrittenByOtherTool),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "value: ENC[AES256_GCM,data:AA==]\nsops:\n    age:\n        - recipient: age1a\n          enc: |\n            \
        first\n            second\n    lastmodified: \"2026-01-02T03:04:05Z\"\n    mac: ENC[AES256_GCM,data:BB==]\n    \
        unencrypted_suffix: _unencrypted\n    version: 3.9.0\n";

    fn parse_text(text: &str) -> Result<SopsDocument, StoredSecretError> {
        parse(&SourceFile { path: path("db"), bytes: text.into() })
    }

    #[test]
    fn a_file_is_written_back_whole_or_refused() {
        assert_eq!(format(&parse_text(TEXT).unwrap()).unwrap(), TEXT);
        assert!(parse_text(&format!("{TEXT}    pgp: []\n")).is_ok());
        for text in [format!("user: root\n{TEXT}"), format!("{TEXT}    pgp: [{{ fp: A1 }}]\n")] {
            assert_eq!(parse_text(&text), Err(StoredSecretError::WrittenByOtherTool), "{text}");
        }
    }

    #[test]
    fn the_name_follows_from_the_path() {
        assert_eq!(name_from_path(&path("db.root")), Some("db.root"));
        assert_eq!(name_from_path("../secrets/db.enc.yaml"), Some("db"));
        assert_eq!(name_from_path("mysecrets/db.enc.yaml"), None);
    }
}
