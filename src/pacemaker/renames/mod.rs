//! New names for objects whose names hafen does not allow, such as `büro`.
//!
//! Input: a CIB. Output: the same CIB with valid names in all definitions, references and histories; and a loss for each
//! new name. Everything else in the import reads only this CIB.
//!
//! Invariant: two objects never get the same name. A valid name stays as it is.

use super::loss::Losses;
use super::xml::{El, Tree};
use crate::config::pattern;
use std::collections::{BTreeMap, BTreeSet};

/// Names of up to so many letters are valid.
const LONGEST: usize = 128;
/// To this length a longer name is cut. The import puts prefixes and numbers before and behind some names.
const CUT: usize = 100;
/// Attributes whose value is a name.
const REFERENCES: [&str; 11] =
    ["id", "uname", "rsc", "with-rsc", "first", "then", "node", "target", "ticket", "dc-uuid", "devices"];
/// Settings whose value has names of nodes, or the name of a resource.
const SETTINGS: [&str; 5] = ["remote-node", "container", "pcmk_host_list", "pcmk_host_map", "pcmk_delay_base"];

/// Makes a valid name from a text. Characters that a name may not contain become `_`.
pub(super) fn name_of(text: &str) -> String {
    let length = if text.chars().count() > LONGEST { CUT } else { LONGEST };
    let allowed = |(place, c): (usize, char)| match c {
        '.' | '-' if place > 0 => c,
        _ if c.is_ascii_alphanumeric() => c,
        _ => '_',
    };
    let name: String = text.chars().take(length).enumerate().map(allowed).collect();
    if name.is_empty() { "imported".to_owned() } else { name }
}

fn is_name(text: &str) -> bool {
    let allowed = |c: u8| c.is_ascii_alphanumeric() || matches!(c, b'_' | b'.' | b'-');
    text.len() <= LONGEST && !text.starts_with(['.', '-']) && text.bytes().all(allowed)
}

/// Gives every object of a CIB a valid name.
pub(super) fn rename(tree: &mut Tree<'_>, losses: &mut Losses) {
    let table = table(tree, losses);
    if table.is_empty() {
        return;
    }
    for el in tree.elements() {
        for pattern in ["rsc-pattern", "target-pattern"].iter().filter_map(|name| el.attr(name)) {
            let old = pattern::matching(pattern, table.keys().map(String::as_str)).unwrap_or_default();
            if let Some(old) = old.first() {
                losses.matters(el, format!("its pattern is for the name `{old}`, which is `{}` here", table[*old]));
            }
        }
    }
    tree.replace(|el, name, value| {
        let is_reference = REFERENCES.contains(&name) || (name == "value" && is_setting(el));
        is_reference.then(|| renamed(&table, value)).filter(|new| new != value)
    });
}

/// The new name for each old one that is not valid.
fn table(tree: &Tree<'_>, losses: &mut Losses) -> BTreeMap<String, String> {
    let all = || tree.elements().flat_map(|el| names(el).into_iter().flatten().map(move |name| (el, name)));
    let odd: Vec<(El<'_>, &str)> = all().filter(|(_, name)| !is_name(name)).collect();
    let mut table: BTreeMap<String, String> = BTreeMap::new();
    if odd.is_empty() {
        return table;
    }
    let mut taken: BTreeSet<String> =
        all().map(|(_, name)| name).filter(|name| is_name(name)).map(str::to_owned).collect();
    for (el, old) in odd {
        let is_new = !table.contains_key(old);
        let new = table.entry(old.to_owned()).or_insert_with(|| free(&name_of(old), &mut taken));
        if el.tag() == "node" {
            let what = format!("its name `{old}` is `{new}` here, but a machine keeps its name: rename the machine");
            losses.matters(el, what);
        } else if is_new {
            losses.harmless(el, format!("the name `{old}`, which is `{new}` here"));
        }
    }
    table
}

/// The name, with a number if another object has it.
fn free(name: &str, taken: &mut BTreeSet<String>) -> String {
    let start: String = name.chars().take(CUT).collect();
    let numbered = (2_u32..).map(|number| format!("{start}-{number}"));
    let free = std::iter::once(name.to_owned()).chain(numbered).find(|name| !taken.contains(name));
    let free = free.unwrap_or_default();
    taken.insert(free.clone());
    free
}

/// The names that an element gives to objects.
fn names(el: El<'_>) -> [Option<&str>; 2] {
    match el.tag() {
        "node" | "node_state" => [el.attr("uname").or(el.attr("id")), None],
        "primitive" | "group" | "clone" | "master" | "bundle" | "ticket_state" => [el.attr("id"), None],
        "rsc_order" | "rsc_colocation" | "rsc_location" | "rsc_ticket" => [el.attr("id"), el.attr("ticket")],
        // The copies of a clone have a number behind a colon.
        "lrm_resource" => {
            let id = el.id();
            [Some(&id[..id.bytes().position(|byte| byte == b':').unwrap_or(id.len())]), None]
        }
        "nvpair" if el.attr("name") == Some("remote-node") => [el.attr("value"), None],
        _ => [None, None],
    }
}

fn is_setting(el: El<'_>) -> bool {
    match el.tag() {
        "nvpair" => el.attr("name").is_some_and(|name| SETTINGS.contains(&name)),
        "expression" => el.attr("attribute") == Some("#uname"),
        _ => false,
    }
}

/// A value with new names: one name, or a list of names that may each have a value behind a colon.
fn renamed(table: &BTreeMap<String, String>, value: &str) -> String {
    if let Some(new) = table.get(value) {
        return new.clone();
    }
    let word = |word: &str| {
        let end = word.find([':', '=', ',', ';', ' ', '\t', '\n']).unwrap_or(word.len());
        format!("{}{}", table.get(&word[..end]).map_or(&word[..end], String::as_str), &word[end..])
    };
    value.split_inclusive([',', ';', ' ', '\t', '\n']).map(word).collect()
}

#[cfg(test)]
mod tests;
