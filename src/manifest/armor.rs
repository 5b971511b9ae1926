//! Finds out who can decrypt an age file, without decrypting it.
//!
//! Input → output: an age file in ASCII armor → the kinds of its recipients, one for each; or the fault in the file.
//! Rules: the age file encryption format, version 1 (age-encryption.org/v1), and its armor, which is strict PEM.
//!
//! Deliberately absent: decryption. Only a key of a recipient can tell whether the header was changed.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};

const ARMOR_BEGIN: &str = "-----BEGIN AGE ENCRYPTED FILE-----";
const ARMOR_END: &str = "-----END AGE ENCRYPTED FILE-----";
const AGE_VERSION_LINE: &str = "age-encryption.org/v1";
/// The most recipients: enough for each node of a large cluster and its admins. A node that decrypts the secret needs
/// one curve multiplication for each recipient.
pub(super) const MAX_RECIPIENTS: usize = 100;
/// The longest armor: enough for the longest secret with the most recipients.
pub(super) const MAX_ARMOR_BYTES: usize = 192 * 1024;
/// The length of each line of armor except the last.
const ARMOR_LINE_LENGTH: usize = 64;
/// The shortest payload: a nonce and the authentication tag of an empty text.
const MIN_PAYLOAD_BYTES: usize = 32;
/// The kind of the nodes' own keys.
pub(super) const NODE_KEY_KIND: &str = "X25519";

/// The kinds of keys that can decrypt this file.
///
/// # Errors
///
/// The fault, and a suggestion.
pub(super) fn recipient_kinds(text: &str) -> Result<Vec<String>, (String, String)> {
    let reencrypt_help =
        || "encrypt it again: `age --armor -r RECIPIENT`, and paste all of it below `age: |`".to_owned();
    let bytes = dearmor(text).map_err(|message| (message, reencrypt_help()))?;
    let kinds = parse_header(&bytes)
        .ok_or_else(|| ("is no age file: its header cannot be read".to_owned(), reencrypt_help()))?;
    if kinds.iter().any(|kind| kind == "scrypt") {
        let help = "encrypt it for the nodes that need it: `age --armor -r RECIPIENT`".to_owned();
        return Err(("is encrypted with a passphrase, which no node has".to_owned(), help));
    }
    if kinds.iter().all(|kind| kind.starts_with("mlkem")) {
        let help = "age does not mix these with the keys of nodes: `hafen keygen --file ~/hafen.key` makes you one of their kind";
        return Err(("is encrypted for no node: its recipients are post-quantum keys".to_owned(), help.to_owned()));
    }
    if !kinds.iter().any(|kind| kind == NODE_KEY_KIND) {
        let help = "encrypt it for the nodes, too: `hafen keygen` on a node prints its recipient (`age1…`)".to_owned();
        return Err((format!("is encrypted for no node: its recipients are {}", kinds.join(", ")), help));
    }
    if kinds.len() > MAX_RECIPIENTS {
        let help = "encrypt it for the nodes that need it alone".to_owned();
        return Err((format!("has {} recipients; {MAX_RECIPIENTS} are allowed", kinds.len()), help));
    }
    Ok(kinds)
}

/// Removes space around the armor and at the ends of its lines, so that the same secret always gives the same text.
pub(super) fn normalize(text: &str) -> String {
    text.trim().lines().map(|line| line.trim_end().to_owned() + "\n").collect()
}

fn dearmor(text: &str) -> Result<Vec<u8>, String> {
    if text.len() > MAX_ARMOR_BYTES {
        return Err(format!("is longer than {} KiB", MAX_ARMOR_BYTES / 1024));
    }
    let lines: Vec<&str> = text.trim().lines().map(str::trim_end).collect();
    let base64_lines = match lines.as_slice() {
        [first, base64_lines @ .., last] if *first == ARMOR_BEGIN && *last == ARMOR_END => base64_lines,
        [first, ..] if *first == ARMOR_BEGIN => return Err(format!("does not end with `{ARMOR_END}`")),
        _ => return Err(format!("does not begin with `{ARMOR_BEGIN}`")),
    };
    let full_lines = base64_lines.split_last().map_or(&[][..], |(_, full_lines)| full_lines);
    if base64_lines.is_empty() || full_lines.iter().any(|line| line.len() != ARMOR_LINE_LENGTH) {
        return Err("has lines of a wrong length: something is missing".to_owned());
    }
    STANDARD.decode(base64_lines.concat()).map_err(|_| "has characters that are no base64".to_owned())
}

