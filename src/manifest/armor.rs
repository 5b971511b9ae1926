//! Finds out who can decrypt an age file, without decrypting it.
//!
//! It reads the header of an ASCII-armored age file, and returns the key type of each recipient, or the reason why the
//! file is malformed. The format is version 1 of age (age-encryption.org/v1), whose armor is strict PEM.
//!
//! Deliberately absent: decryption. Only a key of a recipient can tell whether the header was changed.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};

const ARMOR_BEGIN: &str = "-----BEGIN AGE ENCRYPTED FILE-----";
const ARMOR_END: &str = "-----END AGE ENCRYPTED FILE-----";
const AGE_VERSION_LINE: &str = "age-encryption.org/v1";
/// The maximum number of recipients of an age-encrypted secret: enough for all nodes of a large cluster and its admins.
/// Decryption costs one curve multiplication per recipient.
pub(super) const MAX_RECIPIENTS: usize = 100;
/// The maximum size of an ASCII-armored age file. It fits the longest secret with the maximum number of recipients.
pub(super) const MAX_ARMOR_BYTES: usize = 192 * 1024;
/// The length of each line of armor except the last.
const ARMOR_LINE_LENGTH: usize = 64;
/// The minimum size of the encrypted data after an age header. Even an empty plaintext has a 16-byte nonce and a
/// 16-byte authentication tag.
const MIN_PAYLOAD_BYTES: usize = 32;
/// The age recipient type of the keys that nodes have.
pub(super) const NODE_RECIPIENT_TYPE: &str = "X25519";

/// Why no node can decrypt a secret. Each message is printed after the words "the secret `NAME`".
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ArmorError {
    #[error("is longer than {} KiB", MAX_ARMOR_BYTES / 1024)]
    TooLong,
    #[error("does not begin with `{ARMOR_BEGIN}`")]
    MissingBeginMarker,
    #[error("does not end with `{ARMOR_END}`")]
    MissingEndMarker,
    #[error("has lines of the wrong length; part of it is missing")]
    WrongLineLength,
    #[error("contains characters that are not base64")]
    InvalidBase64,
    #[error("is not an age file: its header cannot be read")]
    InvalidHeader,
    #[error("is encrypted with a passphrase, but nodes can only decrypt with their keys")]
    PassphraseEncrypted,
    #[error("cannot be decrypted by any node: its recipients are post-quantum keys")]
    OnlyPostQuantumKeys,
    #[error("cannot be decrypted by any node: its recipients are {}", .kinds.join(", "))]
    NoNodeRecipient { kinds: Vec<String> },
    #[error("has {count} recipients; the limit is {MAX_RECIPIENTS}")]
    TooManyRecipients { count: usize },
}

impl ArmorError {
    /// The help text that tells the user how to fix this error.
    pub fn help(&self) -> &'static str {
        match self {
            Self::TooLong
            | Self::MissingBeginMarker
            | Self::MissingEndMarker
            | Self::WrongLineLength
            | Self::InvalidBase64
            | Self::InvalidHeader => "encrypt it again: `age --armor -r RECIPIENT`, and paste all of it below `age: |`",
            Self::PassphraseEncrypted => "encrypt it for the nodes that need it: `age --armor -r RECIPIENT`",
            Self::OnlyPostQuantumKeys => {
                "age cannot combine post-quantum keys with node keys; create a compatible key with `hafen keygen \
                 --file ~/hafen.key`"
            }
            Self::NoNodeRecipient { .. } => {
                "encrypt it for the nodes, too: `hafen keygen` on a node prints its recipient (`age1…`)"
            }
            Self::TooManyRecipients { .. } => "encrypt it only for the nodes that need it",
        }
    }
}

/// The type of each recipient of an ASCII-armored age file, such as `X25519`. Fails if the file is malformed or has no
/// recipient that could be a node.
pub(super) fn recipient_kinds(text: &str) -> Result<Vec<String>, ArmorError> {
    let recipient_types = parse_header(&dearmor(text)?).ok_or(ArmorError::InvalidHeader)?;
    if recipient_types.iter().any(|kind| kind == "scrypt") {
        return Err(ArmorError::PassphraseEncrypted);
    }
    if recipient_types.iter().all(|kind| kind.starts_with("mlkem")) {
        return Err(ArmorError::OnlyPostQuantumKeys);
    }
    if !recipient_types.iter().any(|kind| kind == NODE_RECIPIENT_TYPE) {
        return Err(ArmorError::NoNodeRecipient { kinds: recipient_types });
    }
    if recipient_types.len() > MAX_RECIPIENTS {
        return Err(ArmorError::TooManyRecipients { count: recipient_types.len() });
    }
    Ok(recipient_types)
}

/// Removes space around the armor and at the ends of its lines, so that the same secret always gives the same text.
pub(super) fn normalize(text: &str) -> String {
    text.trim().lines().map(|line| line.trim_end().to_owned() + "\n").collect()
}

