//! Tests the conversion of a CIB's fence devices to devices of the spec.

use crate::omissions::format_omissions;
use crate::{CibImport, import};
use expect_test::expect;
use hafen_model::Spec;

fn import_cib(devices: &str, topology: &str) -> CibImport {
    let text = format!(
        r#"<cib><configuration><crm_config/>
        <nodes><node id="1" uname="n1"/><node id="2" uname="n2"/><node id="3" uname="n3"/></nodes>
        <resources>{devices}</resources><constraints/>{topology}</configuration>
        <status><node_state id="1" uname="n1"/></status></cib>"#
    );
    import(&text, None).unwrap()
}

fn device_xml(name: &str, params: &[(&str, &str)]) -> String {
    let format_nvpair =
        |(key, value): &(&str, &str)| format!(r#"<nvpair id="{name}-{key}" name="{key}" value="{value}"/>"#);
    let pairs: String = params.iter().map(format_nvpair).collect();
    format!(
        r#"<primitive id="{name}" class="stonith" type="fence_apc"><instance_attributes id="{name}-i">{pairs}
        </instance_attributes></primitive>"#
    )
}

fn format_level(level: &[hafen_model::DeviceId]) -> String {
    level.iter().map(|d| d.as_str()).collect::<Vec<_>>().join("+")
}

fn format_levels(spec: &Spec, node: &str) -> String {
    spec.nodes[node].fencing.iter().map(|level| format_level(level)).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_device_serves_the_nodes_that_it_lists() {
    let devices = device_xml("a", &[("pcmk_host_list", "n1"), ("ip", "192.0.2.1")])
        + &device_xml("b", &[("pcmk_host_list", "N2,n3")])
        + &device_xml("any", &[]);
    let imported = import_cib(&devices, "");
    assert_eq!(["n1", "n2", "n3"].map(|node| format_levels(&imported.spec, node)), ["a any", "any b", "any b"]);
    assert_eq!(imported.spec.devices["a"].params.keys().collect::<Vec<_>>(), ["ip"]);
    assert!(imported.omissions.is_empty(), "{:?}", imported.omissions);
}

#[test]
fn a_host_map_gives_the_plug_of_each_node() {
    let imported = import_cib(&device_xml("pdu", &[("pcmk_host_map", "n1:7;n2:8,9")]), "");
    let targets = &imported.spec.devices["pdu"].targets;
    assert_eq!((targets["n1"].as_str(), targets["n2"].as_str(), targets.len()), ("7", "8,9", 2));
    assert_eq!(format_levels(&imported.spec, "n3"), "");
    // With `pcmk_host_check=none` the device serves every node, whatever its map says.
    let imported = import_cib(&device_xml("pdu", &[("pcmk_host_map", "n1:7"), ("pcmk_host_check", "none")]), "");
    assert_eq!(format_levels(&imported.spec, "n3"), "pdu");
}

#[test]
fn the_domain_of_fence_xvm_is_its_port() {
    let imported = import_cib(&device_xml("xvm", &[("domain", "n2")]).replace("fence_apc", "fence_xvm"), "");
    assert_eq!(imported.spec.devices["xvm"].params, [("port".to_owned(), "n2".to_owned())].into());
    assert_eq!(["n1", "n2"].map(|node| format_levels(&imported.spec, node)), ["", "xvm"]);
}

#[test]
fn a_plug_that_names_a_node_means_that_node() {
    let imported = import_cib(&(device_xml("a", &[("port", "n1")]) + &device_xml("b", &[("port", "7")])), "");
    assert_eq!(["n1", "n2"].map(|node| format_levels(&imported.spec, node)), ["a b", "b"]);
}

#[test]
fn a_single_machine_device_without_a_target_is_reported() {
    let import_bmc =
        |params: &[(&str, &str)]| import_cib(&device_xml("bmc", params).replace("fence_apc", "fence_ipmilan"), "");
    let imported = import_bmc(&[("ip", "192.0.2.1")]);
    assert!(imported.has_plan_changing_omission());
    expect![[r#"
        [changes the plan] line 3: primitive bmc: it controls only one machine, but the CIB does not say which: keep it only in `fencing` of that node
    "#]].assert_eq(&format_omissions(&imported.omissions));
    assert!(!import_bmc(&[("ip", "192.0.2.1"), ("pcmk_host_list", "n1")]).has_plan_changing_omission());
}

#[test]
fn a_node_that_is_only_in_the_status_is_no_target() {
    let pdu_xml = device_xml("pdu", &[("pcmk_host_map", "n1:7;old:8")]);
    let removed_node_state = r#"<node_state id="old" uname="old" remote_node="true" in_ccm="false"/>"#;
    let text = format!(
        r#"<cib><configuration><crm_config/><nodes><node id="1" uname="n1"/></nodes>
        <resources>{pdu_xml}</resources><constraints/></configuration><status>{removed_node_state}</status></cib>"#
    );
    let spec = import(&text, None).unwrap().spec;
    assert_eq!(spec.devices["pdu"].targets.keys().map(|node| node.as_str()).collect::<Vec<_>>(), ["n1"]);
    assert_eq!(spec.nodes.len(), 1);
}

#[test]
fn a_level_with_a_device_of_another_node_is_left_out() {
    let topology = r#"<fencing-topology><fencing-level id="l1" target="n1" index="1" devices="b"/>
        <fencing-level id="l2" target="n1" index="2" devices="a"/></fencing-topology>"#;
    let devices = device_xml("a", &[("pcmk_host_list", "n1")]) + &device_xml("b", &[("pcmk_host_list", "n2")]);
    assert_eq!(format_levels(&import_cib(&devices, topology).spec, "n1"), "a");
}

#[test]
fn timings_are_imported_and_other_params_are_reported() {
    let params = [
        ("pcmk_host_list", "n1"),
        ("pcmk_host_argument", "uuid"),
        ("pcmk_delay_base", "n1:5s;n2:0s"),
        ("pcmk_reboot_timeout", "90"),
        ("pcmk_reboot_retries", "4"),
        ("pcmk_off_action", "off"),
    ];
    let imported = import_cib(&device_xml("a", &params), "");
    let device = &imported.spec.devices["a"];
    assert_eq!((device.delay.as_secs(), device.timeout.as_secs(), device.retries), (5, 90, 4));
    assert_eq!(device.params["uuid"], "n1");
    assert!(imported.omissions.is_empty(), "{:?}", imported.omissions);
    let params = [
        ("pcmk_host_argument", "uuid"),
        ("pcmk_delay_base", "n1:5s;n2:0s"),
        ("pcmk_delay_max", "10s"),
        ("pcmk_reboot_action", "off"),
        ("pcmk_monitor_timeout", "9s"),
        ("pcmk_host_check", "status"),
    ];
    let imported = import_cib(&device_xml("a", &params), "");
    assert_eq!(imported.omissions.len(), params.len(), "{:?}", imported.omissions);
    assert!(imported.spec.devices["a"].params.is_empty(), "no agent knows them");
}

#[test]
fn a_backslash_protects_a_separator_in_a_host_map() {
    let plugs = super::parse_per_node_values(r"n1:db\ prod;n2=a\;b n3:lab\\vm", &["n1", "n2", "n3"]);
    assert_eq!(Vec::from_iter(plugs.values()), ["db prod", "a;b", r"lab\vm"]);
}