/// The first word of every stanza. None: this is no valid header, or no payload follows.
fn parse_header(bytes: &[u8]) -> Option<Vec<String>> {
    let mut rest = bytes;
    let mut next_line = || {
        let end = rest.iter().position(|byte| *byte == b'\n')?;
        let (line, after) = rest.split_at(end);
        rest = &after[1..];
        std::str::from_utf8(line).ok()
    };
    if next_line()? != AGE_VERSION_LINE {
        return None;
    }
    let mut kinds = Vec::new();
    loop {
        let text = next_line()?;
        if let Some(mac) = text.strip_prefix("--- ") {
            STANDARD_NO_PAD.decode(mac).ok()?;
            return (!kinds.is_empty() && rest.len() >= MIN_PAYLOAD_BYTES).then_some(kinds);
        }
        kinds.push(text.strip_prefix("-> ")?.split(' ').next()?.to_owned());
        // The body of a stanza ends with the first line that is shorter than a full line.
        while next_line()?.len() == ARMOR_LINE_LENGTH {}
    }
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
        let ssh = "-> ssh-ed25519 abc share\nYm9keQ\n";
        let text = armor(&format!("{AGE_VERSION_LINE}\n{X25519_STANZA}{ssh}{MAC_LINE}"), 40);
        assert_eq!(recipient_kinds(&text).unwrap(), ["X25519", "ssh-ed25519"]);
        assert_eq!(recipient_kinds(&text.replace('\n', "\r\n")).unwrap().len(), 2);
    }

    #[test]
    fn files_that_no_node_can_decrypt_are_refused_with_a_reason() {
        let with_stanzas = |stanzas: &str| armor(&format!("{AGE_VERSION_LINE}\n{stanzas}{MAC_LINE}"), 40);
        let good = with_stanzas(X25519_STANZA);
        for (text, expected) in [
            (with_stanzas("-> scrypt salt 18\nYm9keQ\n"), "is encrypted with a passphrase"),
            (with_stanzas("-> ssh-ed25519 a b\nYm9keQ\n"), "for no node: its recipients are ssh-ed25519"),
            (with_stanzas(&X25519_STANZA.repeat(MAX_RECIPIENTS + 1)), "has 101 recipients"),
            (with_stanzas(""), "is no age file"),
            (armor(&format!("{AGE_VERSION_LINE}\n{X25519_STANZA}{MAC_LINE}"), 31), "is no age file"),
            (armor(&format!("{AGE_VERSION_LINE}\n{X25519_STANZA}"), 40), "is no age file"),
            (armor(&format!("age-encryption.org/v9\n{X25519_STANZA}{MAC_LINE}"), 40), "is no age file"),
            (good.replace(ARMOR_END, ""), "does not end with"),
            (good.replace(ARMOR_BEGIN, ""), "does not begin with"),
            (good.replacen("YWdl", "YW l", 1), "no base64"),
            (good.replacen("YWdl", "", 1), "lines of a wrong length"),
            (format!("{ARMOR_BEGIN}\n{ARMOR_END}"), "lines of a wrong length"),
            (format!("{ARMOR_BEGIN}\n{}\n{ARMOR_END}", "A".repeat(MAX_ARMOR_BYTES)), "is longer than 192 KiB"),
            ("hunter2".into(), "does not begin with"),
            (String::new(), "does not begin with"),
        ] {
            let (message, _) = recipient_kinds(&text).unwrap_err();
            assert!(message.contains(expected), "{message} / {expected}");
        }
    }
}
