//! Tests that the import replaces invalid names in all parts of a CIB.

use super::{is_valid_name, needs_new_name, sanitize_name};
use crate::omissions::format_omissions;
use crate::{CibImport, import};
use expect_test::expect;
use hafen_model::{NodeId, NodeSelector, ResourceId};

const NODES: &str = r#"<node id="1" uname="a"/><node id="2" uname="nörd"/>"#;

fn import_cib(resources: &str, constraints: &str, status: &str) -> CibImport {
    let text = format!(
        r#"<cib dc-uuid="1"><configuration><crm_config/><nodes>{NODES}</nodes><resources>{resources}</resources>
        <constraints>{constraints}</constraints></configuration><status>{status}</status></cib>"#
    );
    import(&text, Some(1_000_000)).unwrap()
}

fn dummy_primitive(id: &str) -> String {
    format!(r#"<primitive id="{id}" class="ocf" provider="heartbeat" type="Dummy"/>"#)
}

#[test]
fn sanitized_names_are_valid_and_valid_names_stay() {
    for (text, name) in
        [("büro", "b_ro"), ("数据库", "___"), (".b", "_b"), ("-b", "_b"), ("a.b-c_1", "a.b-c_1"), ("", "imported")]
    {
        assert_eq!(sanitize_name(text), name);
        assert_eq!((is_valid_name(name), !needs_new_name(text)), (true, text == name || text.is_empty()), "{text}");
    }
    assert_eq!((sanitize_name(&"a".repeat(128)).len(), sanitize_name(&"a".repeat(200)).len()), (128, 100));
}

#[test]
fn references_and_the_state_have_the_new_names() {
    let group = format!(r#"<group id="Gruppe ä">{}{}</group>"#, dummy_primitive("büro"), dummy_primitive("b_ro"));
    let constraints = r##"<rsc_location id="örtlich" rsc="Gruppe ä" node="nörd" score="5"/>
        <rsc_order id="o" first="böro" then="Gruppe ä"/>
        <rsc_location id="l" rsc="böro"><rule id="r" score="5">
        <expression id="e" attribute="#uname" operation="eq" value="nörd"/></rule></rsc_location>"##;
    let status = r#"<node_state id="2" uname="nörd" in_ccm="true" crmd="online" join="member" expected="member">
        <lrm id="2"><lrm_resources><lrm_resource id="büro" class="ocf" provider="heartbeat" type="Dummy">
        <lrm_rsc_op id="büro_last_0" operation="start" call-id="1" rc-code="0" op-status="0" interval="0"
        transition-key="1:1:0:x" transition-magic="0:0;1:1:0:x"/></lrm_resource></lrm_resources></lrm></node_state>"#;
    let imported = import_cib(&(group + &dummy_primitive("böro")), constraints, status);
    let names: Vec<&str> = imported.spec.resources.keys().map(ResourceId::as_str).collect();
    assert_eq!(names, ["b_ro", "b_ro-2", "b_ro-3"], "the valid name stays");
    let members: Vec<&str> = imported.spec.groups["Gruppe__"].members.iter().map(ResourceId::as_str).collect();
    assert_eq!(members, ["b_ro-2", "b_ro"]);
    assert_eq!(imported.spec.orders["o"].first.resource.as_str(), "b_ro-3");
    let node = NodeSelector::Names(vec![NodeId::new("n_rd")]);
    assert_eq!((&imported.spec.locations["_rtlich"].nodes, &imported.spec.locations["l"].nodes), (&node, &node));
    let state = format!("{:?}", imported.state);
    assert!(state.contains("b_ro-2") && !state.contains('ö') && !state.contains('ü'), "{state}");

    expect![[r#"
        [changes the plan] line 1: node 2: the node `nörd` is renamed to `n_rd` in the manifests: rename the machine to match
        [harmless] line 1: group Gruppe ä: `Gruppe ä` is renamed to `Gruppe__`
        [harmless] line 1: primitive büro: `büro` is renamed to `b_ro-2`
        [harmless] line 1: primitive böro: `böro` is renamed to `b_ro-3`
        [harmless] line 2: rsc_location örtlich: `örtlich` is renamed to `_rtlich`
    "#]].assert_eq(&format_omissions(&imported.omissions));
}

#[test]
fn lists_of_nodes_have_the_new_names_and_outlets_keep_theirs() {
    let device = r#"<primitive id="pdü" class="stonith" type="fence_apc"><instance_attributes id="i">
        <nvpair id="i1" name="pcmk_host_map" value="a:1;nörd:nörd"/></instance_attributes></primitive>"#;
    let imported = import_cib(device, "", "");
    let device = &imported.spec.devices["pd_"];
    assert_eq!(device.targets[&NodeId::new("n_rd")], "nörd");
}

#[test]
fn a_pattern_for_an_old_name_is_reported() {
    let imported =
        import_cib(&dummy_primitive("büro"), r#"<rsc_location id="l" rsc-pattern="^bü" node="a" score="5"/>"#, "");
    expect![[r#"
        [changes the plan] line 1: node 2: the node `nörd` is renamed to `n_rd` in the manifests: rename the machine to match
        [harmless] line 1: primitive büro: `büro` is renamed to `b_ro`
        [harmless] line 2: rsc_location l: it refers to nothing that exists in the CIB (also not imported: `node`, `score`)
        [changes the plan] line 2: rsc_location l: its pattern matches `büro`, which is renamed to `b_ro`
        [harmless] line 2: status: no node is known to be up
    "#]].assert_eq(&format_omissions(&imported.omissions));
}
