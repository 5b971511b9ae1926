//! Reads XML as a compact tree.
//!
//! Input: the text of a document. Output: a [`XmlTree`] that borrows from it; [`XmlElement`] walks it. Only elements and
//! attributes count, because a CIB has no text. Comments and processing instructions are skipped.
//!
//! Invariants: size, depth and number of elements are bounded. A document type is refused, so that no entity can
//! expand. Errors name the line.
//!
//! Deliberately absent: the meaning of the elements.

mod plain;

use quick_xml::Reader;
use quick_xml::events::attributes::Attributes;
use quick_xml::events::{BytesStart, Event};
use quick_xml::name::QName;

/// The limit for the size of a document: forty times the CIB of a cluster of 5,000 resources.
pub const MAX_XML_BYTES: usize = 256 * 1024 * 1024;
/// A CIB has about twelve nested levels; rules may be nested deeper.
const MAX_DEPTH: usize = 64;
/// Up to so many attributes of an element are compared in pairs, which needs no memory. Elements of a CIB have fewer.
const MAX_PAIRWISE_ATTRS: usize = 32;

/// Why a text cannot be read as XML.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {why}")]
pub struct XmlError {
    /// The line number, from 1.
    pub line: usize,
    pub why: String,
}

struct ElementData<'a> {
    tag: &'a str,
    /// The range of its attributes in `Tree::attrs`: the first, and the one after the last.
    attr_range: (u32, u32),
    first_child: Option<u32>,
    next_sibling: Option<u32>,
    /// The byte offset in the text where its start tag ends.
    tag_end: usize,
}

/// An attribute, as positions in the text. There are hundreds of thousands of them, so each is kept small.
struct XmlAttribute {
    key_offset: u32,
    key_len: u16,
    /// See [`hash_name`].
    name_hash: u8,
    /// The value contains references such as `&lt;`. Then `value_offset` is an index into `Tree::unescaped`.
    is_escaped: bool,
    value_offset: u32,
    value_len: u32,
}

/// A byte that differs for most names of one length, so that a search need not read the text.
#[inline]
fn hash_name(name: &[u8]) -> u8 {
    let first_and_last = name.first().zip(name.last());
    first_and_last.map_or(0, |(first, last)| first.wrapping_mul(7).wrapping_add(*last).wrapping_add(name.len() as u8))
}

/// The open elements, each with its last child so far.
type OpenElements = Vec<(u32, Option<u32>)>;

/// A document. Element 0 is the root.
pub struct XmlTree<'a> {
    text: &'a str,
    elements: Vec<ElementData<'a>>,
    attrs: Vec<XmlAttribute>,
    unescaped: Vec<String>,
}

/// One element of a [`XmlTree`].
#[derive(Clone, Copy)]
pub struct XmlElement<'a> {
    tree: &'a XmlTree<'a>,
    index: u32,
}

impl<'a> XmlTree<'a> {
    pub fn parse(text: &'a str) -> Result<Self, XmlError> {
        if text.len() > MAX_XML_BYTES {
            return Err(XmlError { line: 1, why: format!("larger than {MAX_XML_BYTES} bytes") });
        }
        plain::parse_fast(text).map_or_else(|| Self::parse_with_quick_xml(text), Ok)
    }

    fn empty(text: &'a str) -> Self {
        let (elements, attrs) = (Vec::with_capacity(text.len() / 120), Vec::with_capacity(text.len() / 20));
        Self { text, elements, attrs, unescaped: Vec::new() }
    }

