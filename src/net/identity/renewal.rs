//! The files of an identity that change while the cluster runs: the keyring, and this node's renewed key.
//!
//! A renewed key is in one file together with its certificate, so that a single rename replaces both.

use super::{FILE_MODE, NodeIdentity, damaged, file_error, identity_dir, read_private_file};
use crate::NetError;
use crate::certificate::{self, KeyAndCertificate};
use hafen_fs::FileMode;
use hafen_model::{Digest, Keyring};
use std::io::ErrorKind;
use std::path::Path;

const KEYRING_FILE: &str = "keyring.json";
/// The key that this node has offered to the cluster, and does not use yet.
const NEXT_KEY_FILE: &str = "next.json";
/// The key that has replaced `node.key` and `node.pem`.
const RENEWED_KEY_FILE: &str = "renewed.json";

/// A key of this node that is on its disk, and waits for the other members to accept it.
pub struct NextNodeKey {
    key: KeyAndCertificate,
    pub digest: Digest,
}

impl NextNodeKey {
    pub fn load(data_dir: &Path) -> Result<Option<Self>, NetError> {
        read_json(&identity_dir(data_dir).join(NEXT_KEY_FILE))?.map(Self::new).transpose()
    }

    fn new(key: KeyAndCertificate) -> Result<Self, NetError> {
        Ok(Self { digest: certificate::key_digest_of_pem(&key.certificate)?, key })
    }
}

impl NodeIdentity {
    /// Returns the next key of this node, and creates it if there is none. An existing one may have been offered.
    pub fn prepare_next_key(&self, data_dir: &Path, now_ms: u64) -> Result<NextNodeKey, NetError> {
        if let Some(next_key) = NextNodeKey::load(data_dir)? {
            return Ok(next_key);
        }
        let ca_key = self.ca_key_pem.clone().ok_or(NetError::NoCaKey)?;
        let ca = KeyAndCertificate { key: ca_key, certificate: self.ca_certificate_pem.clone() };
        let key = certificate::new_node_certificate(&ca, &self.node, now_ms)?;
        write_json(&identity_dir(data_dir).join(NEXT_KEY_FILE), &key)?;
        NextNodeKey::new(key)
    }

    /// Makes the next key the current one, and deletes the previous one.
    pub fn adopt_next_key(&mut self, data_dir: &Path, next_key: NextNodeKey) -> Result<(), NetError> {
        let dir = identity_dir(data_dir);
        let path = dir.join(RENEWED_KEY_FILE);
        std::fs::rename(dir.join(NEXT_KEY_FILE), &path).map_err(file_error(&path))?;
        self.key_pem = next_key.key.key;
        self.certificate_pem = next_key.key.certificate;
        hafen_fs::sync_parent(&path).map_err(file_error(&dir))?;
        for name in ["node.key", "node.pem"] {
            let path = dir.join(name);
            match std::fs::remove_file(&path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(file_error(&path)(error)),
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    pub fn store_keyring(&self, data_dir: &Path) -> Result<(), NetError> {
        match &self.keyring {
            Some(keyring) => write_keyring(&identity_dir(data_dir), keyring),
            None => Ok(()),
        }
    }
}

pub(super) fn read_current_key(dir: &Path) -> Result<KeyAndCertificate, NetError> {
    if let Some(renewed_key) = read_json(&dir.join(RENEWED_KEY_FILE))? {
        return Ok(renewed_key);
    }
    let certificate = read_private_file(&dir.join("node.pem"))?;
    Ok(KeyAndCertificate { key: read_private_file(&dir.join("node.key"))?, certificate })
}

pub(super) fn read_keyring(dir: &Path) -> Result<Option<Keyring>, NetError> {
    read_json(&dir.join(KEYRING_FILE))
}

pub(super) fn write_keyring(dir: &Path, keyring: &Keyring) -> Result<(), NetError> {
    write_json(&dir.join(KEYRING_FILE), keyring)
}

/// Returns None if the file does not exist. The error does not quote the file, which holds keys.
fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> Result<Option<T>, NetError> {
    if !path.try_exists().map_err(file_error(path))? {
        return Ok(None);
    }
    match serde_json::from_str(&read_private_file(path)?) {
        Ok(value) => Ok(Some(value)),
        Err(error) => Err(damaged(path, format!("unexpected content at column {}", error.column()))),
    }
}

fn write_json(path: &Path, value: &impl serde::Serialize) -> Result<(), NetError> {
    let json = serde_json::to_vec(value).expect("plain data always serialises");
    hafen_fs::replace(path, &json, FileMode::Exact(FILE_MODE)).map_err(file_error(path))
}
