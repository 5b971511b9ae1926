//! Supports UTF-16 surrogate pair escapes such as `\ud83d\ude00`. JSON uses them for characters above U+FFFF, but the
//! YAML parser refuses them.
//!
//! Before parsing, [`mask_surrogates`] replaces each surrogate escape by a private-use escape of the same length
//! (`\ue83d\uee00`), so no column changes. After parsing, [`unmask_surrogates`] restores the real character. If the
//! file already contains such private-use characters, nothing is masked and the parser reports the pair.

/// The private-use characters U+E800 to U+EFFF, which stand in for the surrogates U+D800 to U+DFFF during parsing.
const SURROGATE_PLACEHOLDER_RANGE: std::ops::RangeInclusive<char> = '\u{E800}'..='\u{EFFF}';

/// Replaces all surrogate pair escapes by private-use escapes. Returns `None` if the text has no such escapes, or
/// already contains placeholder characters.
pub fn mask_surrogates(text: &str) -> Option<String> {
    let has_pairs = ["\\ud", "\\uD"].iter().any(|prefix| text.contains(prefix));
    if !has_pairs || has_surrogate_placeholders(text) {
        return None;
    }
    let mut masked_bytes = text.as_bytes().to_vec();
    let mut offset = 0;
    while let Some(backslash_distance) = text[offset..].find('\\') {
        offset += backslash_distance;
        match (surrogate_escape_value_at(text, offset, 0xD8), surrogate_escape_value_at(text, offset + 6, 0xD8)) {
            (Some(..0x400), Some(0x400..)) => {
                // Turn `\udXXX` into `\ueXXX` by incrementing the first hex digit, in either case.
                masked_bytes[offset + 2] += 1;
                masked_bytes[offset + 8] += 1;
                offset += 12;
            }
            // Also skip the escaped character, so that the second backslash of `\\` is not taken for a new escape.
            _ => offset += 1 + text[offset + 1..].chars().next().map_or(0, char::len_utf8),
        }
    }
    String::from_utf8(masked_bytes).ok()
}

/// Reverses [`mask_surrogates`] in one parsed scalar. In double quotes a masked pair becomes the real character.
/// Elsewhere escapes are literal text, so the original escape is restored.
pub fn unmask_surrogates(text: &str, is_double_quoted: bool) -> String {
    let mut unmasked_text = String::with_capacity(text.len());
    let mut offset = 0;
    while let Some(c) = text[offset..].chars().next() {
        let next_char = text[offset + c.len_utf8()..].chars().next();
        if is_double_quoted && SURROGATE_PLACEHOLDER_RANGE.contains(&c) {
            let code_units = [c, next_char.unwrap_or(c)].map(|placeholder| (placeholder as u32 - 0x1000) as u16);
            unmasked_text.extend(char::decode_utf16(code_units).filter_map(Result::ok));
            offset += c.len_utf8() + next_char.map_or(0, char::len_utf8);
        } else if !is_double_quoted && surrogate_escape_value_at(text, offset, 0xE8).is_some() {
            unmasked_text.push_str("\\u");
            unmasked_text.push(if text.as_bytes()[offset + 2] == b'e' { 'd' } else { 'D' });
            offset += 3;
        } else {
            unmasked_text.push(c);
            offset += c.len_utf8();
        }
    }
    unmasked_text
}

/// Parses a `\uXXXX` escape at this byte offset, and returns its distance from the code point `first_high_byte << 8`.
/// Returns `None` unless the distance is below 0x800, the size of the surrogate range.
fn surrogate_escape_value_at(text: &str, offset: usize, first_high_byte: u32) -> Option<u32> {
    let digits = text.get(offset..offset + 6)?.strip_prefix("\\u")?;
    let value = u32::from_str_radix(digits, 16).ok()?;
    value.checked_sub(first_high_byte << 8).filter(|number| *number < 0x800)
}

/// Whether the text itself has placeholder characters, written directly or as escapes.
fn has_surrogate_placeholders(text: &str) -> bool {
    text.contains(|c| SURROGATE_PLACEHOLDER_RANGE.contains(&c))
        || text.match_indices("\\u").any(|(offset, _)| surrogate_escape_value_at(text, offset, 0xE8).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn surrogate_pairs_become_characters_and_other_text_stays() {
        let masked_bytes = mask_surrogates(r#"{"a": "x\ud83d\ude00", "b": "\\ud83d\\ude00"} # \uD83D\uDE00"#).unwrap();
        assert_eq!(masked_bytes, r#"{"a": "x\ue83d\uee00", "b": "\\ud83d\\ude00"} # \uE83D\uEE00"#);
        assert_eq!(unmask_surrogates("x\u{E83D}\u{EE00}ä", true), "x😀ä");
        assert_eq!(unmask_surrogates(r"x\uE83d\uee00ä", false), r"x\uD83d\ude00ä");
        assert_eq!(mask_surrogates(r#""\ud83d""#).as_deref(), Some(r#""\ud83d""#), "half a pair");
        for text in ["😀 \\u00e4", "\"\\ud83d\\ude00\" \u{E800}", r#""\ud83d\ude00 \ue900""#] {
            assert_eq!(mask_surrogates(text), None, "{text}");
        }
    }
}
