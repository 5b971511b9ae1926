//! Decrypts one value of a SOPS file.
//!
//! The value is taken from a [`SopsDocument`] and decrypted with this node's [`AgeKeys`]. The format is that of
//! getsops/sops. The data key is encrypted with age for each recipient. Every value is encrypted with AES-256-GCM and a
//! nonce of 32 bytes, and bound to its path of keys in the document. An authentication code over all values (SHA-512,
//! encrypted in the same way and bound to the time of the last change) shows whether a value was added, removed or
//! exchanged.
//!
//! Invariant: if the authentication code does not match, no value of the file is returned.

use super::{AgeKeys, DecryptError, SopsValueError};
use aes_gcm::aead::consts::U32;
use aes_gcm::aead::{AeadInOut, KeyInit};
use aes_gcm::aes::Aes256;
use aes_gcm::{AesGcm, Nonce, Tag};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hafen_model::{SopsDocument, SopsRecipient, SopsText};
use sha2::{Digest as _, Sha256, Sha512};
use std::fmt::Write;
use zeroize::Zeroizing;

pub(super) type Cipher = AesGcm<Aes256, U32>;

pub(super) const KEY_BYTES: usize = 32;
pub(super) const NONCE_BYTES: usize = 32;
/// With the SOPS option `mac_only_encrypted`, the input of the MAC begins with the SHA-256 of these bytes. SOPS calls
/// that hash `MACOnlyEncryptedInitialization`.
const SOPS_MAC_ONLY_ENCRYPTED_SEED: &[u8] = b"sops";

/// Decrypts the value under `key` in a SOPS file. Returns None if the file is not encrypted for this node.
pub(crate) fn decrypt_value(
    document: &SopsDocument,
    key: &str,
    keys: &AgeKeys,
) -> Result<Option<Zeroizing<Vec<u8>>>, DecryptError> {
    let Some(data_key) = decrypt_data_key(&document.recipients, keys)? else { return Ok(None) };
    let cipher = Cipher::new_from_slice(&data_key).map_err(|_| DecryptError::WrongSopsDataKeyLength)?;
    let mut mac = Sha512::new();
    if document.mac_only_encrypted {
        mac.update(Sha256::digest(SOPS_MAC_ONLY_ENCRYPTED_SEED));
    }
    let mut requested_value = None;
    for value in &document.values {
        match &value.text {
            SopsText::Clear(text) if !document.mac_only_encrypted => mac.update(text.as_bytes()),
            SopsText::Clear(_) => {}
            SopsText::Sealed(text) => {
                let plaintext = decrypt(&cipher, text, &value.associated_data)
                    .map_err(|cause| DecryptError::UndecryptableSopsValue { key: value.key.clone(), cause })?;
                mac.update(&*plaintext);
                if value.key == key {
                    requested_value = Some(plaintext);
                }
            }
        }
    }
    let stored_mac = decrypt(&cipher, &document.mac, &document.last_modified)
        .map_err(|cause| DecryptError::UndecryptableSopsValue { key: "sops.mac".to_owned(), cause })?;
    if *stored_mac != format_mac(&mac.finalize()).as_bytes() {
        return Err(DecryptError::MacMismatch);
    }
    requested_value.map(Some).ok_or_else(|| DecryptError::NoSuchSopsValue { key: key.to_owned() })
}

pub(super) fn format_mac(digest: &[u8]) -> String {
    let mut text = String::new();
    for byte in digest {
        // Writing to a String does not fail.
        let _ = write!(text, "{byte:02X}");
    }
    text
}

pub(super) fn decrypt_data_key(
    recipients: &[SopsRecipient],
    keys: &AgeKeys,
) -> Result<Option<Zeroizing<Vec<u8>>>, DecryptError> {
    for recipient in recipients {
        let data_key = keys.decrypt(&recipient.armor).map_err(|cause| DecryptError::UndecryptableSopsDataKey {
            recipient: recipient.recipient.clone(),
            cause: Box::new(cause),
        })?;
        match data_key {
            Some(key) if key.len() == KEY_BYTES => return Ok(Some(key)),
            Some(_) => return Err(DecryptError::WrongSopsDataKeyLength),
            None => {}
        }
    }
    Ok(None)
}

/// Decrypts a text of the form `ENC[AES256_GCM,data:…,iv:…,tag:…,type:…]`.
fn decrypt(cipher: &Cipher, text: &str, associated_data: &str) -> Result<Zeroizing<Vec<u8>>, SopsValueError> {
    let data = decode_field(text, "data").ok_or(SopsValueError::Malformed)?;
    let nonce = decode_field(text, "iv").ok_or(SopsValueError::Malformed)?;
    let tag = decode_field(text, "tag").ok_or(SopsValueError::Malformed)?;
    let nonce = Nonce::try_from(nonce.as_slice()).map_err(|_| SopsValueError::WrongNonceOrTagLength)?;
    let tag = Tag::try_from(tag.as_slice()).map_err(|_| SopsValueError::WrongNonceOrTagLength)?;
    let mut plaintext = Zeroizing::new(data);
    cipher
        .decrypt_inout_detached(&nonce, associated_data.as_bytes(), plaintext.as_mut_slice().into(), &tag)
        .map_err(|_| SopsValueError::GcmAuthenticationFailed)?;
    Ok(plaintext)
}

/// One field of an encrypted value, decoded from Base64.
fn decode_field(text: &str, name: &str) -> Option<Vec<u8>> {
    let fields = text.strip_prefix("ENC[AES256_GCM,")?.strip_suffix(']')?;
    let encoded = fields.split(',').find_map(|field| field.strip_prefix(name)?.strip_prefix(':'))?;
    STANDARD.decode(encoded).ok()
}
