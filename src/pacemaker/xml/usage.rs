//! Records which elements and attributes of a document a reader has consumed.
//!
//! Looking at a part records nothing. A reader consumes a part explicitly, when it carries the part into its result. So
//! a part that no reader knows stays [`Usage::Unread`].
//!
//! Invariant: the usage of a part only rises, so the order in which readers visit it does not matter.

use super::{XmlElement, hash_attr_name};
use std::cell::Cell;

/// What became of an element or an attribute.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Usage {
    Unread,
    /// Another value takes precedence, or the condition of this one does not hold.
    Overridden,
    /// A reader knows the name, but not the value.
    Invalid,
    Consumed,
    /// A reader has left the element out, and has given its reason.
    Dropped,
}

impl Usage {
    /// The usage of a value that a reader has tried to parse.
    pub fn of_parsed<T>(parsed: &Option<T>) -> Self {
        if parsed.is_some() { Self::Consumed } else { Self::Invalid }
    }
}

fn raise(cell: &Cell<Usage>, usage: Usage) {
    cell.set(cell.get().max(usage));
}

impl<'a> XmlElement<'a> {
    pub fn usage(self) -> Usage {
        self.tree.element_usage[self.index as usize].get()
    }

    pub fn mark(self, usage: Usage) {
        raise(&self.tree.element_usage[self.index as usize], usage);
    }

    /// Consumes the element itself, but not its attributes and children.
    pub fn consume(self) {
        self.mark(Usage::Consumed);
    }

    /// Consumes an attribute, whatever its value is.
    #[inline]
    pub fn consume_attr(self, name: &str) -> Option<&'a str> {
        self.parse_attr(name, Some)
    }

    /// Consumes an attribute if `parse` accepts its value, and otherwise marks it as invalid.
    #[inline]
    pub fn parse_attr<T>(self, name: &str, parse: impl FnOnce(&'a str) -> Option<T>) -> Option<T> {
        let tree = self.tree;
        let name_hash = hash_attr_name(name.as_bytes());
        for (attr, usage) in self.raw_attrs().iter().zip(self.attr_usage()) {
            if attr.name_hash == name_hash && name == tree.key(attr) {
                let parsed = parse(tree.value(attr));
                raise(usage, Usage::of_parsed(&parsed));
                return parsed;
            }
        }
        None
    }

    /// The name and the usage of each attribute that was not consumed.
    pub fn unconsumed_attrs(self) -> impl Iterator<Item = (&'a str, Usage)> {
        let attrs = self.raw_attrs().iter().zip(self.attr_usage());
        attrs
            .filter(|(_, usage)| usage.get() != Usage::Consumed)
            .map(move |(attr, usage)| (self.tree.key(attr), usage.get()))
    }

    fn attr_usage(self) -> &'a [Cell<Usage>] {
        let (first_attr, end_attr) = self.data().attr_range;
        &self.tree.attr_usage[first_attr as usize..end_attr as usize]
    }
}
