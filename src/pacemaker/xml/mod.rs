//! Reads XML as a compact tree.
//!
//! The parsed [`XmlTree`] borrows from the text of the document, and an [`XmlElement`] is a handle for navigating the
//! tree. Only elements and attributes count, because a CIB has no text. Comments and processing instructions are
//! skipped.
//!
//! Invariants: size, depth and number of elements are bounded. A `<!DOCTYPE>` declaration is refused, so that no entity
//! can expand. Errors name the line.
//!
//! This module knows nothing about the meaning of CIB elements.

mod plain;
mod usage;

pub use usage::Usage;

use quick_xml::Reader;
use quick_xml::events::attributes::Attributes;
use quick_xml::events::{BytesStart, Event};
use quick_xml::name::QName;
use std::cell::Cell;

/// The maximum size of an XML document. It is forty times the size of the CIB of a cluster of 5,000 resources.
pub const MAX_XML_BYTES: usize = 256 * 1024 * 1024;
/// The maximum nesting depth of XML elements. A CIB has about twelve levels, but nested rules can add more.
const MAX_DEPTH: usize = 64;
/// If an element has at most this many attributes, duplicates are found by comparing pairs of attributes, which needs
/// no allocation.
const MAX_ATTRS_FOR_PAIRWISE_COMPARISON: usize = 32;

/// Why a text cannot be read as XML, and where.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {kind}")]
pub struct XmlError {
    /// The line number, from 1.
    pub line: usize,
    pub kind: XmlErrorKind,
}

