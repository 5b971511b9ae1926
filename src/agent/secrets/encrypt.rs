//! Encrypts a secret for the nodes, in the format of SOPS that [`sops`] describes.
//!
//! The value is encrypted once, with a random data key. Only that key is encrypted for each recipient. So the
//! recipients can change while the encrypted value stays the same, and no service is restarted.

use super::sops::{self, Cipher, KEY_BYTES, NONCE_BYTES};
use super::{AgeKeys, DecryptError};
use aes_gcm::aead::{AeadInOut, KeyInit};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use hafen_model::{SopsDocument, SopsRecipient, SopsText, SopsValue};
use ring::rand::{SecureRandom, SystemRandom};
use sha2::{Digest as _, Sha512};
use zeroize::Zeroizing;

/// The random bytes of a generated password, which make 32 characters.
const PASSWORD_BYTES: usize = 24;

/// A public key of the form `age1…`.
#[expect(deprecated, reason = "the keys of existing clusters have this form")]
type Recipient = age::x25519::Recipient;

/// The plain text of a secret. Its memory is wiped when it is dropped.
pub type SecretValue = Zeroizing<String>;

/// Why a secret cannot be encrypted.
#[derive(Debug, thiserror::Error)]
pub enum EncryptError {
    #[error("`{recipient}` is not a public age key of the form `age1…`")]
    InvalidRecipient { recipient: String },
    #[error("the operating system provides no random numbers")]
    NoRandomNumbers,
    #[error("the value is too long for AES-GCM")]
    TooLong,
    #[error(transparent)]
    Age(#[from] age::EncryptError),
    #[error(transparent)]
    Decrypt(#[from] DecryptError),
}

/// A password of letters, digits, `-` and `_`, which needs no quoting in any file format.
pub fn generate_password() -> Result<SecretValue, EncryptError> {
    Ok(Zeroizing::new(URL_SAFE_NO_PAD.encode(random_bytes::<PASSWORD_BYTES>()?)))
}

pub fn is_valid_recipient(text: &str) -> bool {
    text.parse::<Recipient>().is_ok()
}

/// A SOPS document whose only value is `value`, under `key`. `last_modified` is a time in the format of RFC 3339.
pub fn encrypt_value(
    key: &str,
    value: &str,
    recipients: &[String],
    last_modified: &str,
) -> Result<SopsDocument, EncryptError> {
    let data_key = random_bytes::<KEY_BYTES>()?;
    let cipher = Cipher::new((&*data_key).into());
    let associated_data = format!("{key}:");
    let text = SopsText::Sealed(encrypt_text(&cipher, value, &associated_data)?);
    let mac = sops::format_mac(&Sha512::digest(value));
    Ok(SopsDocument {
        values: vec![SopsValue { key: key.to_owned(), associated_data, text }],
        mac: encrypt_text(&cipher, &mac, last_modified)?,
        last_modified: last_modified.to_owned(),
        mac_only_encrypted: false,
        recipients: encrypt_data_key(&*data_key, recipients)?,
    })
}

/// Encrypts the data key of a SOPS file for other recipients. Returns `None` if `keys` cannot decrypt it.
pub fn reencrypt_data_key(
    encrypted_keys: &[SopsRecipient],
    keys: &AgeKeys,
    recipients: &[String],
) -> Result<Option<Vec<SopsRecipient>>, EncryptError> {
    let Some(data_key) = sops::decrypt_data_key(encrypted_keys, keys)? else { return Ok(None) };
    Ok(Some(encrypt_data_key(&data_key, recipients)?))
}

fn encrypt_data_key(data_key: &[u8], recipients: &[String]) -> Result<Vec<SopsRecipient>, EncryptError> {
    let mut encrypted_keys = Vec::new();
    for recipient in recipients {
        let Ok(public_key) = recipient.parse::<Recipient>() else {
            return Err(EncryptError::InvalidRecipient { recipient: recipient.clone() });
        };
        let armor = age::encrypt_and_armor(&public_key, data_key)?;
        encrypted_keys.push(SopsRecipient { recipient: recipient.clone(), armor });
    }
    Ok(encrypted_keys)
}

fn encrypt_text(cipher: &Cipher, text: &str, associated_data: &str) -> Result<String, EncryptError> {
    let nonce = random_bytes::<NONCE_BYTES>()?;
    let mut data = Zeroizing::new(text.as_bytes().to_vec());
    let tag = cipher
        .encrypt_inout_detached((&*nonce).into(), associated_data.as_bytes(), data.as_mut_slice().into())
        .map_err(|_| EncryptError::TooLong)?;
    let (data, nonce, tag) = (STANDARD.encode(&*data), STANDARD.encode(*nonce), STANDARD.encode(tag));
    Ok(format!("ENC[AES256_GCM,data:{data},iv:{nonce},tag:{tag},type:str]"))
}

pub(super) fn random_bytes<const LENGTH: usize>() -> Result<Zeroizing<[u8; LENGTH]>, EncryptError> {
    let mut bytes = Zeroizing::new([0; LENGTH]);
    SystemRandom::new().fill(&mut *bytes).map_err(|_| EncryptError::NoRandomNumbers)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::secrets::generate_key;

    #[test]
    fn a_new_recipient_reads_the_unchanged_value_and_a_dropped_one_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let [old_keys, new_keys] = ["old", "new"].map(|name| generate_key(&dir.path().join(name), false).unwrap());
        let read = |document: &SopsDocument, keys: &AgeKeys| {
            let value = sops::decrypt_value(document, "value", keys).unwrap();
            value.map(|bytes| String::from_utf8(bytes.to_vec()).unwrap())
        };
        let value = "two\nlines: \"ä\"";
        let mut document = encrypt_value("value", value, &old_keys.recipients(), "2026-01-02T03:04:05Z").unwrap();
        assert_eq!((read(&document, &old_keys), read(&document, &new_keys)), (Some(value.to_owned()), None));

        let recipients = new_keys.recipients();
        assert_eq!(reencrypt_data_key(&document.recipients, &new_keys, &recipients).unwrap(), None);
        document.recipients = reencrypt_data_key(&document.recipients, &old_keys, &recipients).unwrap().unwrap();
        assert_eq!((read(&document, &old_keys), read(&document, &new_keys)), (None, Some(value.to_owned())));
    }
}