    /// Reads every form of XML, and finds every error.
    fn parse_with_quick_xml(text: &'a str) -> Result<Self, XmlError> {
        let error_at = |offset: usize, reason: String| XmlError { line: line_of(text, offset), why: reason };
        let (mut tree, mut reader, mut open_elements) =
            (Self::empty(text), Reader::from_str(text), OpenElements::new());
        loop {
            let event =
                reader.read_event().map_err(|error| error_at(reader.error_position() as usize, error.to_string()))?;
            let end = reader.buffer_position() as usize;
            // The event does not live long enough, so take the same slice from the text, which lives as long as the
            // tree.
            let tag_content = |start: &BytesStart<'_>, tail_len: usize| {
                let content = text.get(end.checked_sub(start.len() + tail_len)?..end.checked_sub(tail_len)?);
                content.map(|content| (content, start.name().0.len()))
            };
            let (content, is_open) = match event {
                Event::Start(start) => (tag_content(&start, 1), true),
                Event::Empty(start) => (tag_content(&start, 2), false),
                Event::End(_) => {
                    open_elements.pop();
                    continue;
                }
                Event::DocType(_) => return Err(error_at(end, "a document type is not allowed".into())),
                Event::Eof => break,
                Event::Text(_)
                | Event::CData(_)
                | Event::Comment(_)
                | Event::Decl(_)
                | Event::PI(_)
                | Event::GeneralRef(_) => continue,
            };
            let (content, name_len) = content.ok_or_else(|| error_at(end, "not XML".into()))?;
            let first_attr = tree.attrs.len();
            tree.add_attributes(content, name_len)
                .and_then(|()| tree.check_duplicate_attrs(first_attr))
                .map_err(|reason| error_at(end, reason))?;
            tree.add_element(&mut open_elements, &content[..name_len], first_attr, end, is_open)
                .map_err(|reason| error_at(end, reason))?;
        }
        match (tree.elements.is_empty(), open_elements.is_empty()) {
            (true, _) => Err(error_at(text.len(), "no element".into())),
            (false, false) => Err(error_at(text.len(), "ends within an element".into())),
            (false, true) => Ok(tree),
        }
    }

    /// Adds an element whose start tag ends at `at`. `from`: its first attribute.
    fn add_element(
        &mut self,
        open_elements: &mut OpenElements,
        tag: &'a str,
        first_attr: usize,
        tag_end: usize,
        is_open: bool,
    ) -> Result<(), String> {
        let index = u32::try_from(self.elements.len()).map_err(|_| "too many elements".to_owned())?;
        let attr_range = (first_attr as u32, self.attrs.len() as u32);
        self.elements.push(ElementData { tag, attr_range, first_child: None, next_sibling: None, tag_end });
        match open_elements.last_mut() {
            Some((parent, last_child)) => match last_child.replace(index) {
                Some(sibling) => self.elements[sibling as usize].next_sibling = Some(index),
                None => self.elements[*parent as usize].first_child = Some(index),
            },
            None if index > 0 => return Err("more than one root element".into()),
            None => {}
        }
        if is_open {
            open_elements.push((index, None));
        }
        if open_elements.len() > MAX_DEPTH { Err(format!("nested deeper than {MAX_DEPTH} levels")) } else { Ok(()) }
    }

    /// `content` is a start tag without the brackets; the first `name` bytes are the name.
    fn add_attributes(&mut self, content: &'a str, name_len: usize) -> Result<(), String> {
        // The parser's own check compares each attribute with each other, so `check_duplicate_attrs` does it.
        for attribute in Attributes::new(content, name_len).with_checks(false) {
            let attribute = attribute.map_err(|error| error.to_string())?;
            let QName(key) = attribute.key;
            let key_len = u16::try_from(key.len()).map_err(|_| "the name of an attribute is too long".to_owned())?;
            let mut attr = XmlAttribute {
                key_offset: self.offset_of(key),
                key_len,
                name_hash: hash_name(key),
                is_escaped: attribute.value.contains(&b'&'),
                value_offset: self.offset_of(&attribute.value),
                value_len: attribute.value.len() as u32,
            };
            if attr.is_escaped {
                attr.value_offset = self.unescaped.len() as u32;
                self.unescaped.push(attribute.unescape_value().map_err(|error| error.to_string())?.into_owned());
            }
            self.attrs.push(attr);
        }
        Ok(())
    }

    /// Refuses an attribute that occurs twice. `from`: the first attribute of the element.
    fn check_duplicate_attrs(&self, first_attr: usize) -> Result<(), String> {
        let element_attrs = &self.attrs[first_attr..];
        let duplicate = match element_attrs.len() {
            0..=MAX_PAIRWISE_ATTRS => {
                let mut seen_hashes = [false; 256];
                let is_repeated = |(index, attr): &(usize, &XmlAttribute)| {
                    std::mem::replace(&mut seen_hashes[usize::from(attr.name_hash)], true)
                        && element_attrs[..*index]
                            .iter()
                            .any(|earlier| attr.name_hash == earlier.name_hash && self.key(attr) == self.key(earlier))
                };
                element_attrs.iter().enumerate().find(is_repeated).map(|(_, attr)| attr)
            }
            _ => {
                let mut seen = std::collections::BTreeSet::new();
                element_attrs.iter().find(|attr| !seen.insert(self.key(attr)))
            }
        };
        duplicate.map_or(Ok(()), |attr| Err(format!("the attribute `{}` occurs twice", self.key(attr))))
    }

    /// The offset of a slice within the text. It fits into 32 bits, because `MAX_BYTES` is far below that limit.
    fn offset_of(&self, part: &[u8]) -> u32 {
        (part.as_ptr().addr() - self.text.as_ptr().addr()) as u32
    }

    #[inline]
    fn key(&self, attr: &XmlAttribute) -> &'a str {
        &self.text[attr.key_offset as usize..][..usize::from(attr.key_len)]
    }

    #[inline]
    fn value(&'a self, attr: &XmlAttribute) -> &'a str {
        match attr.is_escaped {
            true => &self.unescaped[attr.value_offset as usize],
            false => &self.text[attr.value_offset as usize..][..attr.value_len as usize],
        }
    }

    pub fn root(&'a self) -> XmlElement<'a> {
        XmlElement { tree: self, index: 0 }
    }

    /// All elements, in the order of the text.
    pub fn elements(&'a self) -> impl Iterator<Item = XmlElement<'a>> {
        (0..self.elements.len() as u32).map(|index| XmlElement { tree: self, index })
    }

    /// Replaces the values of attributes. `new` gets an element, and the name and value of one of its attributes. None:
    /// the value stays.
    pub fn replace_values(&mut self, new_value: impl Fn(XmlElement<'_>, &str, &str) -> Option<String>) {
        let mut changes = Vec::new();
        for el in self.elements() {
            let (first_attr, _) = el.data().attr_range;
            for (index, attr) in (first_attr as usize..).zip(el.raw_attrs()) {
                changes.extend(new_value(el, el.tree.key(attr), el.tree.value(attr)).map(|value| (index, value)));
            }
        }
        for (index, value) in changes {
            (self.attrs[index].is_escaped, self.attrs[index].value_offset) = (true, self.unescaped.len() as u32);
            self.unescaped.push(value);
        }
    }
}

impl<'a> XmlElement<'a> {
    #[inline]
    fn data(self) -> &'a ElementData<'a> {
        &self.tree.elements[self.index as usize]
    }

    #[inline]
    pub fn tag(self) -> &'a str {
        self.data().tag
    }

    // Names are constants, so their marks and comparisons cost next to nothing in place.
    #[inline(always)]
    pub fn attr(self, name: &str) -> Option<&'a str> {
        let (tree, name_hash) = (self.tree, hash_name(name.as_bytes()));
        for attr in self.raw_attrs() {
            if attr.name_hash == name_hash && name == tree.key(attr) {
                return Some(tree.value(attr));
            }
        }
        None
    }

    pub fn attr_names(self) -> impl Iterator<Item = &'a str> {
        self.raw_attrs().iter().map(|attr| self.tree.key(attr))
    }

    pub fn attrs(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let tree = self.tree;
        self.raw_attrs().iter().map(move |attr| (tree.key(attr), tree.value(attr)))
    }

    #[inline]
    fn raw_attrs(self) -> &'a [XmlAttribute] {
        let (first_attr, end_attr) = self.data().attr_range;
        &self.tree.attrs[first_attr as usize..end_attr as usize]
    }

    /// Its `id`, or an empty string.
    pub fn id(self) -> &'a str {
        self.attr("id").unwrap_or("")
    }

    pub fn children(self) -> impl Iterator<Item = XmlElement<'a>> {
        let element_at = |index: u32| XmlElement { tree: self.tree, index };
        std::iter::successors(self.data().first_child.map(element_at), move |child| {
            child.data().next_sibling.map(element_at)
        })
    }

    pub fn children_named(self, tag: &'static str) -> impl Iterator<Item = XmlElement<'a>> {
        self.children().filter(move |child| child.tag() == tag)
    }

    pub fn child(self, tag: &'static str) -> Option<XmlElement<'a>> {
        self.children_named(tag).next()
    }

    /// The byte offset in the text where its start tag ends.
    pub fn offset(self) -> usize {
        self.data().tag_end.min(self.tree.text.len())
    }

    /// Its index in the tree, which identifies it.
    pub fn index(self) -> u32 {
        self.index
    }
}

fn line_of(text: &str, offset: usize) -> usize {
    1 + text.as_bytes()[..offset.min(text.len())].iter().filter(|byte| **byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_and_attributes_are_read_and_the_rest_is_skipped() {
        let text = "<?xml version=\"1.0\"?>\n<a x=\"1 &lt; 2\"><!-- no --><b/>\n <c y='z'/></a>";
        let tree = XmlTree::parse(text).unwrap();
        let root = tree.root();
        assert_eq!((root.tag(), root.attr("x")), ("a", Some("1 < 2")));
        assert_eq!(root.children().map(XmlElement::tag).collect::<Vec<_>>(), ["b", "c"]);
        assert_eq!(root.child("c").map(|c| (c.attr("y"), line_of(text, c.offset()))), Some((Some("z"), 3)));
    }

    #[test]
    fn malformed_xml_is_refused_with_its_line() {
        let line = |text: &str| XmlTree::parse(text).err().map(|error| error.line);
        assert_eq!(line("<a>\n<b>\n</a>"), Some(3));
        assert_eq!(line("<a>\n"), Some(2));
        assert_eq!(line(""), Some(1));
        assert_eq!(line("<a/>\n<b/>"), Some(2));
        assert!(XmlTree::parse("<!DOCTYPE a [<!ENTITY b \"c\">]><a/>").is_err());
        assert!(XmlTree::parse(&"<a>".repeat(100)).is_err());
        assert_eq!(line("<a>\n<b x='1' y='2' x='3'/></a>"), Some(2), "an attribute that occurs twice");
        let many: String = (0..50).map(|number| format!(" a{number}=''")).collect();
        assert!(XmlTree::parse(&format!("<a{many}/>")).is_ok());
        assert!(XmlTree::parse(&format!("<a{many} a7=''/>")).is_err());
    }
}