fn dearmor(text: &str) -> Result<Vec<u8>, ArmorError> {
    if text.len() > MAX_ARMOR_BYTES {
        return Err(ArmorError::TooLong);
    }
    let lines: Vec<&str> = text.trim().lines().map(str::trim_end).collect();
    let base64_lines = match lines.as_slice() {
        [first, base64_lines @ .., last] if *first == ARMOR_BEGIN && *last == ARMOR_END => base64_lines,
        [first, ..] if *first == ARMOR_BEGIN => return Err(ArmorError::MissingEndMarker),
        _ => return Err(ArmorError::MissingBeginMarker),
    };
    let full_lines = base64_lines.split_last().map_or(&[][..], |(_, full_lines)| full_lines);
    if base64_lines.is_empty() || full_lines.iter().any(|line| line.len() != ARMOR_LINE_LENGTH) {
        return Err(ArmorError::WrongLineLength);
    }
    STANDARD.decode(base64_lines.concat()).map_err(|_| ArmorError::InvalidBase64)
}

/// Parses an age header, and returns the type (the first word) of each recipient stanza. Returns `None` if the header
/// is invalid or no payload follows it.
fn parse_header(bytes: &[u8]) -> Option<Vec<String>> {
    let mut unread_bytes = bytes;

    if take_line(&mut unread_bytes)? != AGE_VERSION_LINE {
        return None;
    }
    let mut recipient_types = Vec::new();
    loop {
        let line = take_line(&mut unread_bytes)?;
        if let Some(mac) = line.strip_prefix("--- ") {
            STANDARD_NO_PAD.decode(mac).ok()?;
            return (!recipient_types.is_empty() && unread_bytes.len() >= MIN_PAYLOAD_BYTES).then_some(recipient_types);
        }
        recipient_types.push(line.strip_prefix("-> ")?.split(' ').next()?.to_owned());
        // The body of a stanza ends with the first line that is shorter than a full line.
        while take_line(&mut unread_bytes)?.len() == ARMOR_LINE_LENGTH {}
    }
}

/// Removes the first line from the bytes, and returns it without its line feed.
fn take_line<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let line_len = bytes.iter().position(|byte| *byte == b'\n')?;
    let (line, remainder) = bytes.split_at(line_len);
    *bytes = &remainder[1..];
    std::str::from_utf8(line).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn armor(header: &str, payload_bytes: usize) -> String {
        let mut bytes = header.as_bytes().to_vec();
        bytes.extend(vec![7; payload_bytes]);
        let text = STANDARD.encode(bytes);
        let lines: Vec<&str> =
            text.as_bytes().chunks(ARMOR_LINE_LENGTH).map(|line| std::str::from_utf8(line).unwrap()).collect();
        format!("{ARMOR_BEGIN}\n{}\n{ARMOR_END}\n", lines.join("\n"))
    }

    const X25519_STANZA: &str = "-> X25519 share\nYm9keQ\n";
    const MAC_LINE: &str = "--- bWFj\n";

    #[test]
    fn recipients_are_counted_and_named_by_their_kinds() {
        let ssh_stanza = "-> ssh-ed25519 abc share\nYm9keQ\n";
        let text = armor(&format!("{AGE_VERSION_LINE}\n{X25519_STANZA}{ssh_stanza}{MAC_LINE}"), 40);
        assert_eq!(recipient_kinds(&text).unwrap(), ["X25519", "ssh-ed25519"]);
        assert_eq!(recipient_kinds(&text.replace('\n', "\r\n")).unwrap().len(), 2);
    }

    fn armor_with_stanzas(stanzas: &str) -> String {
        armor(&format!("{AGE_VERSION_LINE}\n{stanzas}{MAC_LINE}"), 40)
    }

    #[test]
    fn files_that_no_node_can_decrypt_are_refused_with_a_reason() {
        let valid_armor = armor_with_stanzas(X25519_STANZA);
        for (text, expected) in [
            (armor_with_stanzas("-> scrypt salt 18\nYm9keQ\n"), ArmorError::PassphraseEncrypted),
            (
                armor_with_stanzas("-> ssh-ed25519 a b\nYm9keQ\n"),
                ArmorError::NoNodeRecipient { kinds: vec!["ssh-ed25519".into()] },
            ),
            (
                armor_with_stanzas(&X25519_STANZA.repeat(MAX_RECIPIENTS + 1)),
                ArmorError::TooManyRecipients { count: 101 },
            ),
            (armor_with_stanzas(""), ArmorError::InvalidHeader),
            (armor(&format!("{AGE_VERSION_LINE}\n{X25519_STANZA}{MAC_LINE}"), 31), ArmorError::InvalidHeader),
            (armor(&format!("{AGE_VERSION_LINE}\n{X25519_STANZA}"), 40), ArmorError::InvalidHeader),
            (armor(&format!("age-encryption.org/v9\n{X25519_STANZA}{MAC_LINE}"), 40), ArmorError::InvalidHeader),
            (valid_armor.replace(ARMOR_END, ""), ArmorError::MissingEndMarker),
            (valid_armor.replace(ARMOR_BEGIN, ""), ArmorError::MissingBeginMarker),
            (valid_armor.replacen("YWdl", "YW l", 1), ArmorError::InvalidBase64),
            (valid_armor.replacen("YWdl", "", 1), ArmorError::WrongLineLength),
            (format!("{ARMOR_BEGIN}\n{ARMOR_END}"), ArmorError::WrongLineLength),
            (format!("{ARMOR_BEGIN}\n{}\n{ARMOR_END}", "A".repeat(MAX_ARMOR_BYTES)), ArmorError::TooLong),
            ("hunter2".into(), ArmorError::MissingBeginMarker),
            (String::new(), ArmorError::MissingBeginMarker),
        ] {
            assert_eq!(recipient_kinds(&text), Err(expected));
        }
    }
}
