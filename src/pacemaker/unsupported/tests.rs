//! Everything that is not reported as left out has an effect: without it, the import gives another cluster.

use crate::known_names::{
    COMMON_ATTRS, ImportSupport, cluster_option_support, element_schema, meta_attribute_support, op_setting_support,
};
use crate::xml::{XmlElement, XmlTree};
use crate::{CibImport, import};

const CIB: &str = include_str!("../../cli/author/import/tests.xml");

/// The part of the CIB that is removed.
#[derive(Clone, Copy, PartialEq)]
enum Omission<'w> {
    Nothing,
    Element(u32),
    Attribute(u32, &'w str),
}

fn write_xml(el: XmlElement<'_>, omission: Omission<'_>, text: &mut String) {
    if omission == Omission::Element(el.index()) {
        return;
    }
    text.push_str(&format!("<{}", el.tag()));
    for (name, value) in el.attrs().filter(|(name, _)| omission != Omission::Attribute(el.index(), name)) {
        text.push_str(&format!(" {name}=\"{value}\""));
    }
    text.push('>');
    el.children().for_each(|child| write_xml(child, omission, text));
    text.push_str(&format!("</{}>", el.tag()));
}

fn import_without(root: XmlElement<'_>, omission: Omission<'_>) -> Option<CibImport> {
    let mut text = String::new();
    write_xml(root, omission, &mut text);
    import(&text, Some(1_700_000_000)).ok()
}

fn collect_elements<'a>(el: XmlElement<'a>, list: &mut Vec<XmlElement<'a>>) {
    list.push(el);
    el.children().for_each(|child| collect_elements(child, list));
}

fn is_harmless_setting(el: XmlElement<'_>) -> bool {
    let name = el.attr("name").unwrap_or("");
    el.tag() == "nvpair"
        && [cluster_option_support(name), meta_attribute_support(name), op_setting_support(name)]
            .contains(&Some(ImportSupport::Harmless))
}

#[test]
fn everything_not_reported_as_a_loss_has_an_effect() {
    let tree = XmlTree::parse(CIB).unwrap();
    let full_import = import_without(tree.root(), Omission::Nothing).unwrap();
    let is_reported = |el: XmlElement<'_>| {
        let element = format!("{} {}", el.tag(), el.id());
        full_import.losses.iter().any(|loss| loss.element == element || loss.element == el.tag())
    };
    let has_no_effect = |omission: Omission<'_>| {
        import_without(tree.root(), omission).is_some_and(|other| {
            (&other.spec, &other.state, &other.losses) == (&full_import.spec, &full_import.state, &full_import.losses)
        })
    };
    let mut unread = Vec::new();
    let mut elements = Vec::new();
    collect_elements(tree.root(), &mut elements);
    for el in elements.into_iter().filter(|el| !is_reported(*el) && !is_harmless_setting(*el)) {
        if has_no_effect(Omission::Element(el.index())) {
            unread.push(format!("{} {}", el.tag(), el.id()));
        }
        for (name, _) in el.attrs().filter(|(name, _)| !COMMON_ATTRS.contains(name)) {
            let harmless = element_schema(el.tag()).is_some_and(|shape| shape.safely_ignored_attrs.contains(&name));
            if !harmless && el.tag() != "lrm_rsc_op" && has_no_effect(Omission::Attribute(el.index(), name)) {
                unread.push(format!("{} {}: {name}", el.tag(), el.id()));
            }
        }
    }
    // Two expected exceptions. A node is found by its id before its name. For a configured resource, the configuration
    // names the agent, not the history.
    unread.retain(|entry| !(entry.starts_with("node_state") && entry.ends_with(": uname")));
    unread.retain(|entry| !entry.starts_with("lrm_resource") || entry.contains("gone"));
    // The first level remains the first without its number.
    assert_eq!(unread, ["fencing-level f2: index"]);
}

#[test]
fn unread_settings_are_reported_and_significant_ones_make_the_import_lossy() {
    let text = CIB
        .replace("<crm_config>", r#"<acls><acl_role id="reader"/></acls><alerts><alert id="mail-me" path="/bin/true"/></alerts><crm_config>"#)
        .replace(r#"name="no-quorum-policy""#, r#"name="no-qourum-policy""#)
        .replace(r#"name="priority" value="10""#, r#"name="priority" value="many""#)
        .replace(r#"<op id="dm""#, r#"<op id="dm" requires="nothing" colour="red""#)
        .replace(r#"id="near" score="200""#, r#"id="near" score-attribute="ping""#);
    let imported = import(&text, None).unwrap();
    let reported: Vec<(String, bool)> =
        imported.losses.iter().map(|loss| (format!("{}: {}", loss.element, loss.message), loss.changes_plan)).collect();
    let expected = [
        ("acl_role reader: it has no counterpart; no plan asks for it", false),
        ("alert mail-me: it has no counterpart; no plan asks for it", false),
        ("nvpair o3: `no-qourum-policy` is unknown and has no effect", false),
        ("op dm: `requires` has no counterpart", true),
        ("op dm: `colour` is unknown and has no effect", false),
        ("nvpair nm1: `many` cannot be read, so what is usual for `priority` counts", true),
        ("rsc_colocation near: `score-attribute` has no counterpart", true),
    ];
    for (entry, lossy) in expected {
        assert!(reported.contains(&(entry.to_owned(), lossy)), "{entry}\n{reported:#?}");
    }
    assert!(imported.has_plan_changing_omission() && !import(CIB, None).unwrap().has_plan_changing_omission());
}
