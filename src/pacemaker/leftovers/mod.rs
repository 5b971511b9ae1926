//! Reports every element, attribute and setting of the `configuration` section that no reader has consumed.
//!
//! This pass runs after all readers. It reports by usage, not by name, so it also reports what a reader has forgotten.
//! `bookkeeping` has the only exceptions, and `reasons` words the reports.
//!
//! An element that is left out as a whole gets one report, which also names its unconsumed contents.
//!
//! Invariant: a report quotes a value only if a reader has rejected it. Other values may be secrets.

mod bookkeeping;
mod reasons;
#[cfg(test)]
mod tests;

use crate::config::rules::depends_on_node_or_time;
use crate::omissions::OmissionCollector;
use crate::xml::{Usage, XmlElement};
use bookkeeping::{is_bookkeeping_attr, is_bookkeeping_setting, is_container};
use reasons::Reason;
use std::collections::BTreeSet;

/// The surroundings of an element, which decide what its name means.
#[derive(Clone, Copy, Default)]
struct Place<'a> {
    parent_tag: &'a str,
    /// The tag of the nearest block of settings, such as `meta_attributes`.
    block_tag: &'a str,
    /// The tag of the element that has this block, such as `op`.
    owner_tag: &'a str,
}

impl<'a> Place<'a> {
    /// The place of the children of an element that is at this place.
    fn below(self, tag: &'a str) -> Self {
        match tag {
            "cluster_property_set" | "meta_attributes" | "instance_attributes" | "utilization" => {
                Self { parent_tag: tag, block_tag: tag, owner_tag: self.parent_tag }
            }
            _ => Self { parent_tag: tag, ..self },
        }
    }

    fn is_in_settings_block(self) -> bool {
        self.parent_tag == self.block_tag
    }
}

pub(crate) fn report_leftovers(configuration: XmlElement<'_>, omissions: &mut OmissionCollector) {
    report_element(configuration, Place::default(), omissions);
}

fn report_element<'a>(element: XmlElement<'a>, place: Place<'a>, omissions: &mut OmissionCollector) {
    let tag = element.tag();
    let usage = element.usage();
    if tag == "nvpair" && usage < Usage::Consumed {
        report_setting(element, place, omissions);
    } else if usage == Usage::Dropped || (usage != Usage::Consumed && !is_container(tag)) {
        return report_whole_element(element, place, omissions);
    }
    // Pacemaker evaluates such a rule repeatedly, but the import evaluates it only once.
    if tag == "rule" && place.is_in_settings_block() && depends_on_node_or_time(element) {
        omissions.add_plan_changing_omission(
            element,
            "the settings under this rule are imported with the rule's current result",
        );
    }
    for (name, usage) in leftover_attrs(element, place) {
        match usage {
            Usage::Invalid => report_invalid_value(element, name, element.attr(name).unwrap_or(""), omissions),
            _ => report_name(element, name, reasons::for_attr(tag, name), omissions),
        }
    }
    for child in element.children() {
        report_element(child, place.below(tag), omissions);
    }
}

/// The attributes that need a report of their own. The name and the value of an `nvpair` share the element's fate.
fn leftover_attrs<'a>(element: XmlElement<'a>, place: Place<'a>) -> impl Iterator<Item = (&'a str, Usage)> {
    let tag = element.tag();
    element.unconsumed_attrs().filter(move |(name, _)| match (tag, *name) {
        ("nvpair", "name" | "value") => false,
        _ => !is_bookkeeping_attr(tag, name, place),
    })
}

/// Reports an `nvpair` that was not consumed.
fn report_setting(element: XmlElement<'_>, place: Place<'_>, omissions: &mut OmissionCollector) {
    let Some(name) = element.attr("name") else {
        return omissions.add_harmless_omission(element, "it has no name");
    };
    if is_bookkeeping_setting(place.block_tag, name) {
        return;
    }
    match (element.attr("value"), element.usage()) {
        (None, _) => omissions.add_harmless_omission(element, format!("`{name}` has no value")),
        (Some(value), Usage::Invalid) => report_invalid_value(element, name, value, omissions),
        (Some(_), Usage::Overridden) => omissions.add_harmless_omission(
            element,
            format!("`{name}` is not imported: another value takes precedence, or its rule does not match"),
        ),
        (Some(_), _) => report_name(element, name, reasons::for_setting(name, place), omissions),
    }
}

fn report_name(element: XmlElement<'_>, name: &str, reason: Reason, omissions: &mut OmissionCollector) {
    omissions.add(element, format!("`{name}` is not imported: {}", reason.text), reason.changes_plan);
}

fn report_invalid_value(element: XmlElement<'_>, name: &str, value: &str, omissions: &mut OmissionCollector) {
    omissions.add_plan_changing_omission(element, format!("`{name}` is not imported: `{value}` is not valid here"));
}

fn report_whole_element<'a>(element: XmlElement<'a>, place: Place<'a>, omissions: &mut OmissionCollector) {
    let mut names = BTreeSet::new();
    collect_contents(element, place, &mut names, omissions);
    let (mut message, changes_plan) = omissions.take_drop_reason(element).unwrap_or_else(|| {
        let reason = reasons::for_element(element.tag(), place);
        (reason.text.to_owned(), reason.changes_plan)
    });
    if !names.is_empty() {
        let quoted_names: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
        message += &format!(" (also not imported: {})", quoted_names.join(", "));
    }
    omissions.add(element, message, changes_plan);
}

/// Collects the names of the unconsumed parts of an element. A descendant that was dropped for a reason of its own is
/// reported separately.
fn collect_contents<'a>(
    element: XmlElement<'a>,
    place: Place<'a>,
    names: &mut BTreeSet<&'a str>,
    omissions: &mut OmissionCollector,
) {
    names.extend(leftover_attrs(element, place).map(|(name, _)| name));
    let place = place.below(element.tag());
    for child in element.children() {
        match (child.usage(), child.tag()) {
            (Usage::Dropped, _) => {
                report_whole_element(child, place, omissions);
                continue;
            }
            (Usage::Consumed, _) => {}
            (_, "nvpair") => names.extend(child.attr("name")),
            (_, tag) if is_container(tag) => {}
            (_, tag) => names.extend([tag]),
        }
        collect_contents(child, place, names, omissions);
    }
}
