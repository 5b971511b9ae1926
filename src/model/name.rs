//! The text of an identifier. Maps compare names all the time, so a comparison rarely reads the text.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The number of bytes in [`Name::head`].
const HEAD: usize = size_of::<u64>();

/// A shared text that is ordered, hashed and stored like a `str`.
#[derive(Clone, Default)]
pub(super) struct Name {
    /// The first bytes, filled up with zeros, as a number that has their order.
    head: u64,
    text: Arc<str>,
}

impl Name {
    pub fn new(text: Arc<str>) -> Self {
        let mut head = [0; HEAD];
        head.iter_mut().zip(text.bytes()).for_each(|(place, byte)| *place = byte);
        Self { head: u64::from_be_bytes(head), text }
    }
}

impl std::ops::Deref for Name {
    type Target = str;
    fn deref(&self) -> &str {
        &self.text
    }
}

impl Ord for Name {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        if self.head != other.head {
            self.head.cmp(&other.head)
        } else if self.text.len() <= HEAD || Arc::ptr_eq(&self.text, &other.text) {
            self.text.len().cmp(&other.text.len())
        } else {
            self.text.cmp(&other.text)
        }
    }
}
impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl PartialEq for Name {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}
impl Eq for Name {}

impl Hash for Name {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}
impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}
impl Serialize for Name {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.text.serialize(serializer)
    }
}
impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Arc::deserialize(deserializer).map(Self::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn names_have_the_order_of_their_texts(both in "[a\0]{0,9}", one in "[aü\0]{0,3}", other in "[aü\0]{0,3}") {
            let (one, other) = (format!("{both}{one}"), format!("{both}{other}"));
            let name = |text: &str| Name::new(text.into());
            prop_assert_eq!(name(&one).cmp(&name(&other)), one.cmp(&other));
            prop_assert_eq!(name(&one) == name(&other), one == other);
        }
    }
}
