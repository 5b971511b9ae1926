//! Pairs of escapes such as `\ud83d\ude00`, with which JSON writes a character above U+FFFF. The parser refuses them.
//!
//! [`mask_surrogates`] makes each half an escape for a private character (`\ue83d\uee00`) before the text is parsed, so
//! no column changes. [`unmask_surrogates`] puts the character into the text that was read. If the file has such
//! private characters itself, nothing is replaced, and the parser names the pair.

/// The private characters that stand for halves: U+E800 to U+EFFF for U+D800 to U+DFFF.
const PLACEHOLDER_RANGE: std::ops::RangeInclusive<char> = '\u{E800}'..='\u{EFFF}';

/// Replaces all pairs. None: there is nothing to replace.
pub fn mask_surrogates(text: &str) -> Option<String> {
    let has_pairs = ["\\ud", "\\uD"].iter().any(|prefix| text.contains(prefix));
    if !has_pairs || has_placeholders(text) {
        return None;
    }
    let mut masked = text.as_bytes().to_vec();
    let mut offset = 0;
    while let Some(distance) = text[offset..].find('\\') {
        offset += distance;
        match (surrogate_at(text, offset, 0xD8), surrogate_at(text, offset + 6, 0xD8)) {
            (Some(..0x400), Some(0x400..)) => {
                // `d` becomes `e`, and `D` becomes `E`.
                masked[offset + 2] += 1;
                masked[offset + 8] += 1;
                offset += 12;
            }
            // The character after a backslash does not begin an escape.
            _ => offset += 1 + text[offset + 1..].chars().next().map_or(0, char::len_utf8),
        }
    }
    String::from_utf8(masked).ok()
}

/// Restores the masked pairs. Only in double quotes do they stand for a character; elsewhere they are plain text.
pub fn unmask_surrogates(text: &str, is_double_quoted: bool) -> String {
    let mut unmasked = String::with_capacity(text.len());
    let mut offset = 0;
    while let Some(c) = text[offset..].chars().next() {
        let next = text[offset + c.len_utf8()..].chars().next();
        if is_double_quoted && PLACEHOLDER_RANGE.contains(&c) {
            let code_units = [c, next.unwrap_or(c)].map(|placeholder| (placeholder as u32 - 0x1000) as u16);
            unmasked.extend(char::decode_utf16(code_units).filter_map(Result::ok));
            offset += c.len_utf8() + next.map_or(0, char::len_utf8);
        } else if !is_double_quoted && surrogate_at(text, offset, 0xE8).is_some() {
            unmasked.push_str("\\u");
            unmasked.push(if text.as_bytes()[offset + 2] == b'e' { 'd' } else { 'D' });
            offset += 3;
        } else {
            unmasked.push(c);
            offset += c.len_utf8();
        }
    }
    unmasked
}

/// Reads the escape `\uXXXX` at this place, if it is in the 2,048 characters that begin at `first_high_byte` times 256,
/// and returns its position among them.
fn surrogate_at(text: &str, offset: usize, first_high_byte: u32) -> Option<u32> {
    let digits = text.get(offset..offset + 6)?.strip_prefix("\\u")?;
    let value = u32::from_str_radix(digits, 16).ok()?;
    value.checked_sub(first_high_byte << 8).filter(|number| *number < 0x800)
}

/// Whether the text itself has placeholder characters, written directly or as escapes.
fn has_placeholders(text: &str) -> bool {
    text.contains(|c| PLACEHOLDER_RANGE.contains(&c))
        || text.match_indices("\\u").any(|(offset, _)| surrogate_at(text, offset, 0xE8).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn surrogate_pairs_become_characters_and_other_text_stays() {
        let masked = mask_surrogates(r#"{"a": "x\ud83d\ude00", "b": "\\ud83d\\ude00"} # \uD83D\uDE00"#).unwrap();
        assert_eq!(masked, r#"{"a": "x\ue83d\uee00", "b": "\\ud83d\\ude00"} # \uE83D\uEE00"#);
        assert_eq!(unmask_surrogates("x\u{E83D}\u{EE00}ä", true), "x😀ä");
        assert_eq!(unmask_surrogates(r"x\uE83d\uee00ä", false), r"x\uD83d\ude00ä");
        assert_eq!(mask_surrogates(r#""\ud83d""#).as_deref(), Some(r#""\ud83d""#), "half a pair");
        for text in ["😀 \\u00e4", "\"\\ud83d\\ude00\" \u{E800}", r#""\ud83d\ude00 \ue900""#] {
            assert_eq!(mask_surrogates(text), None, "{text}");
        }
    }
}
