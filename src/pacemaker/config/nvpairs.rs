//! Settings from `nvpair` elements, each with the element that it came from.
//!
//! There are two kinds of getters. `get`, `bool_or`, `score` and `duration_ms` only look at a setting. `parse` and the
//! methods named `consume…` also record that the setting is carried into the spec. The import reports every setting
//! that was not consumed.
//!
//! Most getters take a list of alternative names, because Pacemaker has renamed some options. The first one that is set
//! counts.

use crate::values::{parse_bool, parse_duration_ms, parse_score};
use crate::xml::{Usage, XmlElement};
use hafen_model::Score;
use std::collections::BTreeMap;

/// The value of each setting, by its name.
pub(crate) type SettingValues<'a> = BTreeMap<&'a str, &'a str>;

pub(crate) fn to_owned_map(values: &SettingValues<'_>) -> BTreeMap<String, String> {
    values.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[derive(Clone, Copy)]
pub(crate) struct NvPair<'a> {
    pub value: &'a str,
    pub element: XmlElement<'a>,
}

impl<'a> NvPair<'a> {
    /// Consumes the pair if `parse` accepts its value, and otherwise marks it as invalid.
    pub fn parse<T>(self, parse: impl FnOnce(&'a str) -> Option<T>) -> Option<T> {
        let parsed = parse(self.value);
        self.element.mark(Usage::of_parsed(&parsed));
        parsed
    }
}

#[derive(Clone, Default)]
pub(crate) struct NvPairs<'a>(BTreeMap<&'a str, NvPair<'a>>);

impl<'a> NvPairs<'a> {
    /// Adds a setting, unless it is already set.
    pub fn add(&mut self, name: &'a str, pair: NvPair<'a>) {
        if self.0.entry(name).or_insert(pair).element.index() != pair.element.index() {
            pair.element.mark(Usage::Overridden);
        }
    }

    /// Adds each setting of `outer` that is not already set.
    pub fn inherit(&mut self, outer: &Self) {
        for (name, pair) in outer.iter() {
            self.add(name, pair);
        }
    }

    /// Replaces a setting. `None` removes it.
    pub fn replace(&mut self, name: &'a str, pair: Option<NvPair<'a>>) {
        if let Some(previous) = self.0.remove(name) {
            previous.element.mark(Usage::Overridden);
        }
        self.0.extend(pair.map(|pair| (name, pair)));
    }

    pub fn iter(&self) -> impl Iterator<Item = (&'a str, NvPair<'a>)> {
        self.0.iter().map(|(name, pair)| (*name, *pair))
    }

    pub fn values(&self) -> SettingValues<'a> {
        self.iter().map(|(name, pair)| (name, pair.value)).collect()
    }

    pub fn pair(&self, names: &[&str]) -> Option<NvPair<'a>> {
        names.iter().find_map(|name| self.0.get(name).copied())
    }

    pub fn get(&self, names: &[&str]) -> Option<&'a str> {
        self.pair(names).map(|pair| pair.value)
    }

    pub fn bool_or(&self, names: &[&str], default: bool) -> bool {
        self.get(names).and_then(parse_bool).unwrap_or(default)
    }

    pub fn score(&self, names: &[&str]) -> Option<Score> {
        self.get(names).and_then(parse_score)
    }

    pub fn duration_ms(&self, names: &[&str]) -> Option<u64> {
        self.get(names).and_then(parse_duration_ms)
    }

    /// Consumes a setting if `parse` accepts its value, and otherwise marks it as invalid.
    pub fn parse<T>(&self, names: &[&str], parse: impl FnOnce(&'a str) -> Option<T>) -> Option<T> {
        self.pair(names)?.parse(parse)
    }

    /// Consumes a setting, whatever its value is.
    pub fn consume(&self, names: &[&str]) -> Option<&'a str> {
        self.parse(names, Some)
    }

    pub fn consume_bool_or(&self, names: &[&str], default: bool) -> bool {
        self.parse(names, parse_bool).unwrap_or(default)
    }

    /// Consumes a count, such as `clone-max`. The value may be `INFINITY`, and a negative value becomes zero.
    pub fn consume_count(&self, names: &[&str]) -> Option<u32> {
        self.parse(names, parse_score).map(|score| score.value().max(0) as u32)
    }

    /// Consumes the settings whose names pass `is_wanted`.
    pub fn consume_matching(&self, is_wanted: impl Fn(&str) -> bool) -> BTreeMap<String, String> {
        let mut values = BTreeMap::new();
        for (name, pair) in self.iter().filter(|(name, _)| is_wanted(name)) {
            pair.element.consume();
            values.insert(name.to_owned(), pair.value.to_owned());
        }
        values
    }

    /// Consumes the settings whose values are integers, as in `utilization`.
    pub fn consume_integers(&self) -> BTreeMap<String, i64> {
        let mut amounts = BTreeMap::new();
        for (name, pair) in self.iter() {
            if let Some(amount) = pair.parse(|value| value.trim().parse().ok()) {
                amounts.insert(name.to_owned(), amount);
            }
        }
        amounts
    }
}
