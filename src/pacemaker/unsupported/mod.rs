//! Reports every element, attribute and setting of a CIB that the import does not use.
//!
//! Each report (an `ImportOmission`) says whether the omission can change a plan. Names that `known_names` lists as
//! harmless are not reported.
//!
//! Three kinds of omissions can change a plan: names that `known_names` marks as `Unsupported`, invalid values of known
//! settings, and settings under a rule about nodes or times. Pacemaker evaluates such a rule repeatedly, but the import
//! evaluates it only once.
//!
//! References to unknown objects are not checked here; `constraints` and `resources` report them. The `lrm_rsc_op`
//! entries of operation histories are not checked at all.

use crate::known_names::{
    COMMON_ATTRS, CibValueType, ImportSupport, cluster_option_support, element_schema, meta_attribute_support,
    op_setting_support,
};
use crate::omissions::OmissionCollector;
use crate::values::{parse_bool, parse_duration_ms, parse_score};
use crate::xml::XmlElement;
use hafen_model::CHECK_LEVEL_VARIABLE;

/// Reports everything below an element that the import does not use.
pub(super) fn report_unimported_content(root: XmlElement<'_>, omissions: &mut OmissionCollector) {
    report_unsupported_in_element(root, "", omissions);
}

/// Checks an element and its descendants. `owner_tag` is the tag of the nearest ancestor that is not a block of
/// settings, such as `op` for the `meta_attributes` of an operation.
fn report_unsupported_in_element(element: XmlElement<'_>, owner_tag: &str, omissions: &mut OmissionCollector) {
    let tag = element.tag();
    let Some(schema) = element_schema(tag) else { return };
    for name in element.attr_names() {
        if COMMON_ATTRS.contains(&name)
            || schema.imported_attrs.contains(&name)
            || schema.safely_ignored_attrs.contains(&name)
        {
            continue;
        }
        let mut support = if tag == "op" { op_setting_support(name) } else { None };
        if support.is_none() && schema.unsupported_attrs.contains(&name) {
            support = Some(ImportSupport::Unsupported);
        }
        report_unsupported_name(element, name, support, omissions);
    }
    report_unparsable_attr_values(element, omissions);
    let is_settings_block =
        matches!(tag, "cluster_property_set" | "meta_attributes" | "instance_attributes" | "utilization");
    if is_settings_block && let Some(rule) = element.child("rule").filter(|rule| depends_on_node_or_time(*rule)) {
        omissions.add_plan_changing_omission(rule, "the settings under this rule are imported as they apply now");
    }
    for child in element.children() {
        match child.tag() {
            // The code that reads `resources` and `constraints` reports their unknown children, so skip them here.
            _ if matches!(tag, "resources" | "constraints") && !schema.children.contains(&child.tag()) => {}
            "acls" | "alerts" => {
                for entry in child.children() {
                    omissions.add_harmless_omission(entry, "it has no counterpart; no plan asks for it");
                }
            }
            "lrm_rsc_op" | "lrm_agents" => {}
            "lrm_resource" if tag == "lrm_resources" && lrm_resource_is_fully_supported(child) => {}
            "nvpair" => report_unsupported_nvpair(child, tag, owner_tag, omissions),
            child_tag if schema.children.contains(&child_tag) => {
                report_unsupported_in_element(child, if is_settings_block { owner_tag } else { tag }, omissions)
            }
            child_tag => {
                omissions.add_plan_changing_omission(child, format!("a `{child_tag}` here has no counterpart"))
            }
        }
    }
}

/// Whether an `lrm_resource` has only the usual attributes and children, and so needs no further check. This is a fast
/// path, because operation histories make up most of a large CIB.
fn lrm_resource_is_fully_supported(element: XmlElement<'_>) -> bool {
    element.attr_names().all(|name| matches!(name, "id" | "class" | "provider" | "type"))
        && element.children().all(|child| child.tag() == "lrm_rsc_op")
}

/// Checks one `nvpair`, and reports it if its name is not supported or its value is invalid.
fn report_unsupported_nvpair(
    element: XmlElement<'_>,
    block_tag: &str,
    owner_tag: &str,
    omissions: &mut OmissionCollector,
) {
    let (Some(name), Some(value)) = (element.attr("name"), element.attr("value")) else {
        if element.attr("id-ref").is_none() {
            omissions.add_harmless_omission(element, "it has no name and value");
        }
        return;
    };
    for attribute in element.attr_names().filter(|attribute| !COMMON_ATTRS.contains(attribute) && *attribute != "value")
    {
        omissions.add_harmless_omission(element, format!("nobody reads `{attribute}`"));
    }
    let support = match (block_tag, owner_tag) {
        ("cluster_property_set", _) => cluster_option_support(name),
        ("meta_attributes", "op" | "op_defaults") => op_setting_support(name),
        ("meta_attributes", _) => meta_attribute_support(name),
        ("instance_attributes", "op") if name == CHECK_LEVEL_VARIABLE => {
            if value.trim().parse::<u32>().is_err() {
                omissions.add_harmless_omission(
                    element,
                    format!("`{value}` is no depth, so the agent decides how deeply it looks"),
                );
            }
            return;
        }
        ("instance_attributes", "op") => match op_setting_support(name) {
            Some(support) => Some(support),
            None => {
                return omissions
                    .add_harmless_omission(element, format!("the parameter `{name}` of this operation alone"));
            }
        },
        ("utilization", _) if value.trim().parse::<i64>().is_err() => {
            return omissions.add_plan_changing_omission(element, format!("`{value}` is no number"));
        }
        // Parameters and node attributes may have any name.
        (_, _) => return,
    };
    match support {
        Some(ImportSupport::Imported(value_type)) => {
            report_unparsable_value(element, name, value, value_type, omissions)
        }
        support => report_unsupported_name(element, name, support, omissions),
    }
}

/// Reports a value that does not have the format of its setting.
fn report_unparsable_value(
    element: XmlElement<'_>,
    name: &str,
    value: &str,
    value_type: CibValueType,
    omissions: &mut OmissionCollector,
) {
    if !is_parsable(value_type, value) {
        omissions.add_plan_changing_omission(
            element,
            format!("`{value}` cannot be read, so what is usual for `{name}` counts"),
        );
    }
}

/// Reports an attribute or a setting that is unsupported or unknown.
fn report_unsupported_name(
    element: XmlElement<'_>,
    name: &str,
    support: Option<ImportSupport>,
    omissions: &mut OmissionCollector,
) {
    match support {
        Some(ImportSupport::Imported(_) | ImportSupport::Harmless) => {}
        Some(ImportSupport::Unsupported) => {
            omissions.add_plan_changing_omission(element, format!("`{name}` has no counterpart"))
        }
        None => omissions.add_harmless_omission(element, format!("`{name}` is unknown and has no effect")),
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
fn report_unparsable_attr_values(element: XmlElement<'_>, omissions: &mut OmissionCollector) {
    let typed_attrs: &[(&str, CibValueType)] = match element.tag() {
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
        if let Some(value) = element.attr(name) {
            report_unparsable_value(element, name, value, *value_type, omissions);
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
