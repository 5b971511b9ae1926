//! Reads XML in the form that Pacemaker writes, in one pass: elements, and attributes in double quotes.
//!
//! This is only a shortcut for large CIBs. If it meets any other syntax or an error, it gives up, and `quick-xml` reads
//! the document. With 1,000 resources it saves 23 % of the time that reading and planning take together.
//!
//! Most elements have the same tag and attribute names as the previous element at the same depth, its predecessor. Such
//! an element reuses the predecessor's name positions instead of storing its own. Later name comparisons then read the
//! same few bytes of the text, which stay in the CPU cache.

use super::{MAX_DEPTH, UnclosedElementStack, XmlAttribute, XmlTree, hash_attr_name};

/// For each byte value, whether this fast parser accepts it in a tag or attribute name.
const IS_NAME_BYTE: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < table.len() {
        table[byte] = (byte as u8).is_ascii_alphanumeric() || matches!(byte as u8, b'_' | b'-');
        byte += 1;
    }
    table
};

/// Returns `None` if the text needs the full parser.
pub(super) fn parse_fast(text: &str) -> Option<XmlTree<'_>> {
    let bytes = text.as_bytes();
    let mut tree = XmlTree::empty(text);
    let mut open_elements = UnclosedElementStack::new();
    let mut position = 0;
    let mut last_element_by_depth = [None; MAX_DEPTH + 1];
    loop {
        position = skip_spaces(bytes, position);
        match &bytes[position..] {
            [] => return (open_elements.is_empty() && !tree.elements.is_empty()).then_some(tree),
            [b'<', b'/', after_slash @ ..] => {
                let tag = tree.elements[open_elements.pop()?.0 as usize].tag;
                position = bytes.len() - after_slash.strip_prefix(tag.as_bytes())?.strip_prefix(b">")?.len();
            }
            [b'<', ..] => {
                let predecessor = last_element_by_depth[open_elements.len()].replace(tree.elements.len());
                position = read_start_tag(&mut tree, &mut open_elements, position + 1, predecessor)?;
            }
            _ => return None,
        }
    }
}

/// Adds the element whose name begins at `name_start`, and returns where its start tag ends. `predecessor` is the index
/// of the previous element at the same depth.
fn read_start_tag(
    tree: &mut XmlTree<'_>,
    open_elements: &mut UnclosedElementStack,
    name_start: usize,
    predecessor: Option<usize>,
) -> Option<usize> {
    let text = tree.text;
    let first_attr = tree.attrs.len();
    let mut position = skip_name(text.as_bytes(), name_start)?;
    let mut tag = &text[name_start..position];
    if let Some(predecessor) =
        predecessor.map(|index| &tree.elements[index]).filter(|predecessor| predecessor.tag == tag)
    {
        tag = predecessor.tag;
        for index in predecessor.attr_range.0..predecessor.attr_range.1 {
            let Some(attr) = read_predicted_attr(&tree.attrs[index as usize], text.as_bytes(), position) else { break };
            position = (attr.value_offset + attr.value_len) as usize + 1;
            tree.attrs.push(attr);
        }
    }
    let checked_attr_count = tree.attrs.len();
    let (tag_end, is_open) = loop {
        let next_token_start = skip_spaces(text.as_bytes(), position);
        match &text.as_bytes()[next_token_start..] {
            [b'>', ..] => break (next_token_start + 1, true),
            [b'/', b'>', ..] => break (next_token_start + 2, false),
            _ if next_token_start > position => position = read_attribute(tree, next_token_start)?,
            _ => return None,
        }
    };
    if tree.attrs.len() > checked_attr_count {
        tree.check_duplicate_attrs(first_attr).ok()?;
    }
    tree.add_element(open_elements, tag, first_attr, tag_end, is_open).ok()?;
    Some(tag_end)
}

/// Reads the attribute that follows the space at `position`. Returns `None` unless it has the same name as
/// `predecessor` and its value has no entity reference such as `&lt;`.
#[inline]
fn read_predicted_attr(predecessor: &XmlAttribute, bytes: &[u8], position: usize) -> Option<XmlAttribute> {
    let name_and_quote =
        &bytes[predecessor.key_offset as usize - 1..][..usize::from(predecessor.key_len) + " =\"".len()];
    let from_value = bytes[position..].strip_prefix(name_and_quote)?;
    let value_len = find_quote_or_ampersand(from_value).filter(|value_len| from_value[*value_len] == b'"')?;
    Some(XmlAttribute {
        is_escaped: false,
        value_offset: (position + name_and_quote.len()) as u32,
        value_len: value_len as u32,
        ..*predecessor
    })
}

