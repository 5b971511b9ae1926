//! Tests that the manifests for a running cluster contain only what it can run, and that the rest is reported.

use super::{Conversion, convert};
use crate::omissions::format_omissions;
use crate::tests::{history_xml, nvpair, read_test_domain};
use expect_test::expect;
use hafen_manifest::Purpose;
use hafen_manifest::codes::Code;
use hafen_model::{OpName, QuorumLoss, ResourceId, Spec};
use std::collections::BTreeSet;

const PDU: &str = r#"<primitive id="pdu" class="stonith" type="fence_apc"/>"#;

/// Converts a CIB of the nodes `a` and `b`. `sections` follow the resources, and `history` is that of node `a`.
fn convert_cib(purpose: Purpose, resources: &str, sections: &str, history: &str) -> Conversion {
    let online = r#"in_ccm="true" crmd="online" join="member" expected="member""#;
    let text = format!(
        r#"<cib><configuration><nodes><node id="1" uname="a"/><node id="2" uname="b"/></nodes>
        <resources>{resources}</resources>
        {sections}</configuration><status><node_state id="1" uname="a" {online}>{history}</node_state>
        <node_state id="2" uname="b" {online}/></status></cib>"#
    );
    convert(&text, Some(1_000_000), purpose, &read_test_domain).unwrap()
}

fn convert_to_run(resources: &str, sections: &str) -> Conversion {
    convert_cib(Purpose::Run, resources, sections, "")
}

fn primitive(id: &str, agent_type: &str, params: &[(&str, &str)]) -> String {
    let pairs: String = params.iter().map(|(name, value)| format!("\n{}", nvpair(name, value))).collect();
    format!(
        r#"<primitive id="{id}" class="ocf" provider="heartbeat" type="{agent_type}">
        <instance_attributes id="{id}-params">{pairs}</instance_attributes></primitive>"#
    )
}

