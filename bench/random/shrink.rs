//! Removes from a CIB what a difference does not need.
//!
//! Input: a CIB on which the two planners differ. Output: a smaller one on which they still differ. It removes one
//! element after another, each with everything that names it.

use super::outcome::{Comparison, compare};
use roxmltree::{Document, Node};
use std::collections::BTreeSet;
use std::ops::Range;

/// How many smaller clusters are tried. Each costs one run of `crm_simulate`.
const TRIES: usize = 400;

/// Elements without which a CIB is none, or says nothing.
const KEPT: &[&str] = &[
    "cib",
    "configuration",
    "crm_config",
    "nodes",
    "resources",
    "constraints",
    "status",
    "node_state",
    "lrm",
    "lrm_resources",
    "lrm_rsc_op",
    "transient_attributes",
];

pub fn shrink(cib: &str) -> String {
    let mut smallest = cib.to_owned();
    let mut tries = TRIES;
    let mut place = 0;
    let mut removed = false;
    loop {
        let Some(next) = without(&smallest, place) else {
            // After a round that removed something, more may go.
            if !removed {
                return smallest;
            }
            (place, removed) = (0, false);
            continue;
        };
        if tries == 0 {
            return smallest;
        }
        match next {
            Some(next) => {
                tries -= 1;
                match compare(&next) {
                    Comparison::Different(_) => (smallest, removed) = (next, true),
                    Comparison::Equivalent | Comparison::Renumbered | Comparison::Crowded | Comparison::Unclear(_) => {
                        place += 1;
                    }
                }
            }
            None => place += 1,
        }
    }
}

/// The CIB without its element number `place`; `Some(None)`: that one must stay. None: there are not so many.
fn without(cib: &str, place: usize) -> Option<Option<String>> {
    let document = Document::parse(cib).ok()?;
    let element = document.descendants().filter(Node::is_element).nth(place)?;
    // Without these values, the history could not have happened, or Pacemaker would do nothing at all.
    let needed =
        |node: Node<'_, '_>| matches!(node.attribute("name"), Some("promotable" | "allow-migrate" | "stonith-enabled"));
    let is_needed =
        (!is_resource(&element) && element.descendants().any(needed)) || element.attribute("class") == Some("stonith");
    if is_needed || KEPT.contains(&element.tag_name().name()) {
        return Some(None);
    }
    let parent = element.parent_element();
    let siblings = parent.map_or(0, |parent| parent.children().filter(is_resource).count());
    let mut cut = vec![element.range()];
    if let Some(parent) = parent.filter(|parent| is_resource(parent) && is_resource(&element) && siblings == 1) {
        // A group or clone needs a member.
        cut = vec![parent.range()];
    }
    let gone =
        |node: &Node<'_, '_>| cut.iter().any(|cut| cut.start <= node.range().start && node.range().end <= cut.end);
    let names = |node: &Node<'_, '_>| {
        let named = ["id", "uname"].map(|name| node.attribute(name));
        (is_resource(node) || node.has_tag_name("node"))
            .then_some(named)
            .into_iter()
            .flatten()
            .flatten()
            .map(str::to_owned)
            .collect::<Vec<String>>()
    };
    let missing: BTreeSet<String> = document.descendants().filter(gone).flat_map(|node| names(&node)).collect();
    let names_missing = |node: &Node<'_, '_>| {
        let ends: &[&str] = match node.tag_name().name() {
            "rsc_location" | "rsc_colocation" | "rsc_order" => &["rsc", "with-rsc", "first", "then", "node"],
            "lrm_resource" => &["id"],
            "node_state" => &["uname"],
            _ => &[],
        };
        ends.iter().filter_map(|end| node.attribute(*end)).any(|end| missing.contains(end))
    };
    let more: Vec<Range<usize>> = document.descendants().filter(names_missing).map(|node| node.range()).collect();
    cut.extend(more);
    Some(Some(cut_out(cib, cut)))
}

fn is_resource(node: &Node<'_, '_>) -> bool {
    ["primitive", "group", "clone"].iter().any(|tag| node.has_tag_name(*tag))
}

fn cut_out(text: &str, mut cut: Vec<Range<usize>>) -> String {
    cut.sort_by_key(|range| range.start);
    let mut rest = String::new();
    let mut from = 0;
    for range in cut {
        if range.start >= from {
            rest.push_str(&text[from..range.start]);
            from = range.end;
        }
    }
    rest.push_str(&text[from..]);
    // Lines that have become empty go too.
    rest.lines().filter(|line| !line.trim().is_empty()).map(|line| format!("{line}\n")).collect()
}
