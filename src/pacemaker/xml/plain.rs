//! Reads XML in the form that Pacemaker writes, in one pass: elements, and attributes in double quotes.
//!
//! It is only a shortcut for large CIBs. At anything else, also at every error, it gives up, and `quick-xml` reads the
//! document.
//!
//! Most elements have the same names as the last one at their depth. They share these names with it, so that later
//! comparisons read the same few bytes, and not the whole text.

use super::{Attr, MAX_DEPTH, Open, Tree, mark};

/// Which bytes a name may consist of here.
const IN_NAME: [bool; 256] = {
    let (mut table, mut byte) = ([false; 256], 0);
    while byte < table.len() {
        table[byte] = (byte as u8).is_ascii_alphanumeric() || matches!(byte as u8, b'_' | b'-');
        byte += 1;
    }
    table
};

pub(super) fn parse(text: &str) -> Option<Tree<'_>> {
    let (bytes, mut tree, mut open, mut at) = (text.as_bytes(), Tree::empty(text), Open::new(), 0);
    let mut last = [None; MAX_DEPTH + 1];
    loop {
        at = after_spaces(bytes, at);
        match &bytes[at..] {
            [] => return (open.is_empty() && !tree.nodes.is_empty()).then_some(tree),
            [b'<', b'/', rest @ ..] => {
                let tag = tree.nodes[open.pop()?.0 as usize].tag;
                at = bytes.len() - rest.strip_prefix(tag.as_bytes())?.strip_prefix(b">")?.len();
            }
            [b'<', ..] => {
                let model = last[open.len()].replace(tree.nodes.len());
                at = start_tag(&mut tree, &mut open, at + 1, model)?;
            }
            _ => return None,
        }
    }
}

/// Adds the element whose name begins at `from`, and returns where its start tag ends. `model`: the last element at its
/// depth.
fn start_tag(tree: &mut Tree<'_>, open: &mut Open, from: usize, model: Option<usize>) -> Option<usize> {
    let (text, first) = (tree.text, tree.attrs.len());
    let mut at = after_name(text.as_bytes(), from)?;
    let mut tag = &text[from..at];
    if let Some(model) = model.map(|place| &tree.nodes[place]).filter(|model| model.tag == tag) {
        tag = model.tag;
        for place in model.attrs.0..model.attrs.1 {
            let Some(attr) = like(&tree.attrs[place as usize], text.as_bytes(), at) else { break };
            at = (attr.value_at + attr.value_len) as usize + 1;
            tree.attrs.push(attr);
        }
    }
    let checked = tree.attrs.len();
    let (end, is_open) = loop {
        let next = after_spaces(text.as_bytes(), at);
        match &text.as_bytes()[next..] {
            [b'>', ..] => break (next + 1, true),
            [b'/', b'>', ..] => break (next + 2, false),
            _ if next > at => at = attribute(tree, next)?,
            _ => return None,
        }
    };
    if tree.attrs.len() > checked {
        tree.check_names(first).ok()?;
    }
    tree.add(open, tag, first, end, is_open).ok().map(|()| end)
}

/// The attribute after the space at `at`, if it has the name of `model` and a value without references.
#[inline]
fn like(model: &Attr, bytes: &[u8], at: usize) -> Option<Attr> {
    let lead = &bytes[model.key_at as usize - 1..][..usize::from(model.key_len) + " =\"".len()];
    let rest = bytes[at..].strip_prefix(lead)?;
    let length = quote_or_reference(rest).filter(|length| rest[*length] == b'"')?;
    Some(Attr { escaped: false, value_at: (at + lead.len()) as u32, value_len: length as u32, ..*model })
}

/// Adds the attribute that begins at `from`, and returns where it ends.
fn attribute(tree: &mut Tree<'_>, from: usize) -> Option<usize> {
    let bytes = tree.text.as_bytes();
    let key = &bytes[from..after_name(bytes, from)?];
    let rest = bytes[from + key.len()..].strip_prefix(b"=\"")?;
    let (at, mut length) = (bytes.len() - rest.len(), quote_or_reference(rest)?);
    let (escaped, mut value_at) = (rest[length] == b'&', at);
    if escaped {
        (length, value_at) = (tree.text[at..].find('"')?, tree.unescaped.len());
        tree.unescaped.push(quick_xml::escape::unescape(&tree.text[at..at + length]).ok()?.into_owned());
    }
    let (key_at, key_len) = (from as u32, u16::try_from(key.len()).ok()?);
    let (value_at, value_len) = (value_at as u32, length as u32);
    tree.attrs.push(Attr { key_at, key_len, mark: mark(key), escaped, value_at, value_len });
    Some(at + length + 1)
}

fn after_spaces(bytes: &[u8], at: usize) -> usize {
    at + bytes[at..].iter().take_while(|byte| matches!(byte, b' ' | b'\n' | b'\t')).count()
}

fn after_name(bytes: &[u8], at: usize) -> Option<usize> {
    let length = bytes[at..].iter().position(|byte| !IN_NAME[usize::from(*byte)])?;
    (length > 0).then_some(at + length)
}

/// The place of the first `"` or `&`. They differ in one bit, so one test finds both, in eight bytes at a time.
#[inline]
fn quote_or_reference(bytes: &[u8]) -> Option<usize> {
    const EACH: u64 = u64::from_le_bytes([1; 8]);
    let (words, rest) = bytes.as_chunks::<8>();
    let within = |(place, word): (usize, &[u8; 8])| {
        let zeroed = (u64::from_le_bytes(*word) | (EACH * u64::from(b'"' ^ b'&'))) ^ (EACH * u64::from(b'&'));
        let found = zeroed.wrapping_sub(EACH) & !zeroed & (EACH << 7);
        (found != 0).then(|| 8 * place + found.trailing_zeros() as usize / 8)
    };
    let last = || Some(8 * words.len() + rest.iter().position(|byte| matches!(byte, b'"' | b'&'))?);
    words.iter().enumerate().find_map(within).or_else(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCUMENT: &str = "<cib a=\"1\" b=\"größer als acht &lt; 9\">\n <x-y ab=\"\" a=\"#>'\" />\
        <z><z b=\"2\"/><z b=\"&lt;\" ab=\"\"/><z b=\"3\" ab=\"4\"/></z></cib>\n";

    fn shown(tree: &Tree<'_>) -> Vec<String> {
        let show = |el: super::super::El<'_>| {
            let children: Vec<u32> = el.children().map(|child| child.place()).collect();
            format!("{} {} {:?} {children:?}", el.tag(), el.offset(), el.attrs().collect::<Vec<_>>())
        };
        tree.elements().map(show).collect()
    }

    #[test]
    fn whatever_it_reads_the_library_reads_alike() {
        assert!(parse(DOCUMENT).is_some());
        for (at, old) in DOCUMENT.char_indices() {
            for new in ["", " ", "\t", "<", ">", "/", "=", "\"", "'", "&", ";", "a", "ä", "!", "?", "<a/>"] {
                for rest in [at, at + old.len_utf8(), DOCUMENT.len()] {
                    let text = [&DOCUMENT[..at], new, &DOCUMENT[rest..]].concat();
                    if let Some(tree) = parse(&text) {
                        assert_eq!(Tree::parse_any(&text).map(|any| shown(&any)), Ok(shown(&tree)), "{text}");
                    }
                }
            }
        }
    }
}
