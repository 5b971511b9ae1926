//! Fence devices of a CIB, converted to devices of the spec.

use crate::{Import, import};
use hafen_model::Spec;

fn cib(devices: &str, topology: &str) -> Import {
    let text = format!(
        r#"<cib><configuration><crm_config/>
        <nodes><node id="1" uname="n1"/><node id="2" uname="n2"/><node id="3" uname="n3"/></nodes>
        <resources>{devices}</resources><constraints/>{topology}</configuration>
        <status><node_state id="1" uname="n1"/></status></cib>"#
    );
    import(&text, None).unwrap()
}

fn device(name: &str, params: &[(&str, &str)]) -> String {
    let pair = |(key, value): &(&str, &str)| format!(r#"<nvpair id="{name}-{key}" name="{key}" value="{value}"/>"#);
    let pairs: String = params.iter().map(pair).collect();
    format!(
        r#"<primitive id="{name}" class="stonith" type="fence_apc"><instance_attributes id="{name}-i">{pairs}
        </instance_attributes></primitive>"#
    )
}

fn levels(spec: &Spec, node: &str) -> String {
    let level = |level: &Vec<hafen_model::DeviceId>| level.iter().map(|d| d.as_str()).collect::<Vec<_>>().join("+");
    spec.nodes[node].fencing.iter().map(level).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_device_serves_the_nodes_that_it_lists() {
    let devices = device("a", &[("pcmk_host_list", "n1"), ("ip", "192.0.2.1")])
        + &device("b", &[("pcmk_host_list", "N2,n3")])
        + &device("any", &[]);
    let found = cib(&devices, "");
    assert_eq!(["n1", "n2", "n3"].map(|node| levels(&found.spec, node)), ["a any", "any b", "any b"]);
    assert_eq!(found.spec.devices["a"].params.keys().collect::<Vec<_>>(), ["ip"]);
    assert!(found.losses.is_empty(), "{:?}", found.losses);
}

#[test]
fn a_map_says_what_the_device_calls_them() {
    let found = cib(&device("pdu", &[("pcmk_host_map", "n1:7;n2:8,9")]), "");
    let targets = &found.spec.devices["pdu"].targets;
    assert_eq!((targets["n1"].as_str(), targets["n2"].as_str(), targets.len()), ("7", "8,9", 2));
    assert_eq!(levels(&found.spec, "n3"), "");
    // With `pcmk_host_check=none` the device serves every node, whatever its map says.
    let found = cib(&device("pdu", &[("pcmk_host_map", "n1:7"), ("pcmk_host_check", "none")]), "");
    assert_eq!(levels(&found.spec, "n3"), "pdu");
}

#[test]
fn a_plug_that_names_a_node_means_that_node() {
    let found = cib(&(device("a", &[("port", "n1")]) + &device("b", &[("port", "7")])), "");
    assert_eq!(["n1", "n2"].map(|node| levels(&found.spec, node)), ["a b", "b"]);
}

#[test]
fn a_device_of_one_machine_must_say_which() {
    let found = |params: &[(&str, &str)]| cib(&device("bmc", params).replace("fence_apc", "fence_ipmilan"), "");
    let told = found(&[("ip", "192.0.2.1")]);
    assert!(told.is_lossy() && told.losses[0].to_string().contains("bmc: it switches one machine"), "{told:?}");
    assert!(!found(&[("ip", "192.0.2.1"), ("pcmk_host_list", "n1")]).is_lossy());
}

#[test]
fn a_node_of_which_only_a_status_is_left_is_in_no_map() {
    let pdu = device("pdu", &[("pcmk_host_map", "n1:7;old:8")]);
    let old = r#"<node_state id="old" uname="old" remote_node="true" in_ccm="false"/>"#;
    let text = format!(
        r#"<cib><configuration><crm_config/><nodes><node id="1" uname="n1"/></nodes>
        <resources>{pdu}</resources><constraints/></configuration><status>{old}</status></cib>"#
    );
    let spec = import(&text, None).unwrap().spec;
    assert_eq!(spec.devices["pdu"].targets.keys().map(|node| node.as_str()).collect::<Vec<_>>(), ["n1"]);
    assert_eq!(spec.nodes.len(), 1);
}

#[test]
fn a_level_with_a_device_of_another_node_is_left_out() {
    let topology = r#"<fencing-topology><fencing-level id="l1" target="n1" index="1" devices="b"/>
        <fencing-level id="l2" target="n1" index="2" devices="a"/></fencing-topology>"#;
    let devices = device("a", &[("pcmk_host_list", "n1")]) + &device("b", &[("pcmk_host_list", "n2")]);
    assert_eq!(levels(&cib(&devices, topology).spec, "n1"), "a");
}

#[test]
fn times_are_taken_over_and_the_rest_is_named() {
    let params = [
        ("pcmk_host_list", "n1"),
        ("pcmk_host_argument", "uuid"),
        ("pcmk_delay_base", "n1:5s;n2:0s"),
        ("pcmk_reboot_timeout", "90"),
        ("pcmk_reboot_retries", "4"),
        ("pcmk_off_action", "off"),
    ];
    let found = cib(&device("a", &params), "");
    let a = &found.spec.devices["a"];
    assert_eq!((a.delay.as_secs(), a.timeout.as_secs(), a.retries), (5, 90, 4));
    assert_eq!(a.params["uuid"], "n1");
    assert!(found.losses.is_empty(), "{:?}", found.losses);
    let params = [
        ("pcmk_host_argument", "uuid"),
        ("pcmk_delay_base", "n1:5s;n2:0s"),
        ("pcmk_delay_max", "10s"),
        ("pcmk_reboot_action", "off"),
        ("pcmk_monitor_timeout", "9s"),
        ("pcmk_host_check", "status"),
    ];
    let found = cib(&device("a", &params), "");
    assert_eq!(found.losses.len(), params.len(), "{:?}", found.losses);
    assert!(found.spec.devices["a"].params.is_empty(), "no agent knows them");
}