fn fence_device(agent_type: &str, params: &[(&str, &str)]) -> String {
    primitive("device", agent_type, params).replace(r#""ocf" provider="heartbeat""#, r#""stonith""#)
}

fn cluster_option(name: &str, value: &str) -> String {
    format!(r#"<crm_config><cluster_property_set id="o">{}</cluster_property_set></crm_config>"#, nvpair(name, value))
}

fn nodes_with_fencing(spec: &Spec) -> Vec<&str> {
    spec.nodes.iter().filter(|(_, node)| !node.fencing.is_empty()).map(|(name, _)| name.as_str()).collect()
}

fn dummy(id: &str) -> String {
    primitive(id, "Dummy", &[])
}

fn loaded_spec(conversion: &Conversion) -> &Spec {
    conversion.loaded.spec.as_ref().unwrap()
}

fn resource_names(conversion: &Conversion) -> Vec<&str> {
    loaded_spec(conversion).resources.keys().map(ResourceId::as_str).collect()
}

/// Asserts that a cluster would run all of the manifests once the nodes have addresses.
fn assert_runnable(conversion: &Conversion) {
    let codes: BTreeSet<String> = conversion.errors.iter().map(|error| error.code.clone()).collect();
    assert_eq!(codes, BTreeSet::from([Code::NoAddress.to_string()]), "{:#?}", conversion.errors);
    let spec = loaded_spec(conversion);
    assert!(spec.resources.iter().all(|(name, resource)| spec.unsupported_reason(name, resource).is_none()));
    assert!(spec.devices.values().all(|device| device.is_runnable()));
}

#[test]
fn parameters_that_a_virtual_machine_lacks_are_reported_with_their_lines() {
    let params = [
        ("config", "wiki.xml"),
        ("hypervisor", "qemu:///system"),
        ("migration_transport", "tls"),
        ("monitor_scripts", "/opt/wiki/check"),
        ("migration_network_suffix", "-storage"),
        ("migration_downtime", "300"),
    ];
    let other_params = [("config", "mail.xml"), ("migration_transport", "ssh")];
    let guests = primitive("wiki", "VirtualDomain", &params) + &primitive("mail", "VirtualDomain", &other_params);
    let conversion = convert_to_run(&(guests + PDU), "");
    assert_runnable(&conversion);
    assert!(conversion.unconverted_guests.is_empty());
    expect![[r#"
        [harmless] line 7: nvpair monitor_scripts: `monitor_scripts` is not imported into the VirtualMachine `wiki`: `health` checks a service in the guest
        [harmless] line 8: nvpair migration_network_suffix: `migration_network_suffix` is not imported into the VirtualMachine `wiki`: `hosts.link` in the Cluster selects the migration network
        [harmless] line 9: nvpair migration_downtime: `migration_downtime` is not imported into the VirtualMachine `wiki`: hafen has no equivalent
        [harmless] line 12: nvpair migration_transport: `migration_transport` is not imported into the VirtualMachine `mail`: `hosts.connect` in the Cluster selects one transport for all guests
    "#]].assert_eq(&format_omissions(&conversion.import.omissions));
}

#[test]
fn a_fence_device_is_written_once() {
    let bmc = format!(
        r#"<primitive id="bmc" class="stonith" type="fence_ipmilan">
        <instance_attributes id="i">{}{}</instance_attributes>
        <operations><op id="bmc-monitor" name="monitor" interval="60s"/></operations></primitive>"#,
        nvpair("ip", "192.0.2.7"),
        nvpair("pcmk_host_list", "a")
    );
    let resources = format!(r#"{bmc}<clone id="pdus">{PDU}</clone>{}{}"#, dummy("db"), dummy("web"));
    let constraints = r#"<constraints><rsc_location id="not-on-target" rsc="bmc" node="a" score="-INFINITY"/>
        <rsc_order id="fencing-first" first="pdus" then="web"/>
        <rsc_order id="chain"><resource_set id="s"><resource_ref id="db"/><resource_ref id="bmc"/>
        <resource_ref id="web"/></resource_set></rsc_order></constraints>"#;
    let history = history_xml("bmc", &["start/0/0/0"]);
    let conversion = convert_cib(Purpose::Run, &resources, constraints, &history);
    assert_runnable(&conversion);
    let spec = loaded_spec(&conversion);
    assert_eq!(resource_names(&conversion), ["db", "web"]);
    assert_eq!((spec.devices.len(), spec.clones.len(), spec.locations.len(), spec.orders.len()), (2, 0, 0, 1));
    assert!(spec.resources["web"].managed && conversion.import.state.claims.is_empty());
    expect![[r#"
        [harmless] line 4: op bmc-monitor: a FencingDevice has no operations: its `check` field sets how often hafen checks it (also not imported: `interval`, `name`)
        [harmless] line 4: clone pdus: it contains only fence devices, which every node can use
        [harmless] line 7: rsc_location not-on-target: a FencingDevice needs no placement: hafen runs its agent on a node other than the one being fenced (also not imported: `node`, `score`)
        [changes the plan] line 8: rsc_order fencing-first: a FencingDevice is neither started nor placed: use `requires: Fencing` to wait for fencing
        [changes the plan] line 9: resource_ref bmc: a FencingDevice is neither started nor placed: use `requires: Fencing` to wait for fencing
    "#]].assert_eq(&format_omissions(&conversion.import.omissions));

    let for_planning = convert_cib(Purpose::Plan, &resources, constraints, &history);
    assert_eq!(resource_names(&for_planning), ["bmc", "db", "pdu", "web"]);
    assert_eq!(for_planning.import.state.claims.len(), 1);
}

#[test]
fn what_is_only_planned_is_left_out_and_its_dependants_are_unmanaged() {
    let resources = format!(
        r#"{PDU}<group id="office">{}<primitive id="mail" class="nagios" type="postfix"/>{}</group>
        <clone id="locks"><primitive id="dlm" class="ocf" provider="pacemaker" type="controld"/></clone>{}
        <primitive id="far" class="ocf" provider="pacemaker" type="remote"/>
        <bundle id="box"><podman image="box"/></bundle>{}"#,
        dummy("before"),
        dummy("after"),
        dummy("gfs"),
        dummy("db")
    );
    let constraints = r#"<constraints><rsc_order id="lock-first" first="locks" then="gfs"/>
        <rsc_ticket id="site" rsc="db" ticket="north"/></constraints>"#;
    let conversion = convert_to_run(&resources, constraints);
    assert_runnable(&conversion);
    let resources = loaded_spec(&conversion).resources.iter();
    let managed: Vec<(&str, bool)> = resources.map(|(name, resource)| (name.as_str(), resource.managed)).collect();
    assert_eq!(managed, [("after", false), ("before", true), ("db", false), ("gfs", false)]);
    expect![[r#"
        [changes the plan] line 3: primitive mail: hafen does not run the agent `postfix` of the class `nagios`: write a Resource with an `ocf:` or `systemd:` agent
        [changes the plan] line 3: primitive after: it depends on `mail`, which is not fully imported, so it has `managed: false`: remove that line after you have written a replacement
        [harmless] line 5: clone locks: none of its members is imported
        [changes the plan] line 5: primitive dlm: `ocf:pacemaker:controld` works only with Pacemaker, because it starts a lock manager that needs Corosync: use a file system that one node mounts at a time
        [changes the plan] line 5: primitive gfs: it depends on `locks`, which is not fully imported, so it has `managed: false`: remove that line after you have written a replacement
        [changes the plan] line 7: primitive far: hafen does not run remote nodes: run hafen on that machine, and write a Node with `role: Agent`
        [changes the plan] line 8: bundle box: hafen does not run bundles: write a Clone of a Resource with `ocf:heartbeat:podman`, or of a systemd unit
        [changes the plan] line 8: primitive db: it depends on the ticket `north`, which is not fully imported, so it has `managed: false`: remove that line after you have written a replacement
        [changes the plan] line 10: rsc_order lock-first: it refers to something that was not imported
        [changes the plan] line 11: rsc_ticket site: hafen cannot grant tickets: set `targetRole: Stopped` for these resources at all sites but one (also not imported: `rsc`, `ticket`)
    "#]].assert_eq(&format_omissions(&conversion.import.omissions));
}

#[test]
fn a_level_is_left_out_with_a_device_that_cannot_run() {
    let devices = format!(
        r#"{PDU}<primitive id="old" class="stonith" type="external/ssh"/>
        <primitive id="disk" class="stonith" type="fence_brocade"/>"#
    );
    let topology =
        r#"<fencing-topology><fencing-level id="both" target="a" index="1" devices="pdu,old"/></fencing-topology>"#;
    let conversion = convert_to_run(&devices, topology);
    let spec = loaded_spec(&conversion);
    assert_eq!((spec.devices.len(), spec.nodes["a"].fencing.len(), spec.nodes["b"].fencing.len()), (1, 0, 1));
    expect![[r#"
        [changes the plan] line 2: primitive old: hafen does not run `external/ssh`: write a FencingDevice with an agent named `fence_…`
        [changes the plan] line 3: primitive disk: `fence_brocade` disables switch ports and does not cut power: write a FencingDevice for a BMC, a PDU or the `watchdog`
        [changes the plan] line 4: fencing-level both: its device `old` is not imported: write the level in `fencing` of the Node
    "#]].assert_eq(&format_omissions(&conversion.import.omissions));
}

#[test]
fn constraints_that_a_cluster_would_refuse_are_left_out() {
    let constraints = r#"<constraints><rsc_order id="there" first="x" then="y"/>
        <rsc_order id="back" first="y" then="x"/>
        <rsc_colocation id="primary" rsc="x" with-rsc="y" with-rsc-role="Promoted" score="5"/></constraints>"#;
    let conversion = convert_to_run(&(dummy("x") + &dummy("y") + PDU), constraints);
    assert_runnable(&conversion);
    assert_eq!((loaded_spec(&conversion).orders.len(), loaded_spec(&conversion).colocations.len()), (1, 0));
    let omissions = conversion.import.omissions.iter();
    assert_eq!(omissions.map(|omission| omission.changes_plan).collect::<Vec<_>>(), [true, true]);
}

#[test]
fn defaults_reach_unlisted_operations_and_self_fencing_is_kept() {
    let sections = format!(
        r#"<op_defaults><meta_attributes id="d">{}</meta_attributes></op_defaults>
        <crm_config><cluster_property_set id="o">{}</cluster_property_set></crm_config>"#,
        nvpair("timeout", "4m"),
        nvpair("no-quorum-policy", "suicide")
    );
    let conversion = convert_to_run(&(dummy("x") + PDU), &sections);
    let spec = loaded_spec(&conversion);
    assert_eq!(spec.resources["x"].operations[&OpName::Stop].timeout.as_secs(), 240);
    assert_eq!(spec.cluster.quorum_loss, QuorumLoss::Fence);
    assert_eq!(conversion.import.omissions, []);
}

#[test]
fn a_node_attribute_is_reported_because_agents_cannot_read_a_label() {
    let text = format!(
        r#"<cib><configuration><nodes><node id="1" uname="a"><instance_attributes id="a">{}</instance_attributes></node>
        </nodes><resources>{}</resources></configuration></cib>"#,
        nvpair("hana_site", "east") + &nvpair("master-db", "1001"),
        dummy("db")
    );
    let conversion = convert(&text, None, Purpose::Run, &read_test_domain).unwrap();
    expect![[r#"
        [harmless] line 1: cib: this file has no status (a node's CIB file never does), so the plan assumes that all nodes are up and no resource is running; `cibadmin --query` includes the status
        [harmless] line 1: node 1: only rules, not agents, can read the attributes that became labels: `hana_site`; for an agent, run `hafen shim crm_attribute -N NODE -l forever -n NAME -v VALUE` at the cut-over
        [harmless] line 1: node 1: the promotion score of `db` is not imported: if hafen finds no running primary, run `hafen shim crm_master -r db -l forever -v 1` on the node of the last one
    "#]].assert_eq(&format_omissions(&conversion.import.omissions));
}

#[test]
fn sbd_becomes_a_watchdog_after_the_other_levels() {
    for agent in ["fence_sbd", "external/sbd", "fence_watchdog"] {
        let conversion = convert_to_run(&format!(r#"<primitive id="disk" class="stonith" type="{agent}"/>{PDU}"#), "");
        let spec = loaded_spec(&conversion);
        let agents = Vec::from_iter(spec.nodes["a"].fencing.iter().map(|level| spec.devices[&level[0]].is_watchdog()));
        assert_eq!(agents, [false, true], "{agent}");
    }
}

#[test]
fn scsi_fencing_becomes_a_watchdog_and_a_reservation() {
    let resources = r#"<primitive id="scsi" class="stonith" type="fence_mpath"><instance_attributes id="i">
        <nvpair id="p" name="devices" value="/dev/mapper/mpatha,/dev/mapper/mpathb"/>
        <nvpair id="k" name="pcmk_host_argument" value="key"/></instance_attributes></primitive>
        <group id="db"><primitive id="vg" class="ocf" provider="heartbeat" type="LVM-activate"/></group>"#;
    let conversion = convert_to_run(resources, "");
    let spec = loaded_spec(&conversion);
    assert!(spec.devices["scsi"].is_watchdog());
    assert_eq!(spec.resources["db-reservation"].params["devices"], "/dev/mapper/mpatha,/dev/mapper/mpathb");
    assert_eq!(spec.orders["db-reservation"].then.resource.as_str(), "db");
    expect![[r#"
        [changes the plan] line 1: configuration: the last fencing level is each node's watchdog: disable sbd or any other program that holds it; a node without a quorum stops all its services, and softdog in a virtual machine does not count
        [changes the plan] line 1: configuration: watchdogs need a shared disk to break a tie: name a blank one in `pair.disk` of the Cluster, or replace `pair` by a witness, such as the machine of a qdevice
        [changes the plan] line 2: primitive scsi: `db-reservation` reserves its disks for `db`: check that they are the whole disks with its data, and give multipath `reservation_key file`; once Pacemaker has stopped, run `hafen disk adopt db-reservation`
    "#]].assert_eq(&format_omissions(&conversion.import.omissions));

    let second_user = r#"<primitive id="guest" class="ocf" provider="heartbeat" type="Xen"/>"#;
    let conversion = convert_to_run(&format!("{resources}{second_user}"), "");
    let spec = loaded_spec(&conversion);
    assert!(!spec.resources.values().any(|resource| resource.agent.is_reservation()));
}

#[test]
fn fence_watchdog_selects_the_nodes_that_have_a_watchdog() {
    let options = cluster_option("stonith-watchdog-timeout", "10");
    assert_eq!(nodes_with_fencing(&convert_to_run("", &options).import.spec), ["a", "b"]);
    let device = fence_device("fence_watchdog", &[("pcmk_host_list", "b")]);
    assert_eq!(nodes_with_fencing(&convert_to_run(&device, &options).import.spec), ["b"]);
}

#[test]
fn external_plugins_become_fence_agents_for_their_own_hosts() {
    let mut text = String::new();
    for device in [
        fence_device(
            "external/ipmi",
            &[("hostname", "B"), ("ipaddr", "192.0.2.2"), ("interface", "lanplus"), ("priv", "OPERATOR")],
        ),
        fence_device("external/ipmi", &[("hostname", "gone"), ("passwd", "/etc/bmc"), ("passwd_method", "file")]),
        fence_device("external/ipmi", &[("hostname", "a.lan"), ("pcmk_host_map", "a:a.lan;b:b.lan")]),
        fence_device(
            "external/libvirt",
            &[("hostlist", "a:vm1,b"), ("hypervisor_uri", "qemu+ssh://ha@kvm:2222/system")],
        ),
        fence_device(
            "external/vcenter",
            &[("HOSTLIST", "a=VM 1;b=VM 2"), ("VI_SERVER", "vc"), ("VI_CREDSTORE", "/etc/vi")],
        ),
        fence_device("external/rackpdu", &[("hostlist", "AUTO"), ("pduip", "192.0.2.9")]),
    ] {
        let import = convert_to_run(&device, "").import;
        let hafen_model::FencingDevice { agent, params, secrets, targets, .. } = &import.spec.devices["device"];
        text += &format!("{agent} for {:?}: {params:?} {secrets:?} {targets:?}\n", nodes_with_fencing(&import.spec));
        text += &format_omissions(&import.omissions);
    }
    expect![[r#"
        fence_ipmilan for ["b"]: {"ip": "192.0.2.2", "lanplus": "1", "privlvl": "operator"} {} {}
        [harmless] line 2: primitive device: `external/ipmi` becomes `fence_ipmilan`
        fence_ipmilan for []: {} {"password": File { file: "/etc/bmc" }} {}
        [harmless] line 2: primitive device: `external/ipmi` becomes `fence_ipmilan`
        [changes the plan] line 2: primitive device: `gone` names no node: add the device to `fencing` of the Nodes that it can fence
        fence_ipmilan for ["a"]: {} {} {}
        [harmless] line 2: primitive device: `external/ipmi` becomes `fence_ipmilan`
        fence_virsh for ["a", "b"]: {"ip": "kvm", "ipport": "2222", "username": "ha"} {} {NodeId("a"): "vm1"}
        [changes the plan] line 2: primitive device: `external/libvirt` becomes `fence_virsh`: name root's ssh key in `identity_file`
        fence_vmware_soap for ["a", "b"]: {"ip": "vc", "ssl_secure": "1"} {} {NodeId("a"): "VM 1", NodeId("b"): "VM 2"}
        [changes the plan] line 2: primitive device: `external/vcenter` becomes `fence_vmware_soap` without `VI_CREDSTORE`: add the `username` and `password` from the credential store
        fence_apc_snmp for ["a", "b"]: {"ip": "192.0.2.9"} {} {}
        [changes the plan] line 2: primitive device: `external/rackpdu` becomes `fence_apc_snmp`: add each node's outlet in `targets`, unless it has the node's name
    "#]].assert_eq(&text);
}

#[test]
fn init_scripts_and_services_become_units_with_their_timeouts_and_constraints() {
    let resources = format!(
        r#"{PDU}<primitive id="mail" class="lsb" type="/etc/init.d/mail.sh"/>
        <primitive id="phone" class="service" type="asterisk">
        <operations><op id="s" name="start" interval="0" timeout="2Minutes"/></operations></primitive>"#
    );
    let constraints = r#"<constraints><rsc_order id="o" first="mail" then="phone"/></constraints>"#;
    let conversion = convert_to_run(&resources, &(cluster_option("no-quorum-policy", "Freeze") + constraints));
    assert_runnable(&conversion);
    let spec = loaded_spec(&conversion);
    let agents = Vec::from_iter(spec.resources.values().map(|resource| resource.agent.to_string()));
    assert_eq!(agents, ["systemd:mail", "systemd:asterisk"]);
    assert_eq!(spec.resources["phone"].operations[&OpName::Start].timeout.as_secs(), 120);
    assert_eq!((spec.orders.len(), spec.cluster.quorum_loss), (1, QuorumLoss::Freeze));
}

#[test]
fn the_calls_of_hana_that_hafen_does_not_answer_are_named() {
    let conversion = convert_to_run(&primitive("hana", "SAPHana", &[]), "");
    assert_eq!(resource_names(&conversion), ["hana"]);
    assert!(format_omissions(&conversion.import.omissions).contains("`/usr/sbin/crm_attribute`"));
}
