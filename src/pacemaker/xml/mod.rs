//! Reads XML as a compact tree.
//!
//! Input: the text of a document. Output: a [`Tree`] that borrows from it; [`El`] walks it. Only elements and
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
pub const MAX_BYTES: usize = 256 * 1024 * 1024;
/// A CIB has about twelve nested levels; rules may be nested deeper.
const MAX_DEPTH: usize = 64;
/// Up to so many attributes of an element are compared in pairs, which needs no memory. Elements of a CIB have fewer.
const FEW_ATTRIBUTES: usize = 32;

/// Why a text cannot be read as XML.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {why}")]
pub struct XmlError {
    /// The line number, from 1.
    pub line: usize,
    pub why: String,
}

struct Node<'a> {
    tag: &'a str,
    /// The range of its attributes in `Tree::attrs`: the first, and the one after the last.
    attrs: (u32, u32),
    first_child: Option<u32>,
    next: Option<u32>,
    /// The byte offset in the text where its start tag ends.
    at: usize,
}

/// An attribute, as positions in the text. There are hundreds of thousands of them, so each is kept small.
struct Attr {
    key_at: u32,
    key_len: u16,
    /// See [`mark`].
    mark: u8,
    /// The value contains references such as `&lt;`. Then `value_at` is an index into `Tree::unescaped`.
    escaped: bool,
    value_at: u32,
    value_len: u32,
}

/// A byte that differs for most names of one length, so that a search need not read the text.
#[inline]
fn mark(name: &[u8]) -> u8 {
    let ends = name.first().zip(name.last());
    ends.map_or(0, |(first, last)| first.wrapping_mul(7).wrapping_add(*last).wrapping_add(name.len() as u8))
}

/// The open elements, each with its last child so far.
type Open = Vec<(u32, Option<u32>)>;

/// A document. Element 0 is the root.
pub struct Tree<'a> {
    text: &'a str,
    nodes: Vec<Node<'a>>,
    attrs: Vec<Attr>,
    unescaped: Vec<String>,
}

/// One element of a [`Tree`].
#[derive(Clone, Copy)]
pub struct El<'a> {
    tree: &'a Tree<'a>,
    place: u32,
}

impl<'a> Tree<'a> {
    pub fn parse(text: &'a str) -> Result<Self, XmlError> {
        if text.len() > MAX_BYTES {
            return Err(XmlError { line: 1, why: format!("larger than {MAX_BYTES} bytes") });
        }
        plain::parse(text).map_or_else(|| Self::parse_any(text), Ok)
    }

    fn empty(text: &'a str) -> Self {
        let (nodes, attrs) = (Vec::with_capacity(text.len() / 120), Vec::with_capacity(text.len() / 20));
        Self { text, nodes, attrs, unescaped: Vec::new() }
    }

