//! The bytes of one record in the log file: a format byte, a checksum over key and payload, and the payload.

use crate::types::{DecodeError, EncodeError, short_digest};
use serde::{Deserialize, Serialize};

/// The first byte of every record: its format.
const RECORD_FORMAT: u8 = 1;
/// How many bytes of the SHA-256 a record carries. Protects against accidents, not against forged records.
const CHECKSUM_BYTES: usize = 8;

/// Encodes a record: format byte, checksum over key and payload, payload.
pub(super) fn encode_record<T: Serialize>(key: &[u8], value: &T) -> Result<Vec<u8>, EncodeError> {
    let payload = postcard::to_vec(value)?;
    let mut record = Vec::with_capacity(1 + CHECKSUM_BYTES + payload.len());
    record.push(RECORD_FORMAT);
    record.extend_from_slice(&checksum(key, &payload));
    record.extend_from_slice(&payload);
    Ok(record)
}

/// Why a stored record cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum RecordError {
    #[error("it is empty")]
    Empty,
    #[error("its format is {0}, this version reads {RECORD_FORMAT}")]
    UnknownFormat(u8),
    #[error("it is truncated")]
    Truncated,
    #[error("its checksum does not match")]
    WrongChecksum,
    #[error(transparent)]
    Payload(#[from] DecodeError),
}

pub(super) fn decode_record<T: for<'de> Deserialize<'de>>(key: &[u8], record: &[u8]) -> Result<T, RecordError> {
    let (format, checksum_and_payload) = record.split_first().ok_or(RecordError::Empty)?;
    if *format != RECORD_FORMAT {
        return Err(RecordError::UnknownFormat(*format));
    }
    let (stored_checksum, payload) =
        checksum_and_payload.split_at_checked(CHECKSUM_BYTES).ok_or(RecordError::Truncated)?;
    if stored_checksum != checksum(key, payload) {
        return Err(RecordError::WrongChecksum);
    }
    Ok(postcard::from_bytes(payload)?)
}

fn checksum(key: &[u8], payload: &[u8]) -> [u8; CHECKSUM_BYTES] {
    short_digest(&[&[RECORD_FORMAT], key, payload])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_refused_under_another_key_or_with_any_flipped_bit() {
        let record = encode_record(b"a", &(7_u64, "text".to_owned())).expect("encodes");
        assert_eq!(decode_record::<(u64, String)>(b"a", &record), Ok((7, "text".to_owned())));
        assert!(decode_record::<(u64, String)>(b"b", &record).is_err());
        for offset in 0..record.len() {
            let mut corrupted_record = record.clone();
            corrupted_record[offset] ^= 4;
            assert!(decode_record::<(u64, String)>(b"a", &corrupted_record).is_err(), "byte {offset}");
        }
    }
}
