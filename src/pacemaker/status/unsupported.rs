//! Reports the elements and attributes of the root and of the `status` section that `known_names` does not list.
//!
//! The `lrm_rsc_op` entries of operation histories are not checked. `leftovers` checks the `configuration` section.

use super::known_names::{COMMON_ATTRS, element_schema};
use crate::omissions::OmissionCollector;
use crate::xml::XmlElement;

/// Checks an element and its descendants.
pub(crate) fn report_unknown_names(element: XmlElement<'_>, omissions: &mut OmissionCollector) {
    let tag = element.tag();
    let Some(schema) = element_schema(tag) else { return };
    for name in element.attr_names() {
        if !COMMON_ATTRS.contains(&name)
            && !schema.imported_attrs.contains(&name)
            && !schema.safely_ignored_attrs.contains(&name)
        {
            omissions.add_harmless_omission(element, format!("`{name}` is unknown and has no effect"));
        }
    }
    for child in element.children() {
        match child.tag() {
            "lrm_resource" if tag == "lrm_resources" && lrm_resource_is_fully_supported(child) => {}
            "configuration" if element.child("configuration").is_some_and(|first| first.index() != child.index()) => {
                omissions.add_plan_changing_omission(child, "only the first `configuration` is read")
            }
            child_tag if schema.children.contains(&child_tag) => report_unknown_names(child, omissions),
            child_tag => omissions.add_plan_changing_omission(
                child,
                format!("a `{child_tag}` in this position has no equivalent in hafen"),
            ),
        }
    }
}

/// Whether an `lrm_resource` has only the usual attributes and children, and so needs no further check. This is a fast
/// path, because operation histories make up most of a large CIB.
fn lrm_resource_is_fully_supported(element: XmlElement<'_>) -> bool {
    element.attr_names().all(|name| matches!(name, "id" | "class" | "provider" | "type"))
        && element.children().all(|child| child.tag() == "lrm_rsc_op")
}