    /// Reads every form of XML, and finds every error.
    fn parse_any(text: &'a str) -> Result<Self, XmlError> {
        let fail = |at: usize, why: String| XmlError { line: line_of(text, at), why };
        let (mut tree, mut reader, mut open) = (Self::empty(text), Reader::from_str(text), Open::new());
        loop {
            let event =
                reader.read_event().map_err(|error| fail(reader.error_position() as usize, error.to_string()))?;
            let end = reader.buffer_position() as usize;
            // The event does not live long enough, so take the same slice from the text, which lives as long as the
            // tree.
            let cut = |start: &BytesStart<'_>, tail: usize| {
                let content = text.get(end.checked_sub(start.len() + tail)?..end.checked_sub(tail)?);
                content.map(|content| (content, start.name().0.len()))
            };
            let (content, is_open) = match event {
                Event::Start(start) => (cut(&start, 1), true),
                Event::Empty(start) => (cut(&start, 2), false),
                Event::End(_) => {
                    open.pop();
                    continue;
                }
                Event::DocType(_) => return Err(fail(end, "a document type is not allowed".into())),
                Event::Eof => break,
                Event::Text(_)
                | Event::CData(_)
                | Event::Comment(_)
                | Event::Decl(_)
                | Event::PI(_)
                | Event::GeneralRef(_) => continue,
            };
            let (content, name) = content.ok_or_else(|| fail(end, "not XML".into()))?;
            let from = tree.attrs.len();
            tree.add_attributes(content, name).and_then(|()| tree.check_names(from)).map_err(|why| fail(end, why))?;
            tree.add(&mut open, &content[..name], from, end, is_open).map_err(|why| fail(end, why))?;
        }
        match (tree.nodes.is_empty(), open.is_empty()) {
            (true, _) => Err(fail(text.len(), "no element".into())),
            (false, false) => Err(fail(text.len(), "ends within an element".into())),
            (false, true) => Ok(tree),
        }
    }

    /// Adds an element whose start tag ends at `at`. `from`: its first attribute.
    fn add(&mut self, open: &mut Open, tag: &'a str, from: usize, at: usize, is_open: bool) -> Result<(), String> {
        let place = u32::try_from(self.nodes.len()).map_err(|_| "too many elements".to_owned())?;
        let attrs = (from as u32, self.attrs.len() as u32);
        self.nodes.push(Node { tag, attrs, first_child: None, next: None, at });
        match open.last_mut() {
            Some((parent, last)) => match last.replace(place) {
                Some(last) => self.nodes[last as usize].next = Some(place),
                None => self.nodes[*parent as usize].first_child = Some(place),
            },
            None if place > 0 => return Err("more than one root element".into()),
            None => {}
        }
        if is_open {
            open.push((place, None));
        }
        if open.len() > MAX_DEPTH { Err(format!("nested deeper than {MAX_DEPTH} levels")) } else { Ok(()) }
    }

    /// `content` is a start tag without the brackets; the first `name` bytes are the name.
    fn add_attributes(&mut self, content: &'a str, name: usize) -> Result<(), String> {
        // The parser's own check compares each attribute with each other, so `check_names` does it.
        for attribute in Attributes::new(content, name).with_checks(false) {
            let attribute = attribute.map_err(|error| error.to_string())?;
            let QName(key) = attribute.key;
            let key_len = u16::try_from(key.len()).map_err(|_| "the name of an attribute is too long".to_owned())?;
            let mut attr = Attr {
                key_at: self.offset(key),
                key_len,
                mark: mark(key),
                escaped: attribute.value.contains(&b'&'),
                value_at: self.offset(&attribute.value),
                value_len: attribute.value.len() as u32,
            };
            if attr.escaped {
                attr.value_at = self.unescaped.len() as u32;
                self.unescaped.push(attribute.unescape_value().map_err(|error| error.to_string())?.into_owned());
            }
            self.attrs.push(attr);
        }
        Ok(())
    }

    /// Refuses an attribute that occurs twice. `from`: the first attribute of the element.
    fn check_names(&self, from: usize) -> Result<(), String> {
        let own = &self.attrs[from..];
        let twice = match own.len() {
            0..=FEW_ATTRIBUTES => {
                let mut marks = [false; 256];
                let again = |(at, one): &(usize, &Attr)| {
                    std::mem::replace(&mut marks[usize::from(one.mark)], true)
                        && own[..*at].iter().any(|two| one.mark == two.mark && self.key(one) == self.key(two))
                };
                own.iter().enumerate().find(again).map(|(_, one)| one)
            }
            _ => {
                let mut seen = std::collections::BTreeSet::new();
                own.iter().find(|attr| !seen.insert(self.key(attr)))
            }
        };
        twice.map_or(Ok(()), |attr| Err(format!("the attribute `{}` occurs twice", self.key(attr))))
    }

    /// The offset of a slice within the text. It fits into 32 bits, because `MAX_BYTES` is far below that limit.
    fn offset(&self, part: &[u8]) -> u32 {
        (part.as_ptr().addr() - self.text.as_ptr().addr()) as u32
    }

    #[inline]
    fn key(&self, attr: &Attr) -> &'a str {
        &self.text[attr.key_at as usize..][..usize::from(attr.key_len)]
    }

    #[inline]
    fn value(&'a self, attr: &Attr) -> &'a str {
        match attr.escaped {
            true => &self.unescaped[attr.value_at as usize],
            false => &self.text[attr.value_at as usize..][..attr.value_len as usize],
        }
    }

    pub fn root(&'a self) -> El<'a> {
        El { tree: self, place: 0 }
    }

    /// All elements, in the order of the text.
    pub fn elements(&'a self) -> impl Iterator<Item = El<'a>> {
        (0..self.nodes.len() as u32).map(|place| El { tree: self, place })
    }

    /// Replaces the values of attributes. `new` gets an element, and the name and value of one of its attributes. None:
    /// the value stays.
    pub fn replace(&mut self, new: impl Fn(El<'_>, &str, &str) -> Option<String>) {
        let mut changes = Vec::new();
        for el in self.elements() {
            let (from, _) = el.node().attrs;
            for (place, attr) in (from as usize..).zip(el.own_attrs()) {
                changes.extend(new(el, el.tree.key(attr), el.tree.value(attr)).map(|value| (place, value)));
            }
        }
        for (place, value) in changes {
            (self.attrs[place].escaped, self.attrs[place].value_at) = (true, self.unescaped.len() as u32);
            self.unescaped.push(value);
        }
    }
}

impl<'a> El<'a> {
    #[inline]
    fn node(self) -> &'a Node<'a> {
        &self.tree.nodes[self.place as usize]
    }

    #[inline]
    pub fn tag(self) -> &'a str {
        self.node().tag
    }

    // Names are constants, so their marks and comparisons cost next to nothing in place.
    #[inline(always)]
    pub fn attr(self, name: &str) -> Option<&'a str> {
        let (tree, mark) = (self.tree, mark(name.as_bytes()));
        for attr in self.own_attrs() {
            if attr.mark == mark && name == tree.key(attr) {
                return Some(tree.value(attr));
            }
        }
        None
    }

    pub fn names(self) -> impl Iterator<Item = &'a str> {
        self.own_attrs().iter().map(|attr| self.tree.key(attr))
    }

    pub fn attrs(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let tree = self.tree;
        self.own_attrs().iter().map(move |attr| (tree.key(attr), tree.value(attr)))
    }

    #[inline]
    fn own_attrs(self) -> &'a [Attr] {
        let (from, to) = self.node().attrs;
        &self.tree.attrs[from as usize..to as usize]
    }

    /// Its `id`, or an empty string.
    pub fn id(self) -> &'a str {
        self.attr("id").unwrap_or("")
    }

    pub fn children(self) -> impl Iterator<Item = El<'a>> {
        let at = |place: u32| El { tree: self.tree, place };
        std::iter::successors(self.node().first_child.map(at), move |child| child.node().next.map(at))
    }

    pub fn all(self, tag: &'static str) -> impl Iterator<Item = El<'a>> {
        self.children().filter(move |child| child.tag() == tag)
    }

    pub fn child(self, tag: &'static str) -> Option<El<'a>> {
        self.all(tag).next()
    }

    /// The byte offset in the text where its start tag ends.
    pub fn offset(self) -> usize {
        self.node().at.min(self.tree.text.len())
    }

    /// Its index in the tree, which identifies it.
    pub fn place(self) -> u32 {
        self.place
    }
}

fn line_of(text: &str, at: usize) -> usize {
    1 + text.as_bytes()[..at.min(text.len())].iter().filter(|byte| **byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_and_attributes_are_read_and_the_rest_is_skipped() {
        let text = "<?xml version=\"1.0\"?>\n<a x=\"1 &lt; 2\"><!-- no --><b/>\n <c y='z'/></a>";
        let tree = Tree::parse(text).unwrap();
        let root = tree.root();
        assert_eq!((root.tag(), root.attr("x")), ("a", Some("1 < 2")));
        assert_eq!(root.children().map(El::tag).collect::<Vec<_>>(), ["b", "c"]);
        assert_eq!(root.child("c").map(|c| (c.attr("y"), line_of(text, c.offset()))), Some((Some("z"), 3)));
    }

    #[test]
    fn what_is_no_document_is_refused_with_its_line() {
        let line = |text: &str| Tree::parse(text).err().map(|error| error.line);
        assert_eq!(line("<a>\n<b>\n</a>"), Some(3));
        assert_eq!(line("<a>\n"), Some(2));
        assert_eq!(line(""), Some(1));
        assert_eq!(line("<a/>\n<b/>"), Some(2));
        assert!(Tree::parse("<!DOCTYPE a [<!ENTITY b \"c\">]><a/>").is_err());
        assert!(Tree::parse(&"<a>".repeat(100)).is_err());
        assert_eq!(line("<a>\n<b x='1' y='2' x='3'/></a>"), Some(2), "an attribute that occurs twice");
        let many: String = (0..50).map(|number| format!(" a{number}=''")).collect();
        assert!(Tree::parse(&format!("<a{many}/>")).is_ok());
        assert!(Tree::parse(&format!("<a{many} a7=''/>")).is_err());
    }
}
