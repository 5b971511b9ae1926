//! Resolves the options that a CIB sets in blocks of `nvpair` elements. If several blocks set an option, one value
//! wins.
//!
//! A block is a `meta_attributes`, `instance_attributes`, `utilization` or `cluster_property_set` element. As in
//! Pacemaker Explained, "Option Precedence": blocks whose rule does not hold are skipped, the block with the highest
//! score comes first, and the first value of an option counts.
//!
//! This module only finds the values. Its callers interpret them.

use super::rules::{CibRuleInput, nvpair_block_applies};
use crate::values::{parse_bool, parse_duration_ms, parse_score};
use crate::xml::XmlElement;
use hafen_model::Score;
use std::cell::OnceCell;
use std::collections::BTreeMap;

/// The settings from `nvpair` elements: each value by its name.
pub(crate) type NvPairs<'a> = BTreeMap<&'a str, &'a str>;

pub(crate) fn to_owned_map(values: &NvPairs<'_>) -> BTreeMap<String, String> {
    values.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// The id of the `cluster_property_set` that takes precedence over all other property sets.
const BOOTSTRAP_OPTIONS_ID: &str = "cib-bootstrap-options";

/// Finds elements by their id, for `id-ref`. The index is built lazily, at the first `id-ref`.
pub(crate) struct IdRefResolver<'a> {
    root: XmlElement<'a>,
    by_id: OnceCell<BTreeMap<&'a str, XmlElement<'a>>>,
}

impl<'a> IdRefResolver<'a> {
    pub fn new(root: XmlElement<'a>) -> Self {
        Self { root, by_id: OnceCell::new() }
    }

    /// The element itself, or the one that its `id-ref` names.
    pub fn resolve(&self, element: XmlElement<'a>) -> Option<XmlElement<'a>> {
        let Some(id) = element.attr("id-ref") else { return Some(element) };
        let by_id = self.by_id.get_or_init(|| index_by_id(self.root));
        // A reference to another reference is invalid.
        by_id.get(id).copied().filter(|target| target.attr("id-ref").is_none())
    }

    /// Merges the `nvpair`s of all children of `parent` that have the tag `block_tag`, such as `meta_attributes`.
    pub fn merge_nvpair_blocks(
        &self,
        parent: XmlElement<'a>,
        block_tag: &'static str,
        rule_input: &CibRuleInput<'_>,
    ) -> NvPairs<'a> {
        let mut values = NvPairs::new();
        let mut blocks = parent.children_named(block_tag).filter_map(|block| self.resolve(block)).peekable();
        let Some(first_block) = blocks.next() else { return values };
        if blocks.peek().is_none() {
            // There is nearly always only one block, and a single block needs no sorting by score.
            self.add_nvpairs_of_block(first_block, rule_input, &mut values);
            return values;
        }
        let mut blocks: Vec<XmlElement<'a>> = std::iter::once(first_block).chain(blocks).collect();
        blocks.sort_by_key(|block| (block.id() != BOOTSTRAP_OPTIONS_ID, std::cmp::Reverse(score_attr_or_zero(*block))));
        for block in blocks {
            self.add_nvpairs_of_block(block, rule_input, &mut values);
        }
        values
    }

    fn add_nvpairs_of_block(&self, block: XmlElement<'a>, rule_input: &CibRuleInput<'_>, values: &mut NvPairs<'a>) {
        if !nvpair_block_applies(block, rule_input) {
            return;
        }
        // Very old CIBs have an additional `attributes` element around the pairs.
        let nested_pairs =
            block.children_named("attributes").flat_map(|attributes| attributes.children_named("nvpair"));
        for pair in block.children_named("nvpair").chain(nested_pairs).filter_map(|pair| self.resolve(pair)) {
            // `#default` means that the option is not set.
            let value = pair.attr("value").filter(|value| !value.eq_ignore_ascii_case("#default"));
            if let (Some(name), Some(value)) = (pair.attr("name"), value) {
                values.entry(name).or_insert(value);
            }
        }
    }
}

/// All elements below `root` that have an id.
fn index_by_id(root: XmlElement<'_>) -> BTreeMap<&str, XmlElement<'_>> {
    let mut by_id = BTreeMap::new();
    let mut unvisited_elements = vec![root];
    while let Some(element) = unvisited_elements.pop() {
        if let Some(id) = element.attr("id") {
            by_id.entry(id).or_insert(element);
        }
        unvisited_elements.extend(element.children());
    }
    by_id
}

/// The attribute `score` of an element, or zero if it is missing or invalid.
pub(crate) fn score_attr_or_zero(element: XmlElement<'_>) -> Score {
    element.attr("score").and_then(parse_score).unwrap_or(Score::ZERO)
}

/// CIB options. Each getter takes a list of alternative names, because Pacemaker has renamed some options.
pub(crate) struct CibOptions<'a>(pub NvPairs<'a>);

impl<'a> CibOptions<'a> {
    /// The value of the first option in `names` that is set.
    pub fn get(&self, names: &[&str]) -> Option<&'a str> {
        names.iter().find_map(|name| self.0.get(name).copied())
    }

    pub fn bool_or(&self, names: &[&str], default: bool) -> bool {
        self.get(names).and_then(parse_bool).unwrap_or(default)
    }

    pub fn score(&self, names: &[&str]) -> Option<Score> {
        self.get(names).and_then(parse_score)
    }

    /// Reads an option as a count, such as `clone-max`. The value may be `INFINITY`, and a negative value becomes zero.
    pub fn count(&self, names: &[&str]) -> Option<u32> {
        self.score(names).map(|score| score.value().max(0) as u32)
    }

    pub fn duration_ms(&self, names: &[&str]) -> Option<u64> {
        self.get(names).and_then(parse_duration_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml::XmlTree;

    #[test]
    fn the_block_with_the_highest_score_counts_and_the_bootstrap_set_before_all() {
        let text = r#"<c><cluster_property_set id="x" score="5"><nvpair name="a" value="1"/><nvpair name="b" value="1"/></cluster_property_set>
            <cluster_property_set id="y" score="9"><nvpair name="b" value="2"/></cluster_property_set>
            <cluster_property_set id="cib-bootstrap-options"><nvpair name="a" value="3"/></cluster_property_set></c>"#;
        let tree = XmlTree::parse(text).unwrap();
        let values = IdRefResolver::new(tree.root()).merge_nvpair_blocks(
            tree.root(),
            "cluster_property_set",
            &CibRuleInput::default(),
        );
        assert_eq!(values, BTreeMap::from([("a", "3"), ("b", "2")]));
    }

    #[test]
    fn a_block_can_be_referenced_by_id() {
        let text = r#"<c><a><meta_attributes id="m"><nvpair name="x" value="1"/></meta_attributes></a>
            <b><meta_attributes id-ref="m"/></b></c>"#;
        let tree = XmlTree::parse(text).unwrap();
        let referring_element = tree.root().child("b").unwrap();
        assert_eq!(
            IdRefResolver::new(tree.root())
                .merge_nvpair_blocks(referring_element, "meta_attributes", &CibRuleInput::default())
                .get("x"),
            Some(&"1")
        );
    }
}
