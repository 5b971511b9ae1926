//! String helpers: decoding files from any operating system, quoting, and finding Unicode characters that look like
//! others.

pub mod error;
pub mod excerpt;
pub mod names;
pub mod output;
pub(crate) mod parse_error;
pub mod redact;
pub mod suggest;
pub mod url;

use std::fmt;

/// Decodes UTF-8, or UTF-16 with a byte order mark. Removes byte order marks at the start of lines, and converts all
/// line endings to `\n`. Returns `None` if the bytes are not valid text.
pub fn decode(bytes: Vec<u8>) -> Option<String> {
    let mut text = match bytes.as_slice() {
        [0xFF, 0xFE, after_bom @ ..] => decode_utf16(after_bom, u16::from_le_bytes)?,
        [0xFE, 0xFF, after_bom @ ..] => decode_utf16(after_bom, u16::from_be_bytes)?,
        _ => String::from_utf8(bytes).ok()?,
    };
    // Fast path: most files contain neither `\r` nor a byte order mark, and some files are large.
    if memchr::memchr2(b'\r', "\u{FEFF}".as_bytes()[0], text.as_bytes()).is_none() {
        return Some(text);
    }
    if text.starts_with('\u{FEFF}') {
        text.remove(0);
    }
    // Files that were concatenated with `cat` can have a byte order mark at the start of any line.
    Some(text.replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{FEFF}", "\n"))
}

fn decode_utf16(bytes: &[u8], to_code_unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (pairs, []) = bytes.as_chunks::<2>() else { return None };
    char::decode_utf16(pairs.iter().map(|pair| to_code_unit(*pair))).collect::<Result<String, _>>().ok()
}

/// A text as one word for a shell, quoted as Python's `shlex.quote` does it.
pub fn shell_word(text: &str) -> String {
    let is_plain_word = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "_@%+=:,./-".contains(c));
    if is_plain_word { text.to_owned() } else { format!("'{}'", text.replace('\'', r#"'"'"'"#)) }
}

/// Puts a string in double quotes, so that it is valid in JSON and in YAML. Characters that YAML forbids are escaped.
pub fn quoted(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    for c in serde_json::Value::from(text).to_string().chars() {
        if matches!(c, '\u{7F}'..='\u{9F}' | '\u{FEFF}' | '\u{FFFE}' | '\u{FFFF}') {
            quoted += &format!("\\u{:04x}", c as u32);
        } else {
            quoted.push(c);
        }
    }
    quoted
}

/// A Unicode character that is invisible or looks like an ASCII character. Such characters come with text copied from
/// word processors and web pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfusableChar {
    /// The position in the text, in characters from 1.
    pub position: usize,
    pub character: char,
    description: &'static str,
}

impl fmt::Display for ConfusableChar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "character {} is U+{:04X}, which {}", self.position, self.character as u32, self.description)
    }
}

/// The first confusable character of a text.
pub fn first_confusable(text: &str) -> Option<ConfusableChar> {
    if text.is_ascii() {
        return None;
    }
    let mut previous_char = ' ';
    for (position, (offset, character)) in (1..).zip(text.char_indices()) {
        let next_char = text[offset + character.len_utf8()..].chars().next().unwrap_or(' ');
        if let Some(description) = describe_confusable(previous_char, character, next_char) {
            return Some(ConfusableChar { position, character, description });
        }
        previous_char = character;
    }
    None
}

/// Says why a character is confusing. Returns `None` if it is harmless, such as a typographic apostrophe in a word or a
/// dash between two words.
fn describe_confusable(previous_char: char, character: char, next_char: char) -> Option<&'static str> {
    match character {
        '\u{AD}' | '\u{61C}' | '\u{180E}' | '\u{FEFF}' => Some("is invisible"),
        '\u{200B}'..='\u{200F}' | '\u{202A}'..='\u{202E}' | '\u{2060}'..='\u{2069}' => Some("is invisible"),
        '\u{2018}'..='\u{201F}' if !(previous_char.is_alphanumeric() && next_char.is_alphanumeric()) => {
            Some("is not an ASCII quote")
        }
        '\u{2010}'..='\u{2015}' | '\u{2212}' if previous_char.is_whitespace() && !next_char.is_whitespace() => {
            Some("is not an ASCII hyphen (`-`)")
        }
        other if !other.is_ascii() && other.is_whitespace() => Some("looks like a space"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn byte_order_marks_encodings_and_line_ends_decode_to_the_same_text() {
        let text = "<a>\n<ä/>\n𝄞\n";
        let utf16 = |to_code_unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
            "\u{FEFF}".encode_utf16().chain(text.encode_utf16()).flat_map(to_code_unit).collect()
        };
        let encodings = [
            text.as_bytes().to_vec(),
            format!("\u{FEFF}{text}").into_bytes(),
            text.replace('\n', "\r\n").into_bytes(),
            text.replace('\n', "\r").into_bytes(),
            text.replace("\n<", "\r\n\u{FEFF}<").into_bytes(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ];
        for bytes in encodings {
            assert_eq!(decode(bytes.clone()).as_deref(), Some(text), "{bytes:x?}");
        }
    }

    #[test]
    fn quoting_escapes_characters_that_yaml_forbids() {
        assert_eq!(quoted("a\"\n\u{7F}\u{85}\u{9F}\u{A0}ä"), "\"a\\\"\\n\\u007f\\u0085\\u009f\u{A0}ä\"");
        assert_eq!(quoted("\u{FEFF}\u{FFFE}\u{FFFF}\u{FFFD}"), "\"\\ufeff\\ufffe\\uffff\u{FFFD}\"");
        let all_chars: String = ('\0'..='\u{FFFF}').collect();
        assert_eq!(serde_json::from_str::<String>(&quoted(&all_chars)).unwrap(), all_chars);
    }

    #[test]
    fn confusable_characters_are_found_and_ordinary_unicode_is_accepted() {
        let descriptions =
            ["40\u{A0}s", "ä\u{200B}", "“on”", "-a –o"].map(|text| format!("{}\n", first_confusable(text).unwrap()));
        expect![[r#"
            character 3 is U+00A0, which looks like a space
            character 2 is U+200B, which is invisible
            character 1 is U+201C, which is not an ASCII quote
            character 4 is U+2013, which is not an ASCII hyphen (`-`)
        "#]]
        .assert_eq(&descriptions.concat());
        for text in ["", "a b-c 'd'", "l’été – à 5 €", "Größe", "データ", "9–17"] {
            assert_eq!(first_confusable(text), None, "{text}");
        }
    }

    #[test]
    fn invalid_text_decodes_to_none() {
        let invalid_encodings: [&[u8]; 3] = [b"\xFF\xFEa", b"\xFF\xFE\x00\xD8", b"a\x80"];
        assert!(invalid_encodings.into_iter().all(|bytes| decode(bytes.to_vec()).is_none()));
        assert_eq!(decode(Vec::new()).as_deref(), Some(""));
    }
}
