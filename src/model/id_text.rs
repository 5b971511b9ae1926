//! The string type inside identifiers. Maps compare identifiers very often, so most comparisons use only a cached
//! prefix.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The number of bytes in [`IdText::prefix`].
const PREFIX_BYTES: usize = size_of::<u64>();

/// A reference-counted string that is ordered, hashed and serialized like a `str`.
#[derive(Clone, Default)]
pub(super) struct IdText {
    /// The first eight bytes of the string, padded with zeros, as a big-endian integer. Comparing these integers gives
    /// the same order as comparing the bytes.
    prefix: u64,
    text: Arc<str>,
}

impl IdText {
    pub fn new(text: Arc<str>) -> Self {
        let mut prefix = [0; PREFIX_BYTES];
        prefix.iter_mut().zip(text.bytes()).for_each(|(slot, byte)| *slot = byte);
        Self { prefix: u64::from_be_bytes(prefix), text }
    }
}

impl std::ops::Deref for IdText {
    type Target = str;
    fn deref(&self) -> &str {
        &self.text
    }
}

impl Ord for IdText {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        if self.prefix != other.prefix {
            self.prefix.cmp(&other.prefix)
        } else if self.text.len() <= PREFIX_BYTES || Arc::ptr_eq(&self.text, &other.text) {
            self.text.len().cmp(&other.text.len())
        } else {
            self.text.cmp(&other.text)
        }
    }
}
impl PartialOrd for IdText {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl PartialEq for IdText {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}
impl Eq for IdText {}

impl Hash for IdText {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}
impl fmt::Debug for IdText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}
impl Serialize for IdText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.text.serialize(serializer)
    }
}
impl<'de> Deserialize<'de> for IdText {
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
        fn names_are_ordered_like_their_texts(common_prefix in "[a\0]{0,9}", a in "[aü\0]{0,3}", b in "[aü\0]{0,3}") {
            let (a, b) = (format!("{common_prefix}{a}"), format!("{common_prefix}{b}"));
            let name = |text: &str| IdText::new(text.into());
            prop_assert_eq!(name(&a).cmp(&name(&b)), a.cmp(&b));
            prop_assert_eq!(name(&a) == name(&b), a == b);
        }
    }
}
