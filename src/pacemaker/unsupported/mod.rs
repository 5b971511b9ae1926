//! Reports every element, attribute and setting of a CIB that the import does not use.
//!
//! Input: the CIB. Output: losses. A loss that can change a plan makes the import lossy. Others are reported too,
//! unless `vocabulary` says that they are harmless, and why.
//!
//! These make the import lossy: names that the vocabulary marks as `Unsupported`; values of known settings that cannot
//! be read; settings under rules about nodes or times, which Pacemaker evaluates repeatedly but the import only once.
//!
//! Deliberately absent: references to unknown objects (`constraints` and `resources` report them), and entries of
//! histories.

use crate::loss::LossCollector;
use crate::values::{parse_bool, parse_duration_ms, parse_score};
use crate::vocabulary::{
    COMMON_ATTRS, CibValueType, NameSupport, cluster_option_support, element_schema, meta_attribute_support,
    op_setting_support,
};
use crate::xml::XmlElement;
use hafen_model::CHECK_LEVEL_VARIABLE;

/// Reports everything below an element that the import does not use.
pub(super) fn report_unread(root: XmlElement<'_>, losses: &mut LossCollector) {
    check_element(root, "", losses);
}

/// Checks an element and its descendants. `owner_tag` is the tag of the element around a block of settings.
fn check_element(el: XmlElement<'_>, owner_tag: &str, losses: &mut LossCollector) {
    let tag = el.tag();
    let Some(schema) = element_schema(tag) else { return };
    for name in el.attr_names() {
        if COMMON_ATTRS.contains(&name)
            || schema.imported_attrs.contains(&name)
            || schema.harmless_attrs.contains(&name)
        {
            continue;
        }
        let mut support = if tag == "op" { op_setting_support(name) } else { None };
        if support.is_none() && schema.unsupported_attrs.contains(&name) {
            support = Some(NameSupport::Unsupported);
        }
        report_name(el, name, support, losses);
    }
    check_attr_values(el, losses);
    let is_block = matches!(tag, "cluster_property_set" | "meta_attributes" | "instance_attributes" | "utilization");
    if is_block && let Some(rule) = el.child("rule").filter(|rule| depends_on_node_or_time(*rule)) {
        losses.add_significant(rule, "the settings under this rule are imported as they apply now");
    }
    for child in el.children() {
        match child.tag() {
            // The readers of these sections report unknown children themselves.
            _ if matches!(tag, "resources" | "constraints") && !schema.children.contains(&child.tag()) => {}
            "acls" | "alerts" => {
                for entry in child.children() {
                    losses.add_harmless(entry, "it has no counterpart; no plan asks for it");
                }
            }
            "lrm_rsc_op" | "lrm_agents" => {}
            "lrm_resource" if tag == "lrm_resources" && is_plain_history(child) => {}
            "nvpair" => check_nvpair(child, tag, owner_tag, losses),
            child_tag if schema.children.contains(&child_tag) => {
                check_element(child, if is_block { owner_tag } else { tag }, losses)
            }
            child_tag => losses.add_significant(child, format!("a `{child_tag}` here has no counterpart")),
        }
    }
}

/// Whether a history has nothing to report. This is a fast path, because most elements of a large CIB are histories.
fn is_plain_history(el: XmlElement<'_>) -> bool {
    el.attr_names().all(|name| matches!(name, "id" | "class" | "provider" | "type"))
        && el.children().all(|child| child.tag() == "lrm_rsc_op")
}

/// Checks one setting in a block.
fn check_nvpair(el: XmlElement<'_>, block_tag: &str, owner_tag: &str, losses: &mut LossCollector) {
    let (Some(name), Some(value)) = (el.attr("name"), el.attr("value")) else {
        if el.attr("id-ref").is_none() {
            losses.add_harmless(el, "it has no name and value");
        }
        return;
    };
    for attribute in el.attr_names().filter(|attribute| !COMMON_ATTRS.contains(attribute) && *attribute != "value") {
        losses.add_harmless(el, format!("nobody reads `{attribute}`"));
    }
    let support = match (block_tag, owner_tag) {
        ("cluster_property_set", _) => cluster_option_support(name),
        ("meta_attributes", "op" | "op_defaults") => op_setting_support(name),
        ("meta_attributes", _) => meta_attribute_support(name),
        ("instance_attributes", "op") if name == CHECK_LEVEL_VARIABLE => {
            if value.trim().parse::<u32>().is_err() {
                losses.add_harmless(el, format!("`{value}` is no depth, so the agent decides how deeply it looks"));
            }
            return;
        }
        ("instance_attributes", "op") => match op_setting_support(name) {
            Some(support) => Some(support),
            None => return losses.add_harmless(el, format!("the parameter `{name}` of this operation alone")),
        },
        ("utilization", _) if value.trim().parse::<i64>().is_err() => {
            return losses.add_significant(el, format!("`{value}` is no number"));
        }
        // Parameters and node attributes may have any name.
        (_, _) => return,
    };
    match support {
        Some(NameSupport::Imported(value_type)) => check_value(el, name, value, value_type, losses),
        support => report_name(el, name, support, losses),
    }
}

/// Reports a value that does not have the format of its setting.
fn check_value(el: XmlElement<'_>, name: &str, value: &str, value_type: CibValueType, losses: &mut LossCollector) {
    if !is_parsable(value_type, value) {
        losses.add_significant(el, format!("`{value}` cannot be read, so what is usual for `{name}` counts"));
    }
}

/// Reports an attribute or a setting that is unsupported or unknown.
fn report_name(el: XmlElement<'_>, name: &str, support: Option<NameSupport>, losses: &mut LossCollector) {
    match support {
        Some(NameSupport::Imported(_) | NameSupport::Harmless) => {}
        Some(NameSupport::Unsupported) => losses.add_significant(el, format!("`{name}` has no counterpart")),
        None => losses.add_harmless(el, format!("`{name}` is unknown and has no effect")),
    }
}

fn is_parsable(value_type: CibValueType, value: &str) -> bool {
    match value_type {
        CibValueType::Score => parse_score(value).is_some(),
        CibValueType::Boolean => parse_bool(value).is_some(),
        CibValueType::Duration => parse_duration_ms(value).is_some(),
        CibValueType::Text => true,
    }
}

/// Checks the attributes whose values have a fixed format.
fn check_attr_values(el: XmlElement<'_>, losses: &mut LossCollector) {
    let typed_attrs: &[(&str, CibValueType)] = match el.tag() {
        "op" => &[
            ("interval", CibValueType::Duration),
            ("timeout", CibValueType::Duration),
            ("enabled", CibValueType::Boolean),
        ],
        "rsc_location" | "resource_set" | "rule" => {
            &[("score", CibValueType::Score), ("sequential", CibValueType::Boolean)]
        }
        "rsc_order" => &[
            ("symmetrical", CibValueType::Boolean),
            ("require-all", CibValueType::Boolean),
            ("score", CibValueType::Score),
        ],
        "rsc_colocation" => &[("influence", CibValueType::Boolean)],
        _ => &[],
    };
    for (name, value_type) in typed_attrs {
        if let Some(value) = el.attr(name) {
            check_value(el, name, value, *value_type, losses);
        }
    }
}

/// Whether a rule is about nodes or times, so that its result can change later.
fn depends_on_node_or_time(rule: XmlElement<'_>) -> bool {
    rule.children().any(|child| match child.tag() {
        "rsc_expression" | "op_expression" => false,
        "rule" => depends_on_node_or_time(child),
        _ => true,
    })
}

#[cfg(test)]
mod tests;
