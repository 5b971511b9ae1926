//! Resolves the options that a CIB sets in blocks of `nvpair` elements. If several blocks set an option, one value
//! wins.
//!
//! A block is a `meta_attributes`, `instance_attributes`, `utilization` or `cluster_property_set` element. As in
//! Pacemaker Explained, "Option Precedence": blocks whose rule does not hold are skipped, the block with the highest
//! score comes first, and the first value of an option counts.
//!
//! This module only finds the values. Its callers interpret and consume them.

use super::nvpairs::{NvPair, NvPairs};
use super::rules::{CibRuleInput, consume_rule, nvpair_block_applies};
use crate::values::parse_score;
use crate::xml::{Usage, XmlElement};
use hafen_model::Score;
use std::cell::OnceCell;
use std::collections::BTreeMap;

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
        let target = by_id.get(id).copied().filter(|target| target.attr("id-ref").is_none())?;
        element.consume();
        element.consume_attr("id-ref");
        Some(target)
    }

    /// Merges the `nvpair`s of all children of `parent` that have the tag `block_tag`, such as `meta_attributes`.
    pub fn merge_nvpair_blocks(
        &self,
        parent: XmlElement<'a>,
        block_tag: &'static str,
        rule_input: &CibRuleInput<'_>,
    ) -> NvPairs<'a> {
        let mut values = NvPairs::default();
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
        block.parse_attr("score", parse_score);
        if let Some(rule) = block.child("rule") {
            consume_rule(rule);
        }
        let applies = nvpair_block_applies(block, rule_input);
        // Very old CIBs have an additional `attributes` element around the pairs.
        let nested_pairs =
            block.children_named("attributes").flat_map(|attributes| attributes.children_named("nvpair"));
        for pair in block.children_named("nvpair").chain(nested_pairs).filter_map(|pair| self.resolve(pair)) {
            let (Some(name), Some(value)) = (pair.attr("name"), pair.attr("value")) else { continue };
            if !applies {
                pair.mark(Usage::Overridden);
            } else if value.eq_ignore_ascii_case("#default") {
                // `#default` means that the option is not set.
                pair.consume();
            } else {
                values.add(name, NvPair { value, element: pair });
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

/// Consumes the attribute `score` of an element. It counts as zero if it is missing or invalid.
pub(crate) fn score_attr_or_zero(element: XmlElement<'_>) -> Score {
    element.parse_attr("score", parse_score).unwrap_or(Score::ZERO)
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
        assert_eq!(values.values(), BTreeMap::from([("a", "3"), ("b", "2")]));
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
                .get(&["x"]),
            Some("1")
        );
    }
}