impl XmlError {
    fn at_offset(text: &str, offset: usize, kind: XmlErrorKind) -> Self {
        Self { line: line_number_at(text, offset), kind }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum XmlErrorKind {
    /// The message of `quick-xml`.
    #[error("{0}")]
    Syntax(String),
    #[error("larger than {MAX_XML_BYTES} bytes")]
    TooLarge,
    #[error("a DOCTYPE declaration is not allowed")]
    DocumentType,
    #[error("not XML")]
    NotXml,
    #[error("no root element")]
    NoElement,
    #[error("the file ends inside an element")]
    UnclosedElement,
    #[error("too many elements")]
    TooManyElements,
    #[error("more than one root element")]
    SeveralRoots,
    #[error("nested deeper than {MAX_DEPTH} levels")]
    TooDeep,
    #[error("the name of an attribute is too long")]
    AttributeNameTooLong,
    #[error("the attribute `{0}` occurs twice")]
    DuplicateAttribute(String),
}

impl XmlErrorKind {
    fn syntax(error: impl std::error::Error) -> Self {
        Self::Syntax(error.to_string())
    }
}

struct ElementData<'a> {
    tag: &'a str,
    /// The range of the element's attributes in `XmlTree::attrs`, as start and exclusive end.
    attr_range: (u32, u32),
    first_child: Option<u32>,
    next_sibling: Option<u32>,
    /// The byte offset in the document at which the element's start tag ends.
    start_tag_end_offset: usize,
}

/// An attribute, as positions in the text. A large CIB has hundreds of thousands of attributes, so this struct is kept
/// small.
struct XmlAttribute {
    key_offset: u32,
    key_len: u16,
    /// A one-byte hash of the attribute's name, from [`hash_attr_name`].
    name_hash: u8,
    /// Whether the value contains references such as `&lt;`. If so, `value_offset` is an index into
    /// `XmlTree::unescaped_values`.
    is_escaped: bool,
    value_offset: u32,
    value_len: u32,
}

/// A one-byte hash of an attribute name. An attribute lookup compares the hashes first, so it seldom has to compare the
/// names themselves.
#[inline]
fn hash_attr_name(name: &[u8]) -> u8 {
    let first_and_last = name.first().zip(name.last());
    first_and_last.map_or(0, |(first, last)| first.wrapping_mul(7).wrapping_add(*last).wrapping_add(name.len() as u8))
}

/// The stack of elements whose end tag has not been read yet. Each entry has the index of the element, and the index of
/// its last child so far.
type UnclosedElementStack = Vec<(u32, Option<u32>)>;

/// A parsed XML document. The element with index 0 is the root.
pub struct XmlTree<'a> {
    text: &'a str,
    elements: Vec<ElementData<'a>>,
    attrs: Vec<XmlAttribute>,
    unescaped_values: Vec<String>,
    /// The usage of each entry of `elements`, and of each entry of `attrs`.
    element_usage: Vec<Cell<Usage>>,
    attr_usage: Vec<Cell<Usage>>,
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
            return Err(XmlError { line: 1, kind: XmlErrorKind::TooLarge });
        }
        let mut tree = match plain::parse_fast(text) {
            Some(tree) => tree,
            None => Self::parse_with_quick_xml(text)?,
        };
        tree.element_usage = vec![Cell::new(Usage::Unread); tree.elements.len()];
        tree.attr_usage = vec![Cell::new(Usage::Unread); tree.attrs.len()];
        Ok(tree)
    }

    fn empty(text: &'a str) -> Self {
        // A typical CIB has one element in 120 bytes, and one attribute in 20.
        let elements = Vec::with_capacity(text.len() / 120);
        let attrs = Vec::with_capacity(text.len() / 20);
        Self { text, elements, attrs, unescaped_values: Vec::new(), element_usage: Vec::new(), attr_usage: Vec::new() }
    }

    /// Parses with `quick-xml`. Unlike the fast parser, it handles all XML syntax and reports errors.
    fn parse_with_quick_xml(text: &'a str) -> Result<Self, XmlError> {
        let mut tree = Self::empty(text);
        let mut reader = Reader::from_str(text);
        let mut open_elements = UnclosedElementStack::new();
        loop {
            let event = reader.read_event().map_err(|error| {
                XmlError::at_offset(text, reader.error_position() as usize, XmlErrorKind::syntax(error))
            })?;
            let event_end_offset = reader.buffer_position() as usize;
            let result = match event {
                Event::Start(start) => tree.add_start_tag(&mut open_elements, &start, event_end_offset, true),
                Event::Empty(start) => tree.add_start_tag(&mut open_elements, &start, event_end_offset, false),
                Event::End(_) => {
                    open_elements.pop();
                    continue;
                }
                Event::DocType(_) => Err(XmlErrorKind::DocumentType),
                Event::Eof => break,
                Event::Text(_)
                | Event::CData(_)
                | Event::Comment(_)
                | Event::Decl(_)
                | Event::PI(_)
                | Event::GeneralRef(_) => continue,
            };
            result.map_err(|kind| XmlError::at_offset(text, event_end_offset, kind))?;
        }
        if tree.elements.is_empty() {
            return Err(XmlError::at_offset(text, text.len(), XmlErrorKind::NoElement));
        }
        if !open_elements.is_empty() {
            return Err(XmlError::at_offset(text, text.len(), XmlErrorKind::UnclosedElement));
        }
        Ok(tree)
    }

    /// Adds the element and the attributes of a start tag that ends at the offset `start_tag_end_offset`.
    fn add_start_tag(
        &mut self,
        open_elements: &mut UnclosedElementStack,
        start_tag: &BytesStart<'_>,
        start_tag_end_offset: usize,
        is_open: bool,
    ) -> Result<(), XmlErrorKind> {
        // The parser's event does not live as long as the tree. So borrow the start tag from the document text instead
        // of from the event.
        let closing_len = if is_open { ">".len() } else { "/>".len() };
        let content_start =
            start_tag_end_offset.checked_sub(start_tag.len() + closing_len).ok_or(XmlErrorKind::NotXml)?;
        let content = self.text.get(content_start..start_tag_end_offset - closing_len).ok_or(XmlErrorKind::NotXml)?;
        let name_len = start_tag.name().0.len();
        let first_attr = self.attrs.len();
        self.add_attributes(content, name_len)?;
        self.check_duplicate_attrs(first_attr)?;
        self.add_element(open_elements, &content[..name_len], first_attr, start_tag_end_offset, is_open)
    }

    /// Adds an element whose attributes have been added from the index `first_attr` on.
    fn add_element(
        &mut self,
        open_elements: &mut UnclosedElementStack,
        tag: &'a str,
        first_attr: usize,
        start_tag_end_offset: usize,
        is_open: bool,
    ) -> Result<(), XmlErrorKind> {
        let index = u32::try_from(self.elements.len()).map_err(|_| XmlErrorKind::TooManyElements)?;
        let attr_range = (first_attr as u32, self.attrs.len() as u32);
        self.elements.push(ElementData {
            tag,
            attr_range,
            first_child: None,
            next_sibling: None,
            start_tag_end_offset,
        });
        match open_elements.last_mut() {
            Some((parent, last_child)) => match last_child.replace(index) {
                Some(sibling) => self.elements[sibling as usize].next_sibling = Some(index),
                None => self.elements[*parent as usize].first_child = Some(index),
            },
            None if index > 0 => return Err(XmlErrorKind::SeveralRoots),
            None => {}
        }
        if is_open {
            open_elements.push((index, None));
        }
        if open_elements.len() > MAX_DEPTH {
            return Err(XmlErrorKind::TooDeep);
        }
        Ok(())
    }

    /// Adds the attributes of `content`, which is a start tag without its brackets. The name of the element takes its
    /// first `name_len` bytes.
    fn add_attributes(&mut self, content: &'a str, name_len: usize) -> Result<(), XmlErrorKind> {
        // The library's check for duplicates takes quadratic time, so `check_duplicate_attrs` replaces it.
        for attribute in Attributes::new(content, name_len).with_checks(false) {
            let attribute = attribute.map_err(XmlErrorKind::syntax)?;
            let QName(key) = attribute.key;
            let key_len = u16::try_from(key.len()).map_err(|_| XmlErrorKind::AttributeNameTooLong)?;
            let mut attr = XmlAttribute {
                key_offset: self.byte_offset_in_text(key.as_bytes()),
                key_len,
                name_hash: hash_attr_name(key.as_bytes()),
                is_escaped: attribute.value.contains('&'),
                value_offset: self.byte_offset_in_text(attribute.value.as_bytes()),
                value_len: attribute.value.len() as u32,
            };
            if attr.is_escaped {
                attr.value_offset = self.unescaped_values.len() as u32;
                self.unescaped_values
                    .push(quick_xml::escape::unescape(&attribute.value).map_err(XmlErrorKind::syntax)?.into_owned());
            }
            self.attrs.push(attr);
        }
        Ok(())
    }

    /// Refuses an element that has an attribute twice. Its attributes begin at the index `first_attr`.
    fn check_duplicate_attrs(&self, first_attr: usize) -> Result<(), XmlErrorKind> {
        match self.find_duplicate_attr(&self.attrs[first_attr..]) {
            Some(attr) => Err(XmlErrorKind::DuplicateAttribute(self.key(attr).to_owned())),
            None => Ok(()),
        }
    }

    fn find_duplicate_attr<'b>(&self, attrs: &'b [XmlAttribute]) -> Option<&'b XmlAttribute> {
        if attrs.len() > MAX_ATTRS_FOR_PAIRWISE_COMPARISON {
            let mut seen_keys = std::collections::BTreeSet::new();
            return attrs.iter().find(|attr| !seen_keys.insert(self.key(attr)));
        }
        let mut seen_hashes = [false; 256];
        for (index, attr) in attrs.iter().enumerate() {
            let was_hash_seen = std::mem::replace(&mut seen_hashes[usize::from(attr.name_hash)], true);
            if was_hash_seen && attrs[..index].iter().any(|earlier| self.key(earlier) == self.key(attr)) {
                return Some(attr);
            }
        }
        None
    }

    /// The offset of a slice within the text. It fits into 32 bits, because `MAX_XML_BYTES` is far below that limit.
    fn byte_offset_in_text(&self, part: &[u8]) -> u32 {
        (part.as_ptr().addr() - self.text.as_ptr().addr()) as u32
    }

    #[inline]
    fn key(&self, attr: &XmlAttribute) -> &'a str {
        &self.text[attr.key_offset as usize..][..usize::from(attr.key_len)]
    }

    #[inline]
    fn value(&'a self, attr: &XmlAttribute) -> &'a str {
        if attr.is_escaped {
            return &self.unescaped_values[attr.value_offset as usize];
        }
        &self.text[attr.value_offset as usize..][..attr.value_len as usize]
    }

    pub fn root(&'a self) -> XmlElement<'a> {
        XmlElement { tree: self, index: 0 }
    }

    /// All elements, in the order of the text.
    pub fn elements(&'a self) -> impl Iterator<Item = XmlElement<'a>> {
        (0..self.elements.len() as u32).map(|index| XmlElement { tree: self, index })
    }

    /// Replaces the values of attributes. `new_value` gets an element, and the name and value of one of its attributes.
    /// It returns `None` to keep the value.
    pub fn replace_values(&mut self, new_value: impl Fn(XmlElement<'_>, &str, &str) -> Option<String>) {
        let mut changes = Vec::new();
        for element in self.elements() {
            let (first_attr, _) = element.data().attr_range;
            for (index, attr) in (first_attr as usize..).zip(element.raw_attrs()) {
                changes.extend(
                    new_value(element, element.tree.key(attr), element.tree.value(attr)).map(|value| (index, value)),
                );
            }
        }
        for (index, value) in changes {
            self.attrs[index].is_escaped = true;
            self.attrs[index].value_offset = self.unescaped_values.len() as u32;
            self.unescaped_values.push(value);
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

    // Callers pass constant names, so inlining lets the compiler compute their hashes.
    #[inline(always)]
    pub fn attr(self, name: &str) -> Option<&'a str> {
        let tree = self.tree;
        let name_hash = hash_attr_name(name.as_bytes());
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

    /// The element's `id` attribute, or an empty string.
    pub fn id(self) -> &'a str {
        self.attr("id").unwrap_or("")
    }

    pub fn children(self) -> impl Iterator<Item = XmlElement<'a>> {
        let tree = self.tree;
        let child_indexes =
            std::iter::successors(self.data().first_child, |index| tree.elements[*index as usize].next_sibling);
        child_indexes.map(move |index| XmlElement { tree, index })
    }

    pub fn children_named(self, tag: &'static str) -> impl Iterator<Item = XmlElement<'a>> {
        self.children().filter(move |child| child.tag() == tag)
    }

    pub fn child(self, tag: &'static str) -> Option<XmlElement<'a>> {
        self.children_named(tag).next()
    }

    /// The byte offset in the document at which the element's start tag ends.
    pub fn offset(self) -> usize {
        self.data().start_tag_end_offset.min(self.tree.text.len())
    }

    /// The element's index in the tree. It is unique within the document.
    pub fn index(self) -> u32 {
        self.index
    }
}

fn line_number_at(text: &str, offset: usize) -> usize {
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
        assert_eq!(root.child("c").map(|c| (c.attr("y"), line_number_at(text, c.offset()))), Some((Some("z"), 3)));
    }

    fn error_line(text: &str) -> Option<usize> {
        XmlTree::parse(text).err().map(|error| error.line)
    }

    #[test]
    fn malformed_xml_is_refused_with_its_line() {
        assert_eq!(error_line("<a>\n<b>\n</a>"), Some(3));
        assert_eq!(error_line("<a>\n"), Some(2));
        assert_eq!(error_line(""), Some(1));
        assert_eq!(error_line("<a/>\n<b/>"), Some(2));
        assert!(XmlTree::parse("<!DOCTYPE a [<!ENTITY b \"c\">]><a/>").is_err());
        assert!(XmlTree::parse(&"<a>".repeat(100)).is_err());
        assert_eq!(error_line("<a>\n<b x='1' y='2' x='3'/></a>"), Some(2), "an attribute that occurs twice");
        let many_attrs: String = (0..50).map(|number| format!(" a{number}=''")).collect();
        assert!(XmlTree::parse(&format!("<a{many_attrs}/>")).is_ok());
        assert!(XmlTree::parse(&format!("<a{many_attrs} a7=''/>")).is_err());
    }
}
