//! Tests that the import either uses or reports each part of a CIB. A part counts as used if removing it changes the
//! result of the import.

use crate::omissions::format_omissions;
use crate::status::known_names::{COMMON_ATTRS, element_schema};
use crate::tests::read_test_domain;
use crate::xml::{XmlElement, XmlTree};
use crate::{CibImport, convert, import};
use expect_test::expect;
use hafen_manifest::Purpose;
use proptest::prelude::*;
use proptest::sample::Index;

const CIB: &str = include_str!("../../cli/author/import/tests.xml");
/// A CIB with many parts that are not imported.
const LOSSY_CIB: &str = include_str!("tests.xml");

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
    for element in elements.into_iter().filter(|element| !is_reported(*element)) {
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
        [harmless] line 3: acl_role reader: hafen distinguishes only between read and write access
        [harmless] line 3: alert mail-me: alerts do not change a plan (also not imported: `path`)
        [harmless] line 7: nvpair o3: `no-qourum-policy` is not imported: hafen has no equivalent, or it has no effect here
        [harmless] line 30: op dm: `colour` is not imported: hafen has no equivalent, or it has no effect here
        [changes the plan] line 30: op dm: `requires` is not imported: hafen has no equivalent
        [changes the plan] line 34: nvpair nm1: `priority` is not imported: `many` is not valid here
        [changes the plan] line 61: rsc_colocation near: `score-attribute` is not imported: hafen has no equivalent
    "#]]
    .assert_eq(&format_omissions(&imported.omissions));
    assert!(imported.has_plan_changing_omission() && !import(CIB, None).unwrap().has_plan_changing_omission());
}

#[test]
fn known_names_are_reported_where_nothing_consumes_them() {
    expect![[r#"
        [harmless] line 1: cib: this file has no status (a node's CIB file never does), so the plan assumes that all nodes are up and no resource is running; `cibadmin --query` includes the status
        [harmless] line 6: nvpair o2: `batch-limit` is not imported: hafen has no equivalent, or it has no effect here
        [harmless] line 7: nvpair o3: `stop-all-resources` is not imported: it is a manual override: use `hafen stop` for each resource
        [harmless] line 9: nvpair o5: `no-quorum-policy=ignore` is not supported: a node needs a majority of three voters, of which one may be a witness, or `pair` and fencing
        [harmless] line 13: nvpair au1: `cpu` is not imported: utilization applies only to nodes and primitives, with a `placement-strategy`
        [harmless] line 14: node 2: `description` is not imported: write it as a comment
        [harmless] line 21: template spare: no imported element refers to it (also not imported: `class`, `provider`, `type`)
        [harmless] line 24: nvpair an1: `priority` is not imported: another value takes precedence, or its rule does not match
        [harmless] line 24: nvpair an2: `clone-max` is not imported: hafen has no equivalent, or it has no effect here
        [changes the plan] line 26: op a1: `on-fail` is not imported: `panic` is not valid here
        [harmless] line 26: op a1: `start-delay` is not imported: hafen has no equivalent, or it has no effect here
        [harmless] line 27: op a2: it is disabled or overridden, or hafen does not run this operation (also not imported: `enabled`, `interval`, `name`)
        [harmless] line 40: network: `add-host` is not imported: hafen has no equivalent, or it has no effect here
        [harmless] line 47: rsc_order stale: it refers to nothing that exists in the CIB
        [harmless] line 48: rsc_colocation idle: it has no score, or selects no node
        [harmless] line 50: resource_ref gone: it refers to nothing that exists in the CIB
        [harmless] line 54: date_spec d2: `moon` is not imported: hafen has no equivalent, or it has no effect here
        [changes the plan] line 58: rule: `id-ref` is not imported: the import does not follow this reference: replace it with the content that it refers to
        [harmless] line 61: tag unused: no imported element refers to it (also not imported: `obj_ref`)
        [harmless] line 62: fencing-level level: it selects no node (also not imported: `devices`, `index`)
        [harmless] line 69: alert mail: alerts do not change a plan (also not imported: `path`, `recipient`, `value`)
    "#]].assert_eq(&format_omissions(&import(LOSSY_CIB, Some(1_700_000_000)).unwrap().omissions));
}

/// A part with a name that the import does not know.
#[derive(Debug, Clone)]
enum UnknownPart {
    Attribute,
    Element,
    NvPair,
    /// An `nvpair` in a new block with this tag.
    Block(&'static str),
}

fn unknown_parts() -> impl Strategy<Value = UnknownPart> {
    prop::sample::select(vec![
        UnknownPart::Attribute,
        UnknownPart::Element,
        UnknownPart::NvPair,
        UnknownPart::Block("instance_attributes"),
        UnknownPart::Block("meta_attributes"),
        UnknownPart::Block("utilization"),
    ])
}

/// Inserts a part into an element of the configuration, as an attribute or as its first child.
fn insert_part(cib: &str, element: Index, part: &UnknownPart, name: &str) -> String {
    let tree = XmlTree::parse(cib).unwrap();
    let mut elements = Vec::new();
    collect_elements(tree.root().child("configuration").unwrap(), &mut elements);
    let element = *element.get(&elements);
    let (before, after) = cib.split_at(element.offset());
    let (start_tag, end_tag) = match before.strip_suffix("/>") {
        Some(start_tag) => (start_tag, format!("</{}>", element.tag())),
        None => (before.strip_suffix('>').unwrap(), String::new()),
    };
    let pair = format!(r#"<nvpair id="new-pair" name="{name}" value="1"/>"#);
    let insertion = match part {
        UnknownPart::Attribute => format!(r#" {name}="1">"#),
        UnknownPart::Element => format!("><{name}/>"),
        UnknownPart::NvPair => format!(">{pair}"),
        UnknownPart::Block(tag) => format!(r#"><{tag} id="new-block">{pair}</{tag}>"#),
    };
    format!("{start_tag}{insertion}{end_tag}{after}")
}

proptest! {
    #[test]
    fn an_unknown_part_is_in_the_manifests_or_in_the_report(
        cib in prop::sample::select(vec![CIB, LOSSY_CIB]),
        purpose in prop::sample::select(vec![Purpose::Run, Purpose::Plan]),
        element in any::<Index>(),
        part in unknown_parts(),
        name in "unknown-[a-z]{4}",
    ) {
        let text = insert_part(cib, element, &part, &name);
        let conversion = convert(&text, Some(1_700_000_000), purpose, &read_test_domain).unwrap();
        let is_written = conversion.files.iter().any(|file| file.text().unwrap().contains(&name));
        let is_reported = format_omissions(&conversion.import.omissions).contains(&name);
        prop_assert!(is_written || is_reported, "{text}");
    }
}