/// Adds the attribute that begins at `start`, and returns where it ends.
fn read_attribute(tree: &mut XmlTree<'_>, start: usize) -> Option<usize> {
    let bytes = tree.text.as_bytes();
    let key = &bytes[start..skip_name(bytes, start)?];
    let from_value = bytes[start + key.len()..].strip_prefix(b"=\"")?;
    let position = bytes.len() - from_value.len();
    let mut length = find_quote_or_ampersand(from_value)?;
    let is_escaped = from_value[length] == b'&';
    let mut value_offset = position;
    if is_escaped {
        length = tree.text[position..].find('"')?;
        value_offset = tree.unescaped_values.len();
        tree.unescaped_values
            .push(quick_xml::escape::unescape(&tree.text[position..position + length]).ok()?.into_owned());
    }
    tree.attrs.push(XmlAttribute {
        key_offset: start as u32,
        key_len: u16::try_from(key.len()).ok()?,
        name_hash: hash_attr_name(key),
        is_escaped,
        value_offset: value_offset as u32,
        value_len: length as u32,
    });
    Some(position + length + 1)
}

fn skip_spaces(bytes: &[u8], position: usize) -> usize {
    position + bytes[position..].iter().take_while(|byte| matches!(byte, b' ' | b'\n' | b'\t')).count()
}

fn skip_name(bytes: &[u8], position: usize) -> Option<usize> {
    let length = bytes[position..].iter().position(|byte| !IS_NAME_BYTE[usize::from(*byte)])?;
    (length > 0).then_some(position + length)
}

/// The offset of the first `"` or `&`. The two characters differ in one bit only, so one test finds both. The search
/// tests eight bytes at a time.
#[inline]
fn find_quote_or_ampersand(bytes: &[u8]) -> Option<usize> {
    const ONE_PER_BYTE: u64 = u64::from_le_bytes([1; 8]);
    let (words, tail) = bytes.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        // Each byte of the word that is `"` or `&` becomes zero.
        let masked_word =
            (u64::from_le_bytes(*word) | (ONE_PER_BYTE * u64::from(b'"' ^ b'&'))) ^ (ONE_PER_BYTE * u64::from(b'&'));
        // This is the usual bit trick for finding a zero byte: the lowest set bit of the result lies in the first zero
        // byte.
        let match_bits = masked_word.wrapping_sub(ONE_PER_BYTE) & !masked_word & (ONE_PER_BYTE << 7);
        if match_bits != 0 {
            return Some(8 * index + match_bits.trailing_zeros() as usize / 8);
        }
    }
    let offset_in_tail = tail.iter().position(|byte| matches!(byte, b'"' | b'&'))?;
    Some(8 * words.len() + offset_in_tail)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCUMENT: &str = "<cib a=\"1\" b=\"größer als acht &lt; 9\">\n <x-y ab=\"\" a=\"#>'\" />\
        <z><z b=\"2\"/><z b=\"&lt;\" ab=\"\"/><z b=\"3\" ab=\"4\"/></z></cib>\n";

    fn dump_element(element: super::super::XmlElement<'_>) -> String {
        let children: Vec<u32> = element.children().map(|child| child.index()).collect();
        format!("{} {} {:?} {children:?}", element.tag(), element.offset(), element.attrs().collect::<Vec<_>>())
    }

    fn dump_tree(tree: &XmlTree<'_>) -> Vec<String> {
        tree.elements().map(dump_element).collect()
    }

    #[test]
    fn the_fast_parser_agrees_with_quick_xml() {
        assert!(parse_fast(DOCUMENT).is_some());
        for (position, old_char) in DOCUMENT.char_indices() {
            for inserted_text in ["", " ", "\t", "<", ">", "/", "=", "\"", "'", "&", ";", "a", "ä", "!", "?", "<a/>"] {
                for suffix_start in [position, position + old_char.len_utf8(), DOCUMENT.len()] {
                    let text = [&DOCUMENT[..position], inserted_text, &DOCUMENT[suffix_start..]].concat();
                    if let Some(tree) = parse_fast(&text) {
                        assert_eq!(
                            XmlTree::parse_with_quick_xml(&text).map(|library_tree| dump_tree(&library_tree)),
                            Ok(dump_tree(&tree)),
                            "{text}"
                        );
                    }
                }
            }
        }
    }
}
