//! Renames the objects of a CIB whose names hafen does not allow, such as `büro`.
//!
//! This module replaces each invalid name in all definitions, references and operation histories of a CIB, and reports
//! each replacement. The rest of the import sees only the new names.
//!
//! Invariant: two objects never get the same name. A valid name stays as it is.

use super::omissions::OmissionCollector;
use super::xml::{XmlElement, XmlTree};
use crate::config::pattern;
use hafen_manifest::names::{MAX_NAME_LEN, can_begin_name, is_name_char, is_valid_name};
use std::collections::{BTreeMap, BTreeSet};

/// A name that is too long is cut to this length, which leaves room for the prefixes and numbers that the import adds.
const TRUNCATED_NAME_LEN: usize = 100;
/// The XML attributes whose value is the name of an object, or a list of names.
const ATTRS_WITH_OBJECT_NAMES: [&str; 11] =
    ["id", "uname", "rsc", "with-rsc", "first", "then", "node", "target", "ticket", "dc-uuid", "devices"];
/// The `nvpair` settings whose value contains names of nodes or resources.
const NVPAIRS_WITH_OBJECT_NAMES: [&str; 5] =
    ["remote-node", "container", "pcmk_host_list", "pcmk_host_map", "pcmk_delay_base"];

/// Makes a valid name from a string. Characters that a name may not contain become `_`.
pub(super) fn sanitize_name(text: &str) -> String {
    let kept_length = if text.chars().count() > MAX_NAME_LEN { TRUNCATED_NAME_LEN } else { MAX_NAME_LEN };
    let mut name = String::new();
    for c in text.chars().take(kept_length) {
        let is_allowed = if name.is_empty() { can_begin_name(c) } else { is_name_char(c) };
        name.push(if is_allowed { c } else { '_' });
    }
    if name.is_empty() { "imported".to_owned() } else { name }
}

/// Whether an object must be renamed. An empty name, as of an element without an `id`, is left as it is.
fn needs_new_name(name: &str) -> bool {
    !name.is_empty() && !is_valid_name(name)
}

/// Gives every object of a CIB a valid name.
pub(super) fn rename_invalid_names(tree: &mut XmlTree<'_>, omissions: &mut OmissionCollector) {
    let new_names = choose_new_names(tree, omissions);
    if new_names.is_empty() {
        return;
    }
    for element in tree.elements() {
        for pattern in ["rsc-pattern", "target-pattern"].iter().filter_map(|name| element.attr(name)) {
            let old_matches =
                pattern::matching_names(pattern, new_names.keys().map(String::as_str)).unwrap_or_default();
            if let Some(old_name) = old_matches.first() {
                omissions.add_plan_changing_omission(
                    element,
                    format!("its pattern matches `{old_name}`, which is renamed to `{}`", new_names[*old_name]),
                );
            }
        }
    }
    tree.replace_values(|element, name, value| {
        let is_reference =
            ATTRS_WITH_OBJECT_NAMES.contains(&name) || (name == "value" && value_contains_object_names(element));
        if !is_reference {
            return None;
        }
        Some(replace_names(&new_names, value)).filter(|new_name| new_name != value)
    });
}

/// Maps each invalid name in the CIB to a new, unused name, and reports each such change.
fn choose_new_names(tree: &XmlTree<'_>, omissions: &mut OmissionCollector) -> BTreeMap<String, String> {
    let invalid_names: Vec<(XmlElement<'_>, &str)> =
        all_defined_names(tree).filter(|(_, name)| needs_new_name(name)).collect();
    let mut new_names: BTreeMap<String, String> = BTreeMap::new();
    if invalid_names.is_empty() {
        return new_names;
    }
    let mut taken_names: BTreeSet<String> =
        all_defined_names(tree).map(|(_, name)| name).filter(|name| !needs_new_name(name)).map(str::to_owned).collect();
    for (element, old_name) in invalid_names {
        let is_first_occurrence = !new_names.contains_key(old_name);
        let new_name = new_names
            .entry(old_name.to_owned())
            .or_insert_with(|| reserve_free_name(&sanitize_name(old_name), &mut taken_names));
        if element.tag() == "node" {
            let message = format!(
                "the node `{old_name}` is renamed to `{new_name}` in the manifests: rename the machine to match"
            );
            omissions.add_plan_changing_omission(element, message);
        } else if is_first_occurrence {
            omissions.add_harmless_omission(element, format!("`{old_name}` is renamed to `{new_name}`"));
        }
    }
    new_names
}

/// Every name that the CIB defines, with the element that defines it.
fn all_defined_names<'a>(tree: &'a XmlTree<'a>) -> impl Iterator<Item = (XmlElement<'a>, &'a str)> {
    tree.elements().flat_map(|element| defined_names(element).into_iter().flatten().map(move |name| (element, name)))
}

/// Returns `name`, or `name-N` if `name` is in `taken_names`. Adds the result to `taken_names`.
fn reserve_free_name(name: &str, taken_names: &mut BTreeSet<String>) -> String {
    let stem: String = name.chars().take(TRUNCATED_NAME_LEN).collect();
    let numbered_names = (2_u32..).map(|number| format!("{stem}-{number}"));
    let free_name = std::iter::once(name.to_owned()).chain(numbered_names).find(|name| !taken_names.contains(name));
    let free_name = free_name.unwrap_or_default();
    taken_names.insert(free_name.clone());
    free_name
}

/// The object names that an XML element defines, such as the id of a primitive. There are at most two.
fn defined_names(element: XmlElement<'_>) -> [Option<&str>; 2] {
    match element.tag() {
        "node" | "node_state" => [element.attr("uname").or(element.attr("id")), None],
        "primitive" | "group" | "clone" | "master" | "bundle" | "ticket_state" => [element.attr("id"), None],
        "rsc_order" | "rsc_colocation" | "rsc_location" | "rsc_ticket" => [element.attr("id"), element.attr("ticket")],
        // The id of a clone's replica is `name:N`. Take only the name.
        "lrm_resource" => {
            let id = element.id();
            [Some(&id[..id.bytes().position(|byte| byte == b':').unwrap_or(id.len())]), None]
        }
        "nvpair" if element.attr("name") == Some("remote-node") => [element.attr("value"), None],
        _ => [None, None],
    }
}

fn value_contains_object_names(element: XmlElement<'_>) -> bool {
    match element.tag() {
        "nvpair" => element.attr("name").is_some_and(|name| NVPAIRS_WITH_OBJECT_NAMES.contains(&name)),
        "expression" => element.attr("attribute") == Some("#uname"),
        _ => false,
    }
}

/// Replaces the renamed objects in an attribute value. The value is one name, or a list such as `n1,n2` or `n1:7;n2:8`.
fn replace_names(new_names: &BTreeMap<String, String>, value: &str) -> String {
    if let Some(new_name) = new_names.get(value) {
        return new_name.clone();
    }
    let mut replaced_value = String::new();
    for entry in value.split_inclusive([',', ';', ' ', '\t', '\n']) {
        let (name, separator_and_value) =
            entry.split_at(entry.find([':', '=', ',', ';', ' ', '\t', '\n']).unwrap_or(entry.len()));
        replaced_value += new_names.get(name).map_or(name, String::as_str);
        replaced_value += separator_and_value;
    }
    replaced_value
}

#[cfg(test)]
mod tests;
