//! Tests that the import either uses or reports each part of a CIB. A part counts as used if removing it changes the
//! result of the import.

use crate::known_names::{
    COMMON_ATTRS, ImportSupport, cluster_option_support, element_schema, meta_attribute_support, op_setting_support,
};
use crate::omissions::format_omissions;
use crate::xml::{XmlElement, XmlTree};
use crate::{CibImport, import};
use expect_test::expect;

const CIB: &str = include_str!("../../cli/author/import/tests.xml");

/// The element or attribute that a test removes from the CIB. The number is the index of the element.
#[derive(Clone, Copy, PartialEq)]
enum RemovedPart<'w> {
    Nothing,
    Element(u32),
    Attribute(u32, &'w str),
}

fn write_xml(element: XmlElement<'_>, removed_part: RemovedPart<'_>, text: &mut String) {
    if removed_part == RemovedPart::Element(element.index()) {
        return;
    }
    text.push_str(&format!("<{}", element.tag()));
    for (name, value) in
        element.attrs().filter(|(name, _)| removed_part != RemovedPart::Attribute(element.index(), name))
    {
        text.push_str(&format!(" {name}=\"{value}\""));
    }
    text.push('>');
    element.children().for_each(|child| write_xml(child, removed_part, text));
    text.push_str(&format!("</{}>", element.tag()));
}

fn import_without(root: XmlElement<'_>, removed_part: RemovedPart<'_>) -> Option<CibImport> {
    let mut text = String::new();
    write_xml(root, removed_part, &mut text);
    import(&text, Some(1_700_000_000)).ok()
}

fn collect_elements<'a>(element: XmlElement<'a>, list: &mut Vec<XmlElement<'a>>) {
    list.push(element);
    element.children().for_each(|child| collect_elements(child, list));
}

fn is_harmless_setting(element: XmlElement<'_>) -> bool {
    let name = element.attr("name").unwrap_or("");
    element.tag() == "nvpair"
        && [cluster_option_support(name), meta_attribute_support(name), op_setting_support(name)]
            .contains(&Some(ImportSupport::Harmless))
}

#[test]
fn everything_that_is_not_reported_has_an_effect() {
    let tree = XmlTree::parse(CIB).unwrap();
    let full_import = import_without(tree.root(), RemovedPart::Nothing).unwrap();
    let is_reported = |element: XmlElement<'_>| {
        let element_label = format!("{} {}", element.tag(), element.id());
        full_import
            .omissions
            .iter()
            .any(|omission| omission.element == element_label || omission.element == element.tag())
    };
    let has_no_effect = |removed_part: RemovedPart<'_>| {
        import_without(tree.root(), removed_part).is_some_and(|reduced_import| {
            (&reduced_import.spec, &reduced_import.state, &reduced_import.omissions)
                == (&full_import.spec, &full_import.state, &full_import.omissions)
        })
    };
    let mut parts_without_effect = Vec::new();
    let mut elements = Vec::new();
    collect_elements(tree.root(), &mut elements);
    for element in elements.into_iter().filter(|element| !is_reported(*element) && !is_harmless_setting(*element)) {
        if has_no_effect(RemovedPart::Element(element.index())) {
            parts_without_effect.push(format!("{} {}", element.tag(), element.id()));
        }
        for (name, _) in element.attrs().filter(|(name, _)| !COMMON_ATTRS.contains(name)) {
            let is_harmless =
                element_schema(element.tag()).is_some_and(|schema| schema.safely_ignored_attrs.contains(&name));
            if !is_harmless
                && element.tag() != "lrm_rsc_op"
                && has_no_effect(RemovedPart::Attribute(element.index(), name))
            {
                parts_without_effect.push(format!("{} {}: {name}", element.tag(), element.id()));
            }
        }
    }
    // Two kinds of parts are expected to have no effect. The `uname` of a `node_state` is not needed, because the node
    // is found by its id. The agent in an `lrm_resource` is not needed if the resource is configured.
    parts_without_effect.retain(|entry| !(entry.starts_with("node_state") && entry.ends_with(": uname")));
    parts_without_effect.retain(|entry| !entry.starts_with("lrm_resource") || entry.contains("gone"));
    // The `index` of the first fencing level has no effect either, because it defaults to 1.
    assert_eq!(parts_without_effect, ["fencing-level f2: index"]);
}

#[test]
fn unread_settings_are_reported_and_significant_ones_can_change_a_plan() {
    let text = CIB
        .replace("<crm_config>", r#"<acls><acl_role id="reader"/></acls><alerts><alert id="mail-me" path="/bin/true"/></alerts><crm_config>"#)
        .replace(r#"name="no-quorum-policy""#, r#"name="no-qourum-policy""#)
        .replace(r#"name="priority" value="10""#, r#"name="priority" value="many""#)
        .replace(r#"<op id="dm""#, r#"<op id="dm" requires="nothing" colour="red""#)
        .replace(r#"id="near" score="200""#, r#"id="near" score-attribute="ping""#);
    let imported = import(&text, None).unwrap();
    expect![[r#"
        [harmless] line 3: acl_role reader: it has no counterpart; no plan asks for it
        [harmless] line 3: alert mail-me: it has no counterpart; no plan asks for it
        [harmless] line 7: nvpair o3: `no-qourum-policy` is unknown and has no effect
        [harmless] line 30: op dm: `colour` is unknown and has no effect
        [changes the plan] line 30: op dm: `requires` has no counterpart
        [changes the plan] line 34: nvpair nm1: `many` cannot be read, so what is usual for `priority` counts
        [changes the plan] line 61: rsc_colocation near: `score-attribute` has no counterpart
    "#]]
    .assert_eq(&format_omissions(&imported.omissions));
    assert!(imported.has_plan_changing_omission() && !import(CIB, None).unwrap().has_plan_changing_omission());
}
